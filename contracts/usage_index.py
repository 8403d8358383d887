"""Indexes of uses: they lead from a person's tag to all receipts about that person.

    subjects.index ──────────> subjects.recount
    (each provider, daily)     (another department)

An index is the root of a prefix tree, made as the state tree (`ledger.state_tree`). Its keys are
grant id ‖ subject tag (`contracts.subjects`), its values `SubjectUses`. So one path leads from a
tag to the head of the list of all its uses, or shows that there is none. Each list belongs to one
grant, so its order does not depend on when which grant entered the index.

An index covers the receipts of one provider for datasets with a subject field, in blocks before a
moment, but not those of grants that are still deferred at that moment. This moment is a multiple of
the setting `index-every-ms` since 1970. A receipt whose tags the provider cannot show has a key of
its own (`untagged_key`). A receipt about nobody has none.

The person cannot know of a use that is missing. So another department gets the tags of all
receipts, without identities, makes the index again, and records its own result. `recounters` says
whose turn it is. Anybody else may do it too.

At the key of 32 zero bytes stands a list of all grants in the index, with the keys of their tags.
So a person sees that she was shown a path for each of them.
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Annotated

import msgspec
from msgspec import Meta

from contracts.catalogue import PEOPLES_USES
from contracts.consortium import departments_in_force, member, serving, share_a_signer
from contracts.grant_lifecycle import act_of
from contracts.grants import Grant, GrantEvent
from contracts.refusals import Refusal, moment
from contracts.state import (
    INDEXES_LIST,
    Context,
    View,
    held_list,
    index_key,
    newest_index_key,
    read,
)
from ledger.codec import Decoder, Format
from ledger.tree import ListHead
from ledger.types import HASH_BYTES, Hash, Identifier, Natural


class SubjectsIndex(Format, frozen=True):
    """Body of `subjects.index`. The author is the provider.

    until_ms: Unix time; the index covers the receipts in blocks before it. root: of the tree.
    unopened: number of receipts whose tags the provider cannot show.
    """

    until_ms: Natural
    root: Hash
    unopened: Natural


class SubjectsRecount(Format, frozen=True):
    """Body of `subjects.recount`. The author is another department than the provider.

    until_ms: of the provider's index. root, unopened: as the author counts them.
    """

    provider: Identifier
    until_ms: Natural
    root: Hash
    unopened: Natural


class IndexState(Format, frozen=True):
    """An index in the state.

    record_id: of its record. before_ms: until_ms of the provider's index before, 0 if there is
    none. confirmed: departments that count the same; sorted. differing: those that do not; sorted.
    """

    index: SubjectsIndex
    record_id: Hash
    act: GrantEvent
    before_ms: Natural
    confirmed: tuple[Identifier, ...] = ()
    differing: tuple[Identifier, ...] = ()


UsesKey = Annotated[bytes, Meta(min_length=HASH_BYTES, max_length=2 * HASH_BYTES)]
"""Key of an index: grant id ‖ subject tag, `untagged_key`, or `COVERED`."""

COVERED = bytes(HASH_BYTES)
"""Key of the list of all grants in an index. Each item has the grant's id ‖ an epoch of its tags (8
bytes) ‖ the public key of that epoch, sorted."""

COVERED_BYTES = 2 * HASH_BYTES + 8


class SubjectUses(Format, frozen=True):
    """The value of an index at a key.

    key: again, which hides the rest from those who see only the value's hash. uses: head of a list
    with an item for each receipt, in the order of the ledger: record id (32 bytes) ‖ number of the
    receipt in that record, from 0 (2 bytes). At `COVERED` it has other items.
    """

    key: UsesKey
    uses: ListHead


_STATE: Decoder[IndexState] = Decoder(IndexState, what="index of uses", bytes_max=256 * 1024)
_USES: Decoder[SubjectUses] = Decoder(SubjectUses, what="uses", bytes_max=4096)


def parse_index(value: bytes) -> IndexState:
    """Read an index from its state value. Raises Malformed."""
    return _STATE.decode(value)


def parse_uses(value: bytes) -> SubjectUses:
    """Read the value of an index at a key. Raises Malformed."""
    return _USES.decode(value)


USE_BYTES = 34


def use_of(record_id: bytes, number: int) -> bytes:
    """Return the item of a list of uses for a receipt, 34 bytes.

    number: of the receipt in its record, from 0.
    """
    return record_id + number.to_bytes(2, "big")


def untagged_key(grant_id: bytes, use: bytes) -> bytes:
    """Return the key of a receipt whose tags the provider cannot show: grant id ‖ SHA-256(use)."""
    return grant_id + sha256(use).digest()


def index_of(view: View, provider: str, until_ms: int) -> IndexState | None:
    """Return a provider's index up to a moment, or None if there is none."""
    return read(view, index_key(provider, until_ms), _STATE)


def newest_index(view: View, provider: str) -> IndexState | None:
    """Return a provider's newest index, or None if there is none."""
    value = view.get(newest_index_key(provider))
    return None if value is None else index_of(view, provider, int.from_bytes(value, "big"))


def disclosed(known: Grant, until_ms: int) -> bool:
    """Return True if an index up to this moment covers a grant's receipts.

    known: the grant at any time after that moment.
    """
    return known.disclosed_from_ms <= until_ms


def recounters(view: View, provider: str, block_hash: bytes) -> Sequence[str]:
    """Return the departments that make a provider's index again, in the order of their turns.

    They are in force, have a node, and do not share one with the provider. Those that run a portal
    come last: it has shown people their tags, so they would know whom a receipt is about.
    block_hash: of the block after the one with the index, so that the provider cannot choose them.
    """
    names = departments_in_force(view)
    portals = {
        serving(view, name)
        for name in names
        if view.get(held_list(name, provider, PEOPLES_USES)) is not None
    }

    def place(name: str) -> tuple[bool, bytes]:
        return name in portals, sha256(block_hash + name.encode("ascii")).digest()

    able = [
        name
        for name in names
        if not share_a_signer(view, name, provider) and _has_nodes(view, name)
    ]
    return sorted(able, key=place)


def has_to_count(known: IndexState, department: str, turns: Sequence[str]) -> bool:
    """Return True if a department has to count an index now, and so needs its tags.

    A department that counts it otherwise still has to prove that, unless one whose turn came before
    has confirmed the index. So nobody gets the tags by a false dispute. turns: the departments
    whose turn has come, in order.
    """
    if department not in turns:
        return False
    before = turns[: turns.index(department)]
    if not set(before).isdisjoint(known.confirmed):
        return False
    return department in known.differing or not is_counted(known, department, before)


def is_counted(known: IndexState, department: str, before: Sequence[str]) -> bool:
    """Return True if a department need not count an index any more.

    It has done so, or one of those whose turn came before has confirmed the index, or two of them
    count otherwise. Others do not matter, because one that helps the provider may always be quick.
    """
    if department in (*known.confirmed, *known.differing):
        return True
    differing = set(before).intersection(known.differing)
    return len(differing) > 1 or not set(before).isdisjoint(known.confirmed)


def _has_nodes(view: View, name: str) -> bool:
    """Return True if a department has nodes. So few may count, and no host does it for guests."""
    known = member(view, name)
    return known is not None and bool(known.nodes)


def publish(context: Context, body: SubjectsIndex) -> Refusal | None:
    """Record a provider's index. It also has to while it is suspended."""
    every_ms = context.setting("index-every-ms")
    newest = newest_index(context.state, context.department)
    before_ms = 0 if newest is None else newest.index.until_ms
    if body.until_ms % every_ms:
        return Refusal("invalid-index", f"{body.until_ms} is no multiple of {every_ms} ms")
    if not before_ms < body.until_ms <= context.time_ms:
        said = f"it ends at {moment(body.until_ms)}, and the one before at {moment(before_ms)}"
        return Refusal("invalid-index", said)
    if body.until_ms < context.time_ms - every_ms - context.setting("record-window-ms"):
        return Refusal("invalid-index", f"it ends at {moment(body.until_ms)}, too long ago")
    name, until_ms = context.department, body.until_ms
    value = IndexState(body, context.record_id, act_of(context), before_ms)
    context.state.put_value(index_key(name, until_ms), value)
    context.state.put(newest_index_key(name), until_ms.to_bytes(8, "big"))
    if newest is None:
        context.state.append(INDEXES_LIST, [name.encode("ascii")])
    return None


def recount(context: Context, body: SubjectsRecount) -> Refusal | None:
    """Record how another department counts a provider's index."""
    known = index_of(context.state, body.provider, body.until_ms)
    name = context.department
    if known is None:
        return Refusal("unknown-index", f"of {body.provider} up to {moment(body.until_ms)}")
    if share_a_signer(context.state, name, body.provider):
        return Refusal("own-index", f"one department can sign for {name} and for {body.provider}")
    if not _has_nodes(context.state, name):
        return Refusal("no-own-node", f"another department's nodes serve {name}")
    if name in (*known.confirmed, *known.differing):
        return Refusal("already-counted", f"{name} has counted this index")
    found = (body.root, body.unopened)
    verdict = "confirmed" if found == (known.index.root, known.index.unopened) else "differing"
    names = tuple(sorted((*getattr(known, verdict), name)))
    counted = msgspec.structs.replace(known, **{verdict: names})
    context.state.put_value(index_key(body.provider, body.until_ms), counted)
    return None
