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
from itertools import chain
from random import Random
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct
from msgspec.structs import replace

from contracts.catalogue import normalize_identifier
from contracts.exchanges import Receipt, ReceiptLine, Receipts, TagGroup, list_tags, subjects_root
from contracts.grants import Grant, get_grant, get_subject_tag_key
from contracts.ledger_reader import read_item
from contracts.limits import round_up_count
from contracts.periods import GrantPeriod, Period, get_grant_period
from contracts.registry import CONTRACTS
from contracts.state import PROVIDERS_LIST, View, period_grants_list, receipts_list
from contracts.subjects import tag_from_proof, tag_proof, verify_tag_proof
from contracts.usage_index import (
    ACCESS_ID_BYTES,
    ACCESS_ITEM_BYTES,
    COVERED_GRANT_BYTES,
    COVERED_GRANTS_KEY,
    AccessItem,
    AccessTerms,
    IndexEntry,
    IndexKey,
    IndexState,
    encode_access_id,
    is_disclosed,
    parse_index_entry,
    untagged_key,
)
from ledger.attachments import parse_items
from ledger.blocks import parse_block_header
from ledger.codec import Decoder, Format, encode
from ledger.errors import LedgerError, Malformed, ProofMismatch
from ledger.records import parse_leaf
from ledger.state_tree import (
    CACHED_PAGES_MAX,
    PageStore,
    StateProof,
    StateTree,
    check_absence,
    check_presence,
    nibble,
    parse_page,
    path_of,
)
from ledger.store_keys import (
    Get,
    attached_key,
    find_header,
    find_record,
    hash_key,
    list_item_key,
    read_leaf,
    read_number,
)
from ledger.tree import EMPTY_LIST
from ledger.types import HASH_BYTES, DataText, Hash, Identifier, Natural
from ledger.vrf import PROOF_BYTES, VrfKey

SUBJECTS_MAX = 50_000
"""A batch ends once its receipts may concern this many data subjects."""

RECEIPTS_MAX = 1_000
"""Maximum number of receipts, and of receipt lines, in one batch."""

ACCESSES_MAX = 1_000_000
"""Maximum number of accesses in one proof."""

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

ACCESS_LOG_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of the access log that one department returns."""

_TERMS: Decoder[AccessTerms] = Decoder(AccessTerms, what="access terms", bytes_max=64 * 1024)


class OpenedTags(Format, frozen=True):
    """The opening of a receipt's subject tags. It reveals no identities.

    Attributes:
        blinding: The blinding factor of the receipt's tags.
        groups: The tags, without duplicates, grouped by the fields about them.
    """

    blinding: Hash
    groups: tuple[TagGroup, ...]

    @property
    def tags(self) -> list[bytes]:
        """The tags of all groups, sorted."""
        return list_tags(self.groups)


class PendingReceipt(NamedTuple):
    """A receipt that has yet to be indexed.

    Attributes:
        access: Its id (`encode_access_id`).
        time_ms: The Unix time of its block.
        terms: The terms of its line, without fields.
        epoch: The tag epoch of its line.
    """

    grant_id: bytes
    access: bytes
    time_ms: int
    terms: AccessTerms
    receipt: Receipt
    epoch: int


class GrantProgress(Format, frozen=True):
    """How far a grant's receipts are indexed.

    Attributes:
        line: Zero-based position of the next line in the grant's list of receipt lines.
        offset: Number of that line's receipts that are indexed.
        epochs: The tag epochs of the indexed lines, sorted.
    """

    line: Natural
    offset: Natural = 0
    epochs: tuple[Natural, ...] = ()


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
        for pending, reached in iter_grant_receipts(ledger, grant, used, start, end_ms):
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


def iter_providers(ledger: Get) -> Iterator[str]:
    """Yield the departments whose personal data has ever been accessed."""
    return map(bytes.decode, iter_state_list(ledger, PROVIDERS_LIST))


def iter_period_grants(
    ledger: Get, view: View, provider: str, period: int
) -> Iterator[tuple[Grant, GrantPeriod]]:
    """Yield the grants with unexpired receipts in one of a provider's periods, sorted by id."""
    for grant_id in sorted(set(iter_state_list(ledger, period_grants_list(provider, period)))):
        used = get_grant_period(view, grant_id, period)
        if used is not None:
            grant = get_grant(view, grant_id)
            assert grant is not None, "a listed grant is in the state"
            yield grant, used


def get_progress(store: Get, grant_id: bytes, used: GrantPeriod) -> GrantProgress:
    """Return how far a grant's receipts of a period are in that period's index."""
    value = store(_PROGRESS_PREFIX + grant_id)
    return GrantProgress(used.first_line) if value is None else _PROGRESS.decode(value)


def iter_grant_receipts(
    ledger: Get, grant: Grant, used: GrantPeriod, start: GrantProgress, end_ms: int
) -> Iterator[tuple[PendingReceipt | None, GrantProgress]]:
    """Yield a grant's receipts from `start` and before `end_ms`, each with the progress after it.

    A line without receipts to index, because it is an export or has expired, yields None.
    """
    offset, epochs = start.offset, start.epochs
    list_hash = hash_key(receipts_list(grant.grant_id))
    for number in range(start.line, grant.receipts.count):
        item = ledger(list_item_key(list_hash, number=number))
        assert item is not None, "a list has as many items as its head counts"
        found = _read_line(ledger, item, end_ms)
        if found is None:
            return
        line, receipts = found
        if line.subjects_epoch not in used.epochs:
            receipts = []
        elif line.subjects_epoch not in epochs:
            epochs = tuple(sorted((*epochs, line.subjects_epoch)))
        for position in range(offset, len(receipts) - 1):
            yield receipts[position], GrantProgress(number, position + 1, epochs)
        yield receipts[-1] if receipts else None, GrantProgress(number + 1, 0, epochs)
        offset = 0


def get_line_terms(line: ReceiptLine, fields: tuple[str, ...] = ()) -> AccessTerms:
    """Return the terms of an access under a receipt line that requested these fields."""
    return AccessTerms(line.version, line.purpose, line.legal_basis, line.mode, fields)


def _read_line(
    ledger: Get, item: bytes, end_ms: int
) -> tuple[ReceiptLine, list[PendingReceipt]] | None:
    """Return a line and its receipts to index, or None if its block time is `end_ms` or later."""
    record_id, line_index = item[:HASH_BYTES], int.from_bytes(item[HASH_BYTES:], "big")
    location = find_record(ledger, record_id)
    assert location is not None, "a listed record is on the ledger"
    header_index = find_header(ledger, location.height)
    assert header_index is not None, "every record belongs to a block"
    time_ms = parse_block_header(read_leaf(ledger, header_index)).time_ms
    if time_ms >= end_ms:
        return None
    header = parse_leaf(read_leaf(ledger, location.leaf_index)).header
    body = CONTRACTS["exchange.receipts"].body.reread(bytes(header.body))
    assert isinstance(body, Receipts)
    line = body.lines[line_index]
    if line.mode == "export":
        return line, []
    attached = ledger(attached_key(location.leaf_index))
    if attached is None:
        raise Malformed("ledger", f"the items of record {record_id.hex()} are missing")
    first = sum(earlier.count for earlier in body.lines[:line_index])
    items = parse_items(attached)[first : first + line.count]
    terms, epoch, receipts = get_line_terms(line), line.subjects_epoch, []
    for number, receipt in enumerate(map(read_item, items), first):
        if isinstance(receipt, Receipt):
            access = encode_access_id(record_id, number)
            receipts.append(PendingReceipt(line.grant_id, access, time_ms, terms, receipt, epoch))
    return line, receipts


def read_receipt(ledger: Get, access: bytes) -> Receipt:
    """Return the receipt for an indexed access, or raise Malformed."""
    location = find_record(ledger, access[:HASH_BYTES])
    attached = None if location is None else ledger(attached_key(location.leaf_index))
    if location is None or attached is None:
        raise Malformed("ledger", f"the items of record {access[:HASH_BYTES].hex()} are missing")
    receipt = read_item(parse_items(attached)[int.from_bytes(access[HASH_BYTES:], "big")])
    assert isinstance(receipt, Receipt), "an index contains only receipts"
    return receipt


def verify_opened_tags(
    first_ledger_id: bytes, receipt: Receipt, opening: OpenedTags | None
) -> Sequence[TagGroup] | None:
    """Return the opened tags and fields, or None if they are absent or do not match the receipt."""
    if opening is None:
        return None
    tags = opening.tags
    if receipt.subjects != round_up_count(len(tags)) or len(set(tags)) < len(tags):
        return None
    root = subjects_root(first_ledger_id, opening.blinding, opening.groups, count=receipt.subjects)
    return opening.groups if root == receipt.subjects_root else None


def stage_batch(
    store: Get, batch: ReceiptBatch, openings: Sequence[OpenedTags | None]
) -> dict[bytes, bytes]:
    """Return the store writes that stage a batch for `merge_staged`. Apply them atomically.

    Args:
        openings: One per receipt, verified with `verify_opened_tags`, or None if there is none.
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


class AccessListProof(Format, frozen=True):
    """The complete access list at an index key, with a Merkle proof of presence or absence.

    Attributes:
        accesses: The list items, in order (`contracts.usage_index.IndexEntry`).
    """

    key: IndexKey
    accesses: Annotated[tuple[bytes, ...], Meta(max_length=ACCESSES_MAX)]
    proof: StateProof

    def check(self, root: bytes) -> None:
        """Verify that the index has exactly these accesses, or raise ProofMismatch."""
        if not self.accesses:
            check_absence(root, self.key, self.proof)
            return
        value = IndexEntry(self.key, EMPTY_LIST.append(self.accesses))
        check_presence(root, self.key, encode(value), self.proof)


class SubjectAccessProof(Format, frozen=True):
    """Proof of all accesses to one person's data under one grant, in one tag epoch.

    Attributes:
        tag_proof: The VRF proof that the tag belongs to the person (`contracts.subjects`).
        access_list: The accesses at the grant id and tag.
    """

    grant_id: Hash
    epoch: Natural
    tag_proof: Annotated[bytes, Meta(min_length=PROOF_BYTES, max_length=PROOF_BYTES)]
    access_list: AccessListProof

    def check(self, identifier: str, *, key: bytes, root: bytes) -> None:
        """Verify that these are all of the person's accesses in the index.

        Args:
            identifier: The person's identifier, normalized as the grant declares.
            key: The grant's public tag key for this epoch, taken from the ledger.
            root: The root of the provider's index, taken from the ledger.

        Raises:
            ProofMismatch: The tag or the access list does not verify.
        """
        tag = verify_tag_proof(key, self.grant_id, identifier, self.tag_proof)
        if tag is None or self.access_list.key != self.grant_id + tag:
            raise ProofMismatch("access log", "the tag does not belong to this person")
        self.access_list.check(root)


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
    return tuple(store(_TERMS_PREFIX + digest) or b"" for digest in _list_digests(proofs))


def _list_digests(proofs: Iterable[SubjectAccessProof]) -> list[bytes]:
    items = (item for proof in proofs for item in proof.access_list.accesses)
    return sorted({AccessItem.from_bytes(item).terms_digest for item in items})


class IndexedAccess(NamedTuple):
    """An access as a usage index lists it. `access` is its id, and `time_ms` is Unix time."""

    access: bytes
    time_ms: int
    terms: AccessTerms


def iter_indexed_accesses(store: Get, key: bytes) -> Iterator[IndexedAccess]:
    """Yield the accesses at a grant id and tag, oldest first, without a proof."""
    for item in map(AccessItem.from_bytes, _iter_index_list(store, key)):
        terms = _TERMS.decode(store(_TERMS_PREFIX + item.terms_digest) or b"")
        yield IndexedAccess(item.access, item.time_ms, terms)


class VerifiableAccessLog(Format, frozen=True):
    """All accesses to a person's data in one provider's index, in a form the person can verify.

    Attributes:
        period: The number of the index's period.
        until_ms: The index's cutoff.
        covered: The index's list of covered grants.
        identifiers: The person's identifiers, the current one first.
        accesses: For each identifier, the accesses under each covered grant and epoch, except for
            epochs that have expired since, or whose private key was lost.
        terms: The encoded `AccessTerms` that these accesses refer to, sorted by digest.
    """

    period: Natural
    until_ms: Natural
    covered: AccessListProof
    identifiers: Annotated[tuple[DataText, ...], Meta(min_length=1)]
    accesses: tuple[tuple[SubjectAccessProof, ...], ...]
    terms: tuple[bytes, ...] = ()

    @property
    def grant_ids(self) -> list[bytes]:
        """The ids of the covered grants, sorted."""
        return sorted({item[:HASH_BYTES] for item in self.covered.accesses})

    @property
    def unopened_grant_ids(self) -> list[bytes]:
        """The ids of the covered grants with receipts that are attributed to nobody, sorted."""
        return sorted({item[:HASH_BYTES] for item in self.covered.accesses if any(item[-8:])})

    @property
    def tag_keys(self) -> dict[tuple[bytes, int], bytes]:
        """The public tag keys of the covered grants, by grant id and epoch."""
        return parse_tag_keys(self.covered)

    def check(
        self,
        view: View,
        provider: str,
        identifiers: Sequence[str],
        published: IndexState | None,
        check_cancelled: Callable[[], None] = lambda: None,
    ) -> bool:
        """Verify that this is the person's access log in a provider's index.

        Args:
            view: The state, of which only the covered grants are read.
            published: The index with this period and cutoff, as recorded on the ledger.
            check_cancelled: Called before each grant. It stops the work by raising an exception.

        Returns:
            False if accesses may be missing because the provider did not use an earlier tag key
            that has not expired.

        Raises:
            ProofMismatch: The log is inconsistent or incomplete, or does not match the index.
            Malformed: The terms of an access cannot be decoded.
        """
        if (
            published is None
            or self.covered.key != COVERED_GRANTS_KEY
            or self.identifiers != tuple(identifiers)
        ):
            raise ProofMismatch(
                "access log", "the index is not on the ledger or the person does not match"
            )
        root = published.index.root
        self.covered.check(root)
        self._check_shape()
        grants = {each: _get_covered_grant(view, provider, each) for each in self.grant_ids}
        keys, is_whole = self.tag_keys, True
        for identifier, entries in zip(identifiers, self.accesses, strict=True):
            proofs = {(entry.grant_id, entry.epoch): entry for entry in entries}
            if len(proofs) < len(entries) or not proofs.keys() <= keys.keys():
                raise ProofMismatch("access log", "a grant is repeated or not covered by the index")
            for (grant_id, epoch), key in keys.items():
                check_cancelled()
                grant, proof = grants[grant_id], proofs.get((grant_id, epoch))
                has_expired = grant.expiry is not None and epoch <= grant.expiry.epoch
                if proof is not None:
                    normalized = normalize_identifier(identifier, grant.normalization)
                    proof.check(normalized, key=key, root=root)
                elif has_expired:
                    continue
                elif epoch < grant.subjects_epoch:
                    is_whole = False
                else:
                    raise ProofMismatch("access log", f"grant {grant_id.hex()} is omitted")
        return is_whole

    def _check_shape(self) -> None:
        proofs = list(chain(*self.accesses))
        if (
            len(self.accesses) != len(self.identifiers)
            or any(len(item) != COVERED_GRANT_BYTES for item in self.covered.accesses)
            or any(
                len(item) != ACCESS_ITEM_BYTES
                for proof in proofs
                for item in proof.access_list.accesses
            )
        ):
            raise ProofMismatch("access log", "the lists have inconsistent lengths")
        if [_TERMS.decode(terms).digest for terms in self.terms] != _list_digests(proofs):
            raise ProofMismatch("access log", "the terms are not those of the accesses")

    def list_accesses(self) -> list[tuple[bytes, list[IndexedAccess]]]:
        """Return the grant id and the accesses, oldest first, of each list in a verified log.

        Identifiers that a dataset normalizes alike have one list, which is returned once.
        """
        terms = {each.digest: each for each in map(_TERMS.decode, self.terms)}
        proofs = {proof.access_list.key: proof for proof in chain(*self.accesses)}
        return [
            (
                proof.grant_id,
                [
                    IndexedAccess(item.access, item.time_ms, terms[item.terms_digest])
                    for item in map(AccessItem.from_bytes, proof.access_list.accesses)
                ],
            )
            for proof in proofs.values()
        ]


ACCESS_LOG: Decoder[VerifiableAccessLog] = Decoder(
    VerifiableAccessLog, what="access log", bytes_max=ACCESS_LOG_BYTES_MAX
)


@dataclass(frozen=True, slots=True)
class UnindexedAccess:
    """An access that no index covers yet: hexadecimal ids, and the fields about the person."""

    grant_id: str
    access_id: str
    fields: tuple[str, ...]


class SubjectAccesses(Struct, frozen=True):
    """A provider's response to an auditor's request for one period's accesses to a person's data.

    Attributes:
        periods: The numbers of the periods that it says it retains.
        period: The period of this response, or None if none was requested and none is retained.
        log: The encoded `VerifiableAccessLog`, or None if the period has no index yet.
        is_unindexed_whole: Whether it searched all receipts that the log does not cover.
    """

    provider: Identifier
    periods: list[int]
    period: int | None
    log: bytes | None
    unindexed: list[UnindexedAccess]
    is_unindexed_whole: bool


def parse_tag_keys(covered: AccessListProof) -> dict[tuple[bytes, int], bytes]:
    """Return the public tag keys in an index's list of covered grants, by grant id and epoch."""
    items = ((item[:32], read_number(item[32:40]), item[40:72]) for item in covered.accesses)
    return {(grant_id, epoch): key for grant_id, epoch, key in items if epoch}


def _get_covered_grant(view: View, provider: str, grant_id: bytes) -> Grant:
    grant = get_grant(view, grant_id)
    if grant is None or grant.request.provider != provider:
        raise ProofMismatch("access log", f"grant {grant_id.hex()} is not for data of {provider}")
    return grant


class RecordedAccess(NamedTuple):
    """An access as recorded on the ledger. `receipt` is None if the item is missing or invalid."""

    time_ms: int
    line: ReceiptLine
    receipt: Receipt | None


def read_access(ledger: Get, grant_id: bytes, access: bytes) -> RecordedAccess:
    """Look up an indexed access on the ledger, or raise Malformed if it does not exist."""
    record_id, number = access[:HASH_BYTES], int.from_bytes(access[HASH_BYTES:], "big")
    location = find_record(ledger, record_id)
    header_index = None if location is None else find_header(ledger, location.height)
    if location is None or header_index is None:
        raise Malformed("access", f"there is no record {record_id.hex()}")
    body = CONTRACTS["exchange.receipts"].body.decode(
        bytes(parse_leaf(read_leaf(ledger, location.leaf_index)).header.body)
    )
    first = 0
    for line in body.lines:
        if line.grant_id == grant_id and first <= number < first + line.count:
            break
        first += line.count
    else:
        raise Malformed("access", f"record {record_id.hex()} has no such receipt under this grant")
    attached = ledger(attached_key(location.leaf_index))
    item = None if attached is None else read_item(parse_items(attached)[number])
    time_ms = parse_block_header(read_leaf(ledger, header_index)).time_ms
    return RecordedAccess(time_ms, line, item if isinstance(item, Receipt) else None)


def prove_access_list(store: Get, key: bytes, tree: StateTree | None = None) -> AccessListProof:
    """Prove the access list at a key, optionally in a shared tree (`open_tree`).

    Raises:
        Malformed: The store contains no index. Another node may have it.
    """
    tree = tree or open_tree(store)
    return AccessListProof(key, tuple(_iter_index_list(store, key)), tree.prove(key))


class OmittedAccess(NamedTuple):
    """Proof that a provider's index omits an access, or lists it with another time or terms.

    Attributes:
        access: The id of the access.
        tagged: The provider's access list at grant id ‖ tag.
        untagged: The provider's access list at `untagged_key`.
    """

    access: bytes
    tagged: AccessListProof
    untagged: AccessListProof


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


def iter_state_list(ledger: Get, list_key: bytes) -> Iterator[bytes]:
    """Yield the items of a list in the ledger state, in order."""
    key_hash, number = hash_key(list_key), 0
    while (item := ledger(list_item_key(key_hash, number=number))) is not None:
        yield item
        number += 1


def _read_counter(store: Get, key: bytes) -> int:
    value = store(key)
    return 0 if value is None else read_number(value)


def _encode_u64(number: int) -> bytes:
    return number.to_bytes(8, "big")
