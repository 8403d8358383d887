"""The grants that wait for somebody, or are in force: a list in memory for the pages.

The ledger has no such list. So the first page reads every grant once, and later ones read only the
blocks since then. A node without visitors keeps nothing.
"""

import threading
from collections.abc import Callable, Iterator
from operator import itemgetter
from typing import NamedTuple

from contracts.grants import Grant, grant, parse_grant, turn
from contracts.registry import CONTRACTS
from contracts.state_machine import parse_tip
from ledger import store_keys
from ledger.blocks import parse_any_leaf
from ledger.quotas import shared
from ledger.records import RecordLeaf, record_of_leaf
from ledger.types import LeafIndex
from node.storage.leveldb import StateView

LEAVES_MAX = 50_000
"""Beyond so many new leaves, reading all grants again is quicker."""

READ_MAX = 1_000
"""Limit of the grants that are read for one page. Consumers share it, so nobody's requests keep
those of others from a page, or make it slow."""

_KINDS = (b"grant.", b"emergency.")
_FIRST = ("grant.request", "emergency.start")
_PREFIX = store_keys.STATE_VALUE + b"grant/"


class _Brief(NamedTuple):
    """The facts that decide whom a grant concerns.

    departments: all of them. waits: whether somebody has to act. until_ms: Unix time of its end.
    over_ms: Unix time from which it neither waits nor is in force.
    """

    consumer: str
    dataset: tuple[str, str]
    departments: frozenset[str]
    waits: bool
    is_approved: bool
    until_ms: int
    over_ms: float


class OpenGrants:
    """The open grants of a ledger. Its methods block, and may be called in any thread."""

    def __init__(self) -> None:
        """Begin with nothing: the first call reads the grants."""
        self._lock = threading.Lock()
        self._known: dict[bytes, _Brief] = {}
        self._leaves: int | None = None

    def of(
        self, view: StateView, department: str, *, now_ms: int, until_ms: int
    ) -> Iterator[Grant]:
        """Yield the grants that concern a department and wait for somebody, or end soon.

        until_ms: Unix time before which a grant ends soon.
        """
        return self._read(
            view,
            now_ms,
            lambda brief: (
                department in brief.departments and (brief.waits or brief.until_ms < until_ms)
            ),
        )

    def waiting(self, view: StateView, *, now_ms: int) -> Iterator[Grant]:
        """Yield the grants that wait for somebody."""
        return self._read(view, now_ms, lambda brief: brief.waits)

    def between(
        self, view: StateView, consumer: str, provider: str, *, now_ms: int
    ) -> Iterator[Grant]:
        """Yield the approved grants that a consumer has from a provider."""
        return self._read(
            view,
            now_ms,
            lambda brief: (
                brief.is_approved and (brief.consumer, brief.dataset[0]) == (consumer, provider)
            ),
        )

    def under(self, view: StateView, provider: str, name: str, *, now_ms: int) -> Iterator[Grant]:
        """Yield the approved grants of a dataset."""
        return self._read(
            view, now_ms, lambda brief: brief.is_approved and brief.dataset == (provider, name)
        )

    def _read(
        self, view: StateView, now_ms: int, wanted: Callable[[_Brief], bool]
    ) -> Iterator[Grant]:
        """Yield up to `READ_MAX` of the wanted grants, and forget those that are over."""
        with self._lock:
            self._follow(view)
            over = [each for each, brief in self._known.items() if brief.over_ms <= now_ms]
            for grant_id in over:
                del self._known[grant_id]
            found = [
                (grant_id, brief.consumer)
                for grant_id, brief in self._known.items()
                if wanted(brief)
            ]
        for grant_id, _ in shared(found, READ_MAX, owner_of=itemgetter(1)):
            known = grant(view, grant_id)
            if known is not None:
                yield known

    def _follow(self, view: StateView) -> None:
        """Take in the blocks since the last call."""
        mark = view.reader.get(store_keys.TIP_MARK)
        leaves = 0 if mark is None else parse_tip(mark).tree_size
        if self._leaves is None or leaves - self._leaves > LEAVES_MAX:
            self._known = {}
            for _, value in view.reader.scan(_PREFIX, _PREFIX[:-1] + b"0"):
                self._take(view, parse_grant(value))
        else:
            for grant_id in self._changed(view, self._leaves, leaves):
                known = grant(view, grant_id)
                if known is not None:
                    self._take(view, known)
        self._leaves = max(leaves, self._leaves or 0)

    def _take(self, view: StateView, known: Grant) -> None:
        self._known.pop(known.grant_id, None)
        waits = turn(view, known, time_ms=0)
        if waits is None and known.status not in ("approved", "suspended"):
            return
        asked = known.request
        over_ms: float = asked.valid_until_ms
        if waits is not None:  # only an emergency that nobody confirms lapses
            over_ms = waits.due_ms or 0 if waits.action == "confirm" else float("inf")
        deciders = () if known.pending is None else known.pending.co_approvers
        departments = frozenset((known.consumer, asked.provider, *known.co_approvers, *deciders))
        self._known[known.grant_id] = _Brief(
            known.consumer,
            (asked.provider, asked.dataset),
            departments,
            waits is not None,
            known.status == "approved",
            asked.valid_until_ms,
            over_ms,
        )

    def _changed(self, view: StateView, first: int, last: int) -> Iterator[bytes]:
        """Yield the grants that the records in these leaves are about."""
        start = store_keys.leaf_key(LeafIndex(first))
        for _, leaf in view.reader.scan(start, store_keys.leaf_key(LeafIndex(last))):
            if not any(kind in leaf for kind in _KINDS):
                continue
            parsed = parse_any_leaf(leaf)
            if not isinstance(parsed, RecordLeaf):
                continue
            record = record_of_leaf(parsed, leaf)
            if record.header.kind in _FIRST:
                yield record.record_id
            elif record.header.kind.startswith(("grant.", "emergency.")):
                yield CONTRACTS[record.header.kind].body.decode(bytes(record.header.body)).grant_id
