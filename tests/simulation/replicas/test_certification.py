"""Certification: eager while clients are waiting, and robust to lost or invalid signatures."""

from collections import defaultdict

import pytest
from msgspec.structs import replace

from node.replication.replica.messages import (
    CertificateAnnouncement,
    CertificateRequest,
    Cosignatures,
)
from node.replication.replica.ports import Send
from node.replication.replica.replica import CERTIFICATE_REQUEST_TICKS, EAGER_TICKS, Replica
from simulation.replicas.clusters import cluster, settled, until
from simulation.replicas.options import TICK_MS


@pytest.mark.slow
def test_only_node_with_waiting_clients_certifies_every_block(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, clients = cluster(1, 3, batching_ms=0)
    busy, *others = world.nodes
    certified = defaultdict(set)
    watched = world.invariants.on_certified

    def noted(replica: object, address: object) -> None:
        for node in world.nodes:
            certified[node].add(world.certified[node])
        watched(replica, address)

    monkeypatch.setattr(world.invariants, "on_certified", noted)
    began_ms, began = world.now_ms, world.certified[busy]
    for _ in range(200):
        clients.write(busy)
        world.run(world.now_ms + 1)
    ticks = (world.now_ms - began_ms) // TICK_MS
    blocks = world.certified[busy] - began
    assert blocks > 2 * ticks, "the load must exceed one block per tick"
    assert len(certified[busy]) > 2 * ticks
    for node in others:
        assert len(certified[node]) <= ticks + 2, "it certified more often than once a tick"
        assert not world.processes[node].replica.certifies_eagerly
    until(world, lambda: settled(world))


def test_signatures_may_be_delayed_unless_peer_has_waiting_clients() -> None:
    world, clients = cluster(2, 3)
    busy, other, third = world.nodes
    record = clients.write(busy)
    until(world, lambda: record in world.history.acknowledged and settled(world))
    replica = world.processes[third].replica
    assert not replica.can_delay(Send(busy, Cosignatures(())))
    assert replica.can_delay(Send(other, Cosignatures(())))
    assert not replica.can_delay(Send(other, CertificateRequest(1)))
    world.run(world.now_ms + 2 * EAGER_TICKS * TICK_MS)
    assert replica.can_delay(Send(busy, Cosignatures(())))
    world.apply_input(other, world.processes[other].replica.certify_eagerly)
    until(world, lambda: not replica.can_delay(Send(other, Cosignatures(()))))


def test_lost_signatures_on_last_block_are_requested_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, clients = cluster(3, 3)
    deaf, writer, _ = world.nodes
    until(world, lambda: settled(world))
    deliver = world.network.deliver

    def filtered(address: bytes, peer: bytes, message: object, number: int) -> None:
        if deaf not in (address, peer) or not isinstance(
            message, Cosignatures | CertificateAnnouncement
        ):
            deliver(address, peer, message, number)  # type: ignore[arg-type]

    monkeypatch.setattr(world.network, "deliver", filtered)
    record = clients.write(writer)
    until(world, lambda: record in world.history.acknowledged)
    world.run(world.now_ms + 1_000)
    newest = world.processes[writer].replica.chain.tip.height
    assert world.certified[writer] == newest > world.certified[deaf]
    monkeypatch.setattr(world.network, "deliver", deliver)
    world.run(world.now_ms + 2 * CERTIFICATE_REQUEST_TICKS * TICK_MS)
    assert world.certified[deaf] == newest


@pytest.mark.slow
def test_invalid_signatures_do_not_starve_valid_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    """A Byzantine voter signs each block at once; the honest voter's signatures arrive later."""
    world, clients = cluster(1, 3, batching_ms=0)
    busy, attacker, third = world.nodes
    until(world, lambda: settled(world))
    deliver = world.network.deliver

    def filtered(address: bytes, peer: bytes, message: object, number: int) -> None:
        if peer == third and isinstance(message, Cosignatures):
            if address != attacker:
                world.schedule(25, deliver, address, peer, message, number)
                return
            # each replaces the previous one while that is being verified
            for number_ms in range(8):
                wrong = [
                    replace(each, signature=bytes([number_ms] * 64)) for each in message.checkpoints
                ]
                world.schedule(
                    number_ms, deliver, address, peer, Cosignatures(tuple(wrong)), number
                )
            return
        deliver(address, peer, message, number)  # type: ignore[arg-type]

    monkeypatch.setattr(world.network, "deliver", filtered)
    for _ in range(300):
        clients.write(busy)
        world.run(world.now_ms + 1)
    behind = world.processes[third].replica.chain.tip.height - world.certified[third]
    assert behind < 15, behind


def test_certificate_is_not_shared_before_own_signature_is_durable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The node signs after another voter. `InvariantChecker.on_certified` checks the order."""
    world, clients = cluster(4, 3, disk_ms=(3, 8), verify_ms=(0, 0))
    until(world, lambda: settled(world))
    leader, late, down = sorted(
        world.nodes, key=lambda node: not world.processes[node].replica.is_leader
    )
    may_sign = Replica._is_active.fget
    assert may_sign is not None
    waiting = {late}
    monkeypatch.setattr(
        Replica,
        "_is_active",
        property(lambda self: self._node_id not in waiting and may_sign(self)),
    )
    world.crash(down)
    clients.write(leader)
    world.run(world.now_ms + 1_000)
    height = world.processes[late].replica.durable_height
    assert world.certified[late] < height
    waiting.clear()
    until(world, lambda: world.certified[late] == height)
