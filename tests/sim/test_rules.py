"""Rules that come into force under load, while some nodes have software that does not know them."""

import pytest
from support.factories import START_MS

from contracts.consortium import NodeSupports, get_setting
from contracts.governance import Ballot, Propose
from contracts.membership import Action, ChangeSetting, UpgradeRules
from node.replica.rollback_guard import ReplicaStatus
from sim.clients import dataset_record
from sim.keys import consortium, record_signer
from sim.ledgers import check_acknowledged, check_agreement
from sim.options import Options
from sim.test_standing import leader, settled
from sim.world import World

VOTERS, MEMBERS = 5, 7


class City:
    """A cluster with clients that write all the while.

    behind: nodes whose software knows only the first rules. is_busy: whether clients write.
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
        self.world = World(seed, options, rules_known=knows)
        self._number = 0
        self.is_busy = True
        assert self.world.run(20_000, stop=lambda: leader(self.world) is not None)
        self.world.at(0, self._write)

    def _write(self) -> None:
        world = self.world
        self._number += 1
        node = world.tape.choice(world.nodes)
        if node in world.processes and not world.processes[node].replica.status.is_final:
            world.submit(node, dataset_record(world, node, 100 + self._number))
        if world.tape.chance(0.02):
            struck = world.tape.choice(world.nodes)
            others = set(world.nodes) - self.behind
            if struck in others and others <= world.processes.keys():
                world.crash(struck)
                world.restart_later(struck)
        if self.is_busy:
            world.at(20, self._write)

    def bring(self, department: str, kind: str, body: object) -> bytes:
        """Bring a department's record to the ledger, at nodes in turn. Returns its id."""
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
            place = world.tape.choice(sorted(world.processes))
            world.submit(place, record.to_bytes())
            world.run(world.now_ms + 500, stop=lambda: self._is_known(record.record_id))
        return record.record_id

    def _is_known(self, record_id: bytes) -> bool:
        return record_id in self.world.history.acknowledged

    def decide(self, action: Action) -> None:
        """Let five of the seven departments decide."""
        departments = self.world.consortium.departments
        proposal = self.bring(departments[0], "consortium.propose", Propose(action, "agreed"))
        for name in departments[1:5]:
            self.bring(name, "consortium.ballot", Ballot(proposal, True))

    def rules(self) -> set[int]:
        """Return the rules in force at the nodes that go on."""
        good = [p.replica for p in self.world.processes.values() if not p.replica.status.is_final]
        return {get_setting(replica.chain.view, "rules") for replica in good}


@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(n, marks=pytest.mark.extended) for n in range(3, 60))]
)
def test_nodes_that_do_not_know_the_new_rules_stop_and_go_on_once_updated(seed: int) -> None:
    city = City(seed, behind=1 + seed % 3)
    world = city.world
    city.decide(ChangeSetting("rules-notice-ms", 2_000))
    away = city.behind if seed % 4 == 1 else set()  # they catch up by blocks, beyond the change
    for node in sorted(away):
        world.crash(node)
    for node in sorted(set(world.nodes) - city.behind):
        city.bring(world.department_of[node], "node.supports", NodeSupports(node, 2))
    city.decide(UpgradeRules(2))
    assert world.run(world.now_ms + 60_000, stop=lambda: city.rules() == {2})

    for node in sorted(away):
        world.start(node)

    def all_stopped() -> bool:
        return all(
            world.processes[node].replica.status is ReplicaStatus.OUTDATED for node in city.behind
        )

    assert world.run(world.now_ms + 60_000, stop=all_stopped)
    stopped_at = {world.processes[node].replica.chain.tip.height for node in city.behind}
    assert len(stopped_at) == 1, "they stop before the same block"
    acknowledged = len(world.history.acknowledged)
    assert world.run(
        world.now_ms + 60_000, stop=lambda: len(world.history.acknowledged) > acknowledged + 10
    ), "the others go on"
    for node in sorted(city.behind):
        world.crash(node)
        world.rules_known[node] = 2
        world.start(node)

    def together() -> bool:
        good = [process.replica for process in world.processes.values()]
        return len(good) == MEMBERS and all(
            replica.status is ReplicaStatus.ACTIVE and replica.durable_height > max(stopped_at)
            for replica in good
        )

    assert world.run(world.now_ms + 60_000, stop=together)
    city.is_busy = False
    assert world.run(world.now_ms + 60_000, stop=lambda: together() and settled(world))
    assert len(world.history.acknowledged) > 50
    check_agreement(world)
    check_acknowledged(world, world.disks)
