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
from node.storage.side_store import SideStore
from node.system.alarms import Alarms

log = structlog.get_logger("concordat.exchange")

RETAINED_MS = 600_000
"""Milliseconds after its first try in which an exchange can be retried."""

RETAINED_MAX = 20_000
"""Limit of the exchanges of all apps. An app's new exchanges replace its oldest ones."""

RETAINED_BYTES_MAX = 512 * 1024 * 1024
"""Limit of the bytes of their answers together."""

ENTRY_BYTES = 1_000
"""Bytes that an entry counts in addition to its query and its answer."""

_NONCE_BYTES = 12
_NAME_BYTES = 32


class ReceiptRef(msgspec.Struct, frozen=True):
    """The place of an answer's receipt, what opens it, and the number of the answer's chunks and
    bytes."""

    receipt_record: bytes
    height: int
    leaf_index: int
    next_offset: int | None
    chunks: int
    size_bytes: int
    blinding: bytes


class IdempotencyEntry(msgspec.Struct, frozen=True):
    """An entry. said: digest of the app's request. app: name of its token. until_ms: Unix time.
    answer: None until there is one. voided: the grant's voided exchanges before the first try."""

    app: str
    said: bytes
    until_ms: int
    attempt: Attempt
    answer: ReceiptRef | None = None
    voided: int = 0


class IdempotencyStore:
    """The store of attempts and answers, for use on the event loop. now_ms(): Unix time."""

    def __init__(
        self, path: Path, identity: Identity, alarms: Alarms, now_ms: Callable[[], int]
    ) -> None:
        """Open or create the store, and delete old entries. Raises StoreInUse, Unavailable."""
        self._now_ms = now_ms
        self._identity = identity
        self._cipher = ChaCha20Poly1305(identity.derive("retained"))
        self._store = _opened(path, alarms)
        self._writer = GroupCommitWriter(self._store.write)
        self._shares: FairEvictionIndex[bytes, str] = FairEvictionIndex(
            count_max=RETAINED_MAX, size_max=RETAINED_BYTES_MAX
        )
        self._chunks: dict[bytes, int] = {}
        self._timers: dict[bytes, asyncio.TimerHandle] = {}
        self._restore()

    def name(self, app: str, key: str) -> bytes:
        """Return the name of the entry for an app's Idempotency-Key. The store's owner alone can
        derive it, also after a move to another node."""
        return self._identity.derive("retry", app.encode(), key.encode())

    async def find(self, name: bytes) -> IdempotencyEntry | None:
        """Return the entry under a name, or None if there is none or it is too old."""
        if name not in self._shares:
            return None
        found = await asyncio.to_thread(self._read, name)
        return found if found is not None and found.until_ms > self._now_ms() else None

    async def begin(self, name: bytes, entry: IdempotencyEntry) -> None:
        """Write an attempt to disk before it leaves. Raises Unavailable."""
        if self._has_room(name, entry):
            await self._writer.write(self._put(b"a" + name, _ENCODER.encode(entry)))

    async def finish(self, name: bytes, entry: IdempotencyEntry, received: DataResponse) -> None:
        """Write an answer to disk. Keeps only the attempt if the answer exceeds the app's share.

        Raises Unavailable, and then keeps only the attempt, too.
        """
        result = received.result
        answer = ReceiptRef(
            received.receipt_record,
            received.height,
            received.leaf_index,
            received.next_offset,
            result.count,
            result.size_bytes,
            received.blinding,
        )
        answered = msgspec.structs.replace(entry, answer=answer)
        if not self._has_room(name, answered):
            self._has_room(name, entry)
            return
        puts = self._put(b"a" + name, _ENCODER.encode(answered))
        if result.is_small and result.count == 1:
            puts |= self._put(_chunk_key(name, 0), result.chunk(0))
        else:
            await asyncio.to_thread(self._write_chunks, name, received)
            if name not in self._shares:  # it gave way to others meanwhile
                self._writer.write({_chunk_key(name, each): None for each in range(result.count)})
                return
        await self._writer.write(puts)

    def chunk(self, name: bytes, number: int) -> bytes:
        """Read a chunk of an answer. Blocks. Raises StoreCorrupt if it is gone."""
        key = _chunk_key(name, number)
        sealed = self._store.get(key)
        content = None if sealed is None else self._unsealed(key, sealed)
        if content is None:
            raise StoreCorrupt(f"an answer in {self._store.path} is not whole", remedy=_REMEDY)
        return content

    def forget(self, name: bytes) -> None:
        """Delete the entry under a name. The deletion is soon on disk."""
        self._shares.remove(name)
        if (timer := self._timers.pop(name, None)) is not None:
            timer.cancel()
        chunks = range(self._chunks.pop(name, 0))
        self._writer.write(
            dict.fromkeys([b"a" + name, *(_chunk_key(name, each) for each in chunks)])
        )

    async def close(self) -> None:
        """Close the store. Its content stays for the next start."""
        for timer in self._timers.values():
            timer.cancel()
        await self._writer.idle()
        self._store.close()

    def _has_room(self, name: bytes, entry: IdempotencyEntry) -> bool:
        """Count an entry until its end. Returns False if it exceeds its app's share."""
        size = len(entry.attempt.asked.query) + ENTRY_BYTES
        if entry.answer is not None:
            size += entry.answer.size_bytes
        for gone in self._shares.add(name, entry.app, size):
            if gone == name:
                return False
            self.forget(gone)
        if entry.answer is not None:
            self._chunks[name] = entry.answer.chunks
        if (timer := self._timers.pop(name, None)) is not None:
            timer.cancel()
        left_s = max(0, entry.until_ms - self._now_ms()) / 1_000
        self._timers[name] = asyncio.get_running_loop().call_later(left_s, self.forget, name)
        return True

    def _restore(self) -> None:
        """Load the entries that are still valid. Deletes chunks of incomplete answers."""
        now_ms = self._now_ms()
        for key in list(self._store.keys(b"a")):
            entry = self._read(key[1:])
            current = entry is not None and now_ms < entry.until_ms <= now_ms + RETAINED_MS
            if entry is None or not current or not self._has_room(key[1:], entry):
                self._store.write({}, [key])
        stray = [
            key
            for key in self._store.keys(b"c")
            if int.from_bytes(key[1 + _NAME_BYTES :], "big")
            >= self._chunks.get(key[1 : 1 + _NAME_BYTES], 0)
        ]
        if stray:
            self._store.write({}, stray)

    def _read(self, name: bytes) -> IdempotencyEntry | None:
        key = b"a" + name
        sealed = self._store.get(key)
        content = None if sealed is None else self._unsealed(key, sealed)
        try:
            return None if content is None else _ENTRY.decode(content)
        except msgspec.DecodeError:  # another version of the node wrote it
            return None

    def _write_chunks(self, name: bytes, received: DataResponse) -> None:
        """Write a large answer chunk by chunk, so that it is never in memory whole. Blocks."""
        for number in range(received.result.count):
            key = _chunk_key(name, number)
            self._store.write(self._put(key, received.result.chunk(number)))

    def _put(self, key: bytes, content: bytes) -> dict[bytes, bytes]:
        nonce = secrets.token_bytes(_NONCE_BYTES)
        return {key: nonce + self._cipher.encrypt(nonce, content, key)}

    def _unsealed(self, key: bytes, sealed: bytes) -> bytes | None:
        """Decrypt content. Returns None if it is damaged or another node's."""
        try:
            return self._cipher.decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], key)
        except InvalidTag:
            return None


_ENCODER = msgspec.msgpack.Encoder()
_ENTRY = msgspec.msgpack.Decoder(IdempotencyEntry)
_REMEDY = "Stop the node, remove this folder, and start the node; apps cannot retry then."


def _chunk_key(name: bytes, number: int) -> bytes:
    return b"c" + name + number.to_bytes(4, "big")


def _opened(path: Path, alarms: Alarms) -> SideStore:
    try:
        return SideStore(path, if_damaged=_REMEDY, alarms=alarms)
    except StoreCorrupt as error:
        log.warning("answers for retries are lost", error=str(error))
        shutil.rmtree(path)
        return SideStore(path, if_damaged=_REMEDY, alarms=alarms)
