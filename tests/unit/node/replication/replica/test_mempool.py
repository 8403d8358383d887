"""`mempool`: quotas, invalid records and replayed nonces on the leader."""

from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.factories import InMemoryConsortium
from support.leveldb_ledger import LedgerBuilder, dataset

from consensus import Role
from contracts.grants import GrantReply
from ledger.records import assemble_record, parse_record
from ledger.types import NodeId
from node.replication.replica import ports
from node.replication.replica.effect_queue import DurableProgress, EffectQueue
from node.replication.replica.mempool import Mempool
from node.replication.replica.settings import MempoolLimits, QueueLimits

CONSORTIUM = InMemoryConsortium()
RAWS = [dataset(CONSORTIUM, "health", f"table-{number}").to_bytes() for number in range(12)]
LEADER, GREEDY, HONEST = (NodeId(bytes([number]) * 32) for number in range(3))


class MempoolHarness:
    """The mempool of the leader of an empty ledger, with its effects and messages recorded."""

    def __init__(self, *, records_max: int) -> None:
        self._out = EffectQueue(DurableProgress(0, 0, None))
        self.sent: list[tuple[NodeId, Any]] = []
        chain: Any = SimpleNamespace(find=lambda _: None)
        raft: Any = SimpleNamespace(role=Role.LEADER, leader=LEADER)
        chain.tip = SimpleNamespace(voters=SimpleNamespace(voters=(LEADER, HONEST)))
        limits = QueueLimits(records_max=records_max, bytes_max=10**6, resend_ticks=3)
        self.mempool = Mempool(
            node_id=LEADER,
            raft=raft,
            chain=chain,
            limits=MempoolLimits(pending=limits, queue=limits),
            effects=self._out,
            send=lambda peer, message: self.sent.append((peer, message)),
        )

    def complete_checks(self, *, valid: bool) -> list[ports.Sender]:
        """Complete all pending signature checks and return their senders."""
        self.mempool.flush()
        requests = [effect for effect in self._out.drain() if isinstance(effect, ports.Verify)]
        for request in requests:
            request.callback([valid] * len(request.jobs))
        return [request.sender for request in requests]

    def settled(self) -> list[ports.Accepted | ports.Rejected]:
        """Return the outcomes reported to clients since the last call."""
        self._out.release_pending()
        return [each.outcome for each in self._out.drain() if isinstance(each, ports.RecordSettled)]

    @property
    def cached(self) -> Sequence[bytes]:
        """Records that are still cached for verification."""
        return list(self.mempool._verification._entries)


def test_garbage_and_forged_records_are_not_retained() -> None:
    harness = MempoolHarness(records_max=10)
    harness.mempool.receive(GREEDY, [bytes([number]) * 1_000 for number in range(200)])
    assert not harness.cached and not harness.sent
    harness.mempool.receive(GREEDY, RAWS[:3])
    assert len(harness.cached) == 3
    harness.complete_checks(valid=False)
    record = dataset(CONSORTIUM, "health", "forged")
    forged = assemble_record(record.header, bytes(64), attached=record.attached)
    harness.mempool.submit(forged)
    harness.complete_checks(valid=False)
    assert not harness.cached and not harness.mempool.queued_count and harness.mempool.is_idle
    assert [getattr(each, "code", "") for each in harness.settled()] == ["bad-signature"]


def test_flooding_peer_leaves_capacity_for_other_peers() -> None:
    harness = MempoolHarness(records_max=9)
    harness.mempool.receive(GREEDY, RAWS[:8])
    assert harness.cached == RAWS[:5]
    harness.mempool.receive(HONEST, RAWS[8:9])
    assert RAWS[8] in harness.cached, "while signatures are checked"
    harness.complete_checks(valid=True)
    assert harness.mempool.queued_count == 6
    harness.mempool.receive(HONEST, RAWS[9:10])
    harness.complete_checks(valid=True)
    assert harness.mempool.queued_count == 7, "while records wait to be proposed"


def test_flooding_application_leaves_capacity_for_other_senders() -> None:
    harness = MempoolHarness(records_max=9)

    def taken(raws: Sequence[bytes], sender: str) -> int:
        outcomes = [harness.mempool.submit(parse_record(raw), sender) for raw in raws]
        return sum(isinstance(outcome, bytes) for outcome in outcomes)

    assert taken(RAWS[:8], "greedy") == 5, "while signatures are checked"
    assert taken(RAWS[8:9], "modest") == 1 and taken(RAWS[9:10], "") == 1
    assert harness.complete_checks(valid=True) == ["greedy", "modest", ""]
    assert taken(RAWS[5:8], "greedy") == 0, "while records wait for their block"
    assert taken(RAWS[10:11], "modest") == 1
    assert len(harness.mempool._capacity) == 8


def test_rejected_records_release_capacity() -> None:
    harness = MempoolHarness(records_max=9)
    for raw in RAWS[:5]:
        harness.mempool.submit(parse_record(raw), "app")
    harness.complete_checks(valid=False)
    assert (
        len(harness.settled()) == 5
        and not len(harness.mempool._capacity)
        and harness.mempool.is_idle
    )


def test_nonce_of_expired_record_cannot_be_reused(tmp_path: Path) -> None:
    builder = LedgerBuilder(tmp_path / "data")
    city = builder.consortium
    first = dataset(city, "health", "first")
    builder.put(first)
    now_ms = builder.clock.time_ms = first.header.valid_until_ms
    builder.tick(60)  # the leader steps down after the clock jump and is re-elected
    body = GrantReply(bytes(32), "no such grant", 1)
    record = city.record("health", "grant.ask", body, created_ms=now_ms, nonce=first.header.nonce)
    outcome = builder.put(record)
    assert isinstance(outcome, ports.Rejected) and outcome.code == "replayed"
    builder.close()


@pytest.mark.parametrize(("sender", "queued_count"), [(HONEST, 6), (GREEDY, 5)])
def test_only_a_voter_has_a_separate_quota_for_relayed_records(
    sender: NodeId, queued_count: int
) -> None:
    harness = MempoolHarness(records_max=9)
    harness.mempool.receive(sender, RAWS[:8], "from-relay")
    harness.mempool.receive(sender, RAWS[8:9])
    harness.complete_checks(valid=True)
    assert harness.mempool.queued_count == queued_count
