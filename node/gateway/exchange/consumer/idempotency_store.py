"""The consumer's encrypted store of the responses to writes, by exchange id.

The ledger leads from an `Idempotency-Key` to its exchange. Responses to reads are never stored.
Entries are short-lived, so a corrupt store is replaced by an empty one.

Deleted entries stay in LevelDB's files for a while. They are therefore encrypted under the key of
the exchange's vault scope, and expire with it. An entry's *location* is that scope and the exchange
id hashed under its key.

| key                        | value                                    |
|----------------------------|------------------------------------------|
| `a` location               | the position and openings of the receipt |
| `c` location, chunk number | a chunk of the response                  |
"""

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path

import msgspec
import structlog

from contracts.exchanges import Acknowledgement
from ledger.codec import encode
from ledger.quotas import FairEvictionIndex
from node.errors import Unavailable
from node.gateway.exchange.consumer.data_response import DataResponse
from node.gateway.exchange.vault.scopes import ScopeRegistry
from node.replication.replica.errors import StoreCorrupt
from node.replication.storage.group_commit import GroupCommitWriter
from node.replication.storage.kv_store import KeyValueStore
from node.replication.storage.scope_schedule import Scope
from node.system.active_alarms import Alarms
from node.system.threads import in_thread

log = structlog.get_logger("concordat.exchange")

VERSION = 1
"""The version of this layout."""

RETAINED_MS = 600_000
"""How long a response is stored."""

RETAINED_MAX = 20_000
"""Maximum number of entries for all applications. An application's oldest are evicted first."""

RETAINED_BYTES_MAX = 512 * 1024 * 1024
"""Maximum total size of the stored responses."""

ENTRY_OVERHEAD_BYTES = 1_000
"""Size charged for each entry in addition to its response."""

_CHUNK_NUMBER_BYTES = 4


class IdempotencyEntry(msgspec.Struct, frozen=True, array_like=True):
    """A stored response without its content. See `data_response` for the other attributes.

    Attributes:
        app: Name of the application's token.
        expires_ms: Unix time at which the entry expires.
        voided: Number of the grant's voided exchanges before the exchange.
    """

    app: str
    expires_ms: int
    voided: int
    exchange_id: bytes
    version: int
    grant_id: bytes
    receipt_record: bytes
    height: int
    leaf_index: int
    chunks: int
    size_bytes: int
    blinding: bytes
    request_blinding: bytes
    acknowledgement: Acknowledgement


class IdempotencyStore:
    """Stores responses. Use it on the event loop; `now_ms` returns Unix time."""

    def __init__(
        self,
        path: Path,
        scopes: ScopeRegistry,
        alarms: Alarms,
        now_ms: Callable[[], int],
    ) -> None:
        """Open or create the store, and delete expired entries.

        Raises:
            StoreInUse: Another process has it open.
            Unavailable: The disk cannot be accessed.
        """
        self._now_ms = now_ms
        self._scopes = scopes
        self._store = _open_or_reset(path, alarms)
        self._writer = GroupCommitWriter(self._store.write)
        self._quotas: FairEvictionIndex[bytes, str] = FairEvictionIndex(
            count_max=RETAINED_MAX, size_max=RETAINED_BYTES_MAX
        )
        self._locations: dict[bytes, bytes] = {}
        self._chunk_counts: dict[bytes, int] = {}
        self._timers: dict[bytes, asyncio.TimerHandle] = {}
        self._restore()

    async def find(self, exchange_id: bytes) -> IdempotencyEntry | None:
        """Return an entry, or None if it does not exist or has expired."""
        if exchange_id not in self._locations:
            return None
        entry = await in_thread(self._read, self._locations[exchange_id])
        return entry if entry is not None and entry.expires_ms > self._now_ms() else None

    async def put(self, response: DataResponse, *, app: str, voided: int) -> None:
        """Persist a response, unless it exceeds the application's quota or the disk fails.

        The response is delivered anyway. A retry then gets only the write's outcome.
        """
        assert response.receipt.acknowledgement is not None, "a replay is not stored again"
        entry = IdempotencyEntry(
            app=app,
            expires_ms=self._now_ms() + RETAINED_MS,
            voided=voided,
            exchange_id=response.exchange_id,
            version=response.authorization.version,
            grant_id=response.authorization.grant_id,
            receipt_record=response.receipt.record_id,
            height=response.receipt.height,
            leaf_index=response.receipt.leaf_index,
            chunks=response.chunks,
            size_bytes=response.size_bytes,
            blinding=response.receipt.response_blinding,
            request_blinding=response.receipt.request_blinding,
            acknowledgement=response.receipt.acknowledgement,
        )
        try:
            await self._write(entry, response)
        except Unavailable as error:
            log.warning("cannot store response for retries", error=str(error), remedy=error.remedy)

    async def _write(self, entry: IdempotencyEntry, response: DataResponse) -> None:
        exchange_id, result = entry.exchange_id, response.result
        location = await self._locate(
            exchange_id, Scope(response.authorization.grant_id, response.receipt.period)
        )
        if location is None or not self._admit(location, entry):
            return
        puts = self._encrypt(b"a" + location, encode(entry))
        if result.is_small and result.count == 1:
            puts |= self._encrypt(_chunk_key(location, 0), result.chunk(0))
        else:
            await in_thread(self._write_chunks, location, response)
            if exchange_id not in self._quotas:  # evicted meanwhile
                self._writer.write(
                    {_chunk_key(location, number): None for number in range(result.count)}
                )
                return
        await self._writer.write(puts)

    def read_chunk(self, exchange_id: bytes, number: int) -> bytes:
        """Read a chunk of a response. Blocking.

        Raises:
            StoreCorrupt: The chunk is missing or corrupt.
        """
        location = self._locations.get(exchange_id)
        content = None if location is None else self._get_plaintext(_chunk_key(location, number))
        if content is None:
            raise StoreCorrupt(f"a response in {self._store.path} is incomplete", remedy=_REMEDY)
        return content

    def delete(self, exchange_id: bytes) -> None:
        """Delete an entry. The write happens in the background."""
        self._quotas.remove(exchange_id)
        if (timer := self._timers.pop(exchange_id, None)) is not None:
            timer.cancel()
        chunks = range(self._chunk_counts.pop(exchange_id, 0))
        if (location := self._locations.pop(exchange_id, None)) is not None:
            chunk_keys = (_chunk_key(location, number) for number in chunks)
            self._writer.write(dict.fromkeys([b"a" + location, *chunk_keys]))

    async def close(self) -> None:
        """Flush pending writes and close the store."""
        for timer in self._timers.values():
            timer.cancel()
        await self._writer.flush()
        self._writer.close()
        self._store.close()

    async def _locate(self, exchange_id: bytes, scope: Scope) -> bytes | None:
        """Return an entry's location, or None if its scope has been destroyed."""
        await self._scopes.create(scope)
        cipher = self._scopes.get_cipher(scope)
        return None if cipher is None else scope.to_bytes() + cipher.hash(exchange_id)

    def _admit(self, location: bytes, entry: IdempotencyEntry) -> bool:
        """Charge an entry to its quota and schedule its expiry. Return False if over quota."""
        exchange_id = entry.exchange_id
        size = ENTRY_OVERHEAD_BYTES + entry.size_bytes
        for evicted in self._quotas.add(exchange_id, entry.app, size):
            if evicted == exchange_id:
                return False
            self.delete(evicted)
        self._locations[exchange_id] = location
        self._chunk_counts[exchange_id] = entry.chunks
        remaining_s = max(0, entry.expires_ms - self._now_ms()) / 1_000
        self._timers[exchange_id] = asyncio.get_running_loop().call_later(
            remaining_s, self.delete, exchange_id
        )
        return True

    def _restore(self) -> None:
        """Load the unexpired entries, and delete the chunks of incomplete responses."""
        now_ms = self._now_ms()
        for key in list(self._store.keys(b"a")):
            entry = self._read(key[1:])
            is_current = entry is not None and now_ms < entry.expires_ms <= now_ms + RETAINED_MS
            if entry is None or not is_current or not self._admit(key[1:], entry):
                self._store.write({}, [key])
        counts = {
            self._locations[exchange_id]: count for exchange_id, count in self._chunk_counts.items()
        }
        orphans = [
            key
            for key in self._store.keys(b"c")
            if int.from_bytes(key[-_CHUNK_NUMBER_BYTES:], "big")
            >= counts.get(key[1:-_CHUNK_NUMBER_BYTES], 0)
        ]
        if orphans:
            self._store.write({}, orphans)

    def _read(self, location: bytes) -> IdempotencyEntry | None:
        """Return the entry at a location."""
        content = self._get_plaintext(b"a" + location) or b""
        try:
            return _ENTRY.decode(content)
        except msgspec.DecodeError:  # missing, or written by another version of the node
            return None

    def _write_chunks(self, location: bytes, response: DataResponse) -> None:
        """Write a large response chunk by chunk, so that it is never fully in memory. Blocking."""
        for number in range(response.result.count):
            key = _chunk_key(location, number)
            self._store.write(self._encrypt(key, response.result.chunk(number)))

    def _encrypt(self, key: bytes, content: bytes) -> dict[bytes, bytes]:
        cipher = self._scopes.get_cipher(Scope.from_bytes(key[1:]))
        return {} if cipher is None else {key: cipher.encrypt(key, content)}

    def _get_plaintext(self, key: bytes) -> bytes | None:
        """Return a value, or None if it is missing or corrupt, or the vault lacks its key."""
        stored = self._store.get(key)
        try:
            cipher = self._scopes.get_cipher(Scope.from_bytes(key[1:]))
            return None if stored is None or cipher is None else cipher.decrypt(key, stored)
        except StoreCorrupt, Unavailable:
            return None


_ENTRY = msgspec.msgpack.Decoder(IdempotencyEntry)
_REMEDY = (
    "Stop the node, remove this directory, and start the node. The retry of an earlier write "
    "then gets only its outcome."
)


def _chunk_key(location: bytes, number: int) -> bytes:
    return b"c" + location + number.to_bytes(_CHUNK_NUMBER_BYTES, "big")


def _open_or_reset(path: Path, alarms: Alarms) -> KeyValueStore:
    try:
        return KeyValueStore(path, version=VERSION, corruption_remedy=_REMEDY, alarms=alarms)
    except StoreCorrupt as error:
        log.warning("idempotency store is corrupt and was reset", error=str(error))
        shutil.rmtree(path)
        return KeyValueStore(path, version=VERSION, corruption_remedy=_REMEDY, alarms=alarms)
