"""A rules upgrade under load, while some nodes run software that does not support it."""

import pytest
from support.factories import START_MS, joining_enrolment

from contracts.consortium import NodeSupports, get_setting
from contracts.governance import Ballot, Propose
from contracts.membership import Action, AdmitNode, ChangeSetting, UpgradeRules
from node.replication.replica.rollback_guard import ReplicaStatus
from simulation.replicas.clients import dataset_record
from simulation.replicas.clusters import leader
from simulation.replicas.keys import consortium, record_signer
from simulation.replicas.ledger_checks import check_acknowledged, check_agreement
from simulation.replicas.options import Options
from simulation.replicas.restores import restore
from simulation.replicas.world import World
from simulation.replicas.writes import settled

VOTERS, MEMBERS = 5, 7


class LoadedCluster:
    """A cluster under continuous write load.

    Attributes:
        behind: Nodes whose software supports only rules version 1.
        is_busy: Whether clients keep writing.
    """

    def __init__(self, seed: int, behind: int) -> None:
        nodes = sorted(consortium(MEMBERS, VOTERS).node_ids)
        voters = consortium(MEMBERS, VOTERS).genesis_file.genesis.voters
        self.behind = {voters[seed % VOTERS], *[n for n in nodes if n not in voters][: behind - 1]}
        options = Options(
            nodes=MEMBERS,
            voters=VOTERS,
            restart_ms=300,
            log_entries_retained=5 if seed % 2 else 1_000,
        )
        knows = {node: 1 if node in self.behind else 2 for node in nodes}
        self.world = World(seed, options, rules_versions=knows)
        self._number = 0
        self.is_busy = True
        assert self.world.run(20_000, stop=lambda: leader(self.world) is not None)
        self.world.schedule(0, self._write)

    def _write(self) -> None:
        world = self.world
        self._number += 1
        node = world.rng.choice(world.nodes)
        if node in world.processes and not world.processes[node].replica.status.is_final:
            world.submit(node, dataset_record(world, node, 100 + self._number))
        if world.rng.chance(0.02):
            victim = world.rng.choice(world.nodes)
            others = set(world.nodes) - self.behind
            if victim in others and others <= world.processes.keys():
                world.crash(victim)
                world.restart_later(victim)
        if self.is_busy:
            world.schedule(20, self._write)

    def submit(self, department: str, kind: str, body: object) -> bytes:
        """Submit a record to random nodes until it is acknowledged, and return its id."""
        world = self.world
        self._number += 1
        record = world.consortium.record(
            department,
            kind,
            body,
            created_ms=START_MS + 5_000,
            valid_ms=86_000_000,
            nonce=(self._number + (1 << 80)).to_bytes(16, "big"),
            by=record_signer(department, real=False),
        )
        while record.record_id not in world.history.acknowledged:
            address = world.rng.choice(sorted(world.processes))
            world.submit(address, record.to_bytes())
            world.run(world.now_ms + 500, stop=lambda: self._is_known(record.record_id))
        return record.record_id

    def _is_known(self, record_id: bytes) -> bool:
        return record_id in self.world.history.acknowledged

    def decide(self, action: Action) -> None:
        """Pass a proposal with the votes of five of the seven departments."""
        departments = self.world.consortium.departments
        proposal = self.submit(departments[0], "consortium.propose", Propose(action, "agreed"))
        for name in departments[1:5]:
            self.submit(name, "consortium.ballot", Ballot(proposal, True))

    def rules(self) -> set[int]:
        """Return the rules versions in force on the nodes that have not halted."""
        good = [p.replica for p in self.world.processes.values() if not p.replica.status.is_final]
        return {get_setting(replica.chain.view, "rules") for replica in good}


@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(n, marks=pytest.mark.extended) for n in range(3, 60))]
)
@pytest.mark.slow
def test_outdated_nodes_halt_at_rules_upgrade_and_resume_once_updated(seed: int) -> None:
    cluster = LoadedCluster(seed, behind=1 + seed % 3)
    world = cluster.world
    cluster.decide(ChangeSetting("rules-notice-ms", 2_000))
    away = cluster.behind if seed % 4 == 1 else set()  # they meet the change during block sync
    for node in sorted(away):
        world.crash(node)
    for node in sorted(set(world.nodes) - cluster.behind):
        cluster.submit(world.department_of[node], "node.supports", NodeSupports(node, 2))
    cluster.decide(UpgradeRules(2))
    assert world.run(world.now_ms + 60_000, stop=lambda: cluster.rules() == {2})

    for node in sorted(away):
        world.start(node)

    def all_stopped() -> bool:
        return all(
            world.processes[node].replica.status is ReplicaStatus.OUTDATED
            for node in cluster.behind
        )

    assert world.run(world.now_ms + 60_000, stop=all_stopped)
    stopped_at = {world.processes[node].replica.chain.tip.height for node in cluster.behind}
    assert len(stopped_at) == 1, "they stop before the same block"
    acknowledged = len(world.history.acknowledged)
    assert world.run(
        world.now_ms + 60_000, stop=lambda: len(world.history.acknowledged) > acknowledged + 10
    ), "the other nodes must make progress"
    for node in sorted(cluster.behind):
        world.crash(node)
        world.rules_versions[node] = 2
        world.start(node)

    def together() -> bool:
        good = [process.replica for process in world.processes.values()]
        return len(good) == MEMBERS and all(
            replica.status is ReplicaStatus.ACTIVE and replica.durable_height > max(stopped_at)
            for replica in good
        )

    assert world.run(world.now_ms + 60_000, stop=together)
    cluster.is_busy = False
    assert world.run(world.now_ms + 60_000, stop=lambda: together() and settled(world))
    assert len(world.history.acknowledged) > 50
    check_agreement(world)
    check_acknowledged(world, world.disks)


@pytest.mark.slow
def test_new_nodes_replay_across_rules_upgrade() -> None:
    cluster = LoadedCluster(1, behind=1)
    world = cluster.world
    cluster.is_busy = False
    cluster.decide(ChangeSetting("rules-notice-ms", 2_000))
    copy = world.disks[world.nodes[0]].copy_store()
    for node in sorted(set(world.nodes) - cluster.behind):
        cluster.submit(world.department_of[node], "node.supports", NodeSupports(node, 2))
    cluster.decide(UpgradeRules(2))
    world.run(world.now_ms + 2_100)
    for number in (1, 2):
        enrolment = joining_enrolment(world.consortium.ledger_id, "health", number)
        world.rules_versions[enrolment.enrolment.department.nodes[0].node_id] = 2
        cluster.decide(AdmitNode(enrolment.signed()))

    joined = world.join("health", 1), restore(world, "health", 2, copy)

    assert world.run(world.now_ms + 60_000, stop=lambda: settled(world))
    assert cluster.rules() == {2}
    check_acknowledged(world, {node: world.disks[node] for node in joined})
