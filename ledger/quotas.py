"""Bounded containers: a cache, and fair division of a limit among several owners.

`GenerationalCache` approximates an LRU cache.

`FairQuota` lets an owner use at most as much as remains free afterwards. A single owner can
therefore use half, two owners a third each, and so on. Capacity is always left for a new owner, and
owners need not be known in advance. `FairEvictionIndex` applies the same rule to items that newer
ones evict. `select_fairly` truncates a list in round-robin order by owner.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from heapq import nsmallest


class GenerationalCache[Key, Value]:
    """An approximate LRU cache of at most `limit` values (limit ≥ 2). Values must not be None.

    Values that are read or written go into the young generation. When that is full, it replaces the
    old generation, whose values are evicted. Each operation costs one or two dictionary lookups,
    and frequently used values stay cached.

    Invariant: each generation has at most limit / 2 values.

    Args:
        size_of: Returns the size of a key's entry. With it, `limit` bounds the total size instead
            of the number of values, and an entry larger than limit / 2 is not cached.
    """

    __slots__ = ("_generation_max", "_old", "_size_of", "_young", "_young_size")

    def __init__(self, limit: int, *, size_of: Callable[[Key], int] | None = None) -> None:
        self._size_of = size_of
        self._young_size = 0
        self._generation_max = limit // 2
        self._young: dict[Key, Value] = {}
        self._old: dict[Key, Value] = {}

    def get(self, key: Key) -> Value | None:
        """Return the cached value, or None on a miss."""
        value = self._young.get(key)
        if value is None:
            value = self._old.get(key)
            if value is not None:
                self.put(key, value)
        return value

    def put(self, key: Key, value: Value) -> None:
        """Cache a value as the most recently used."""
        if key not in self._young:
            size = 1 if self._size_of is None else self._size_of(key)
            if size > self._generation_max:
                return
            if self._young_size + size > self._generation_max:
                self._old, self._young, self._young_size = self._young, {}, 0
            self._young_size += size
        self._young[key] = value


class FairQuota[Owner: Hashable]:
    """Tracks how much of a shared limit each owner uses, in any unit.

    Invariant: owners with zero usage are not stored.

    Attributes:
        total: The limit. It may change at any time, which does not revoke existing usage.
        used: The sum of all owners' usage.
    """

    __slots__ = ("_usage", "total", "used")

    def __init__(self, total: int) -> None:
        self.total = total
        self._usage: dict[Owner, int] = {}
        self.used = 0

    def __len__(self) -> int:
        """Return the number of owners with non-zero usage."""
        return len(self._usage)

    def usage(self, owner: Owner) -> int:
        """Return the amount that an owner currently uses."""
        return self._usage.get(owner, 0)

    def has_capacity(self, owner: Owner, size: int = 1) -> bool:
        """Return True if the owner's quota allows `size` more (size ≥ 0)."""
        return self._usage.get(owner, 0) <= self.total - self.used - size

    def acquire(self, owner: Owner, size: int = 1) -> bool:
        """Add `size` to an owner's usage. Returns False if that would exceed its quota."""
        if not self.has_capacity(owner, size):
            return False
        self._usage[owner] = self._usage.get(owner, 0) + size
        self.used += size
        return True

    def release(self, owner: Owner, size: int = 1) -> None:
        """Subtract `size` from an owner's usage, which must be at least that large."""
        remaining = self._usage.get(owner, 0) - size
        assert remaining >= 0, "released more than was acquired"
        self.used -= size
        if remaining:
            self._usage[owner] = remaining
        else:
            self._usage.pop(owner, None)

    def clear(self) -> None:
        """Reset the usage of all owners to zero."""
        self._usage.clear()
        self.used = 0


class FairEvictionIndex[Key, Owner: Hashable]:
    """Tracks the keys of stored items under a fair quota, evicting an owner's oldest items first.

    Args:
        count_max: Maximum number of items of all owners together.
        size_max: Maximum total size, in any unit.
    """

    def __init__(self, *, count_max: int, size_max: int) -> None:
        self._counts: FairQuota[Owner] = FairQuota(count_max)
        self._sizes: FairQuota[Owner] = FairQuota(size_max)
        self._owners: dict[Key, Owner] = {}
        self._sizes_by_owner: dict[Owner, dict[Key, int]] = {}

    def __contains__(self, key: Key) -> bool:
        return key in self._owners

    def add(self, key: Key, owner: Owner, size: int) -> list[Key]:
        """Add an item, replacing any with the same key.

        Returns:
            The evicted keys: older items of this owner, or `key` itself if it exceeds the owner's
                quota.
        """
        self.remove(key)
        sizes = self._sizes
        if size > sizes.total - sizes.used + sizes.usage(owner):
            return [key]
        evicted: list[Key] = []
        while not (self._counts.has_capacity(owner) and sizes.has_capacity(owner, size)):
            if owner not in self._sizes_by_owner:
                return [*evicted, key]
            evicted.append(next(iter(self._sizes_by_owner[owner])))
            self.remove(evicted[-1])
        self._counts.acquire(owner)
        sizes.acquire(owner, size)
        self._owners[key] = owner
        self._sizes_by_owner.setdefault(owner, {})[key] = size
        return evicted

    def remove(self, key: Key) -> None:
        """Remove an item if it is present."""
        owner = self._owners.pop(key, None)
        if owner is None:
            return
        owned = self._sizes_by_owner[owner]
        self._sizes.release(owner, owned.pop(key))
        self._counts.release(owner)
        if not owned:
            del self._sizes_by_owner[owner]


def select_fairly[Value, Owner: Hashable](
    items: Iterable[Value], limit: int, *, owner_of: Callable[[Value], Owner]
) -> list[Value]:
    """Select at most `limit` items round-robin by owner, preserving their order."""
    seen: Counter[Owner] = Counter()
    ranked = []
    for position, item in enumerate(items):
        owner = owner_of(item)
        ranked.append((seen[owner], position, item))
        seen[owner] += 1
    chosen = nsmallest(limit, ranked, key=lambda rank: rank[:2])
    return [item for _, _, item in sorted(chosen, key=lambda rank: rank[1])]


def select_eviction[Key, Owner: Hashable](owners: Mapping[Key, Owner]) -> Key:
    """Return the key to evict: the oldest item of the owner that has the most items.

    Args:
        owners: The owner of each item, oldest item first. Must not be empty.
    """
    largest_owner, _ = Counter(owners.values()).most_common(1)[0]
    return next(key for key, owner in owners.items() if owner == largest_owner)
