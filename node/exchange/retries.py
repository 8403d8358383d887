"""Exchanges under an Idempotency-Key: a retry gets the same answer under the same receipt.

    no entry ─ attempt is durable ─> asked ─ answer is durable ─> answered ─ ten minutes ─> gone

A retry joins an exchange that is still running at this node. If there is only the attempt, because
the node ended or the connection broke, the retry sends the same request to the same node of the
provider, which keeps the exchange as long (`node.exchange.provider`). If that node has lost it, the
retry is a new exchange with its own receipt. The provider voids the first receipt unless all data
had left.

Attempts and answers are in a store of their own, encrypted under a key that comes from the node's
secret. Each entry has a name, made from one app and one Idempotency-Key. It holds the attempt,
written before the provider receives it, and later the answer. No entry is needed for long, so a
damaged store is replaced by an empty one.

Keys: `a` name: the attempt and the place of the answer's receipt. `c` name, number: a chunk of the
answer.
"""

import asyncio
import secrets
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

import msgspec
import structlog
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from contracts.catalog import QueryRefused
from contracts.grants import Grant, grant
from ledger.bounded import Kept
from ledger.codec import encode
from node.errors import Unavailable
from node.exchange.consumer import Attempt, Consumer, ExchangeRefused, Received, Wanted, query_bytes
from node.exchange.items import is_void
from node.replica.errors import StoreCorrupt
from node.shell.identity import Identity
from node.shell.runtime import Node
from node.shell.store.leveldb import SideStore
from node.shell.watching import Alarms
from node.storage.group_commit import GroupCommitWriter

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


class Under(msgspec.Struct, frozen=True):
    """The place of an answer's receipt, what opens it, and the number of the answer's chunks and
    bytes."""

    receipt_record: bytes
    height: int
    leaf_index: int
    next_offset: int | None
    chunks: int
    size_bytes: int
    blinding: bytes


class Retainable(msgspec.Struct, frozen=True):
    """An entry. said: digest of the app's request. app: name of its token. until_ms: Unix time.
    answer: None until there is one. voided: the grant's voided exchanges before the first try."""

    app: str
    said: bytes
    until_ms: int
    attempt: Attempt
    answer: Under | None = None
    voided: int = 0


class Retained:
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
        self._shares: Kept[bytes, str] = Kept(count_max=RETAINED_MAX, size_max=RETAINED_BYTES_MAX)
        self._chunks: dict[bytes, int] = {}
        self._timers: dict[bytes, asyncio.TimerHandle] = {}
        self._restore()

    def name(self, app: str, key: str) -> bytes:
        """Return the name of the entry for an app's Idempotency-Key. The store's owner alone can
        derive it, also after a move to another node."""
        return self._identity.derive("retry", app.encode(), key.encode())

    async def find(self, name: bytes) -> Retainable | None:
        """Return the entry under a name, or None if there is none or it is too old."""
        if name not in self._shares:
            return None
        found = await asyncio.to_thread(self._read, name)
        return found if found is not None and found.until_ms > self._now_ms() else None

    async def begin(self, name: bytes, entry: Retainable) -> None:
        """Write an attempt to disk before it leaves. Raises Unavailable."""
        if self._has_room(name, entry):
            await self._writer.write(self._put(b"a" + name, _ENCODER.encode(entry)))

    async def finish(self, name: bytes, entry: Retainable, received: Received) -> None:
        """Write an answer to disk. Keeps only the attempt if the answer exceeds the app's share.

        Raises Unavailable, and then keeps only the attempt, too.
        """
        result = received.result
        answer = Under(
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

    def _has_room(self, name: bytes, entry: Retainable) -> bool:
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

    def _read(self, name: bytes) -> Retainable | None:
        key = b"a" + name
        sealed = self._store.get(key)
        content = None if sealed is None else self._unsealed(key, sealed)
        try:
            return None if content is None else _ENTRY.decode(content)
        except msgspec.DecodeError:  # another version of the node wrote it
            return None

    def _write_chunks(self, name: bytes, received: Received) -> None:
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
_ENTRY = msgspec.msgpack.Decoder(Retainable)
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


class OtherContent(Exception):
    """The key belongs to another exchange."""


@dataclass(frozen=True, slots=True)
class _Running:
    """An exchange that runs now. said: the request's digest. ended: its refusal, None if
    answered."""

    said: bytes
    ended: asyncio.Future[ExchangeRefused | None]


class Retries:
    """A layer above the consumer's gateway that carries out each exchange only once."""

    def __init__(self, node: Node, consumer: Consumer, retained: Retained) -> None:
        self._node = node
        self._consumer = consumer
        self._retained = retained
        self._running: dict[bytes, _Running] = {}

    async def close(self) -> None:
        """Close the store of kept answers."""
        await self._retained.close()

    async def exchange(self, wanted: Wanted, key: str, *, timeout_s: float) -> Received:
        """Get the data under the receipt of the first try. Raises ExchangeRefused, OtherContent."""
        name = self._retained.name(wanted.actor, key)
        said = _digest(wanted)
        while (running := self._running.get(name)) is not None:
            if running.said != said:
                raise OtherContent
            refused = await asyncio.shield(running.ended)
            if refused is not None:
                raise ExchangeRefused(refused.code, refused.detail)
        running = _Running(said, asyncio.get_running_loop().create_future())
        self._running[name] = running
        refused = None
        try:
            return await self._once(name, said, wanted, timeout_s)
        except ExchangeRefused as error:
            refused = error
            raise
        finally:
            del self._running[name]
            running.ended.set_result(refused)

    async def _once(self, name: bytes, said: bytes, wanted: Wanted, timeout_s: float) -> Received:
        before = await self._retained.find(name)
        if before is not None:
            if before.said != said:
                raise OtherContent
            if before.answer is not None:
                received = await self._again(name, before, timeout_s)
                if received is not None:
                    return received
            try:
                return await self._ask(name, before, wanted, timeout_s)
            except ExchangeRefused as error:
                if error.code != "repeated-exchange":
                    raise
        return await self._ask(name, said, wanted, timeout_s)

    async def _ask(
        self, name: bytes, before: Retainable | bytes, wanted: Wanted, timeout_s: float
    ) -> Received:
        """Request the data. before: the attempt to repeat, or the digest of a new request."""
        entry = before if isinstance(before, Retainable) else None

        async def remember(attempt: Attempt) -> None:
            nonlocal entry
            assert isinstance(before, bytes), "an attempt that is repeated has its node"
            until_ms = self._node.clock.now_ms() + RETAINED_MS
            voided = self._grant(attempt.asked.grant_id).voided
            entry = Retainable(wanted.actor, before, until_ms, attempt, voided=voided)
            await self._retained.begin(name, entry)

        received = await self._consumer.exchange(
            wanted,
            timeout_s=timeout_s,
            remember=remember,
            before=None if entry is None else entry.attempt,
        )
        assert entry is not None, "what was asked for was remembered before"
        try:
            await self._retained.finish(name, entry, received)
        except Unavailable as error:  # the provider's node has the answer still
            log.warning("an answer is not kept for retries", error=str(error), remedy=error.remedy)
        return received

    async def _again(self, name: bytes, entry: Retainable, timeout_s: float) -> Received | None:
        """Return a kept answer, if its grant still stands.

        Returns None if it is damaged, or if the provider's node restarted and has voided its
        receipt.
        """
        answer, asked = entry.answer, entry.attempt.asked
        assert answer is not None, "it was answered"
        await self._consumer.check_standing(
            asked.grant_id, asked.grant_version, timeout_s=timeout_s
        )
        known = self._grant(asked.grant_id)
        if known.voided != entry.voided and await asyncio.to_thread(
            is_void,
            self._node.store,
            asked.exchange_id,
            grant_id=asked.grant_id,
            receipt_record=answer.receipt_record,
            since_height=answer.height,
        ):
            return None
        try:
            chunks = (self._retained.chunk(name, number) for number in range(answer.chunks))
            result = await self._consumer.restored(asked, entry.app, chunks)
        except StoreCorrupt as error:
            log.warning("an answer cannot be read", error=str(error), remedy=error.remedy)
            return None
        self._consumer.acknowledge_kept(
            entry.attempt, answer.receipt_record, answer.leaf_index, known.request.provider
        )
        return Received(
            asked.exchange_id,
            result,
            answer.receipt_record,
            answer.height,
            answer.leaf_index,
            answer.next_offset,
            asked.grant_id,
            asked.grant_version,
            answer.blinding,
            asked.request_blinding,
        )

    def _grant(self, grant_id: bytes) -> Grant:
        known = grant(self._node.view(), grant_id)
        assert known is not None, "nothing is asked for without a grant"
        return known


def _digest(wanted: Wanted) -> bytes:
    """Hash the content of a request, to tell it from others. Raises ExchangeRefused."""
    try:
        query = query_bytes(wanted.query)
    except QueryRefused as error:
        raise ExchangeRefused("query-refused", str(error)) from None
    said = (wanted.grant_id, wanted.purpose, wanted.case, wanted.official, wanted.fields, query)
    return sha256(encode(said)).digest()
