"""The index of a provider's uses, made from the ledger and from opened tags. Pure.

The provider makes it to publish its root (`contracts.usage_index`). Another department makes it
again, and finds a use that was left out. Each has it in a store of its own, beside the ledger's,
and adds the receipts since the last time:

| key            | value                                                               |
|----------------|---------------------------------------------------------------------|
| `g` grant id   | number of the grant's lines of receipts that are in it, 8 bytes ‖   |
|                | number of receipts of the next line that are in it, 8 bytes ‖       |
|                | newest epoch of their tags, 8 bytes                                 |
| `i` key, number| one item of the list of uses at a key                               |
| `p` path       | page of the tree (`ledger.state_tree`)                              |
| `u` place      | IndexEntry  of the key at this place                                |
| `n`            | number of receipts whose tags could not be shown, 8 bytes           |
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from random import Random
from typing import Annotated, NamedTuple

from msgspec import Meta

from audit.ledger_reader import read_item
from contracts.catalogue import FieldName, get_dataset
from contracts.exchanges import Receipt, ReceiptLine, Receipts, subjects_root
from contracts.grants import Grant, get_grant, get_subject_tag_key
from contracts.limits import round_up_count
from contracts.registry import CONTRACTS
from contracts.state import View, datasets_list, grants_list, receipts_list
from contracts.subjects import tag_from_proof, tag_proof, verify_tag_proof
from contracts.usage_index import (
    ACCESS_ITEM_BYTES,
    COVERED_GRANT_BYTES,
    COVERED_GRANTS_KEY,
    IndexEntry,
    IndexKey,
    IndexState,
    encode_access_item,
    is_disclosed,
    parse_index_entry,
    untagged_key,
)
from ledger.attachments import parse_items
from ledger.blocks import parse_block_header
from ledger.codec import Format, encode
from ledger.errors import LedgerError, Malformed, ProofMismatch
from ledger.records import parse_leaf
from ledger.state_tree import (
    CACHED_PAGES_MAX,
    Pages,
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
from ledger.types import HASH_BYTES, Hash, Natural
from ledger.vrf import PROOF_BYTES, VrfKey

SUBJECTS_MAX = 1_000_000
"""Limit of the persons whom one receipt is about."""

RECEIPTS_MAX = 1_000
"""Limit of the receipts that enter an index at once."""

USES_MAX = 1_000_000
"""Limit of the uses at one key that are proven at once."""

ITEMS_SHOWN = 10_000
"""Limit of the items of a list that one answer has."""

_GRANT, _ITEM, _PAGE, _USES, _UNOPENED = b"g", b"i", b"p", b"u", b"n"


class OpenedTags(Format, frozen=True):
    """The data with which a provider shows whom a receipt is about, without their identities.

    blinding: the receipt's. tags: sorted, each once.
    """

    blinding: Hash
    tags: Annotated[tuple[Hash, ...], Meta(max_length=SUBJECTS_MAX)]


@dataclass(frozen=True, slots=True)
class Due:
    """The next receipts of one line that an index has to cover and does not cover yet.

    number: of the line among those of its grant, from 0. receipts: each with its use. They are
    about SUBJECTS_MAX persons at most, or there is one. covered: receipts of the line that the
    index has with these, 0 if it then has them all. epoch: of their tags.
    """

    ledger_id: bytes
    grant_id: bytes
    number: int
    receipts: Sequence[tuple[bytes, Receipt]]
    covered: int = 0
    epoch: int = 0


def due(ledger: Get, view: View, store: Get, *, provider: str, until_ms: int) -> Iterator[Due]:
    """Yield the receipts that a provider's index up to a moment needs and a store's index lacks.

    ledger: of the ledger's store. view: the state as of a block after that moment. store: of the
    index. Raises Malformed if the ledger lacks a record's items.
    """
    for known in _grants(ledger, view, provider):
        if not is_disclosed(known, until_ms):
            continue
        grant_id = known.grant_id
        reached = store(_GRANT + grant_id) or bytes(24)
        covered = read_number(reached[8:16])
        for number in range(read_number(reached[:8]), known.receipts.count):
            key = list_item_key(hash_key(receipts_list(grant_id)), number=number)
            item = ledger(key)
            assert item is not None, "a list has as many items as its head says"
            found = _line(ledger, item, until_ms)
            if found is None:
                break
            ledger_id, epoch, receipts = found
            for start, stop in _portions(receipts, covered):
                after = stop if stop < len(receipts) else 0
                yield Due(ledger_id, grant_id, number, receipts[start:stop], after, epoch)
            covered = 0


def _grants(ledger: Get, view: View, provider: str) -> Iterator[Grant]:
    """Yield the grants on a provider's datasets that name persons."""
    for name in (each.decode("ascii") for each in _items(ledger, datasets_list(provider))):
        offered = get_dataset(view, provider, name)
        if offered is None or offered.subject_field is None:
            continue
        for grant_id in _items(ledger, grants_list(provider, name)):
            known = get_grant(view, grant_id)
            assert known is not None, "a listed grant is in the state"
            yield known


def _portions(receipts: Sequence[tuple[bytes, Receipt]], start: int) -> Iterator[tuple[int, int]]:
    """Divide a line's receipts from one on, so that the tags of each part fit into memory."""
    people = 0
    for stop in range(start, len(receipts)):
        people += receipts[stop][1].subjects
        if stop > start and (people > SUBJECTS_MAX or stop - start == RECEIPTS_MAX):
            yield start, stop
            start, people = stop, receipts[stop][1].subjects
    yield start, len(receipts)


def _line(
    ledger: Get, item: bytes, until_ms: int
) -> tuple[bytes, int, list[tuple[bytes, Receipt]]] | None:
    """Return the ledger's id, the tags' epoch and the receipts of a line.

    Returns None if its block is too late.
    """
    place = find_record(ledger, item[:32])
    assert place is not None, "a record of a list is on the ledger"
    header_at = find_header(ledger, place.height)
    assert header_at is not None, "a record has its block"
    if parse_block_header(read_leaf(ledger, header_at)).time_ms >= until_ms:
        return None
    record = parse_leaf(read_leaf(ledger, place.leaf_index))
    body = CONTRACTS["exchange.receipts"].body.decode(bytes(record.header.body))
    assert isinstance(body, Receipts)
    line = int.from_bytes(item[32:], "big")
    attached = ledger(attached_key(place.leaf_index))
    if attached is None:
        raise Malformed("ledger", f"the items of record {record.record_id.hex()} are missing")
    first = sum(each.count for each in body.lines[:line])
    items = parse_items(attached)[first : first + body.lines[line].count]
    return (
        record.header.ledger_id,
        body.lines[line].subjects_epoch,
        [
            (encode_access_item(record.record_id, first + at), receipt)
            for at, receipt in enumerate(map(read_item, items))
            if isinstance(receipt, Receipt)
        ],
    )


def receipt_of(ledger: Get, use: bytes) -> tuple[bytes, Receipt]:
    """Return the ledger's id and the receipt of a use that an index has. Raises Malformed."""
    place = find_record(ledger, use[:HASH_BYTES])
    attached = None if place is None else ledger(attached_key(place.leaf_index))
    if place is None or attached is None:
        raise Malformed("ledger", f"the items of record {use[:HASH_BYTES].hex()} are missing")
    receipt = read_item(parse_items(attached)[int.from_bytes(use[HASH_BYTES:], "big")])
    assert isinstance(receipt, Receipt), "an index has receipts alone"
    return parse_leaf(read_leaf(ledger, place.leaf_index)).header.ledger_id, receipt


def opened_tags(
    ledger_id: bytes, receipt: Receipt, shown: OpenedTags | None
) -> Sequence[bytes] | None:
    """Return the tags that a provider shows, or None if the receipt does not commit to them."""
    if shown is None or receipt.subjects != round_up_count(len(shown.tags)):
        return None
    root = subjects_root(ledger_id, shown.blinding, shown.tags, count=receipt.subjects)
    fits = root == receipt.subjects_root and len(set(shown.tags)) == len(shown.tags)
    return shown.tags if fits else None


def extended(store: Get, line: Due, shown: Sequence[OpenedTags | None]) -> dict[bytes, bytes]:
    """Return what a store gets, at once, when its index covers further receipts of a line.

    shown: for each of them, None if its provider shows nothing.
    """
    added: dict[bytes, list[bytes]] = {}
    unopened = 0
    for (use, receipt), each in zip(line.receipts, shown, strict=True):
        tags = opened_tags(line.ledger_id, receipt, each)
        unopened += tags is None
        keys = [line.grant_id + tag for tag in tags or ()]
        if tags is None and receipt.subjects:
            keys = [untagged_key(line.grant_id, use)]
        for key in keys:
            added.setdefault(key, []).append(use)
    number = line.number if line.covered else line.number + 1
    writes = {_GRANT + line.grant_id: b"".join(map(_bytes, (number, line.covered, line.epoch)))}
    if unopened:
        writes[_UNOPENED] = _bytes(_number(store, _UNOPENED) + unopened)
    values: dict[bytes, bytes] = {}
    for key, items in added.items():
        before = uses_of(store, key)
        for number, item in enumerate(items, before.accesses.count):
            writes[_ITEM + key + _bytes(number)] = item
        values[key] = encode(IndexEntry(key, before.accesses.append(items)))
        writes[_USES + hash_key(key)] = values[key]
    pages = _tree(store).update(values).pages
    return writes | {_PAGE + path: page for path, page in pages.items()}


def completed(ledger: Get, view: View, store: Get, provider: str) -> dict[bytes, bytes]:
    """Return what a store gets once its index has all that is due: the list of its grants."""
    items = []
    for grant_id in sorted(known.grant_id for known in _grants(ledger, view, provider)):
        reached = store(_GRANT + grant_id) or bytes(24)
        for epoch in range(1, read_number(reached[16:]) + 1):
            key = get_subject_tag_key(view, grant_id, epoch)
            assert key is not None, "a receipt's epoch has begun"
            items.append(grant_id + _bytes(epoch) + key)
    value = IndexEntry(COVERED_GRANTS_KEY, EMPTY_LIST.append(items))
    if value == uses_of(store, COVERED_GRANTS_KEY):
        return {}
    writes = {_ITEM + COVERED_GRANTS_KEY + _bytes(at): item for at, item in enumerate(items)}
    writes[_USES + hash_key(COVERED_GRANTS_KEY)] = encode(value)
    pages = _tree(store).update({COVERED_GRANTS_KEY: encode(value)}).pages
    return writes | {_PAGE + path: page for path, page in pages.items()}


def result(store: Get) -> tuple[bytes, int]:
    """Return the root of a store's index, and the number of receipts without shown tags."""
    return _tree(store).root(), _number(store, _UNOPENED)


def uses_of(store: Get, key: bytes) -> IndexEntry:
    """Return the uses at a key, or an empty list if there are none."""
    value = store(_USES + hash_key(key))
    return IndexEntry(key, EMPTY_LIST) if value is None else parse_index_entry(value)


class ProvenUses(Format, frozen=True):
    """All uses at a key of an index, or that there are none, with the path to an index's root.

    uses: items of the list, in order (`contracts.usage_index.IndexEntry`).
    """

    key: IndexKey
    uses: Annotated[tuple[bytes, ...], Meta(max_length=USES_MAX)]
    proof: StateProof

    def check(self, root: bytes) -> None:
        """Check that the index with this root has exactly these uses. Raises ProofMismatch."""
        if not self.uses:
            check_absence(root, self.key, self.proof)
            return
        value = IndexEntry(self.key, EMPTY_LIST.append(self.uses))
        check_presence(root, self.key, encode(value), self.proof)


class PersonsUses(Format, frozen=True):
    """All uses of a person's data under one grant, in one epoch of its subject tags.

    tag_proof: shows that the tag is the person's (`contracts.subjects`).
    """

    grant_id: Hash
    epoch: Natural
    tag_proof: Annotated[bytes, Meta(min_length=PROOF_BYTES, max_length=PROOF_BYTES)]
    shown: ProvenUses

    def check(self, identifier: str, *, key: bytes, root: bytes) -> None:
        """Check that these are all uses that an index has. Raises ProofMismatch.

        identifier: the person's. key: of the grant's tags in this epoch. root: of the provider's
        index. Both are on the ledger.
        """
        tag = verify_tag_proof(key, self.grant_id, identifier, self.tag_proof)
        if tag is None or self.shown.key != self.grant_id + tag:
            raise ProofMismatch("uses", "the tag is not this person's")
        self.shown.check(root)


def persons_uses(
    store: Get, prover: VrfKey, grant_id: bytes, epoch: int, identifier: str
) -> PersonsUses:
    """Prove all uses of a person's data under a grant. prover: the key of the grant's tags."""
    proof = tag_proof(prover, grant_id, identifier)
    return PersonsUses(grant_id, epoch, proof, proven_uses(store, grant_id + tag_from_proof(proof)))


class UnderGrant(Format, frozen=True):
    """All uses of a person's data under one grant, in one epoch of its subject tags.

    fields: for each use those that were asked for, as the provider says; empty if it does not know.
    named: for each use whether its query named the person, so that the consumer knows about her.
    """

    proven: PersonsUses
    fields: Annotated[tuple[tuple[FieldName, ...], ...], Meta(max_length=USES_MAX)]
    named: Annotated[tuple[bool, ...], Meta(max_length=USES_MAX)]


class ShownUses(Format, frozen=True):
    """All uses of a person's data that a provider's index has, for her to check.

    until_ms: of the index. covered: the list of its grants. identifiers: the person's, today's
    first. uses: for each identifier those under each covered grant and epoch, except epochs whose
    private key is lost.
    """

    until_ms: Natural
    covered: ProvenUses
    identifiers: tuple[str, ...]
    uses: tuple[tuple[UnderGrant, ...], ...]

    def check(self, identifiers: Sequence[str], known: IndexState | None) -> set[tuple[bytes, int]]:
        """Check that these are all uses of this person's data. Raises ProofMismatch.

        known: the index up to `until_ms`, as it is on the ledger. Returns grants and epochs for
        which nothing is shown: the ledger has to show that their keys were lost.
        """
        if (
            known is None
            or self.covered.key != COVERED_GRANTS_KEY
            or self.identifiers != tuple(identifiers)
        ):
            raise ProofMismatch("uses", "they are of no index on the ledger, or another person's")
        root = known.index.root
        self.covered.check(root)
        fits = len(self.uses) == len(identifiers) and all(map(_is_whole, chain(*self.uses)))
        if not fits or any(len(item) != COVERED_GRANT_BYTES for item in self.covered.uses):
            raise ProofMismatch("uses", "they are not as many as they should be")
        keys = {(item[:32], read_number(item[32:40])): item[40:] for item in self.covered.uses}
        missing = set()
        for identifier, shown in zip(identifiers, self.uses, strict=True):
            found = {(each.proven.grant_id, each.proven.epoch): each.proven for each in shown}
            if len(found) < len(shown) or not found.keys() <= keys.keys():
                raise ProofMismatch("uses", "they are under grants that the index lacks")
            for place, proven in found.items():
                proven.check(identifier, key=keys[place], root=root)
            missing |= keys.keys() - found.keys()
        return missing


def _is_whole(shown: UnderGrant) -> bool:
    return len(shown.fields) == len(shown.named) == len(shown.proven.shown.uses)


class LedgerUse(NamedTuple):
    """A use as the ledger has it. receipt: None if the item is not a valid receipt."""

    time_ms: int
    line: ReceiptLine
    receipt: Receipt | None


def use_at(ledger: Get, grant_id: bytes, use: bytes) -> LedgerUse:
    """Return a use that an index has under a grant. Raises Malformed if the ledger has none."""
    record_id, number = use[:HASH_BYTES], int.from_bytes(use[HASH_BYTES:], "big")
    place = find_record(ledger, record_id)
    header_at = None if place is None else find_header(ledger, place.height)
    if place is None or header_at is None:
        raise Malformed("use", f"there is no record {record_id.hex()}")
    body = CONTRACTS["exchange.receipts"].body.decode(
        bytes(parse_leaf(read_leaf(ledger, place.leaf_index)).header.body)
    )
    first = 0
    for line in body.lines:
        if line.grant_id == grant_id and first <= number < first + line.count:
            break
        first += line.count
    else:
        raise Malformed("use", f"record {record_id.hex()} has none under this grant")
    attached = ledger(attached_key(place.leaf_index))
    item = None if attached is None else read_item(parse_items(attached)[number])
    time_ms = parse_block_header(read_leaf(ledger, header_at)).time_ms
    return LedgerUse(time_ms, line, item if isinstance(item, Receipt) else None)


def proven_uses(store: Get, key: bytes) -> ProvenUses:
    """Prove what the index in a store has at a key.

    Raises Malformed if the store has no index. Another node may answer for it.
    """
    return ProvenUses(key, tuple(_listed(store, key)), _tree(store).prove(key))


class LeftOut(NamedTuple):
    """A use that a provider's index lacks.

    tagged, untagged: all that the index has at the grant's id ‖ tag, and at `untagged_key`.
    """

    use: bytes
    tagged: ProvenUses
    untagged: ProvenUses


def left_out(store: Get, theirs: Get, root: bytes, *, seed: int = 0) -> LeftOut | None:
    """Find a use that the index in a store has, and that its provider's index lacks.

    theirs: `shown_value` of the provider's store. It may answer what it likes: the proof holds by
    itself. root: as the provider recorded it. seed: of the order in which it looks, so that a look
    that was cut short is followed by another one. Returns None if there is no such use, or if the
    provider's answers do not prove it. Uses whose tags are not shown do not count, in neither
    index. Raises Malformed if the answers are no pages.
    """
    mix = Random(seed)  # noqa: S311 - no secret
    pages = Pages(lambda path: theirs(_PAGE + path), CACHED_PAGES_MAX)
    tree = StateTree(pages.get)
    for place in _differing(store, pages, mix):
        key = parse_index_entry(store(_USES + place) or b"").key
        grant_id = key[:HASH_BYTES]
        own = [use for use in _listed(store, key) if untagged_key(grant_id, use) != key]
        if key == COVERED_GRANTS_KEY or not own:
            continue
        try:
            tagged = _shown_uses(store, theirs, tree, key)
            tagged.check(root)
        except LedgerError:
            continue
        known = {*tagged.uses}
        missing = [use for use in own if use not in known]
        for use in mix.sample(missing, len(missing)):
            other = untagged_key(grant_id, use)
            with suppress(LedgerError):
                untagged = ProvenUses(other, (), tree.prove(other))
                untagged.check(root)
                return LeftOut(use, tagged, untagged)
    return None


def _shown_uses(store: Get, theirs: Get, tree: StateTree, key: bytes) -> ProvenUses:
    """Return what a provider's index has at a key. tree: of that index. Raises Malformed.

    The provider need not send a list that the own store has, too.
    """
    listed = _listed(store if uses_of(store, key) == uses_of(theirs, key) else theirs, key)
    return ProvenUses(key, tuple(listed), tree.prove(key))


def _differing(
    store: Get,
    theirs: Pages,
    mix: Random,
    place: bytes = bytes(32),
    depth: int = 0,
    alone: bytes | None = None,
) -> Iterator[bytes]:
    """Yield the places of the own tree's leaves that another one lacks or has otherwise.

    mix: of the order. place, depth: of the page to begin with. alone: the other tree's only leaf
    there, empty if it has none; None if it has a page, too.
    """
    path = path_of(place, depth)
    if alone is None:
        others = parse_page(theirs.get(path))
    else:
        others = {nibble(alone, depth): alone} if alone else {}
    slots = parse_page(store(_PAGE + path) or bytes(4))
    for number in mix.sample(list(slots), len(slots)):
        slot, other = slots[number], others.get(number, b"")
        if slot == other:
            continue
        if len(slot) == 2 * HASH_BYTES:
            yield slot[:HASH_BYTES]
            continue
        below = bytearray(place)
        below[depth >> 1] |= number if depth & 1 else number << 4
        left = None if len(other) == HASH_BYTES else other
        yield from _differing(store, theirs, mix, bytes(below), depth + 1, left)


def shown_value(store: Get, key: bytes) -> bytes | None:
    """Return what a store has at a key. After an item of a list come the next ones, joined."""
    value = store(key)
    if value is None or not key.startswith(_ITEM):
        return value
    first, items = read_number(key[-8:]), [value]
    while len(items) < ITEMS_SHOWN and (item := store(key[:-8] + _bytes(first + len(items)))):
        items.append(item)
    return b"".join(items)


def _listed(store: Get, key: bytes) -> Iterator[bytes]:
    """Yield the uses at a key, up to USES_MAX. The store may be another node's (`shown_value`)."""
    size = COVERED_GRANT_BYTES if key == COVERED_GRANTS_KEY else ACCESS_ITEM_BYTES
    number, count = 0, min(uses_of(store, key).accesses.count, USES_MAX)
    while number < count and (joined := store(_ITEM + key + _bytes(number))):
        for at in range(0, min(len(joined), size * (count - number)), size):
            yield joined[at : at + size]
            number += 1


def _tree(store: Get) -> StateTree:
    return StateTree(lambda path: store(_PAGE + path))


def _items(ledger: Get, list_key: bytes) -> Iterator[bytes]:
    """Yield the items of a list in the state, in order."""
    place, number = hash_key(list_key), 0
    while (item := ledger(list_item_key(place, number=number))) is not None:
        yield item
        number += 1


def _number(store: Get, key: bytes) -> int:
    value = store(key)
    return 0 if value is None else read_number(value)


def _bytes(number: int) -> bytes:
    return number.to_bytes(8, "big")
