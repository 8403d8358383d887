"""Archives: the items of old records, which then leave the stores of the nodes.

    decided ── three holders have signed one digest ──> held: each node removes these items

Ballots decide up to which moment items are archived, and which departments hold them
(`contracts.membership.ArchiveItems`). Each holder writes the items into static files
(`ledger.archives`) and signs their digest. Records, block headers, tiles and state stay at every
node, so every proof that somebody has still holds. Genesis says how long items stay at the least.
"""

from collections.abc import Iterator
from typing import Annotated

import msgspec
from msgspec import Meta

from contracts.consortium import member, out_of_force
from contracts.refusals import Refusal, moment
from contracts.state import (
    DECIDED_ARCHIVE,
    HELD_ARCHIVE,
    Context,
    View,
    archive_key,
)
from ledger.codec import Decoder, Format, encode
from ledger.types import Hash, Identifier, Natural

HOLDERS_MIN = 3
"""Departments that have to sign the same digest before items are removed."""

HOLDERS_MAX = 16
"""Limit of the departments that hold one archive."""

Holders = Annotated[tuple[Identifier, ...], Meta(max_length=HOLDERS_MAX)]


class ArchiveHold(Format, frozen=True):
    """Body of `archive.hold`. The author has the archive, and answers from it.

    until_ms: of the archive. digest: SHA-256 of its index (`ledger.archives`).
    """

    until_ms: Natural
    digest: Hash


class Holder(Format, frozen=True):
    """A department that has signed that it has an archive with this digest."""

    department: Identifier
    digest: Hash


class Archive(Format, frozen=True):
    """An archive in the state: the items of all blocks from one moment to another.

    after_ms: time of the first block, 0 for genesis. until_ms: time before which the last block is.
    holders: departments that ballots named, sorted. signed: those that have it, sorted.
    held_height: the height at which enough had signed; 0 until then. digest: theirs; None until
    then.
    """

    after_ms: Natural
    until_ms: Natural
    holders: Holders
    signed: Annotated[tuple[Holder, ...], Meta(max_length=HOLDERS_MAX)] = ()
    held_height: Natural = 0
    digest: Hash | None = None

    @property
    def having(self) -> tuple[str, ...]:
        """The departments that have it, by their signatures on one digest."""
        return tuple(each.department for each in self.signed if self.digest in (None, each.digest))


_ARCHIVE: Decoder[Archive] = Decoder(Archive, what="archive", bytes_max=4096)


def archives(view: View) -> Iterator[Archive]:
    """Yield every archive, the newest first. Only the first may still wait for its holders."""
    until_ms = _number(view, DECIDED_ARCHIVE)
    while until_ms:
        value = view.get(archive_key(until_ms))
        assert value is not None, "an archive is never removed"
        known = _ARCHIVE.decode(value)
        yield known
        until_ms = known.after_ms


def _archive(view: View, until_ms: int) -> Archive | None:
    """Return the archive up to this moment, unless ballots have replaced it."""
    return next((each for each in archives(view) if each.until_ms == until_ms), None)


def held_until(view: View) -> int:
    """Return the time, in ms, before which enough departments hold all items, or else 0."""
    return _number(view, HELD_ARCHIVE)


def holders_of(view: View, time_ms: int) -> tuple[str, ...]:
    """Return the departments whose archives hold the items of a block of this time, if any."""
    for each in archives(view):
        if each.digest is not None and each.after_ms <= time_ms < each.until_ms:
            return each.having
    return ()


def decide(context: Context, until_ms: int, holders: tuple[str, ...]) -> Refusal | None:
    """Let items be archived, or name other holders of an archive that is held.

    This replaces a decision that still waits for its holders.
    """
    latest_ms = context.time_ms - context.setting("items-kept-min-ms")
    if until_ms > latest_ms:
        return Refusal("invalid-archive", f"genesis keeps items from {moment(latest_ms)} on")
    after_ms = held_until(context.state)
    held = _archive(context.state, until_ms) if until_ms <= after_ms else None
    if until_ms <= after_ms and (held is None or held.holders == holders):
        return Refusal("nothing-to-change", f"items before {moment(after_ms)} are archived")
    if list(holders) != sorted(set(holders)) or len(holders) < HOLDERS_MIN:
        return Refusal("invalid-archive", f"it takes {HOLDERS_MIN} holders, sorted, each once")
    for name in holders:
        refusal = out_of_force(context.state, name)
        if refusal is not None:
            return refusal
        known = member(context.state, name)
        if known is None or not known.nodes:
            return Refusal("invalid-archive", f"{name} has no node that could answer")
    if held is not None:
        having = set(held.having).intersection(holders)
        left = tuple(each for each in held.signed if each.department in having)
        if not left:
            return Refusal("invalid-archive", "nobody is left who has it, for others to copy")
        _put(context, msgspec.structs.replace(held, holders=holders, signed=left))
        return None
    _put(context, Archive(after_ms, until_ms, holders))
    context.state.put(DECIDED_ARCHIVE, until_ms.to_bytes(8, "big"))
    return None


def hold(context: Context, body: ArchiveHold) -> Refusal | None:
    """Record that a department holds an archive."""
    known = _archive(context.state, body.until_ms)
    if known is None:
        return Refusal("unknown-archive", f"up to {moment(body.until_ms)}")
    if known.digest not in (None, body.digest):
        return Refusal("unknown-archive", f"{body.digest.hex()}; the holders have another one")
    if context.department not in known.holders:
        return Refusal("not-a-holder", f"{', '.join(known.holders)} were named")
    holder = Holder(context.department, body.digest)
    if holder in known.signed:
        return Refusal("nothing-to-change", f"{context.department} has signed that")
    others = [each for each in known.signed if each.department != context.department]
    signed = tuple(sorted((*others, holder), key=lambda each: each.department))
    changed = msgspec.structs.replace(known, signed=signed)
    if known.digest is None and sum(each.digest == body.digest for each in signed) >= HOLDERS_MIN:
        changed = msgspec.structs.replace(changed, held_height=context.height, digest=body.digest)
        context.state.put(HELD_ARCHIVE, known.until_ms.to_bytes(8, "big"))
    _put(context, changed)
    return None


def _put(context: Context, value: Archive) -> None:
    context.state.put(archive_key(value.until_ms), encode(value))


def _number(view: View, key: bytes) -> int:
    value = view.get(key)
    return 0 if value is None else int.from_bytes(value, "big")
