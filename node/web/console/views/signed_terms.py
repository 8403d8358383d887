"""Describes a grant's terms from a seal's sources alone, without anything else from the store."""

from itertools import islice

from msgspec.structs import replace

from common.i18n import Language
from common.terms.grants import GrantDescriber
from common.terms.rows import Row
from contracts.grants import Grant, GrantAmend, GrantRequest
from contracts.state import grant_events_list
from node.replication.storage.ledger_view import LedgerView, StoredRecord
from node.web.console.views.grant_history import extract_terms

SEARCHED_MAX = 1_000
"""Number of a grant's first records that are searched for its amendments."""


def find_requests(view: LedgerView, record: StoredRecord) -> list[StoredRecord]:
    """Return the records that establish what `record` requests or approves. The last has the terms.

    An approval names only a version number. Exactly N - 1 amendments precede the approval of
    version N, so proofs of that many, with their positions, show which one it approves, even if
    the store's list of them was edited. The result is empty if they are not all found.
    """
    if isinstance(extract_terms(record.body), GrantRequest):
        return [record]
    grant_id, version = record.grant_ids[0], getattr(record.body, "version", 1)
    if version == 1:
        request = view.find_record(grant_id)
        return [request] if request and request.grant_ids == [request.record_id] else []
    amendments: list[StoredRecord] = []
    previous_index = -1
    for each in islice(view.listed_records(grant_events_list(grant_id)), SEARCHED_MAX):
        if (
            isinstance(each.body, GrantAmend)
            and previous_index < each.leaf_index < record.leaf_index
        ):
            amendments.append(each)
            previous_index = each.leaf_index
        if len(amendments) == version - 1:
            return amendments
    return []


def list_signed_terms(
    _: Language,
    terms: GrantRequest,
    *,
    consumer: str,
    situation: str,
    current: GrantRequest | None = None,
    requested: GrantRequest | None = None,
) -> list[Row]:
    """Describe terms like `list_grant_terms`, but with names instead of titles."""
    names = [name for each in (terms, current, requested) if each for name in each.revealed_fields]
    describer = GrantDescriber(
        language=_,
        consumer=consumer,
        situation=situation,
        field_titles={name: name.replace("_", " ") for name in names},
    )
    rows = describer.list_rows(terms, current=current, requested=requested)
    # What data subjects see also depends on the dataset and the portal.
    return [row for row in rows if row.label != _("Data subjects see")]


def list_signed_grant_terms(language: Language, grant: Grant) -> list[Row]:
    """Describe a grant's latest terms from the fields of its state that `cite_grant` covers."""

    def prepare(version: GrantRequest) -> GrantRequest:
        return replace(version, deferred_until_ms=grant.deferred_until_ms)

    requested = grant.latest_request if grant.pending else grant.original_request
    return list_signed_terms(
        language,
        prepare(grant.allowed_terms),
        consumer=grant.consumer,
        situation=grant.emergency.situation if grant.emergency else "",
        current=None if grant.status == "requested" else prepare(grant.request),
        requested=prepare(requested) if requested else None,
    )
