"""The state tree: a Merkle prefix tree over all keys and values of the state.

This module makes and checks proofs, which define the tree's hashes, and reads and writes the pages
in which a store keeps the tree.
"""

from collections.abc import Callable, Mapping
from functools import lru_cache
from hashlib import sha256
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from ledger import store_keys
from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed, ProofMismatch
from ledger.quotas import Recent
from ledger.store_keys import place_of
from ledger.types import Hash, Height

# Hashes of the state tree, and checks of its proofs.
#
# The tree is a binary trie over the keys' places (`ledger.store_keys`), 32 bytes that are mostly
# SHA-256(key). Otherwise it is the prefix tree of the IETF's KEYTRANS:
#
#     nothing       EMPTY, 32 zero bytes
#     one key       SHA-256(0x01 ‖ place ‖ SHA-256(value)), wherever its prefix is unique
#     two or more   SHA-256(0x02 ‖ left ‖ right), by the next bit of the key's place
#
# A proof follows the key's bits from the root. It ends at the key's own leaf (presence), at nothing
# or at another key's leaf (absence, because two keys there would have made a fork).

EMPTY = bytes(32)
"""Hash of an empty subtree."""

DEPTH_MAX = 256


def leaf_commitment(place: bytes, value_hash: bytes) -> bytes:
    """Return the hash of a subtree with one key, 32 bytes."""
    return sha256(b"\x01" + place + value_hash).digest()


def fork_commitment(left: bytes, right: bytes) -> bytes:
    """Return the hash of a subtree with two keys or more, 32 bytes."""
    return sha256(b"\x02" + left + right).digest()


class OtherLeaf(Format, frozen=True):
    """The only key of the subtree where a missing key would be.

    place: the key's. value_hash: SHA-256 of its value.
    """

    place: Hash
    value_hash: Hash


class StateProof(Format, frozen=True):
    """A path from the state's root along the bits of a key's place.

    siblings: the hash beside the path at each depth, the root's children first. other: the only key
    that stands where a missing key would; nil if nothing does, and where the key is there.
    """

    siblings: Annotated[tuple[Hash, ...], Meta(max_length=DEPTH_MAX)]
    other: OtherLeaf | None

    def to_bytes(self) -> bytes:
        """Return the proof as it is sent."""
        return encode(self)


_PROOF: Decoder[StateProof] = Decoder(StateProof, what="state proof", bytes_max=16 * 1024)


def parse_state_proof(data: bytes) -> StateProof:
    """Read a proof. Raises Malformed."""
    return _PROOF.decode(data)


def check_presence(root: bytes, key: bytes, value: bytes, proof: StateProof) -> None:
    """Check that `key` has `value` in the state with this root. Raises ProofMismatch otherwise."""
    if proof.other is not None:
        raise ProofMismatch("state proof", "it proves an absence")
    place = place_of(key)
    leaf = leaf_commitment(place, sha256(value).digest())
    if _climb(place, leaf, proof.siblings) != root:
        raise ProofMismatch("state proof", "it does not lead to this root")


def check_absence(root: bytes, key: bytes, proof: StateProof) -> None:
    """Check that the state with this root has no such key. Raises ProofMismatch otherwise."""
    place = place_of(key)
    end = EMPTY
    if proof.other is not None:
        depth = len(proof.siblings)
        if proof.other.place == place or _prefix(proof.other.place, depth) != _prefix(place, depth):
            raise ProofMismatch("state proof", "its other key does not stand in this key's place")
        end = leaf_commitment(proof.other.place, proof.other.value_hash)
    if _climb(place, end, proof.siblings) != root:
        raise ProofMismatch("state proof", "it does not lead to this root")


def _climb(place: bytes, end: bytes, siblings: tuple[bytes, ...]) -> bytes:
    bits = int.from_bytes(place, "big")
    derived = end
    for depth in range(len(siblings) - 1, -1, -1):
        if bits >> (DEPTH_MAX - 1 - depth) & 1:
            derived = fork_commitment(siblings[depth], derived)
        else:
            derived = fork_commitment(derived, siblings[depth])
    return derived


def _prefix(place: bytes, depth: int) -> int:
    return int.from_bytes(place, "big") >> (DEPTH_MAX - depth)


# The state tree's pages. Each holds four levels of the tree, and is hashed once a batch of changes.
#
# There is a page at every fourth depth where two keys or more remain. It has sixteen slots, one for
# each value of the next four bits of the key's place:
#
#     page = bits of used slots (2 bytes) ‖ bits of slots with forks (2 bytes) ‖ the slots in order
#     slot = a fork's commitment (32 bytes; its page is one further down)
#          | a single key: its place ‖ SHA-256(value) (64 bytes)
#
# A page's path is its depth in half-bytes (1 byte) and the place's first half-bytes, padded with
# zero bits. Keys are never removed, so a fork never becomes a single key again.

SLOTS = 16
LEVELS = 4
_LEAF_BYTES = 64
_FORK_BYTES = 32
_FORK = 2
_CHILDREN = tuple((node, 2 * node, 2 * node + 1) for node in range(SLOTS))
"""The inner nodes of a page's tree, each with its children."""

ABOVE_MAX = 8_192
"""Limit of the sets of slots whose ancestors are remembered, about 300 bytes each.

There are 2,516 sets of at most four slots. An update takes a tenth less time with them.
"""


@lru_cache(ABOVE_MAX)
def _above(numbers: int) -> tuple[tuple[int, int, int], ...]:
    """Return the ancestors of some slots, each once with its children, lowest first.

    numbers: a bit for each slot.
    """
    nodes = {
        (SLOTS + number) >> level
        for number in range(SLOTS)
        if numbers >> number & 1
        for level in range(1, LEVELS + 1)
    }
    return tuple(_CHILDREN[node] for node in sorted(nodes, reverse=True))


Slots: TypeAlias = dict[int, bytes]
"""Used slots by number. 32 bytes are a fork's commitment, 64 bytes a single key's two hashes."""


class Page:
    """A decoded page with every node's commitment, so that a change hashes only one path.

    The sixteen slots are the leaves of a binary tree. Its node n has the children 2n and 2n + 1,
    and slot s is node 16 + s. Invariant between calls of `settle`: `commitments` has each node's
    commitment. `keys` has the number of keys below each node: 0, 1 (then its commitment is that
    key's) or `_FORK`.
    """

    __slots__ = ("commitments", "forks", "keys", "slots", "used")

    def __init__(self, slots: Slots) -> None:
        self.slots = [b""] * SLOTS
        self.used = self.forks = 0
        self.commitments = [EMPTY] * (2 * SLOTS)
        self.keys = [0] * (2 * SLOTS)
        for number, slot in slots.items():
            self.put(number, slot)
        if slots:
            self.settle(self.used)

    def put(self, number: int, slot: bytes) -> None:
        """Fill a slot. `settle` updates its ancestors later."""
        self.slots[number] = slot
        self.used |= 1 << number
        if len(slot) == _LEAF_BYTES:
            self.keys[SLOTS + number] = 1
            self.commitments[SLOTS + number] = sha256(b"\x01" + slot).digest()
        else:
            self.keys[SLOTS + number] = _FORK
            self.forks |= 1 << number
            self.commitments[SLOTS + number] = slot

    def settle(self, numbers: int) -> None:
        """Hash the ancestors of some filled slots, each once, lowest first.

        numbers: a bit for each slot. A node with one key below it has that key's commitment. Any
        other node has the hash of both children.
        """
        commitments, keys = self.commitments, self.keys
        for node, left, right in _above(numbers):
            one, other = commitments[left], commitments[right]
            if one is EMPTY and keys[right] == 1:
                keys[node], commitments[node] = 1, other
            elif other is EMPTY and keys[left] == 1:
                keys[node], commitments[node] = 1, one
            else:
                keys[node] = _FORK
                commitments[node] = sha256(b"\x02" + one + other).digest()

    def root(self) -> bytes:
        """Return the whole page's commitment."""
        return self.commitments[1]

    def single_below(self, node: int) -> bytes:
        """Return the two hashes of the only key below a node."""
        while node < SLOTS:
            node = 2 * node if self.keys[2 * node] else 2 * node + 1
        return self.slots[node - SLOTS]

    def to_bytes(self) -> bytes:
        """Return the page as it is stored."""
        marks = self.used << 16 | self.forks
        return marks.to_bytes(4, "big") + b"".join(self.slots)


class Pages:
    """The pages of a state tree. The `cached_pages_max` used last stay decoded, 3 KiB each.

    read_page: returns the page at a path, None if there is none. It must already show the pages of
    every earlier update.
    """

    __slots__ = ("_cached", "_read_page")

    def __init__(self, read_page: Callable[[bytes], bytes | None], cached_pages_max: int) -> None:
        self._read_page = read_page
        self._cached: Recent[bytes, Page] = Recent(cached_pages_max)

    def update(self, changes: Mapping[bytes, bytes]) -> tuple[bytes, dict[bytes, bytes]]:
        """Set keys to values, one at least. Returns the new root and the changed pages by path.

        Each page that changes is hashed once.
        """
        pages: dict[bytes, bytes] = {}
        leaves = sorted([place_of(key) + sha256(value).digest() for key, value in changes.items()])
        return self._update(0, leaves, pages), pages

    def get(self, path: bytes) -> bytes:
        """Return the stored page at a path, or a page without slots if there is none."""
        return self._page(path).to_bytes()

    def _update(
        self, depth: int, leaves: list[bytes], pages: dict[bytes, bytes], *, is_new: bool = False
    ) -> bytes:
        """Put sorted leaves into the page above all of them. Returns its commitment.

        is_new: True if there is no such page yet.
        """
        path = path_of(leaves[0], depth)
        page = self._new(path, {}) if is_new else self._page(path)
        numbers = 0
        for number, group in _by_half_byte(leaves, depth):
            numbers |= 1 << number
            slot = page.slots[number]
            if len(slot) == _FORK_BYTES:
                fork = self._update(depth + 1, group, pages)
                page.slots[number] = page.commitments[SLOTS + number] = fork
                continue
            if slot and slot[:32] not in [leaf[:32] for leaf in group]:
                group = sorted([*group, slot])
            if len(group) == 1:
                page.put(number, group[0])
            else:
                page.put(number, self._update(depth + 1, group, pages, is_new=True))
        page.settle(numbers)
        pages[path] = page.to_bytes()
        return page.root()

    def _page(self, path: bytes) -> Page:
        page = self._cached.get(path)
        if page is None:
            stored = self._read_page(path)
            page = self._new(path, {} if stored is None else parse_page(stored))
        return page

    def _new(self, path: bytes, slots: Slots) -> Page:
        page = Page(slots)
        self._cached.put(path, page)
        return page


def parse_page(page: bytes) -> Slots:
    """Read a page's slots. Raises Malformed."""
    used = int.from_bytes(page[:2], "big")
    forks = int.from_bytes(page[2:4], "big")
    size = 4 + _LEAF_BYTES * used.bit_count() - (_LEAF_BYTES - _FORK_BYTES) * forks.bit_count()
    if forks & ~used or len(page) != size:
        raise Malformed("state page", "its length does not fit its slots")
    slots: Slots = {}
    place = 4
    for number in range(SLOTS):
        if used >> number & 1:
            end = place + (_FORK_BYTES if forks >> number & 1 else _LEAF_BYTES)
            slots[number] = page[place:end]
            place = end
    return slots


def _by_half_byte(leaves: list[bytes], depth: int) -> list[tuple[int, list[bytes]]]:
    """Group sorted leaves by their half-byte at a depth, in order."""
    if len(leaves) == 1:
        return [(half_byte(leaves[0], depth), leaves)]
    at, shift = depth >> 1, 0 if depth & 1 else 4
    groups: list[tuple[int, list[bytes]]] = []
    last = -1
    for leaf in leaves:
        number = leaf[at] >> shift & 0x0F
        if number == last:
            groups[-1][1].append(leaf)
        else:
            groups.append((number, [leaf]))
            last = number
    return groups


def half_byte(place: bytes, depth: int) -> int:
    """Return the number of a key's slot in its page at a depth."""
    byte = place[depth >> 1]
    return byte & 0x0F if depth & 1 else byte >> 4


def path_of(place: bytes, depth: int) -> bytes:
    """Return the path of the page at a depth on the way to a key."""
    whole = place[: depth >> 1]
    if depth & 1:
        whole += bytes([place[depth >> 1] & 0xF0])
    return bytes([depth]) + whole


CACHED_PAGES_MAX = 8_192
"""Limit of the pages that a tree keeps decoded, about 3 KiB each.

With them, the update for a small block takes a third of the time.
"""


class StateUpdate(msgspec.Struct, frozen=True):
    """The result of a batch of changes: the new root, and the pages to store by path."""

    root: bytes
    pages: dict[bytes, bytes]


class StateTree:
    """The state tree over stored pages.

    read_page: returns the page at a path, None if there is none. It must already show the pages of
    every earlier update. cached_pages_max: as for `Pages`.
    """

    __slots__ = ("_pages",)

    def __init__(
        self,
        read_page: Callable[[bytes], bytes | None],
        *,
        cached_pages_max: int = CACHED_PAGES_MAX,
    ) -> None:
        self._pages = Pages(read_page, cached_pages_max)

    def root(self) -> bytes:
        """Return the tree's root hash, 32 bytes. Returns EMPTY if there are no keys."""
        return self._page(b"", 0).root()

    def update(self, changes: Mapping[bytes, bytes]) -> StateUpdate:
        """Set keys to values, new or not. Each page that changes is hashed once."""
        if not changes:
            return StateUpdate(self.root(), {})
        return StateUpdate(*self._pages.update(dict(changes)))

    def prove(self, key: bytes) -> StateProof:
        """Prove that `key` has its value, or that there is no such key.

        Raises Malformed if the pages are no tree. Another node may have sent them.
        """
        place = place_of(key)
        siblings: list[bytes] = []
        for depth in range(DEPTH_MAX // LEVELS):
            page = self._page(place, depth)
            slot_node = SLOTS + half_byte(place, depth)
            for level in range(LEVELS, -1, -1):
                at = slot_node >> level
                if page.keys[at] == 0:
                    return StateProof(tuple(siblings), None)
                if page.keys[at] == 1:
                    return _end(place, page.single_below(at), siblings)
                if level:
                    siblings.append(page.commitments[slot_node >> (level - 1) ^ 1])
        raise Malformed("state page", "the pages lead on beyond the end of the key")

    def _page(self, place: bytes, depth: int) -> Page:
        return Page(parse_page(self._pages.get(path_of(place, depth))))


def _end(place: bytes, leaf: bytes, siblings: list[bytes]) -> StateProof:
    other = None if leaf[:32] == place else OtherLeaf(leaf[:32], leaf[32:])
    return StateProof(tuple(siblings), other)


# Pages of the state tree that a store does not hold yet are made again from the values.
#
# A block changes pages at random places of the store. If each block wrote them, they would be two
# thirds of all that a node writes, and the next block would write most of them again. So a node
# writes the pages only once many have changed. Until then it writes, with each block, the keys that
# the block set (`s` in `ledger.store_keys`). The pages follow from these keys and their values.

CHANGED_BYTES_MAX = 64 * 1024 * 1024
"""Limit of the keys that one block sets, in bytes."""

_CHANGED: Decoder[tuple[bytes, ...]] = Decoder(
    tuple[bytes, ...], what="changed state keys", bytes_max=CHANGED_BYTES_MAX
)

Get = Callable[[bytes], bytes | None]
"""A function that returns a store's value at a key (`ledger.store_keys`)."""


def late_pages(get: Get, height: Height) -> dict[bytes, bytes]:
    """Make the pages that a store lacks or has in an old version. Returns them by path.

    height: of the store's newest block. Raises Malformed if the pages do not follow from the store.
    """
    values: dict[bytes, bytes] = {}
    while (changed := get(store_keys.changed_key(height))) is not None:
        for key in _CHANGED.decode(changed):
            value = get(store_keys.state_key(key))
            if value is None:
                raise Malformed("changed state keys", "one of them has no value")
            values[key] = value
        height = Height(height - 1)
    if not values:
        return {}
    return StateTree(lambda path: get(store_keys.state_page_key(path))).update(values).pages


def newest_tree(get: Get, height: Height) -> StateTree:
    """Open the state tree as of a store's newest block, for reading. Raises as `late_pages`."""
    late = late_pages(get, height)
    return StateTree(lambda path: late.get(path) or get(store_keys.state_page_key(path)))


def changed_keys(writes: dict[bytes, bytes]) -> bytes:
    """Return the state keys that a block set, encoded for a store that gets its pages later."""
    return encode(tuple(writes))
