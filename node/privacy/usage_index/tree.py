"""Builds a provider's usage index of a period from the ledger and opened tags. Performs no I/O.

The index is a Merkle tree that maps a grant id and subject tag to the list of accesses to that
person's data. An access is identified by a record id and a receipt's position in the record.

The provider builds the index to publish its root (`contracts.usage_index`). Another department
recounts it to detect omitted accesses. Each keeps the index in a separate key-value store and
extends it incrementally with new receipts:

| key             | value                                                              |
|-----------------|--------------------------------------------------------------------|
| `a` key hash, batch | staged: the key, and the items that a batch adds to its list   |
| `m`             | the `_Staging`, while anything is staged                           |
| `g` grant id    | the grant's `GrantProgress`                                        |
| `i` key hash, number | one item of the access list at a key                          |
| `p` path        | a page of the tree (`ledger.state_tree`)                           |
| `t` digest      | the `AccessTerms` with that digest                                 |
| `u` key hash    | the key's `IndexEntry`                                             |
| `n`             | number of receipts whose tags could not be opened, 8 bytes         |
| `n` grant, epoch | the same for one grant and tag epoch                              |

Tags are random, so adding them in ledger order would read and rewrite pages all over a large store.
An update is therefore an external sort in two phases. `stage_batch` stores the new accesses under
their key hashes, which the store keeps sorted. `merge_staged` then moves them into the tree in that
order, which visits each page once. In between, the store must not be searched (`has_staged`).

No access is ever removed from a store. If some of a period's receipts expire
(`contracts.retention`), its index is built again in an empty one.

Throughout this module, `ledger` reads the ledger's store and `store` reads the index's store.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import Random

from msgspec.structs import replace

from contracts.exchanges import Receipt
from contracts.grants import get_subject_tag_key
from contracts.ledger_reader import read_item
from contracts.periods import GrantPeriod, Period
from contracts.state import View
from contracts.subjects import tag_from_proof, tag_proof
from contracts.usage_index import (
    ACCESS_ID_BYTES,
    ACCESS_ITEM_BYTES,
    COVERED_GRANT_BYTES,
    COVERED_GRANTS_KEY,
    AccessItem,
    IndexEntry,
    is_disclosed,
    parse_index_entry,
    untagged_key,
)
from contracts.usage_index_proofs import (
    ACCESS_TERMS,
    ACCESSES_MAX,
    AccessListProof,
    GrantProgress,
    IndexedAccess,
    OmittedAccess,
    OpenedTags,
    PendingReceipt,
    SubjectAccessProof,
    iter_pending_receipts,
    iter_period_grants,
    list_terms_digests,
)
from ledger.attachments import parse_items
from ledger.codec import Decoder, Format, encode
from ledger.errors import LedgerError, Malformed
from ledger.state_tree import (
    CACHED_PAGES_MAX,
    PageStore,
    StateTree,
    nibble,
    parse_page,
    path_of,
)
from ledger.store_keys import (
    Get,
    attached_key,
    find_record,
    hash_key,
    read_number,
)
from ledger.tree import EMPTY_LIST
from ledger.types import HASH_BYTES, Natural
from ledger.vrf import VrfKey

SUBJECTS_MAX = 50_000
"""A batch ends once its receipts may concern this many data subjects."""

RECEIPTS_MAX = 1_000
"""Maximum number of receipts, and of receipt lines, in one batch."""

RESPONSE_ITEMS_MAX = 10_000
"""Maximum number of list items in one response."""

MERGE_ITEMS_MAX = 2_000
"""A step of the merge ends once it has this many list items."""

_STAGED_PREFIX = b"a"  # first, so that no read of an absent key has to skip the deleted ones
_STAGING_KEY = b"m"
_PROGRESS_PREFIX = b"g"
_ITEM_PREFIX = b"i"
_PAGE_PREFIX = b"p"
_TERMS_PREFIX = b"t"
_ENTRY_PREFIX = b"u"
_UNOPENED_KEY = b"n"

_PROGRESS = Decoder[GrantProgress](GrantProgress, what="index progress", bytes_max=64 * 1024)


class _Staging(Format, frozen=True):
    """The number of staged batches, and the last store key that was merged since the latest."""

    batches: Natural
    merged_until: bytes | None = None


_STAGING = Decoder[_Staging](_Staging, what="index staging", bytes_max=1024)

Scan = Callable[[bytes, bytes | None], Iterable[tuple[bytes, bytes]]]
"""Yields a store's keys with a prefix, and their values, in order and optionally after a key."""


@dataclass(frozen=True, slots=True)
class ReceiptBatch:
    """Receipts that are indexed in one write, and the progress of their grants afterwards."""

    receipts: Sequence[PendingReceipt]
    progress: Mapping[bytes, GrantProgress]


def iter_pending_batches(
    ledger: Get, view: View, store: Get, *, provider: str, period: Period, until_ms: int
) -> Iterator[ReceiptBatch]:
    """Yield a period's unexpired receipts that an index lacks as of the cutoff `until_ms`.

    Args:
        view: The state as of a block after `until_ms`.

    Raises:
        Malformed: A record's items are missing from the ledger.
    """
    receipts: list[PendingReceipt] = []
    progress: dict[bytes, GrantProgress] = {}
    steps = subjects = 0
    end_ms = min(until_ms, period.end_ms)
    for grant, used in iter_period_grants(ledger, view, provider, period.number):
        if not is_disclosed(grant, until_ms):
            continue
        start = get_progress(store, grant.grant_id, used)
        for pending, reached in iter_pending_receipts(ledger, grant, used, start, end_ms):
            progress[grant.grant_id] = reached
            steps += 1
            if pending is not None:
                receipts.append(pending)
                subjects += pending.receipt.subjects
            if steps == RECEIPTS_MAX or subjects >= SUBJECTS_MAX:
                yield ReceiptBatch(receipts, progress)
                receipts, progress = [], {}
                steps = subjects = 0
    if progress:
        yield ReceiptBatch(receipts, progress)


def get_progress(store: Get, grant_id: bytes, used: GrantPeriod) -> GrantProgress:
    """Return how far a grant's receipts of a period are in that period's index."""
    value = store(_PROGRESS_PREFIX + grant_id)
    return GrantProgress(used.first_line) if value is None else _PROGRESS.decode(value)


def read_receipt(ledger: Get, access: bytes) -> Receipt:
    """Return the receipt for an indexed access, or raise Malformed."""
    location = find_record(ledger, access[:HASH_BYTES])
    attached = None if location is None else ledger(attached_key(location.leaf_index))
    if location is None or attached is None:
        raise Malformed("ledger", f"the items of record {access[:HASH_BYTES].hex()} are missing")
    receipt = read_item(parse_items(attached)[int.from_bytes(access[HASH_BYTES:], "big")])
    assert isinstance(receipt, Receipt), "an index contains only receipts"
    return receipt


def stage_batch(
    store: Get, batch: ReceiptBatch, openings: Sequence[OpenedTags | None]
) -> dict[bytes, bytes]:
    """Return the store writes that stage a batch for `merge_staged`. Apply them atomically.

    Args:
        openings: One per receipt, verified with `get_matching_tags`, or None if there is none.
    """
    added: dict[bytes, list[bytes]] = {}
    writes = {
        _PROGRESS_PREFIX + grant_id: encode(progress)
        for grant_id, progress in batch.progress.items()
    }
    unopened: Counter[bytes] = Counter()
    for pending, opening in zip(batch.receipts, openings, strict=True):
        if opening is None:
            unopened[_UNOPENED_KEY] += 1
            unopened[_get_unopened_key(pending.grant_id, pending.epoch)] += 1
            if pending.receipt.subjects:
                item = AccessItem(pending.access, pending.time_ms, pending.terms.digest).to_bytes()
                added[untagged_key(pending.grant_id, pending.access)] = [item]
            continue
        for group in opening.groups:
            terms = replace(pending.terms, fields=group.fields)
            digest = terms.digest
            writes[_TERMS_PREFIX + digest] = encode(terms)
            item = AccessItem(pending.access, pending.time_ms, digest).to_bytes()
            for tag in group.tags:
                added.setdefault(pending.grant_id + tag, []).append(item)
    for key, count in unopened.items():
        writes[key] = _encode_u64(_read_counter(store, key) + count)
    staging = store(_STAGING_KEY)
    number = 0 if staging is None else _STAGING.decode(staging).batches
    for key, items in added.items():
        writes[_STAGED_PREFIX + hash_key(key) + _encode_u64(number)] = key + b"".join(items)
    writes[_STAGING_KEY] = encode(_Staging(number + 1))
    return writes


def has_staged(store: Get) -> bool:
    """Return True if the grants' progress is ahead of the access lists and the root."""
    return store(_STAGING_KEY) is not None


def merge_staged(store: Get, scan: Scan) -> tuple[dict[bytes, bytes], list[bytes]]:
    """Return the writes and deletes that move the next staged accesses into the tree.

    Apply them atomically, and repeat while `has_staged` is true.
    """
    staging = _STAGING.decode(store(_STAGING_KEY) or b"")
    added: dict[bytes, list[bytes]] = {}
    merged, count = [], 0
    for store_key, value in scan(_STAGED_PREFIX, staging.merged_until):
        offsets = range(2 * HASH_BYTES, len(value), ACCESS_ITEM_BYTES)
        items = added.setdefault(value[: offsets.start], [])
        items.extend(value[offset : offset + ACCESS_ITEM_BYTES] for offset in offsets)
        merged.append(store_key)
        count += len(offsets)
        if count >= MERGE_ITEMS_MAX:
            position = {_STAGING_KEY: encode(replace(staging, merged_until=store_key))}
            return _append_items(store, added) | position, merged
    return _append_items(store, added), [*merged, _STAGING_KEY]


def _append_items(store: Get, added: Mapping[bytes, Sequence[bytes]]) -> dict[bytes, bytes]:
    """Return the store writes that extend the access lists at some keys."""
    writes: dict[bytes, bytes] = {}
    values: dict[bytes, bytes] = {}
    for key, items in added.items():
        entry = get_index_entry(store, key)
        for number, item in enumerate(items, entry.accesses.count):
            writes[_get_item_key(key, number)] = item
        values[key] = encode(IndexEntry(key, entry.accesses.append(items)))
        writes[_ENTRY_PREFIX + hash_key(key)] = values[key]
    pages = open_tree(store).update(values).pages
    return writes | {_PAGE_PREFIX + path: page for path, page in pages.items()}


def finalize_index(
    ledger: Get, view: View, store: Get, provider: str, period: int
) -> dict[bytes, bytes]:
    """Return the store writes that record the list of covered grants, after the merge."""
    items = []
    for grant, used in iter_period_grants(ledger, view, provider, period):
        for epoch in get_progress(store, grant.grant_id, used).epochs:
            key = get_subject_tag_key(view, grant.grant_id, epoch) if epoch else bytes(HASH_BYTES)
            assert key is not None, "a receipt's epoch has a key"
            unopened = count_unopened(store, grant.grant_id, [epoch])
            items.append(grant.grant_id + _encode_u64(epoch) + key + _encode_u64(unopened))
    value = IndexEntry(COVERED_GRANTS_KEY, EMPTY_LIST.append(items))
    if value == get_index_entry(store, COVERED_GRANTS_KEY):
        return {}
    writes = {
        _get_item_key(COVERED_GRANTS_KEY, position): item for position, item in enumerate(items)
    }
    writes[_ENTRY_PREFIX + hash_key(COVERED_GRANTS_KEY)] = encode(value)
    pages = open_tree(store).update({COVERED_GRANTS_KEY: encode(value)}).pages
    return writes | {_PAGE_PREFIX + path: page for path, page in pages.items()}


def get_index_summary(store: Get) -> tuple[bytes, int]:
    """Return the index root and the number of receipts whose tags were not opened."""
    return open_tree(store).root(), _read_counter(store, _UNOPENED_KEY)


def count_unopened(store: Get, grant_id: bytes, epochs: Iterable[int]) -> int:
    """Return the number of a grant's indexed receipts, in these tag epochs, that are unopened."""
    return sum(_read_counter(store, _get_unopened_key(grant_id, epoch)) for epoch in epochs)


def _get_item_key(key: bytes, number: int) -> bytes:
    return _ITEM_PREFIX + hash_key(key) + _encode_u64(number)


def _get_unopened_key(grant_id: bytes, epoch: int) -> bytes:
    return _UNOPENED_KEY + grant_id + _encode_u64(epoch)


def get_index_entry(store: Get, key: bytes) -> IndexEntry:
    """Return the index entry at a key. Its access list is empty if the key is absent."""
    value = store(_ENTRY_PREFIX + hash_key(key))
    return IndexEntry(key, EMPTY_LIST) if value is None else parse_index_entry(value)


def prove_subject_accesses(
    store: Get,
    prover: VrfKey,
    grant_id: bytes,
    epoch: int,
    identifier: str,
    tree: StateTree | None = None,
) -> SubjectAccessProof:
    """Prove all accesses to a person's data under a grant, using the grant's private tag key."""
    proof = tag_proof(prover, grant_id, identifier)
    return SubjectAccessProof(
        grant_id, epoch, proof, prove_access_list(store, grant_id + tag_from_proof(proof), tree)
    )


def read_terms(store: Get, proofs: Iterable[SubjectAccessProof]) -> tuple[bytes, ...]:
    """Return the encoded terms that a person's accesses refer to, sorted by digest."""
    return tuple(store(_TERMS_PREFIX + digest) or b"" for digest in list_terms_digests(proofs))


def iter_indexed_accesses(store: Get, key: bytes) -> Iterator[IndexedAccess]:
    """Yield the accesses at a grant id and tag, oldest first, without a proof."""
    for item in map(AccessItem.from_bytes, _iter_index_list(store, key)):
        terms = ACCESS_TERMS.decode(store(_TERMS_PREFIX + item.terms_digest) or b"")
        yield IndexedAccess(item.access, item.time_ms, terms)


def prove_access_list(store: Get, key: bytes, tree: StateTree | None = None) -> AccessListProof:
    """Prove the access list at a key, optionally in a shared tree (`open_tree`).

    Raises:
        Malformed: The store contains no index. Another node may have it.
    """
    tree = tree or open_tree(store)
    return AccessListProof(key, tuple(_iter_index_list(store, key)), tree.prove(key))


def find_omitted_access(
    store: Get, remote: Get, root: bytes, *, seed: int = 0
) -> OmittedAccess | None:
    """Find an access that is in the local index but missing from the provider's.

    Accesses whose tags were not opened are ignored in both indexes.

    Args:
        remote: Calls `read_for_peer` on the provider's store. It need not be trusted, because the
            resulting proof is verified against `root`.
        root: The root that the provider published.
        seed: Randomizes the search order, so that a retry after an interruption takes another path.

    Returns:
        The omission, or None if there is none or the provider's responses do not prove one.

    Raises:
        Malformed: The provider returned an invalid page.
    """
    rng = Random(seed)  # noqa: S311 - no secret
    pages = PageStore(lambda path: remote(_PAGE_PREFIX + path), CACHED_PAGES_MAX)
    tree = StateTree(pages.get)
    for key_hash in _diff_trees(store, pages, rng):
        key = parse_index_entry(store(_ENTRY_PREFIX + key_hash) or b"").key
        grant_id = key[:HASH_BYTES]
        local_accesses = [
            item
            for item in _iter_index_list(store, key)
            if untagged_key(grant_id, item[:ACCESS_ID_BYTES]) != key
        ]
        if key == COVERED_GRANTS_KEY or not local_accesses:
            continue
        try:
            tagged = _fetch_access_list(store, remote, tree, key)
            tagged.check(root)
        except LedgerError:
            continue
        remote_accesses = {*tagged.accesses}
        missing = [item[:ACCESS_ID_BYTES] for item in local_accesses if item not in remote_accesses]
        for access in rng.sample(missing, len(missing)):
            fallback_key = untagged_key(grant_id, access)
            with suppress(LedgerError):
                untagged = AccessListProof(fallback_key, (), tree.prove(fallback_key))
                untagged.check(root)
                return OmittedAccess(access, tagged, untagged)
    return None


def _fetch_access_list(store: Get, remote: Get, tree: StateTree, key: bytes) -> AccessListProof:
    """Fetch the provider's access list at a key and prove it in the provider's `tree`.

    The list is read locally if both indexes have the same entry. Raises Malformed.
    """
    accesses = _iter_index_list(
        store if get_index_entry(store, key) == get_index_entry(remote, key) else remote, key
    )
    return AccessListProof(key, tuple(accesses), tree.prove(key))


def _diff_trees(
    store: Get,
    remote: PageStore,
    rng: Random,
    prefix: bytes = bytes(32),
    depth: int = 0,
    remote_leaf: bytes | None = None,
) -> Iterator[bytes]:
    """Yield the key hashes of local leaves that are missing or different in the remote tree.

    Args:
        prefix: A key hash that, with `depth`, identifies the page to start from.
        remote_leaf: The remote tree's only leaf under that prefix, empty if there is none, or None
            if the remote tree also has a page there.
    """
    path = path_of(prefix, depth)
    if remote_leaf is None:
        remote_slots = parse_page(remote.get(path))
    else:
        remote_slots = {nibble(remote_leaf, depth): remote_leaf} if remote_leaf else {}
    slots = parse_page(store(_PAGE_PREFIX + path) or bytes(4))
    for slot_index in rng.sample(list(slots), len(slots)):
        slot, remote_slot = slots[slot_index], remote_slots.get(slot_index, b"")
        if slot == remote_slot:
            continue
        if len(slot) == 2 * HASH_BYTES:  # a leaf: key hash ‖ value hash
            yield slot[:HASH_BYTES]
            continue
        child_prefix = bytearray(prefix)
        child_prefix[depth >> 1] |= slot_index if depth & 1 else slot_index << 4
        child_leaf = None if len(remote_slot) == HASH_BYTES else remote_slot
        yield from _diff_trees(store, remote, rng, bytes(child_prefix), depth + 1, child_leaf)


def read_for_peer(store: Get, key: bytes) -> bytes | None:
    """Read a key for a recounting peer. A list item is concatenated with those that follow it."""
    value = store(key)
    if value is None or not key.startswith(_ITEM_PREFIX):
        return value
    first, items = read_number(key[-8:]), [value]
    while len(items) < RESPONSE_ITEMS_MAX and (
        item := store(key[:-8] + _encode_u64(first + len(items)))
    ):
        items.append(item)
    return b"".join(items)


def _iter_index_list(store: Get, key: bytes) -> Iterator[bytes]:
    """Yield up to ACCESSES_MAX list items at a key. The store may be remote (`read_for_peer`)."""
    size = COVERED_GRANT_BYTES if key == COVERED_GRANTS_KEY else ACCESS_ITEM_BYTES
    number, count = 0, min(get_index_entry(store, key).accesses.count, ACCESSES_MAX)
    while number < count and (joined := store(_get_item_key(key, number))):
        for offset in range(0, min(len(joined), size * (count - number)), size):
            yield joined[offset : offset + size]
            number += 1


def open_tree(store: Get) -> StateTree:
    """Return an index's tree. It caches pages, so sharing it speeds up a series of proofs."""
    return StateTree(lambda path: store(_PAGE_PREFIX + path))


def _read_counter(store: Get, key: bytes) -> int:
    value = store(key)
    return 0 if value is None else read_number(value)


def _encode_u64(number: int) -> bytes:
    return number.to_bytes(8, "big")
