"""`node.replica.rollback_guard`: what peers promised stays known, at little cost."""

from collections.abc import Iterator

from consensus import messages
from ledger import store_keys
from ledger.checkpoints import SignedCheckpoint
from node.replica import ports
from node.replica.messages import PromiseResponse
from node.replica.rollback_guard import FLUSH_TICKS, PeerPromises
from node.replica.write_buffer import WriteBuffer

PEER, OTHER = b"p" * 32, b"q" * 32
HASH = bytes(32)
SIGNED = SignedCheckpoint(7, 9, HASH, 1_700_000_000, bytes(64))


class Store:
    """A store in memory that takes batches."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}

    def get(self, key: bytes) -> bytes | None:
        return self.values.get(key)

    def scan(
        self, start: bytes, stop: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        found = sorted((key, value) for key, value in self.values.items() if start <= key < stop)
        return iter(reversed(found) if reverse else found)


def remembering() -> tuple[PeerPromises, WriteBuffer, Store, dict[bytes, SignedCheckpoint]]:
    store = Store()
    buffer = WriteBuffer(store, last_batch_number=0)
    newest: dict[bytes, SignedCheckpoint] = {}
    return PeerPromises(buffer, newest.get), buffer, store, newest


def batch(buffer: WriteBuffer) -> ports.Batch:
    taken = buffer.take_batch(term=0, vote=None, signed_height=0)
    buffer.on_persisted(taken.number)
    return taken


def test_what_changed_goes_with_the_next_batch_once() -> None:
    memory, buffer, _, newest = remembering()
    memory.observe(PEER, messages.AppendReply(3, 12, HASH))
    memory.observe(PEER, messages.VoteReply(2, True))
    newest[OTHER] = SIGNED
    memory.on_signature(OTHER)
    memory.flush()
    assert set(batch(buffer).puts) == {store_keys.promise_key(node) for node in (PEER, OTHER)}
    memory.observe(PEER, messages.AppendReply(3, 12, HASH))
    memory.observe(PEER, messages.AppendReply(3, 11, HASH))
    memory.observe(PEER, messages.VoteReply(2, True))
    memory.observe(PEER, messages.Heartbeat(9, 0, 0))
    memory.flush()
    assert buffer.is_empty


def test_what_no_batch_takes_gets_one_after_a_while() -> None:
    memory, buffer, _, _ = remembering()
    for _ in range(FLUSH_TICKS):
        memory.tick()
    memory.observe(PEER, messages.VoteRequest(4, 0, 0, 0))
    for _ in range(FLUSH_TICKS - 1):
        memory.tick()
    assert buffer.is_empty
    memory.tick()
    assert set(batch(buffer).puts) == {store_keys.promise_key(PEER)}
    for _ in range(2 * FLUSH_TICKS):
        memory.tick()
    assert buffer.is_empty


def test_after_a_restart_a_peer_is_told_what_it_promised_before() -> None:
    memory, buffer, store, newest = remembering()
    memory.observe(PEER, messages.AppendReply(3, 12, HASH, b"copy"))
    memory.observe(PEER, messages.VoteReply(5, True, b"vote"))
    memory.observe(PEER, messages.VoteReply(6, False))
    newest[PEER] = SIGNED
    memory.on_signature(PEER)
    memory.flush()
    store.values |= batch(buffer).puts
    signatures: dict[bytes, SignedCheckpoint] = {}
    again = PeerPromises(WriteBuffer(store, last_batch_number=1), signatures.get)
    signatures |= again.load(store)
    assert (
        again.response_for(PEER)
        == memory.response_for(PEER)
        == PromiseResponse(SIGNED, 5, 3, 12, b"vote", b"copy")
    )
    assert again.response_for(OTHER) == PromiseResponse(None, 0, 0, 0)
