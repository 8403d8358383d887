"""The data with which an auditor opens the commitments of this node's exchanges (`audit.openings`).

Each request reads the whole vault once. Auditors ask rarely, so the node keeps no index for them.
"""

from collections.abc import Iterator

from audit.openings import Asked, Opening
from contracts.catalogue import QueryRefused, SourceField, dataset, named_subjects, parse_query
from contracts.grants import grant, tags_key
from contracts.state import View
from node.exchange.vault import Entry, ProviderEntry, Vault


def openings(
    vault: Vault, view: View, *, grant_id: bytes | None, queries: bool
) -> Iterator[Opening | None]:
    """Yield the openings of this node's exchanges as provider, of one grant or of all. Blocks.

    Yields None for each exchange that it skips, so that the caller can pause there.

    queries: also include the request, and the proofs of the tags of the persons whom it names.
    These are people's identifiers.
    """
    for exchange_id, entry in vault.exchanges():
        if not isinstance(entry, ProviderEntry) or grant_id not in (None, entry.grant_id):
            yield None
            continue
        yield Opening(
            exchange_id=exchange_id.hex(),
            grant_id=entry.grant_id.hex(),
            tags=[tag.hex() for tag in entry.subject_tags],
            blinding=entry.subjects_blinding.hex(),
            asked=_asked(vault, view, entry) if queries else None,
        )


def people_named(view: View, entry: Entry) -> frozenset[str]:
    """Return the identifiers of the people whom an exchange's query names, if it names any."""
    known = grant(view, entry.grant_id)
    assert known is not None, "an exchange has its grant"
    offered = dataset(view, known.request.provider, known.request.dataset)
    assert offered is not None, "an approved grant has its dataset"
    fields = [SourceField(name, kind) for name, kind in offered.fields]
    try:
        query = parse_query(entry.query, fields)
    except QueryRefused:
        return frozenset()
    return named_subjects(query, offered.subject_field) or frozenset()


def _asked(vault: Vault, view: View, entry: ProviderEntry) -> Asked:
    key = tags_key(view, entry.grant_id, entry.subjects_epoch)
    named = sorted(people_named(view, entry))
    proofs = {each: vault.tag_proof(key, each) for each in named if key}
    return Asked(
        fields=list(entry.fields),
        query=entry.query.decode("utf-8", "replace"),
        request_blinding=entry.request_blinding.hex(),
        proofs={each: proof.hex() for each, proof in proofs.items() if proof is not None},
    )
