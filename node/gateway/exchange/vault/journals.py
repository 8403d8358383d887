"""A provider's work in progress, which its node must settle after a restart."""

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import msgspec

from contracts.writes import WriteOutcome
from ledger.codec import encode
from ledger.records import Record, parse_record
from node.gateway.exchange.vault.entries import EntryStore, ProviderEntry
from node.gateway.exchange.vault.grant_usage import FieldUsage, FieldUsageStore
from node.gateway.exchange.vault.storage import VaultStorage


@dataclass(frozen=True, slots=True)
class UnfinishedExchange:
    """An exchange in progress. `since_height` is the ledger height when it was prepared."""

    grant_id: bytes
    since_height: int


@dataclass(frozen=True, slots=True)
class PendingEntry:
    """A provider entry to persist before its receipt is submitted.

    Attributes:
        unfinished: None for an external exchange, which the node does not release.
        period: That of the tag key or, if there is none, the current retention period.
        requested_ms: Unix time.
    """

    exchange_id: bytes
    unfinished: UnfinishedExchange | None
    entry: ProviderEntry
    period: int
    requested_ms: int = 0


class ExchangeJournal:
    """Lists the exchanges whose receipts may have to be voided."""

    def __init__(
        self, storage: VaultStorage, entries: EntryStore, field_usage: FieldUsageStore
    ) -> None:
        self._storage = storage
        self._entries = entries
        self._field_usage = field_usage

    def begin(self, exchanges: Sequence[PendingEntry]) -> asyncio.Future[None]:
        """In one write, store entries, mark their exchanges as unfinished, and count fields."""
        changes: dict[bytes, bytes | None] = {}
        usage_by_grant: dict[bytes, FieldUsage] = {}
        for pending in exchanges:
            entry = pending.entry
            changes |= self._entries.prepare(pending.exchange_id, entry, pending.period)
            if pending.unfinished is not None:
                height = pending.unfinished.since_height.to_bytes(8, "big")
                changes[b"u" + pending.exchange_id] = pending.unfinished.grant_id + height
            usage_by_grant[entry.grant_id] = self._field_usage.count(entry, pending.requested_ms)
        for grant_id, usage in usage_by_grant.items():
            changes |= self._field_usage.prepare(grant_id, usage)
        written = self._storage.writer.write(changes)
        written.add_done_callback(self._field_usage.invalidate_on_failure)
        return written

    def end(self, exchange_id: bytes) -> None:
        """Mark an exchange as released or voided, so that recovery skips it. Written lazily."""
        self._storage.writer.write_later({b"u" + exchange_id: None})

    def list_unfinished(self) -> dict[bytes, UnfinishedExchange]:
        """Return the exchanges that were in progress at the last shutdown."""
        return {
            key[1:]: UnfinishedExchange(value[:32], int.from_bytes(value[32:], "big"))
            for key, value in self._storage.store.scan(b"u")
        }


class WriteJournal:
    """Keeps a marker for each write whose outcome is not yet certified."""

    def __init__(self, storage: VaultStorage) -> None:
        self._storage = storage

    def put(self, outcome: WriteOutcome) -> asyncio.Future[None]:
        """Store the outcome that a write must get if this node stops now."""
        store_key = b"w" + outcome.request.exchange_id
        return self._storage.writer.write(
            {store_key: self._storage.cipher.encrypt(store_key, encode(outcome))}
        )

    def delete(self, exchange_id: bytes) -> None:
        """Delete the marker of a write that needs no further record. Written lazily."""
        self._storage.writer.write_later({b"w" + exchange_id: None})

    def list_unfinished(self) -> list[WriteOutcome]:
        """Return the markers of the writes that were in progress at the last shutdown."""
        return [
            msgspec.msgpack.decode(self._storage.cipher.decrypt(key, value), type=WriteOutcome)
            for key, value in self._storage.store.scan(b"w")
        ]


class RevocationJournal:
    """Keeps the revocations, suspensions and other endings that this node is submitting.

    Each record is stored with the id of the grant or consent whose releases it blocks.
    """

    def __init__(self, storage: VaultStorage) -> None:
        self._storage = storage

    def put(self, blocked_id: bytes, record: Record) -> asyncio.Future[None]:
        """Store a record until the ledger accepts or rejects it."""
        return self._storage.writer.write(self._encode([(blocked_id, record)]))

    def put_all(self, entries: Iterable[tuple[bytes, Record]]) -> None:
        """Store several records in one write, while the node is stopped. Blocking."""
        self._storage.store.write(self._encode(entries))

    @staticmethod
    def _encode(entries: Iterable[tuple[bytes, Record]]) -> dict[bytes, bytes]:
        return {b"e" + each.record_id: blocked_id + each.to_bytes() for blocked_id, each in entries}

    def delete(self, record_id: bytes) -> None:
        """Delete a revocation that the ledger has accepted or rejected. Written lazily."""
        self._storage.writer.write_later({b"e" + record_id: None})

    def list_unfinished(self) -> list[tuple[bytes, Record]]:
        """Return the pending records, oldest first, each after the id that it blocks."""
        values = (value for _, value in self._storage.store.scan(b"e"))
        entries = [(value[:32], parse_record(value[32:])) for value in values]
        return sorted(entries, key=lambda entry: entry[1].header.created_ms)
