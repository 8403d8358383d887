"""The distinct data subjects of each grant and period, for grants that limit their number."""

import sys
import threading
from collections import deque
from collections.abc import Collection, Mapping
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from ledger.tree import hashes_of
from node.replication.storage.scope_schedule import Scope
from node.replication.storage.scoped_store import ScopedStore


class SubjectLimitExceeded(Exception):
    """A response has more data subjects than its grant allows.

    Attributes:
        is_provisional: Whether it would fit without the exchanges that have no receipt yet.
    """

    def __init__(self, subjects_max: int, *, is_provisional: bool) -> None:
        super().__init__(f"the grant allows {subjects_max} subjects per period")
        self.is_provisional = is_provisional


class SubjectCount(msgspec.Struct, frozen=True, array_like=True):
    """The count of one scope.

    Attributes:
        known: Number of distinct tags. Each tag key of the period gives a person another tag.
        unknown: The most persons that the receipts can have whose tags this node lacks.
        complete_lines: Number of the grant's receipt lines before the first such receipt.
        highest_limit: The highest `subjects_max` under which the scope was used.
    """

    known: int = 0
    unknown: int = 0
    complete_lines: int = 0
    highest_limit: int = 0


@dataclass(slots=True)
class _Reservation:
    scope: Scope
    tags: frozenset[bytes] = frozenset()


class SubjectCounter:
    """A set of tags per scope, and the reservations of the exchanges in progress. Thread-safe.

    Changes are on disk after the vault's next write. Those that a crash loses are counted again
    from the ledger (`provider.subject_census`). All methods but `confirm` are blocking.
    """

    def __init__(self, scoped: ScopedStore) -> None:
        self._scoped = scoped
        self._lock = threading.Lock()
        self._reservations: dict[bytes, _Reservation] = {}
        self._confirmed: deque[bytes] = deque()  # the event loop must not wait for the lock

    def reserve(
        self, scope: Scope, exchange_id: bytes | None, tags: Collection[bytes], *, subjects_max: int
    ) -> None:
        """Reserve all subjects of an exchange until `confirm` or `refund`.

        Subjects who are already counted fit even if the count exceeds the limit, as it can after
        nodes have counted separately. But if a new grant version has lowered the limit below the
        known count, all subjects are refused.

        Args:
            exchange_id: None to count the subjects at once.

        Raises:
            SubjectLimitExceeded: They do not fit. The exchange keeps what it reserved before.
        """
        with self._lock:
            self._add_confirmed()
            own = _Reservation(scope)
            if exchange_id is not None:
                own = self._reservations.setdefault(exchange_id, own)
            count = self._note_limit(scope, subjects_max)
            if subjects_max < min(count.known, count.highest_limit):
                raise SubjectLimitExceeded(subjects_max, is_provisional=False)
            if new := self.select_new(scope, tags):
                room = subjects_max - count.known - count.unknown
                held = [each.tags for each in self._reservations.values() if each.scope == scope]
                if len(new | self.select_new(scope, set().union(*held))) > room:
                    raise SubjectLimitExceeded(subjects_max, is_provisional=len(new) <= room)
            own.tags = frozenset(tags)
            if exchange_id is None:
                self._add_tags(scope, tags, {})

    def confirm(self, exchange_id: bytes) -> None:
        """Count what an exchange has reserved for good, if anything."""
        if exchange_id in self._reservations:
            self._confirmed.append(exchange_id)

    def refund(self, exchange_id: bytes) -> None:
        """Give back what an exchange has reserved, unless it was confirmed."""
        with self._lock:
            self._add_confirmed()
            self._reservations.pop(exchange_id, None)

    def get_counted(self, scope: Scope, exchange_id: bytes) -> list[bytes] | None:
        """Return the tags counted for an exchange that has a receipt, or None if it is unknown.

        They differ from the receipt's if the exchange was refused.
        """
        with self._lock:
            self.confirm(exchange_id)
            self._add_confirmed()
        stored = self._scoped.get(scope, "counted-exchange", exchange_id)
        return None if stored is None else list(hashes_of(stored))

    def add(self, scope: Scope, exchanges: Mapping[bytes, Collection[bytes]]) -> None:
        """Count the tags of exchanges that have receipts, by exchange id. Idempotent."""
        with self._lock:
            self._add_exchanges(scope, exchanges)

    def note_limit(self, scope: Scope, subjects_max: int) -> None:
        """Record that a scope was used under a limit, or under none if it is 0."""
        with self._lock:
            self._note_limit(scope, subjects_max or sys.maxsize)

    def get_count(self, scope: Scope) -> SubjectCount:
        """Return the count of a scope, without reservations."""
        stored = self._scoped.get(scope, "counted-total", b"")
        return msgspec.msgpack.decode(stored, type=SubjectCount) if stored else SubjectCount()

    def put_progress(self, scope: Scope, *, unknown: int, complete_lines: int) -> None:
        """Record how far the ledger's receipts are counted."""
        with self._lock:
            count = replace(self.get_count(scope), unknown=unknown, complete_lines=complete_lines)
            self._scoped.stage(self._prepare_count(scope, count))

    def save(self) -> None:
        """Write the changes to disk."""
        self._scoped.write({})

    def _note_limit(self, scope: Scope, limit: int) -> SubjectCount:
        count = self.get_count(scope)
        if limit > count.highest_limit:
            count = replace(count, highest_limit=limit)
            self._scoped.stage(self._prepare_count(scope, count))
        return count

    def _add_confirmed(self) -> None:
        while self._confirmed:
            exchange_id = self._confirmed.popleft()
            if reservation := self._reservations.pop(exchange_id, None):
                self._add_exchanges(reservation.scope, {exchange_id: reservation.tags})

    def _add_exchanges(self, scope: Scope, exchanges: Mapping[bytes, Collection[bytes]]) -> None:
        values = {exchange_id: b"".join(tags) for exchange_id, tags in exchanges.items()}
        puts = self._scoped.prepare(scope, "counted-exchange", values)
        self._add_tags(scope, set().union(*exchanges.values()), puts)

    def _add_tags(self, scope: Scope, tags: Collection[bytes], puts: dict[bytes, bytes]) -> None:
        new, count = self.select_new(scope, tags), self.get_count(scope)
        self._scoped.stage(
            puts
            | self._scoped.prepare(scope, "counted-tag", dict.fromkeys(new, b""))
            | self._prepare_count(scope, replace(count, known=count.known + len(new)))
        )

    def select_new(self, scope: Scope, tags: Collection[bytes]) -> set[bytes]:
        """Return the tags that do not count yet."""
        return {tag for tag in tags if self._scoped.get(scope, "counted-tag", tag) is None}

    def _prepare_count(self, scope: Scope, count: SubjectCount) -> dict[bytes, bytes]:
        return self._scoped.prepare(scope, "counted-total", {b"": msgspec.msgpack.encode(count)})
