"""Differential tests of the governance contracts against `governance_oracle`."""

from functools import cache
from random import Random
from typing import Any

import pytest
from support.factories import InMemoryConsortium, joining_enrolment, signer

from contracts import consortium
from contracts.governance import get_proposal
from contracts.membership import (
    Action,
    AdmitDepartment,
    AdmitNode,
    ChangeSetting,
    ChangeVoters,
    ReplaceNode,
    ResumeDepartment,
    RetireDepartment,
    RetireNode,
    RevokeKey,
    SuspendDepartment,
)
from ledger.blocks import ConfigChange, VoterSets
from ledger.genesis import EnrolmentFile
from ledger.signatures import Signer
from unit.contracts import governance_oracle
from unit.contracts.governance_harness import GovernanceScenario

CITY = InMemoryConsortium(
    ("health", "housing", "tourism", "transport"),
    voter_count=3,
    settings=(("proposal-validity-ms", 8_000), ("voters-min", 2), ("voters-max", 4)),
)
NEWCOMERS = ("fisheries", "parks")
ALL_DEPARTMENTS = (*CITY.departments, *NEWCOMERS)
SETTINGS = ("node-threshold-percent", "record-skew-ms", "voters-max", "voters-min", "colour")


@cache
def enrolment(name: str, number: int) -> EnrolmentFile:
    return joining_enrolment(CITY.ledger_id, name, number)


def to_oracle_enrolment(file: EnrolmentFile) -> governance_oracle.Enrolment:
    department = file.enrolment.department
    return governance_oracle.Enrolment(
        department.department,
        [entry.key for entry in department.record_keys],
        {node.node_id: list(node.keys()) for node in department.nodes},
    )


@cache
def record_signer(name: str, number: int) -> Signer:
    """Return a department's initial signer if `number` is 0, otherwise one that it adds later."""
    return CITY.record_signer(name) if number == 0 else signer(f"{name}/more/{number}")


def record_key(name: str, number: int) -> bytes:
    return record_signer(name, number).public_key


@cache
def node_id(name: str, number: int) -> bytes:
    return signer(f"{name}/{number}/checkpoint").public_key


class OperationGenerator:
    """Deterministic generator of governance operations, most of them valid."""

    def __init__(self, seed: int) -> None:
        self._random = Random(seed)

    def block(self) -> tuple[str | None, list[tuple[Any, ...]]]:
        """Return a block's configuration step and operations."""
        step = self._random.choice((None, "due", "due", "due", "stale", "leave"))
        return step, [self.operation() for _ in range(self._random.randrange(4))]

    def operation(self) -> tuple[Any, ...]:
        """Return a single operation, or a proposal together with its ballots."""
        name, number = self.name(), self.number()
        if self._random.random() < 0.5:
            ballots = self._random.randrange(1, len(ALL_DEPARTMENTS) + 1)
            return ("carry", name, self.action(), ballots)
        recency = self._random.randrange(6)
        return self._random.choice(
            (
                ("propose", name, number, self.action()),
                *(("vote", each, 0, recency, True) for each in CITY.departments),
                ("vote", name, number, recency, False),
                ("withdraw", name, number, recency),
                ("add key", name, number, self._random.randrange(1, 4)),
                ("revoke key", name, number, self._random.randrange(4)),
            )
        )

    def action(self) -> tuple[Any, ...]:
        """Return an action to propose."""
        name, other = self.name(), self.name()
        some_node = node_id(other, self.number())
        joins, leaves = {some_node}, {node_id(name, self.number())}
        return self._random.choice(
            (
                ("admit", enrolment(self._random.choice(NEWCOMERS), 0)),
                ("admit", enrolment(name, self.number())),
                ("suspend", name),
                ("suspend", other),
                *(("resume", each) for each in self._random.choices(ALL_DEPARTMENTS, k=4)),
                ("retire", self._random.choice((name, *NEWCOMERS))),
                ("admit node", enrolment(name, self._random.randrange(1, 4))),
                ("admit node", enrolment(name, self.number())),
                ("retire node", some_node),
                ("replace node", some_node, enrolment(other, self._random.randrange(1, 4)), True),
                ("replace node", some_node, enrolment(other, self._random.randrange(1, 4)), False),
                ("replace node", some_node, enrolment(name, self.number()), True),
                ("voters", joins, leaves - joins),
                ("voters", joins, set()),
                ("voters", set(), leaves),
                ("revoke", record_key(name, self.number())),
                ("setting", *self.setting()),
            )
        )

    def setting(self) -> tuple[str, int]:
        """Return a setting and a value within or near its bounds."""
        name = self._random.choice(SETTINGS)
        if name == "node-threshold-percent":
            return name, self._random.choice((49, 50, 66, 99, 100))
        return name, self._random.randrange(7)

    def name(self) -> str:
        """Return a department, biased towards founders."""
        return self._random.choice((*CITY.departments, *CITY.departments, *NEWCOMERS))

    def number(self) -> int:
        """Return the index of a key or node, biased towards the first."""
        return self._random.choice((0, 0, 0, 1, 2))


def build_action(kind: str, *parts: Any) -> Action:
    """Convert an action from the oracle's representation to the contracts'."""
    made = {
        "admit": lambda file: AdmitDepartment(file.signed()),
        "suspend": SuspendDepartment,
        "resume": ResumeDepartment,
        "retire": RetireDepartment,
        "admit node": lambda file: AdmitNode(file.signed()),
        "retire node": RetireNode,
        "replace node": lambda old, file, votes: ReplaceNode(old, file.signed(), votes),
        "voters": lambda joining, leaving: ChangeVoters(
            tuple(sorted(joining)), tuple(sorted(leaving))
        ),
        "revoke": RevokeKey,
        "setting": ChangeSetting,
    }
    return made[kind](*parts)


class DifferentialRunner:
    """Runs the contracts and the oracle side by side."""

    def __init__(self) -> None:
        self.real = GovernanceScenario(CITY, with_grant=False)
        genesis = CITY.genesis_file.genesis
        rules = consortium.SETTINGS
        self.oracle = governance_oracle.GovernanceOracle(
            status=dict.fromkeys(CITY.departments, "active"),
            keys={record_key(name, 0): name for name in CITY.departments},
            nodes={node_id(name, 0): name for name in CITY.departments},
            target=set(genesis.voters),
            settings={name: consortium.get_setting(self.real.state, name) for name in rules},
            bounds={name: (rule.minimum, rule.maximum) for name, rule in rules.items()},
            voters=set(genesis.voters),
            used={key for entry in genesis.departments for key in entry.keys()},
        )
        self.proposal_ids: list[bytes] = []
        self.proposal_by_record: dict[bytes, bytes] = {}
        self.past_steps: list[ConfigChange | None] = [None]

    def block(self, step: str | None, operations: list[tuple[Any, ...]]) -> None:
        """Execute a block on both and assert that verdicts and resulting state agree."""
        records, submitted = [], []
        for kind, *parts in operations:
            for each in self._expand(kind, parts):
                record = self._record(*each)
                if record is not None:
                    records.append(record)
                    submitted.append((record.record_id, *each))
        entry_step = self._step(step)
        block = self.real.execute(*records, step=entry_step)
        now_ms = block.header.time_ms
        accepted = {record.record_id for record in block.accepted}
        for record_id, kind, *parts in submitted:
            assert (record_id in accepted) is self._apply_to_oracle(
                record_id, now_ms, kind, *parts
            ), (
                kind,
                parts,
                [each.refusal for each in block.refused],
            )
        self.compare()

    def _expand(self, kind: str, parts: list[Any]) -> list[tuple[Any, ...]]:
        """Expand a "carry" operation into a proposal and its ballots."""
        if kind != "carry":
            return [(kind, *parts)]
        name, action, count = parts
        ballots = [
            ("vote", other, 0, 0, True) for other in ALL_DEPARTMENTS[:count] if other != name
        ]
        return [("propose", name, 0, action), *ballots]

    def _record(self, kind: str, name: str, number: int, *parts: Any) -> Any:
        by = record_signer(name, number)
        match kind:
            case "propose":
                record = self.real.proposal(build_action(*parts[0]), name, by=by)
                self.proposal_ids.append(record.record_id)
                return record
            case "vote" | "withdraw" if not self.proposal_ids:
                return None
            case "vote" | "withdraw":
                proposal_id = self.proposal_ids[-1 - parts[0] % len(self.proposal_ids)]
                kinds = {"vote": "consortium.ballot", "withdraw": "consortium.withdraw"}
                record = self.real.sign(name, kinds[kind], (proposal_id, *parts[1:]), by=by)
                self.proposal_by_record[record.record_id] = proposal_id
                return record
            case "add key":
                return self.real.key_add(name, parts[0], by=by)
            case _:
                old = record_key(name, parts[0])
                return self.real.key_revoke(name, old, by=by)

    def _apply_to_oracle(
        self, record_id: bytes, now_ms: int, kind: str, name: str, number: int, *parts: Any
    ) -> bool:
        key = record_signer(name, number).public_key
        match kind:
            case "propose":
                action = tuple(
                    to_oracle_enrolment(part) if isinstance(part, EnrolmentFile) else part
                    for part in parts[0]
                )
                return self.oracle.propose(record_id, name, key, action, now_ms)
            case "vote":
                return self.oracle.vote(
                    self.proposal_by_record[record_id], name, key, parts[1], now_ms
                )
            case "withdraw":
                return self.oracle.withdraw(self.proposal_by_record[record_id], name, key, now_ms)
            case "add key":
                return self.oracle.add_key(name, key, record_key(name, parts[0]))
            case _:
                return self.oracle.revoke_key(name, key, record_key(name, parts[0]))

    def _step(self, step: str | None) -> ConfigChange | None:
        """Return the due step, a stale step or a leave-joint step, and apply it to the oracle."""
        voters = self.real.tip.voters
        due = consortium.next_config_change(self.real.state, voters)
        made = {
            None: None,
            "due": due,
            "stale": self.past_steps[self.real.tip.height % len(self.past_steps)],
            "leave": ConfigChange("leave-joint", voters.incoming or voters.voters, ()),
        }[step]
        self.past_steps += [] if due in self.past_steps else [due]
        if made is not None:
            kind = made.action.removesuffix("-joint")
            self.oracle.step(kind, set(made.voters), set(made.incoming))
        return made

    def compare(self) -> None:
        """Assert that both states agree and that the invariants are satisfied."""
        state, oracle = self.real.state, self.oracle
        status = {}
        for name in ALL_DEPARTMENTS:
            known = consortium.get_member(state, name)
            if known is not None:
                status[name] = known.status
                assert set(known.record_keys) == set(oracle.keys_of(name))
                assert set(known.nodes) == {
                    node for node, owner in oracle.nodes.items() if owner == name
                }
        assert status == oracle.status
        assert list(consortium.get_active_departments(state)) == sorted(oracle.active())
        assert consortium.get_active_nodes(state) == tuple(sorted(oracle.nodes))
        assert set(consortium.get_target_voters(state)) == oracle.target
        incoming = oracle.incoming or set()
        assert self.real.tip.voters == VoterSets(
            tuple(sorted(oracle.voters)), tuple(sorted(incoming))
        )
        for name, value in oracle.settings.items():
            assert consortium.get_setting(state, name) == value
        for proposal_id in self.proposal_ids:
            stored = get_proposal(state, proposal_id)
            expected = oracle.proposals.get(proposal_id)
            assert (stored is None) is (expected is None)
            if stored is not None and expected is not None:
                assert stored.status == expected.state
                assert {c.department: c.approves for c in stored.ballots} == expected.ballots
        assert oracle.active()
        assert oracle.target <= set(oracle.nodes)
        for voter in (*oracle.voters, *incoming):
            assert consortium.get_node(state, voter) is not None


def run_histories(seeds: range) -> tuple[set[str], int]:
    """Run one history per seed; return the action kinds decided and the joint block count."""
    decided, joint = set(), 0
    for number in seeds:
        print(f"seed {number}")
        runner, generator = DifferentialRunner(), OperationGenerator(number)
        for _ in range(40):
            runner.block(*generator.block())
            joint += runner.oracle.incoming is not None
        runner.real.verify()
        decided |= {
            expected.action[0]
            for expected in runner.oracle.proposals.values()
            if expected.state == "decided"
        }
    return decided, joint


def test_contracts_match_oracle_for_every_action_kind() -> None:
    decided, joint = run_histories(range(20))
    assert decided == set(governance_oracle.THRESHOLD_SETTINGS)
    assert joint


@pytest.mark.extended
def test_contracts_match_oracle_for_random_seeds(seed: int) -> None:
    run_histories(range(seed, seed + 100))
