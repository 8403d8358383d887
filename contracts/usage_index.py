"""The usage index, which maps a subject tag to all receipts about that data subject.

    subjects.index ──────────> subjects.recount
    (each provider, daily)     (another department)

An index is a Merkle prefix tree built like the state tree (`ledger.state_tree`), of which only the
root is published. Its keys are grant id ‖ subject tag (`contracts.subjects`) and its values are
`IndexEntry`. A single path proves either the head of a tag's access list or that the tag has none.
Each list belongs to one grant, so its order does not depend on when grants entered the index.

An index covers one provider's receipts for datasets with a subject field, in blocks before a cutoff
time, except for grants whose disclosure is still deferred at the cutoff. The cutoff is a multiple
of the setting `index-interval-ms` in Unix time. A receipt whose tags the provider cannot open gets
its own key (`untagged_key`). A receipt without data subjects is not indexed, and neither is an
export: access logs prove searches and exports from the state of the grants that the index lists.

Each list item states when the access took place, under which terms, and which fields about the
person were requested, so that an access log needs no other source for what it shows.

Receipts and tag keys that expired before the cutoff are left out (`contracts.retention`).

A data subject cannot detect an omitted access. Another department therefore *recounts* the index:
it receives the tags of all receipts, without identities, rebuilds the tree and records its own
result. `get_recounters` gives the order in which departments are assigned. Others may recount too.

The key of 32 zero bytes holds the list of all indexed grants with their tag keys, so a data subject
can check that there is a path for every grant.
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Annotated, NamedTuple

import msgspec
from msgspec import Meta

from contracts.catalogue import ACCESS_LOG_DATASET, FIELDS_MAX, AccessMode, FieldName
from contracts.consortium import (
    get_active_departments,
    get_member,
    get_serving_department,
    have_common_signer,
)
from contracts.grant_lifecycle import current_event
from contracts.grants import Grant, GrantEvent
from contracts.refusals import Refusal
from contracts.state import (
    INDEXES_LIST,
    Context,
    View,
    consumer_grants_list,
    index_key,
    latest_index_key,
    read,
    recounter_key,
)
from contracts.vocabularies import TermName
from ledger.codec import Decoder, Format, encode
from ledger.timestamps import format_time
from ledger.tree import ListHead
from ledger.types import HASH_BYTES, Hash, Identifier, Natural


class SubjectsIndex(Format, frozen=True):
    """Body of `subjects.index`. The author is the provider.

    Attributes:
        until_ms: The cutoff in Unix time. The index covers the receipts in earlier blocks.
        root: The root of the index tree.
        unopened: Number of receipts whose tags the provider cannot open.
    """

    until_ms: Natural
    root: Hash
    unopened: Natural


class SubjectsRecount(Format, frozen=True):
    """Body of `subjects.recount`. The author is a department other than the provider.

    Attributes:
        until_ms: The cutoff of the provider's index.
        root: The root that the author computed.
        unopened: The number of unopened receipts that the author counted.
    """

    provider: Identifier
    until_ms: Natural
    root: Hash
    unopened: Natural


class IndexState(Format, frozen=True):
    """A usage index as stored in the state.

    Attributes:
        record_id: Id of the `subjects.index` record.
        before_ms: The cutoff of the provider's previous index, or 0 if there is none.
        confirmed: The departments whose recount matched, sorted.
        differing: The departments whose recount did not match, sorted.
    """

    index: SubjectsIndex
    record_id: Hash
    event: GrantEvent
    before_ms: Natural
    confirmed: tuple[Identifier, ...] = ()
    differing: tuple[Identifier, ...] = ()


IndexKey = Annotated[bytes, Meta(min_length=HASH_BYTES, max_length=2 * HASH_BYTES)]
"""A key in the index: grant id ‖ subject tag, an `untagged_key`, or `COVERED_GRANTS_KEY`."""

COVERED_GRANTS_KEY = bytes(HASH_BYTES)
"""The key of the sorted list of all indexed grants.

Each item is grant id ‖ tag epoch (8 bytes) ‖ that epoch's public key. A grant whose receipts have
no unexpired tag key has one item, in which epoch and key are zero.
"""

COVERED_GRANT_BYTES = 2 * HASH_BYTES + 8


class IndexEntry(Format, frozen=True):
    """A value in the index.

    Attributes:
        key: The entry's key, repeated so that the value cannot be guessed from its hash.
        accesses: Head of a list with one item per receipt, in ledger order: record id (32 bytes) ‖
            zero-based index of the receipt in that record (2 bytes) ‖ block time in Unix
            milliseconds (8 bytes) ‖ SHA-256 of the encoded `AccessTerms`. The entry at
            `COVERED_GRANTS_KEY` lists grants instead.
    """

    key: IndexKey
    accesses: ListHead


_STATE: Decoder[IndexState] = Decoder(IndexState, what="usage index", bytes_max=256 * 1024)
_ENTRY: Decoder[IndexEntry] = Decoder(IndexEntry, what="usage index entry", bytes_max=4096)


def parse_index(value: bytes) -> IndexState:
    """Decode a usage index's state value. Raises Malformed if it is invalid."""
    return _STATE.decode(value)


def parse_index_entry(value: bytes) -> IndexEntry:
    """Decode an index entry. Raises Malformed if it is invalid."""
    return _ENTRY.decode(value)


class AccessTerms(Format, frozen=True):
    """What an access to one person's data consisted of. All but `fields` are from the receipt line.

    Attributes:
        version: The grant's version.
        fields: The fields about the person, from her leaf in the receipt's subject tree. Empty if
            the provider cannot open the tags.
    """

    version: Natural
    purpose: TermName
    legal_basis: TermName
    mode: AccessMode
    fields: Annotated[tuple[FieldName, ...], Meta(max_length=FIELDS_MAX)] = ()

    @property
    def digest(self) -> bytes:
        """The 32-byte hash by which list items refer to these terms."""
        return sha256(encode(self)).digest()


ACCESS_ID_BYTES = HASH_BYTES + 2
ACCESS_ITEM_BYTES = ACCESS_ID_BYTES + 8 + HASH_BYTES


class AccessItem(NamedTuple):
    """An item of an access list (`IndexEntry`).

    Attributes:
        access: Identifies the receipt (`encode_access_id`).
        time_ms: The Unix time of the receipt's block.
    """

    access: bytes
    time_ms: int
    terms_digest: bytes

    @classmethod
    def from_bytes(cls, item: bytes) -> "AccessItem":
        """Decode an item of ACCESS_ITEM_BYTES bytes."""
        time_ms = int.from_bytes(item[ACCESS_ID_BYTES:-HASH_BYTES], "big")
        return cls(item[:ACCESS_ID_BYTES], time_ms, item[-HASH_BYTES:])

    def to_bytes(self) -> bytes:
        """Encode the item."""
        return self.access + self.time_ms.to_bytes(8, "big") + self.terms_digest


def encode_access_id(record_id: bytes, number: int) -> bytes:
    """Encode the 34-byte id of the receipt at zero-based `number` in a record."""
    return record_id + number.to_bytes(2, "big")


def untagged_key(grant_id: bytes, access: bytes) -> bytes:
    """Return the index key of a receipt with unopened tags: grant id ‖ SHA-256(access id)."""
    return grant_id + sha256(access).digest()


def get_index(view: View, provider: str, until_ms: int) -> IndexState | None:
    """Return a provider's index with the cutoff `until_ms`, or None if there is none."""
    return read(view, index_key(provider, until_ms), _STATE)


def get_latest_index(view: View, provider: str) -> IndexState | None:
    """Return a provider's latest index, or None if there is none."""
    value = view.get(latest_index_key(provider))
    return None if value is None else get_index(view, provider, int.from_bytes(value, "big"))


def is_disclosed(grant: Grant, until_ms: int) -> bool:
    """Return True if an index with the cutoff `until_ms` covers a grant's receipts.

    The grant may be read at any time after the cutoff.
    """
    return grant.disclosed_from_ms <= until_ms


def get_recounters(view: View, provider: str, block_hash: bytes) -> Sequence[str]:
    """Return the departments eligible to recount a provider's index, in order of assignment.

    They are active, have a node, and have no signer in common with the provider. Portal operators
    come last: they have seen people's tags, so they could tell whom a receipt is about.

    Args:
        block_hash: Hash of the block after the one that contains the index. It seeds the order, so
            that the provider cannot choose its recounters.
    """
    names = get_active_departments(view)
    portals = {
        get_serving_department(view, name)
        for name in names
        if view.get(consumer_grants_list(name, provider, ACCESS_LOG_DATASET)) is not None
    }

    def sort_key(name: str) -> tuple[bool, bytes]:
        return name in portals, sha256(block_hash + name.encode("ascii")).digest()

    eligible = [
        name
        for name in names
        if not have_common_signer(view, name, provider) and _has_nodes(view, name)
    ]
    return sorted(eligible, key=sort_key)


def must_recount(index: IndexState, department: str, assigned: Sequence[str]) -> bool:
    """Return True if a department must recount an index now, and therefore needs its tags.

    A department whose recount differed still needs them as evidence, unless an earlier recounter
    has confirmed the index. This prevents obtaining the tags through a false dispute.

    Args:
        assigned: The departments assigned so far, in order.
    """
    if department not in assigned:
        return False
    earlier = assigned[: assigned.index(department)]
    if not set(earlier).isdisjoint(index.confirmed):
        return False
    return department in index.differing or not is_recount_settled(index, department, earlier)


def is_recount_settled(index: IndexState, department: str, earlier: Sequence[str]) -> bool:
    """Return True if a department no longer needs to recount an index.

    That is the case if it has already recounted, if one of the `earlier` recounters confirmed the
    index, or if two of them disputed it. Recounts by other departments are ignored, because an
    accomplice of the provider could always be first.
    """
    if department in (*index.confirmed, *index.differing):
        return True
    differing = set(earlier).intersection(index.differing)
    return len(differing) > 1 or not set(earlier).isdisjoint(index.confirmed)


def _has_nodes(view: View, name: str) -> bool:
    """Return True if a department has its own nodes.

    Requiring this keeps the number of recounters small, and stops a host from recounting on behalf
    of its hosted departments.
    """
    entry = get_member(view, name)
    return entry is not None and bool(entry.nodes)


def publish(context: Context, body: SubjectsIndex) -> Refusal | None:
    """Record a provider's index. A suspended provider must keep publishing it."""
    interval_ms = context.setting("index-interval-ms")
    latest = get_latest_index(context.state, context.department)
    before_ms = 0 if latest is None else latest.index.until_ms
    if body.until_ms % interval_ms:
        return Refusal("invalid-index", f"{body.until_ms} is not a multiple of {interval_ms} ms")
    if not before_ms < body.until_ms <= context.time_ms:
        detail = (
            f"its cutoff is {format_time(body.until_ms)}, and the previous cutoff is "
            f"{format_time(before_ms)}"
        )
        return Refusal("invalid-index", detail)
    if body.until_ms < context.time_ms - interval_ms - context.setting("record-window-ms"):
        return Refusal("invalid-index", f"its cutoff {format_time(body.until_ms)} is too old")
    name, until_ms = context.department, body.until_ms
    value = IndexState(body, context.record_id, current_event(context), before_ms)
    context.state.put_value(index_key(name, until_ms), value)
    context.state.put(latest_index_key(name), until_ms.to_bytes(8, "big"))
    if latest is None:
        context.state.append(INDEXES_LIST, [name.encode("ascii")])
    return None


def recount(context: Context, body: SubjectsRecount) -> Refusal | None:
    """Record another department's recount of a provider's index."""
    index = get_index(context.state, body.provider, body.until_ms)
    name = context.department
    if index is None:
        return Refusal("unknown-index", f"of {body.provider} up to {format_time(body.until_ms)}")
    if have_common_signer(context.state, name, body.provider):
        return Refusal(
            "self-recount", f"one department can sign for {name} and for {body.provider}"
        )
    if not _has_nodes(context.state, name):
        return Refusal("no-own-node", f"{name} has no node of its own")
    if name in (*index.confirmed, *index.differing):
        return Refusal("already-recounted", f"{name} has already recounted this index")
    result = (body.root, body.unopened)
    verdict = "confirmed" if result == (index.index.root, index.index.unopened) else "differing"
    names = tuple(sorted((*getattr(index, verdict), name)))
    updated = msgspec.structs.replace(index, **{verdict: names})
    context.state.put_value(index_key(body.provider, body.until_ms), updated)
    context.state.put(recounter_key(body.provider, name), b"\x01")
    return None
