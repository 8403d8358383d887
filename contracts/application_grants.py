"""An index of the grants that each application has, or once had, on a dataset.

A node chooses among them if a request names only the dataset. Of the ended grants with the same
`DISTINGUISHING_TERMS`, only the last stays, so the index does not grow as grants are replaced.
"""

from hashlib import sha256

from contracts.grants import Grant, GrantRequest, get_grant
from contracts.state import Context, View, application_grants_key, read
from ledger.codec import Decoder, Format, encode
from ledger.types import Hash, Natural

DISTINGUISHING_TERMS = ("purpose", "legal_basis", "row_filter", "disclosure")
"""One grant can stand in for another only if these terms are equal."""

ENTRIES_MAX = 128
"""An index with more entries is no longer updated. Its application has to name each grant."""


class GrantEntry(Format, frozen=True):
    """A grant in an application's index.

    Attributes:
        terms: SHA-256 of the array of its purpose, legal basis, row filter and disclosure.
        end_ms: Unix time at which it ends, or at which the application was removed from it.
    """

    grant_id: Hash
    terms: Hash
    end_ms: Natural


_ENTRIES: Decoder[tuple[GrantEntry, ...]] = Decoder(
    tuple[GrantEntry, ...], what="application's grants", bytes_max=16 * 1024
)


def list_application_grants(
    view: View, consumer: str, dataset: str, application: str | None
) -> list[Grant]:
    """Return the indexed grants on "publisher/name", oldest first. None stands for the stewards."""
    entries = read(view, application_grants_key(consumer, dataset, application or ""), _ENTRIES)
    grants = filter(None, (get_grant(view, entry.grant_id) for entry in entries or ()))
    return sorted(grants, key=lambda grant: (grant.requested.height, grant.grant_id))


def index_grant(context: Context, grant: Grant) -> None:
    """Update the indexes for a grant that is about to be stored."""
    before, after = _list_users(get_grant(context.state, grant.grant_id)), _list_users(grant)
    for application in sorted(before | after):
        key = application_grants_key(grant.consumer, grant.request.dataset_name, application)
        stored = read(context.state, key, _ENTRIES) or ()
        if len(stored) > ENTRIES_MAX:
            continue
        end_ms = grant.end_ms if application in after else context.time_ms
        entries = [each for each in stored if each.grant_id != grant.grant_id]
        entries.append(GrantEntry(grant.grant_id, _hash_terms(grant.request), end_ms))
        entries.sort(key=lambda each: each.end_ms)
        last_ended = {each.terms: each for each in entries if each.end_ms <= context.time_ms}
        current = [each for each in entries if each.end_ms > context.time_ms]
        context.state.put(key, encode((*last_ended.values(), *current)))


def _list_users(grant: Grant | None) -> set[str]:
    """Return the applications of an approved or suspended grant, and "" for the stewards."""
    if grant is None or grant.status not in ("approved", "suspended"):
        return set()
    return {"", *grant.request.applications}


def _hash_terms(request: GrantRequest) -> bytes:
    return sha256(encode(tuple(getattr(request, name) for name in DISTINGUISHING_TERMS))).digest()
