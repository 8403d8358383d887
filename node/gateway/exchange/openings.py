"""Exports the openings with which an auditor verifies this node's commitments (`audit.openings`).

The ledger lists each grant's receipts in order, so an export reads only the vault entries of the
grants and the period that it covers.
"""

import json
from collections.abc import Iterator

from audit.openings import OpenedGroup, Opening, RequestOpening
from audit.proofs.format import (
    BundleOpenings,
    OpenedActor,
    OpenedRequest,
    OpenedResponse,
    OpenedText,
)
from contracts.access_modes import named_subjects
from contracts.catalogue import (
    Dataset,
    QueryRefused,
    get_dataset,
    parse_query,
    source_fields,
)
from contracts.consortium import get_setting
from contracts.exchanges import FILE_MEDIA_TYPES, ROWS_MEDIA_TYPE
from contracts.external_exchanges import list_subjects, parse_external_exchange
from contracts.grants import Grant, get_grant, get_subject_tag_key, parse_grant
from contracts.ledger_reader import iter_grant_receipts
from contracts.periods import period_end_ms
from contracts.services import CALL_MEDIA_TYPE, parse_call
from contracts.state import View, grant_key
from contracts.subjects import tag_from_proof
from ledger import store_keys
from ledger.errors import Malformed
from ledger.timestamps import LATEST_MS
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.entries import ConsumerEntry, Entry, ProviderEntry
from node.gateway.exchange.vault.exchange_tags import ExchangeTags
from node.replication.storage.ledger_view import LedgerView


def export_openings(
    vault: Vault,
    view: LedgerView,
    *,
    provider: str,
    grant_id: bytes | None,
    queries: bool,
    tags: bool = True,
    datasets: tuple[str, ...] = (),
    from_ms: int = 0,
    to_ms: int = LATEST_MS,
) -> Iterator[Opening | None]:
    """Yield the openings of the exchanges that this node served as provider. Blocking.

    Args:
        view: The node's ledger.
        provider: The department that owns the vault.
        grant_id: Only exchanges under this grant, or None for all.
        queries: Include each request and the tag proofs of the data subjects that it names. This
            reveals personal identifiers.
        tags: Include the subject tags and their blinding.
        datasets: Only exchanges of these datasets ("publisher/name"). Empty for all.
        from_ms: Only receipts in blocks from this Unix time on.
        to_ms: Only receipts in blocks before this Unix time.

    Yields:
        An opening, or None for each grant and skipped exchange, so that the caller can pause there.
    """
    prefix = store_keys.state_key(grant_key(grant_id or b""))
    for _, value in view.reader.scan(prefix, store_keys.prefix_end(prefix)):
        yield None
        grant = parse_grant(value)
        terms = grant.request
        if terms.provider != provider or (datasets and terms.dataset_name not in datasets):
            continue
        dataset = get_dataset(view, provider, terms.dataset)
        assert dataset is not None, "datasets are never deleted"
        start_ms = max(from_ms, _get_retained_from_ms(view, grant))
        for receipt in iter_grant_receipts(view.reader, grant, from_ms=start_ms, to_ms=to_ms):
            entry = vault.entries.get(receipt.exchange_id)
            if not isinstance(entry, ProviderEntry) or entry.grant_id != grant.grant_id:
                yield None
                continue
            yield Opening(
                exchange_id=receipt.exchange_id.hex(),
                grant_id=entry.grant_id.hex(),
                subjects=[OpenedGroup.from_group(group) for group in entry.subjects if tags],
                blinding=entry.subjects_blinding.hex() if tags else None,
                request=_open_request(vault, view, entry) if queries else None,
                fields=requested_fields(dataset, entry),
            )


def _get_retained_from_ms(view: View, grant: Grant) -> int:
    """Return a Unix time before which all of a grant's receipts have expired."""
    if grant.expiry is None:
        return 0
    # A node whose clock is ahead starts the next period early.
    return period_end_ms(view, grant.expiry.period) - get_setting(view, "record-skew-ms")


def requested_fields(dataset: Dataset, entry: ProviderEntry) -> list[str] | None:
    """Return the fields that an exchange returned or filtered on, sorted.

    Returns None if an external exchange lists none: its entry then has all granted fields.
    """
    names = set(entry.fields)
    if dataset.offer.delivery == "external":
        return sorted(names) if parse_external_exchange(entry.query).fields else None
    if dataset.service is None:
        query = json.loads(entry.query)
        names.update(query.get("where", ()))
        if query.get("since") is not None:
            names.update(field.name for field in source_fields(dataset) if field.is_change_field)
    return sorted(names)


def build_bundle_openings(entry: ConsumerEntry) -> BundleOpenings:
    """Return the consumer's openings for the evidence bundle of an exchange that has a receipt."""
    assert entry.response_blinding is not None, "it arrives with the receipt"
    media_type = FILE_MEDIA_TYPES.get(json.loads(entry.query).get("format"), ROWS_MEDIA_TYPE)
    if entry.head is not None:
        media_type = CALL_MEDIA_TYPE
    return BundleOpenings(
        request=OpenedRequest(entry.fields, entry.query.decode(), entry.request_blinding),
        case=OpenedText(entry.case, entry.case_blinding),
        official=OpenedActor(entry.actor_kind, entry.actor, entry.actor_blinding),
        response=OpenedResponse(media_type, entry.response_blinding, entry.head, None),
    )


def queried_subjects(view: View, entry: Entry) -> frozenset[str]:
    """Return the identifiers of the data subjects that an exchange's query names, if any.

    Field types may have been corrected since the exchange. So only the conditions on subject fields
    are parsed.
    """
    grant = get_grant(view, entry.grant_id)
    assert grant is not None, "the grant of an exchange exists"
    dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
    assert dataset is not None, "the dataset of an approved grant exists"
    if dataset.offer.delivery == "external":
        return frozenset(
            name for _, name in list_subjects(dataset, parse_external_exchange(entry.query))
        )
    if dataset.service is not None:
        try:
            return frozenset(parse_call(entry.query).subjects)
        except Malformed:
            return frozenset()
    try:
        where = dict(json.loads(entry.query)["where"])
    except ValueError, LookupError, TypeError, RecursionError:
        return frozenset()
    fields = [field for field in source_fields(dataset) if field.is_subject and field.name in where]
    naming = json.dumps({"where": {field.name: where[field.name] for field in fields}}).encode()
    try:
        return named_subjects(parse_query(naming, fields))
    except QueryRefused:
        return frozenset()


def list_named_tags(vault: Vault, view: View, exchange_id: bytes) -> tuple[bytes, ...]:
    """Return the tags of the persons named by a request that this node served. Blocking."""
    entry = vault.entries.get(exchange_id)
    if not isinstance(entry, ProviderEntry):
        return ()
    return tuple(sorted(map(tag_from_proof, _get_named_proofs(vault, view, entry).values())))


def load_exchange_tags(vault: Vault, view: View, exchange_id: bytes) -> ExchangeTags | None:
    """Return an exchange's tags with those of the named persons, for a copy. Blocking."""
    tags = vault.exchange_tags.get(exchange_id)
    if tags is None or tags.named is not None:
        return tags
    return tags._replace(named=list_named_tags(vault, view, exchange_id))


def _get_named_proofs(vault: Vault, view: View, entry: ProviderEntry) -> dict[str, bytes]:
    key = get_subject_tag_key(view, entry.grant_id, entry.subjects_epoch)
    if key is None:
        return {}
    subjects = sorted(queried_subjects(view, entry))
    proofs = {subject: vault.subjects.get_tag_proof(key, subject) for subject in subjects}
    return {subject: proof for subject, proof in proofs.items() if proof is not None}


def _open_request(vault: Vault, view: View, entry: ProviderEntry) -> RequestOpening:
    proofs = _get_named_proofs(vault, view, entry)
    return RequestOpening(
        fields=list(entry.fields),
        query=entry.query.decode("utf-8", "replace"),
        request_blinding=entry.request_blinding.hex(),
        proofs={subject: proof.hex() for subject, proof in proofs.items()},
    )
