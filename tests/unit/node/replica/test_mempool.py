"""`node.replica.mempool`: what a leader keeps of records that others forward, and of false ones."""

from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.factories import Consortium
from support.leveldb_ledger import LedgerBuilder, dataset

from consensus import Role
from contracts.inquiries import InquiryReply
from ledger.records import assemble_record, parse_record
from ledger.types import NodeId
from node.replica import ports
from node.replica.effect_queue import DurableProgress, EffectQueue
from node.replica.mempool import Mempool
from node.replica.messages import ForwardRefused
from node.replica.settings import MempoolLimits, QueueLimits

CONSORTIUM = Consortium()
RAWS = [dataset(CONSORTIUM, "health", f"table-{number}").to_bytes() for number in range(12)]
LEADER, GREEDY, HONEST = (NodeId(bytes([number]) * 32) for number in range(3))


class Desk:
    """An intake whose questions and answers are kept. The node leads an empty ledger."""

    def __init__(self, *, records_max: int) -> None:
        self._out = EffectQueue(DurableProgress(0, 0, None))
        self.sent: list[tuple[NodeId, Any]] = []
        chain: Any = SimpleNamespace(find=lambda _: None, reuses_expired_nonce=lambda _: False)
        raft: Any = SimpleNamespace(role=Role.LEADER, leader=LEADER)
        limits = QueueLimits(records_max=records_max, bytes_max=10**6, resend_ticks=3)
        self.intake = Mempool(
            node_id=LEADER,
            raft=raft,
            chain=chain,
            limits=MempoolLimits(pending=limits, queue=limits),
            effects=self._out,
            send=lambda peer, message: self.sent.append((peer, message)),
        )

    def answer(self, *, valid: bool) -> list[ports.Sender]:
        """Answer all questions. Returns those for whom they were asked."""
        self.intake.flush()
        asked = [effect for effect in self._out.drain() if isinstance(effect, ports.Verify)]
        for question in asked:
            question.callback([valid] * len(question.jobs))
        return [question.sender for question in asked]

    def settled(self) -> list[ports.Accepted | ports.Rejected]:
        """Return the outcomes that clients have heard since the last call."""
        self._out.release_pending()
        return [each.outcome for each in self._out.drain() if isinstance(each, ports.Settled)]

    @property
    def kept(self) -> Sequence[bytes]:
        """Records whose bytes are still held for their checks."""
        return list(self.intake._verification._entries)


def test_nothing_is_kept_of_noise_and_of_false_signatures() -> None:
    desk = Desk(records_max=10)
    desk.intake.receive(GREEDY, [bytes([number]) * 1_000 for number in range(200)])
    assert not desk.kept and not desk.sent
    desk.intake.receive(GREEDY, RAWS[:3])
    assert len(desk.kept) == 3
    desk.answer(valid=False)
    record = dataset(CONSORTIUM, "health", "forged")
    forged = assemble_record(record.header, bytes(64), attached=record.attached)
    desk.intake.submit(forged)
    desk.answer(valid=False)
    assert not desk.kept and not desk.intake.queued_count and desk.intake.is_idle
    assert [getattr(each, "code", "") for each in desk.settled()] == ["bad-signature"]


def test_a_node_that_floods_the_leader_leaves_room_for_the_others() -> None:
    desk = Desk(records_max=9)
    desk.intake.receive(GREEDY, RAWS[:8])
    (peer, refused) = desk.sent.pop()
    assert peer == GREEDY and isinstance(refused, ForwardRefused) and len(refused.record_ids) == 3
    desk.intake.receive(HONEST, RAWS[8:9])
    assert not desk.sent, "while signatures are checked"
    desk.answer(valid=True)
    assert desk.intake.queued_count == 6
    desk.intake.receive(HONEST, RAWS[9:10])
    desk.answer(valid=True)
    assert desk.intake.queued_count == 7, "while records wait to be proposed"


def test_an_app_that_floods_its_node_leaves_room_for_others_and_for_the_node() -> None:
    desk = Desk(records_max=9)

    def taken(raws: Sequence[bytes], sender: str) -> int:
        outcomes = [desk.intake.submit(parse_record(raw), sender) for raw in raws]
        return sum(isinstance(outcome, bytes) for outcome in outcomes)

    assert taken(RAWS[:8], "greedy") == 5, "while signatures are checked"
    assert taken(RAWS[8:9], "modest") == 1 and taken(RAWS[9:10], "") == 1
    assert desk.answer(valid=True) == ["greedy", "modest", ""]
    assert taken(RAWS[5:8], "greedy") == 0, "while records wait for their block"
    assert taken(RAWS[10:11], "modest") == 1
    assert len(desk.intake._capacity) == 8


def test_refused_records_give_their_room_back() -> None:
    desk = Desk(records_max=9)
    for raw in RAWS[:5]:
        desk.intake.submit(parse_record(raw), "app")
    desk.answer(valid=False)
    assert len(desk.settled()) == 5 and not len(desk.intake._capacity) and desk.intake.is_idle


def test_a_waiting_record_is_refused_once_its_nonce_is_known() -> None:
    """The leader drops it silently, because the record that used the nonce first has expired."""
    desk = Desk(records_max=4)
    desk.intake.submit(parse_record(RAWS[0]), "app")
    desk.answer(valid=True)
    chain: Any = desk.intake._chain
    chain.tip, chain.reuses_expired_nonce = SimpleNamespace(time_ms=0), lambda _: True
    for _ in range(4):
        desk.intake.tick()
    assert [getattr(each, "code", "") for each in desk.settled()] == ["replayed"]
    assert desk.intake.is_idle


@pytest.mark.parametrize("forwarded", [False, True])
def test_a_leader_proposes_no_record_with_the_nonce_of_an_expired_one(
    tmp_path: Path, forwarded: bool
) -> None:
    """A node that joined by state may not know that nonce, and would accept the record."""
    recorder = LedgerBuilder(tmp_path / "data")
    city, chain = recorder.consortium, recorder.replica.chain
    first = dataset(city, "health", "first")
    recorder.put(first)

    def blocks_for(nonce: bytes) -> int:
        """Give the leader a new record with a nonce. Returns the number of blocks that follow."""
        before, now_ms = chain.tip.height, recorder.clock.time_ms
        body = InquiryReply(bytes(32), "no such question")
        record = city.record("health", "inquiry.reply", body, created_ms=now_ms, nonce=nonce)
        if forwarded:
            recorder.replica._mempool.receive(HONEST, [record.to_bytes()])
            recorder.tick()
        else:
            outcome = recorder.put(record)
            assert isinstance(outcome, ports.Rejected)
            assert (outcome.code == "replayed") == (nonce == first.header.nonce)
        return chain.tip.height - before

    assert blocks_for(first.header.nonce) == 1, "the block refuses it"
    recorder.clock.time_ms = first.header.valid_until_ms
    recorder.tick(60)  # the leader steps down after such a leap, and is elected again
    assert blocks_for(bytes(16)) == 1
    assert blocks_for(first.header.nonce) == 0
    recorder.close()
