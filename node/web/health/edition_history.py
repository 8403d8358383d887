"""Decides from two nodes' histories of a file whether one of them has a stale edition.

An edition is a file's content. It is dated by its arrival at a node, so neither `touch` nor an old
modification time changes its place in the history. If two nodes have different editions:

1. One that the other node has already replaced is older, even if its copy arrived late.
2. If that is true of both, the later change was a rollback, and is the newer edition.
3. If it is true of neither, a change is newer if it came more than the grace period after the other
   edition. The first edition that a node sees is no change: it may be a copy of any age.
4. An older edition is stale once it has outlasted the other node's change by the grace period. So
   two copies that keep changing are never stale, and a copy that stays behind always is.
5. If neither is known to be older, both are stale once both have lasted for the grace period.
6. A node has no grace period for a change that the other had before this one started.
"""

from itertools import pairwise
from typing import Literal, Self

import msgspec
from msgspec.structs import replace

from node.gateway.sources.digests import UNREADABLE, Reading

EDITIONS_KEPT = 16
"""Older editions are forgotten, unless they were replaced within `RECENT_MS`."""

RECENT_MS = 120_000
"""Longer than the grace period, or frequent changes would hide how long a copy has been behind."""

EDITIONS_MAX = 256
"""Reached only if the clock has jumped back. The oldest editions are then forgotten."""

DIGEST_CHARACTERS = 16
"""Editions are told apart by 64 bits of their digests, which keeps histories small."""

Staleness = Literal["older", "conflicting"]
"""The other node's edition is newer, or nothing tells which one is."""


class Edition(msgspec.Struct, frozen=True):
    """A file's content, and when a node got it."""

    digest: str
    since_ms: int


class History(msgspec.Struct, frozen=True):
    """The editions that one node has had of a file. Times are those of the local clock.

    Attributes:
        editions: The oldest first. Empty if the file has never been read.
        checked_ms: Until when the file is known not to have had a later edition.
    """

    editions: tuple[Edition, ...] = ()
    checked_ms: int = 0

    @property
    def digest(self) -> str | None:
        """The digest of the latest edition."""
        return self.editions[-1].digest if self.editions else None

    @property
    def has_changed(self) -> bool:
        """True if the node has seen the latest edition replace another."""
        return len(self.editions) > 1

    def record(self, reading: Reading) -> Self:
        """Return the history after a reading. An unreadable file is no new edition."""
        digest, now_ms = reading.digest[-DIGEST_CHARACTERS:], reading.checked_ms
        if reading.digest == UNREADABLE or digest == self.digest:
            return replace(self, checked_ms=now_ms)
        # A file's own time is too early if a link, a directory or the configuration was switched.
        is_dated = bool(self.editions) and self.checked_ms < reading.changed_ms < now_ms
        editions = [*self.editions, Edition(digest, reading.changed_ms if is_dated else now_ms)]
        while len(editions) > EDITIONS_KEPT and editions[1].since_ms < now_ms - RECENT_MS:
            del editions[0]
        return replace(self, editions=tuple(editions[-EDITIONS_MAX:]), checked_ms=now_ms)

    def shift(self, offset_ms: int) -> Self:
        """Add an offset to all times. Nodes send relative times, because their clocks differ."""
        editions = tuple(replace(e, since_ms=e.since_ms + offset_ms) for e in self.editions)
        return replace(self, editions=editions, checked_ms=self.checked_ms + offset_ms)

    def find_replacement_ms(self, edition: Edition) -> int | None:
        """Return when this node last replaced another node's edition, or None if it has not.

        An edition from before all that a full history remembers counts as replaced.
        """
        for old, new in reversed(list(pairwise(self.editions))):
            if old.digest == edition.digest:
                return new.since_ms
        first_ms = self.editions[0].since_ms
        is_forgotten = len(self.editions) >= EDITIONS_KEPT and edition.since_ms < first_ms
        return first_ms if is_forgotten else None


def evaluate_staleness(
    own: History, other: History, *, grace_ms: int, started_ms: int
) -> Staleness | None:
    """Return why this node must not serve its edition, or None if it may.

    Args:
        other: The latest that is known of the other node, which may be down.
        started_ms: When this node first compared its files after it started.
    """
    if not own.editions or not other.editions or own.digest == other.digest:
        return None
    own_ms, other_ms = own.editions[-1].since_ms, other.editions[-1].since_ms
    behind_ms = other.find_replacement_ms(own.editions[-1])
    if own.find_replacement_ms(other.editions[-1]) is not None:
        if behind_ms is None or own_ms > other_ms:  # rules 1 and 2
            return None
    elif behind_ms is None:  # rule 3
        if own.has_changed and own_ms - other_ms > grace_ms:
            return None
        if other.has_changed and other_ms - own_ms > grace_ms:
            behind_ms = next(e.since_ms for e in other.editions[1:] if e.since_ms > own_ms)
    if behind_ms is not None:  # rules 4 and 6
        is_overdue = own.checked_ms - behind_ms >= grace_ms or behind_ms <= started_ms
        return "older" if is_overdue else None
    lasted_ms = min(own.checked_ms, other.checked_ms) - max(own_ms, other_ms)  # rules 5 and 6
    may_have_missed_change = not own.has_changed and other_ms <= started_ms
    return "conflicting" if lasted_ms >= grace_ms or may_have_missed_change else None
