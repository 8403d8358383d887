"""The consumer's encrypted store of exchange attempts and responses, by idempotency key.

An entry's name is derived from the application and its `Idempotency-Key`. The entry contains the
attempt, written before the provider receives it, and later the response. The encryption key is
derived from the node's secret. Entries are short-lived, so a corrupt store is replaced by an empty
one.

| key                    | value                                            |
|------------------------|--------------------------------------------------|
| `a` name               | the attempt, and the location of its receipt     |
| `c` name, chunk number | a chunk of the response                          |
"""

import asyncio
import secrets
import shutil
from collections.abc import Callable
from pathlib import Path

import msgspec
import structlog
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from ledger.quotas import FairEvictionIndex
from node.credentials.identity import Identity
from node.exchange.consumer import DataResponse
from node.exchange.release_fetcher import Attempt
from node.replica.errors import StoreCorrupt
from node.storage.group_commit import GroupCommitWriter
from node.storage.kv_store import KeyValueStore
from node.system.alarms import Alarms

log = structlog.get_logger("concordat.exchange")

RETAINED_MS = 600_000
"""How long after its first attempt an exchange can be retried."""

RETAINED_MAX = 20_000
"""Maximum number of entries for all applications. An application's oldest are evicted first."""

RETAINED_BYTES_MAX = 512 * 1024 * 1024
"""Maximum total size of the stored responses."""

ENTRY_OVERHEAD_BYTES = 1_000
"""Size charged for each entry in addition to its query and response."""

_NONCE_BYTES = 12
_NAME_BYTES = 32


class StoredResponse(msgspec.Struct, frozen=True):
    """Metadata of a stored response: the location and opening of its receipt, and its size."""

    receipt_record: bytes
    height: int
    leaf_index: int
    chunks: int
    size_bytes: int
    blinding: bytes


class IdempotencyEntry(msgspec.Struct, frozen=True):
    """An attempt and, once it has succeeded, its response.

    Attributes:
        app: Name of the application's token.
        request_digest: Digest of the application's request.
        expires_ms: Unix time at which the entry expires.
        voided: Number of the grant's voided exchanges before the first attempt.
    """

    app: str
    request_digest: bytes
    expires_ms: int
    attempt: Attempt
    response: StoredResponse | None = None
    voided: int = 0


class IdempotencyStore:
    """Stores attempts and responses. Use it on the event loop; `now_ms` returns Unix time."""

    def __init__(
        self, path: Path, identity: Identity, alarms: Alarms, now_ms: Callable[[], int]
    ) -> None:
        """Open or create the store, and delete expired entries.

        Raises:
            StoreInUse: Another process has it open.
            Unavailable: The disk cannot be accessed.
        """
        self._now_ms = now_ms
        self._identity = identity
        self._cipher = ChaCha20Poly1305(identity.derive("retained"))
        self._store = _open_or_reset(path, alarms)
        self._writer = GroupCommitWriter(self._store.write)
        self._quotas: FairEvictionIndex[bytes, str] = FairEvictionIndex(
            count_max=RETAINED_MAX, size_max=RETAINED_BYTES_MAX
        )
        self._chunk_counts: dict[bytes, int] = {}
        self._timers: dict[bytes, asyncio.TimerHandle] = {}
        self._restore()

    def derive_name(self, app: str, key: str) -> bytes:
        """Derive the entry name for an application's idempotency key.

        Only the store's owner can derive it, and it survives a move to another node.
        """
        return self._identity.derive("retry", app.encode(), key.encode())

    async def find(self, name: bytes) -> IdempotencyEntry | None:
        """Return an entry, or None if it does not exist or has expired."""
        if name not in self._quotas:
            return None
        entry = await asyncio.to_thread(self._read, name)
        return entry if entry is not None and entry.expires_ms > self._now_ms() else None

    async def begin(self, name: bytes, entry: IdempotencyEntry) -> None:
        """Persist an attempt before it is sent, or raise `Unavailable`."""
        if self._admit(name, entry):
            await self._writer.write(self._encrypt_entry(b"a" + name, _ENCODER.encode(entry)))

    async def finish(self, name: bytes, entry: IdempotencyEntry, response: DataResponse) -> None:
        """Persist a response. If it exceeds the application's quota, only the attempt is retained.

        Raises:
            Unavailable: The write failed. The attempt is retained.
        """
        result = response.result
        stored = StoredResponse(
            response.receipt_record,
            response.height,
            response.leaf_index,
            result.count,
            result.size_bytes,
            response.blinding,
        )
        completed = msgspec.structs.replace(entry, response=stored)
        if not self._admit(name, completed):
            self._admit(name, entry)
            return
        puts = self._encrypt_entry(b"a" + name, _ENCODER.encode(completed))
        if result.is_small and result.count == 1:
            puts |= self._encrypt_entry(_chunk_key(name, 0), result.chunk(0))
        else:
            await asyncio.to_thread(self._write_chunks, name, response)
            if name not in self._quotas:  # evicted meanwhile
                self._writer.write(
                    {_chunk_key(name, number): None for number in range(result.count)}
                )
                return
        await self._writer.write(puts)

    def read_chunk(self, name: bytes, number: int) -> bytes:
        """Read a chunk of a response. Blocking.

        Raises:
            StoreCorrupt: The chunk is missing or corrupt.
        """
        content = self._get_plaintext(_chunk_key(name, number))
        if content is None:
            raise StoreCorrupt(f"a response in {self._store.path} is incomplete", remedy=_REMEDY)
        return content

    def delete(self, name: bytes) -> None:
        """Delete an entry. The write happens in the background."""
        self._quotas.remove(name)
        if (timer := self._timers.pop(name, None)) is not None:
            timer.cancel()
        chunks = range(self._chunk_counts.pop(name, 0))
        self._writer.write(
            dict.fromkeys([b"a" + name, *(_chunk_key(name, number) for number in chunks)])
        )

    async def close(self) -> None:
        """Flush pending writes and close the store."""
        for timer in self._timers.values():
            timer.cancel()
        await self._writer.flush()
        self._store.close()

    def _admit(self, name: bytes, entry: IdempotencyEntry) -> bool:
        """Charge an entry to its quota and schedule its expiry. Return False if over quota."""
        size = len(entry.attempt.request.query) + ENTRY_OVERHEAD_BYTES
        if entry.response is not None:
            size += entry.response.size_bytes
        for evicted in self._quotas.add(name, entry.app, size):
            if evicted == name:
                return False
            self.delete(evicted)
        if entry.response is not None:
            self._chunk_counts[name] = entry.response.chunks
        if (timer := self._timers.pop(name, None)) is not None:
            timer.cancel()
        remaining_s = max(0, entry.expires_ms - self._now_ms()) / 1_000
        self._timers[name] = asyncio.get_running_loop().call_later(remaining_s, self.delete, name)
        return True

    def _restore(self) -> None:
        """Load the unexpired entries, and delete the chunks of incomplete responses."""
        now_ms = self._now_ms()
        for key in list(self._store.keys(b"a")):
            entry = self._read(key[1:])
            is_current = entry is not None and now_ms < entry.expires_ms <= now_ms + RETAINED_MS
            if entry is None or not is_current or not self._admit(key[1:], entry):
                self._store.write({}, [key])
        orphans = [
            key
            for key in self._store.keys(b"c")
            if int.from_bytes(key[1 + _NAME_BYTES :], "big")
            >= self._chunk_counts.get(key[1 : 1 + _NAME_BYTES], 0)
        ]
        if orphans:
            self._store.write({}, orphans)

    def _read(self, name: bytes) -> IdempotencyEntry | None:
        content = self._get_plaintext(b"a" + name)
        try:
            return None if content is None else _ENTRY.decode(content)
        except msgspec.DecodeError:  # written by another version of the node
            return None

    def _write_chunks(self, name: bytes, response: DataResponse) -> None:
        """Write a large response chunk by chunk, so that it is never fully in memory. Blocking."""
        for number in range(response.result.count):
            key = _chunk_key(name, number)
            self._store.write(self._encrypt_entry(key, response.result.chunk(number)))

    def _encrypt_entry(self, key: bytes, content: bytes) -> dict[bytes, bytes]:
        nonce = secrets.token_bytes(_NONCE_BYTES)
        return {key: nonce + self._cipher.encrypt(nonce, content, key)}

    def _get_plaintext(self, key: bytes) -> bytes | None:
        """Return a value, or None if it is missing, corrupt or was written by another node."""
        ciphertext = self._store.get(key)
        if ciphertext is None:
            return None
        try:
            return self._cipher.decrypt(ciphertext[:_NONCE_BYTES], ciphertext[_NONCE_BYTES:], key)
        except InvalidTag:
            return None


_ENCODER = msgspec.msgpack.Encoder()
_ENTRY = msgspec.msgpack.Decoder(IdempotencyEntry)
_REMEDY = (
    "Stop the node, remove this directory, and start the node. Earlier exchanges can then no "
    "longer be retried."
)


def _chunk_key(name: bytes, number: int) -> bytes:
    return b"c" + name + number.to_bytes(4, "big")


def _open_or_reset(path: Path, alarms: Alarms) -> KeyValueStore:
    try:
        return KeyValueStore(path, corruption_remedy=_REMEDY, alarms=alarms)
    except StoreCorrupt as error:
        log.warning("idempotency store is corrupt and was reset", error=str(error))
        shutil.rmtree(path)
        return KeyValueStore(path, corruption_remedy=_REMEDY, alarms=alarms)
