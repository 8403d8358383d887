"""Symmetry reduction: node states as plain values in which node names can be permuted.

Clusters that differ only in node names behave identically, so only one of them is explored. A
node's whole state is converted to tuples, frozensets, integers and bytes, so that names can be
replaced wherever they occur: in node ids, in signatures, and in the tokens that stand for hashes.
"""

from collections import deque
from collections.abc import Callable
from enum import Enum
from functools import cache
from itertools import permutations
from operator import attrgetter
from types import FunctionType, MethodType
from typing import Any

import msgspec

from consensus import Configuration, LogEntry, NodeId, Settings
from consensus.ready import OutgoingMessage
from simulation.exhaustive.bounds import NODES, Bounds

Value = Any
"""A tree of tuples and frozensets over int, bytes, str, bool and None."""

Renaming = dict[bytes, bytes]


class Histories:
    """Replaces hashes by tokens, one per log history, so that they never collide and can be
    renamed.
    """

    def __init__(self, names: tuple[NodeId, ...], renamings: list[tuple[NodeId, ...]]) -> None:
        self._tokens: dict[tuple[bytes, int, NodeId, bytes], bytes] = {}
        self._parts: dict[bytes, tuple[bytes, int, NodeId, bytes]] = {}
        self.renamings: list[Renaming] = []
        for images in renamings:
            self.renamings.append(dict(zip(names, images, strict=True)))

    def token(self, entry: LogEntry, previous_hash: bytes) -> bytes:
        """The token of the history that ends with `entry`."""
        return self._of((previous_hash, entry.term, entry.proposer, entry.data))

    def _of(self, parts: tuple[bytes, int, NodeId, bytes]) -> bytes:
        token = self._tokens.get(parts)
        if token is None:
            token = b"#%d" % len(self._tokens)
            self._tokens[parts] = token
            self._parts[token] = parts
            for renaming in self.renamings:
                previous, term, proposer, data = parts
                previous = renaming.get(previous, previous)
                renaming[token] = self._of((previous, term, renaming[proposer], data))
        return token

    def previous(self, token: bytes) -> bytes:
        """Return the token of the history without its last entry."""
        return self._parts[token][0]

    def extends(self, token: bytes, earlier: bytes) -> bool:
        """Return whether a history equals or extends `earlier`."""
        while token != earlier:
            if token not in self._parts:
                return False
            token = self.previous(token)
        return True


HISTORIES: list[Histories] = []
"""The token table of the running exploration, from which the cores get their hashes."""


def token_of(entry: LogEntry, previous_hash: bytes) -> bytes:
    """Return an entry's token. This is a module-level function so that nodes can be pickled."""
    return HISTORIES[-1].token(entry, previous_hash)


def symmetries(bounds: Bounds) -> list[tuple[NodeId, ...]]:
    """Return the renamings that preserve the bounds. The first is the identity."""

    def kept(images: tuple[NodeId, ...], group: tuple[NodeId, ...]) -> bool:
        return {images[NODES.index(node)] for node in group} == set(group)

    founding = bounds.founding
    groups = (founding.voters, founding.incoming, founding.learners, bounds.target)
    return [each for each in permutations(NODES) if all(kept(each, group) for group in groups)]


def value_of(obj: Any, seen: set[int] | None = None) -> Value:
    """Convert an object graph to a hashable value. Objects with equal values behave identically.

    An object with several references is expanded only at the first. Outgoing messages become a set,
    since any message may be delivered many times anyway.
    """
    if obj is None or isinstance(obj, int | bytes | str):
        return obj
    if isinstance(obj, msgspec.Struct):
        return value_of_struct(obj)
    seen = set() if seen is None else seen
    if isinstance(obj, Enum):
        return obj.name
    if isinstance(obj, list) and obj and isinstance(obj[0], OutgoingMessage):
        return frozenset([value_of_struct(each) for each in obj])
    if isinstance(obj, tuple | list | deque):
        return tuple([value_of(each, seen) for each in obj])
    if isinstance(obj, dict):
        return frozenset([(value_of(key), value_of(members, seen)) for key, members in obj.items()])
    if isinstance(obj, set | frozenset):
        return frozenset([value_of(each, seen) for each in obj])
    if id(obj) in seen:
        return type(obj).__name__
    seen.add(id(obj))
    return (type(obj).__name__, *[value_of(each, seen) for each in _attributes(obj)])


@cache
def value_of_struct(obj: msgspec.Struct) -> Value:
    """Convert an immutable struct to a value, with caching."""
    if isinstance(obj, Configuration):
        return ("Configuration", *map(frozenset, msgspec.structs.astuple(obj)))
    return (type(obj).__name__, *[value_of(each) for each in msgspec.structs.astuple(obj)])


def _attributes(obj: Any) -> tuple[Any, ...]:
    """Return an object's attributes sorted by name, except for functions and settings."""
    kind = type(obj)
    names = (kind, *getattr(obj, "__dict__", ()))
    getter = _GETTERS.get(names)
    if getter is None:
        slots = [name for each in kind.__mro__ for name in getattr(each, "__slots__", ())]
        members = [
            name
            for name in sorted({*slots, *getattr(obj, "__dict__", ())})
            if not isinstance(getattr(obj, name), FunctionType | MethodType | Settings)
        ]
        getter = _GETTERS[names] = attrgetter("__class__", *members)
    return getter(obj)[1:]


_GETTERS: dict[tuple[Any, ...], Callable[[Any], tuple[Any, ...]]] = {}
"""Attribute getters, keyed by the type and the names of its non-slot attributes."""


def renamed(value: Value, renaming: Renaming) -> Value:
    """Apply a renaming to a value."""
    if isinstance(value, bytes):
        return renaming.get(value, value)
    if isinstance(value, tuple):
        return tuple([renamed(each, renaming) for each in value])
    if isinstance(value, frozenset):
        return frozenset([renamed(each, renaming) for each in value])
    return value
