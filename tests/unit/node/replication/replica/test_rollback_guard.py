"""`rollback_guard`: peers' promises are persisted with few extra writes."""

from collections.abc import Iterator

from consensus import messages
from ledger import store_keys
from ledger.checkpoints import SignedCheckpoint
from node.replication.replica import ports
from node.replication.replica.messages import PromiseResponse
from node.replication.replica.rollback_guard import FLUSH_TICKS, PeerPromises
from node.replication.replica.write_buffer import WriteBuffer

PEER, OTHER = b"p" * 32, b"q" * 32
HASH = bytes(32)
SIGNED = SignedCheckpoint(7, 9, HASH, 1_700_000_000, bytes(64))


class MemoryStore:
    """An in-memory store."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}

    def get(self, key: bytes) -> bytes | None:
        return self.values.get(key)

    def scan(
        self, start: bytes, stop: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        found = sorted((key, value) for key, value in self.values.items() if start <= key < stop)
        return iter(reversed(found) if reverse else found)


def make_promises() -> tuple[PeerPromises, WriteBuffer, MemoryStore, dict[bytes, SignedCheckpoint]]:
    store = MemoryStore()
    buffer = WriteBuffer(store, last_batch_number=0)
    newest: dict[bytes, SignedCheckpoint] = {}
    return PeerPromises(buffer, newest.get), buffer, store, newest


def persist_batch(buffer: WriteBuffer) -> ports.Batch:
    taken = buffer.take_batch(term=0, vote=None, signed_height=0)
    buffer.on_persisted(taken.number)
    return taken


def test_changed_promises_are_written_once_with_next_batch() -> None:
    promises, buffer, _, newest = make_promises()
    promises.observe(PEER, messages.AppendReply(3, 12, HASH))
    promises.observe(PEER, messages.VoteReply(2, True))
    newest[OTHER] = SIGNED
    promises.on_signature(OTHER)
    promises.flush()
    assert set(persist_batch(buffer).puts) == {
        store_keys.promise_key(node) for node in (PEER, OTHER)
    }
    promises.observe(PEER, messages.AppendReply(3, 12, HASH))
    promises.observe(PEER, messages.AppendReply(3, 11, HASH))
    promises.observe(PEER, messages.VoteReply(2, True))
    promises.observe(PEER, messages.Heartbeat(9, 0, 0))
    promises.flush()
    assert buffer.is_empty


def test_promises_are_flushed_after_timeout_without_batch() -> None:
    promises, buffer, _, _ = make_promises()
    for _ in range(FLUSH_TICKS):
        promises.tick()
    promises.observe(PEER, messages.VoteRequest(4, 0, 0, 0))
    for _ in range(FLUSH_TICKS - 1):
        promises.tick()
    assert buffer.is_empty
    promises.tick()
    assert set(persist_batch(buffer).puts) == {store_keys.promise_key(PEER)}
    for _ in range(2 * FLUSH_TICKS):
        promises.tick()
    assert buffer.is_empty


def test_promises_survive_restart() -> None:
    promises, buffer, store, newest = make_promises()
    promises.observe(PEER, messages.AppendReply(3, 12, HASH, b"copy"))
    promises.observe(PEER, messages.VoteReply(5, True, b"vote"))
    promises.observe(PEER, messages.VoteReply(6, False))
    newest[PEER] = SIGNED
    promises.on_signature(PEER)
    promises.flush()
    store.values |= persist_batch(buffer).puts
    signatures: dict[bytes, SignedCheckpoint] = {}
    again = PeerPromises(WriteBuffer(store, last_batch_number=1), signatures.get)
    signatures |= again.load(store)
    assert (
        again.response_for(PEER)
        == promises.response_for(PEER)
        == PromiseResponse(SIGNED, 5, 3, 12, b"vote", b"copy")
    )
    assert again.response_for(OTHER) == PromiseResponse(None, 0, 0, 0)
