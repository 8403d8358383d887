"""Turns the records that changed a grant into notices for its other parties.

`DECISIONS` says, for every kind of record that names or creates a grant, what the consumer and the
approvers are told. Nobody is told of their own decision.
"""

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Literal, NamedTuple

from msgspec.structs import replace

from common.i18n import N_, Language
from common.terms.grant_changes import has_same_terms
from common.terms.rows import Row
from contracts.grants import Grant, is_portal_request
from contracts.state import grant_events_list
from node.replication.storage.ledger_view import LedgerView, StoredRecord
from node.system.scan_cache import cache_for_scans
from node.web.console.views.dataset_changes import DatasetChange
from node.web.console.views.grant_history import get_comment
from node.web.handlers.grant_descriptions import (
    get_grant_dataset,
    list_grant_terms,
    load_field_titles,
)
from node.web.handlers.grant_versions import REQUEST_KINDS, GrantVersion, list_versions

HISTORY_ITEMS_MAX = 20_000
"""Grants and notices in the cache of histories. The others are read for each request."""


class Wording(NamedTuple):
    """What the parties are told about an event, untranslated. "" tells a party nothing.

    Attributes:
        effect: `stops` access, `restores` it unless other obstacles remain, or `denies` a request.
    """

    to_consumer: str
    to_approvers: str = ""
    effect: Literal["stops", "restores", "denies"] | None = None


class Notice(NamedTuple):
    """An event that concerns a grant.

    Attributes:
        cause: Tells apart a grant's events of the same time.
        department: Who decided it or proposed the vote. Empty if a deadline passed.
        reason: That department's reason.
        version: The version that an approval put in force.
        has_new_filter: Whether its row filter differs from the last or from the requested one.
        deferred_until_ms: The end that a deferral was given, or 0.
    """

    time_ms: int
    wording: Wording
    cause: str = ""
    department: str = ""
    reason: str = ""
    version: GrantVersion | None = None
    has_new_filter: bool = False
    deferred_until_ms: int = 0
    dataset_change: DatasetChange | None = None

    @property
    def authors(self) -> tuple[str, ...]:
        """The departments to name. An approval is the joint decision of all approvers."""
        if self.version is not None:
            return self.version.approvers
        return (self.department,) if self.department else ()

    def get_sentence(self, grant: Grant, reader: str) -> str:
        """Return what a party is told, untranslated, or ""."""
        return self.wording.to_consumer if reader == grant.consumer else self.wording.to_approvers


def _tell_all(sentence: str) -> Wording:
    return Wording(sentence, sentence)


_APPROVALS = {
    "request": Wording(N_("Your request was approved"), N_("A request was approved")),
    "amendment": Wording(N_("Your amendment was approved"), N_("An amendment was approved")),
    "renewal": Wording(N_("Your renewal was approved"), N_("A renewal was approved")),
    "part of request": Wording(
        N_("Your request was approved in part"), N_("A request was approved in part")
    ),
    "part of amendment": Wording(
        N_("Your amendment was approved in part"), N_("An amendment was approved in part")
    ),
    "part of renewal": Wording(
        N_("Your renewal was approved in part"), N_("A renewal was approved in part")
    ),
}
_REFUSALS = {
    "request": Wording(N_("Your request was refused"), N_("A request was refused"), "denies"),
    "amendment": Wording(
        N_("Your amendment was refused"), N_("An amendment was refused"), "denies"
    ),
    "renewal": Wording(N_("Your renewal was refused"), N_("A renewal was refused"), "denies"),
    "emergency": Wording(N_("Your emergency request was refused"), "", "denies"),
}
_RETRACTIONS = {
    "request": Wording("", N_("A request was withdrawn")),
    "amendment": Wording("", N_("An amendment was withdrawn")),
    "renewal": Wording("", N_("A renewal was withdrawn")),
}

DECISIONS: Mapping[str, Mapping[str, Wording]] = {
    "grant.approve": _APPROVALS,
    "grant.permit": _APPROVALS,
    "grant.refuse": _REFUSALS,
    "grant.forbid": _REFUSALS,
    "grant.retract": _RETRACTIONS,
    "grant.withdraw": {
        "request": _RETRACTIONS["request"],
        "emergency": Wording("", N_("An emergency request was withdrawn")),
        "grant": Wording("", N_("The consumer has given up its grant"), "stops"),
    },
    "grant.suspend": {
        "grant": Wording(N_("Your grant was suspended"), N_("A grant was suspended"), "stops")
    },
    "grant.resume": {
        "grant": Wording(
            N_("A suspension of your grant was lifted"),
            N_("A suspension of a grant was lifted"),
            "restores",
        )
    },
    "grant.revoke": {
        "grant": Wording(N_("Your grant was revoked"), N_("A grant was revoked"), "stops")
    },
    "grant.defer": {"grant": _tell_all(N_("The date of disclosure was changed"))},
    "retention.hold": {"grant": _tell_all(N_("A legal hold was placed"))},
    "retention.release": {"grant": _tell_all(N_("A legal hold was released"))},
    # A co-approver learns of a confirmation from the review that it then has to do.
    "emergency.confirm": {
        "emergency": Wording(N_("Your emergency was confirmed, and a review must follow"))
    },
    "emergency.review": {
        "justified": Wording(
            N_("Your emergency was ruled justified"), N_("An emergency was ruled justified")
        ),
        "unjustified": Wording(
            N_("Your emergency was ruled unjustified"),
            N_("An emergency was ruled unjustified"),
            "stops",
        ),
    },
    # These change what is awaited from whom, which the Inbox lists until it is done.
    **{kind: {} for kind in (*REQUEST_KINDS, "grant.accept", "grant.ask", "grant.answer")},
    # These use a grant or are its upkeep, and decide nothing.
    **{kind: {} for kind in ("consent.give", "write.request", "subjects.key", "retention.expire")},
}
"""The wording for each record kind, by what the record is about, or by a review's verdict."""

FILTER_CHANGED = N_("A changed row filter changes the answers that your applications get")


@cache_for_scans(
    HISTORY_ITEMS_MAX,
    size_of=lambda notices: 1 + len(notices),
    # Row filters are compared according to the dataset's description.
    key=lambda view, grant: (grant.events, grant.decided, get_grant_dataset(view, grant).document),
)
def list_decisions(view: LedgerView, grant: Grant) -> tuple[Notice, ...]:
    """Return the notices of a grant's records, newest first. Blocks.

    They are cached under the hash of the records' list, so they are never stale.
    """
    return tuple(_iter_decisions(view, grant))[::-1]


def _iter_decisions(view: LedgerView, grant: Grant) -> Iterator[Notice]:
    versions = {each.record_id: each for each in list_versions(view, grant)}
    latest, in_force = versions[grant.grant_id], None
    for record in view.listed_records(grant_events_list(grant.grant_id)):
        latest = versions.get(record.record_id, latest)
        wordings = DECISIONS[record.header.kind]
        if not wordings:
            continue
        subject = _name_subject(grant, latest, in_force)
        build_notice = partial(_build_notice, view, record)
        if latest.approval is not None and latest.approval.record_id == record.record_id:
            filters = {latest.requested.row_filter, (in_force or latest).allowed.row_filter}
            in_force = latest
            if latest.allowed != latest.requested:
                subject = f"part of {subject}"
            elif is_portal_request(view, grant.consumer, latest.allowed):
                continue  # the nodes request and approve the grants for My data
            yield build_notice(wordings[subject])._replace(
                version=latest, has_new_filter=filters != {latest.allowed.row_filter}
            )
        elif wordings is not _APPROVALS:  # until the last approval, the Inbox names who is awaited
            is_about_grant = "grant" in wordings and (in_force or subject not in wordings)
            case = getattr(record.body, "verdict", "grant" if is_about_grant else subject)
            yield build_notice(wordings[case])


def _name_subject(grant: Grant, version: GrantVersion, in_force: GrantVersion | None) -> str:
    if grant.emergency is not None:
        return "emergency"
    if in_force is None:
        return "request"
    return "renewal" if has_same_terms(version.requested, in_force.allowed) else "amendment"


def _build_notice(view: LedgerView, record: StoredRecord, wording: Wording) -> Notice:
    return Notice(
        view.read_block_header(record.height).time_ms,
        wording,
        record.record_id.hex(),
        record.header.department,
        get_comment(record),
        deferred_until_ms=getattr(record.body, "until_ms", 0),
    )


def list_decided_terms(
    view: LedgerView, _: Language, grant: Grant, notice: Notice, *, with_free_text: bool = True
) -> list[Row]:
    """Describe what an approval withheld, or the new end of a deferral. Blocks."""
    if notice.deferred_until_ms:
        return [Row(_("Deferred until"), _.format_datetime(notice.deferred_until_ms))]
    if notice.version is None or notice.version.allowed == notice.version.requested:
        return []
    requested, allowed = notice.version.requested, notice.version.allowed
    titles = load_field_titles(view, allowed.dataset_name, _)
    withheld = [
        titles.get(name) or name.replace("_", " ")
        for name in requested.fields
        if name not in allowed.fields
    ]
    rows = [Row(_("Withheld"), _(", ").join(withheld))] if withheld else []
    decided = replace(
        grant, request=allowed, original_request=replace(requested, fields=allowed.fields)
    )
    terms = list_grant_terms(
        view,
        _,
        decided,
        allowed,
        time_ms=notice.time_ms,
        is_pending=False,
        with_free_text=with_free_text,
    )
    return rows + [row for row in terms if row.changes]
