"""Containers with a limit: a cache that forgets, and shares of a limit that several owners take.

`Recent` keeps recently used values.

`FairQuota` lets an owner hold at most as much as is then still free. So one alone gets half, two
get a third each, and so on. A newcomer always finds room. Owners need not be known beforehand.
`FairEvictionIndex` does the same for things that newer ones replace. `shared` chooses the things of
a list that has room for some.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from heapq import nsmallest
from typing import Generic, TypeVar

Key = TypeVar("Key")
Value = TypeVar("Value")
Owner = TypeVar("Owner", bound=Hashable)


class Recent(Generic[Key, Value]):
    """A cache of at most `limit` values by key (limit ≥ 2). No value may be None.

    Values that are found or put go into the young generation. When that is full, it becomes the old
    one, and the values of the former old one are forgotten. Each operation costs one or two
    look-ups, and values in frequent use stay.

    Invariant: each of both generations has at most limit / 2 values.
    """

    __slots__ = ("_generation_max", "_old", "_young")

    def __init__(self, limit: int) -> None:
        self._generation_max = limit // 2
        self._young: dict[Key, Value] = {}
        self._old: dict[Key, Value] = {}

    def get(self, key: Key) -> Value | None:
        """Return the value at `key`, or None if there is none or it was forgotten."""
        value = self._young.get(key)
        if value is None:
            value = self._old.get(key)
            if value is not None:
                self.put(key, value)
        return value

    def put(self, key: Key, value: Value) -> None:
        """Keep a value as the one used last."""
        young = self._young
        if len(young) >= self._generation_max:
            self._old, self._young = young, {key: value}
        else:
            young[key] = value


class FairQuota(Generic[Owner]):
    """Amounts that owners hold of one limit, in any unit.

    total: the limit. It may change at any time; nobody has to give anything back for that.
    used: the sum of all amounts. Invariant: owners that hold nothing are not kept.
    """

    __slots__ = ("_held", "total", "used")

    def __init__(self, total: int) -> None:
        self.total = total
        self._held: dict[Owner, int] = {}
        self.used = 0

    def __len__(self) -> int:
        """Return the number of owners that hold something."""
        return len(self._held)

    def held(self, owner: Owner) -> int:
        """Return the amount that an owner holds."""
        return self._held.get(owner, 0)

    def has_room(self, owner: Owner, size: int = 1) -> bool:
        """Return True if `size` more, size ≥ 0, fit into an owner's share."""
        return self._held.get(owner, 0) <= self.total - self.used - size

    def take(self, owner: Owner, size: int = 1) -> bool:
        """Give `size` more to an owner. Returns False if that exceeds its share."""
        if not self.has_room(owner, size):
            return False
        self._held[owner] = self._held.get(owner, 0) + size
        self.used += size
        return True

    def give_back(self, owner: Owner, size: int = 1) -> None:
        """Take `size` back from an owner, which must hold as much."""
        left = self._held.get(owner, 0) - size
        assert left >= 0, "nobody gives back more than it holds"
        self.used -= size
        if left:
            self._held[owner] = left
        else:
            self._held.pop(owner, None)

    def clear(self) -> None:
        """Take everything back from all owners."""
        self._held.clear()
        self.used = 0


class FairEvictionIndex(Generic[Key, Owner]):
    """Keys of kept things, with a fair share for each owner. New things replace the owner's oldest.

    count_max, size_max: limits for all things together, size in any unit.
    """

    def __init__(self, *, count_max: int, size_max: int) -> None:
        self._counts: FairQuota[Owner] = FairQuota(count_max)
        self._sizes: FairQuota[Owner] = FairQuota(size_max)
        self._owners: dict[Key, Owner] = {}
        self._of: dict[Owner, dict[Key, int]] = {}

    def __contains__(self, key: Key) -> bool:
        return key in self._owners

    def add(self, key: Key, owner: Owner, size: int) -> list[Key]:
        """Add a thing, which replaces one of the same key.

        Returns the keys of removed things: older ones of this owner, or `key` itself if it is
        larger than the owner's share.
        """
        self.remove(key)
        sizes = self._sizes
        if size > sizes.total - sizes.used + sizes.held(owner):
            return [key]
        gone: list[Key] = []
        while not (self._counts.has_room(owner) and sizes.has_room(owner, size)):
            if owner not in self._of:
                return [*gone, key]
            gone.append(next(iter(self._of[owner])))
            self.remove(gone[-1])
        self._counts.take(owner)
        sizes.take(owner, size)
        self._owners[key] = owner
        self._of.setdefault(owner, {})[key] = size
        return gone

    def remove(self, key: Key) -> None:
        """Remove a thing, if it is there."""
        owner = self._owners.pop(key, None)
        if owner is None:
            return
        mine = self._of[owner]
        self._sizes.give_back(owner, mine.pop(key))
        self._counts.give_back(owner)
        if not mine:
            del self._of[owner]


def shared(
    things: Iterable[Value], limit: int, *, owner_of: Callable[[Value], Owner]
) -> list[Value]:
    """Return at most `limit` things, in their order: the first of each owner before any second."""
    seen: Counter[Owner] = Counter()
    ranked = []
    for place, each in enumerate(things):
        owner = owner_of(each)
        ranked.append((seen[owner], place, each))
        seen[owner] += 1
    chosen = nsmallest(limit, ranked, key=lambda one: one[:2])
    return [each for _, _, each in sorted(chosen, key=lambda one: one[1])]


def first_to_go(owners: Mapping[Key, Owner]) -> Key:
    """Return the key to remove for a new thing: the oldest of the owner that has most.

    owners: of each thing, the oldest first; not empty.
    """
    most, _ = Counter(owners.values()).most_common(1)[0]
    return next(key for key, owner in owners.items() if owner == most)
