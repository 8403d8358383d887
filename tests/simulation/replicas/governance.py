"""Membership changes that departments decide through the ledger's own governance contracts.

Departments submit proposals and ballots to random nodes until each proposal is decided. New nodes
start before they are admitted, most of them from a copy of a store (`restores`). Every possible
outcome leaves a live quorum in each voter set (`voter_tracker`).
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache

from support.factories import START_MS, joining_enrolment

from consensus import Role
from contracts.governance import Ballot, Propose, get_proposal
from contracts.membership import (
    Action,
    AdmitNode,
    ChangeVoters,
    ReplaceNode,
    RetireNode,
    RevokeKey,
)
from ledger.genesis import SignedEnrolment
from node.replication.replica.replica import Replica
from simulation.replicas.clients import Clients
from simulation.replicas.keys import consortium, record_signer
from simulation.replicas.restores import StoreCopies
from simulation.replicas.voter_tracker import Change
from simulation.replicas.world import World

PROPOSAL_KINDS = (
    "admit",
    "promote",
    "demote",
    "swap",
    "retire",
    "replace",
    "readmit",
    "revoke-key",
)
"""Kinds of proposal. Each is counted when it is decided."""

NODES_MAX = 10
PENDING_MAX = 4
VALID_MS = 86_000_000
NONCES = 1 << 64
"""First nonce of governance records, far above those of clients."""


@dataclass(frozen=True, slots=True)
class PendingProposal:
    """An undecided proposal: its kind (one of `PROPOSAL_KINDS`) and its encoded record."""

    kind: str
    raw: bytes


@cache
def enrolment(nodes: int, voters: int, department: str, number: int) -> SignedEnrolment:
    """Build the signed enrolment of a department's additional node."""
    return joining_enrolment(consortium(nodes, voters).ledger_id, department, number).signed()


class Governance:
    """Proposes membership changes and casts ballots on behalf of all departments."""

    def __init__(self, world: World, clients: Clients) -> None:
        self._world = world
        self._clients = clients
        self._copies = StoreCopies(world)
        self._undecided: dict[bytes, PendingProposal] = {}
        self._numbers: Counter[str] = Counter()
        self._submitted_count = 0
        self._kinds: tuple[tuple[str, Callable[[], bool]], ...] = (
            ("admit", self._admit),
            ("promote", self._promote),
            ("demote", self._demote),
            ("swap", self._swap),
            ("retire", self._retire),
            ("replace", self._replace),
            ("readmit", self._readmit),
            ("revoke-key", self._revoke_key),
        )

    def inject(self) -> None:
        """Propose a random change if it is safe."""
        if len(self._world.voter_tracker.pending) < PENDING_MAX:
            _, propose = self._world.rng.choice(self._kinds)
            if propose():
                self._world.count("membership-proposal")

    def govern(self) -> None:
        """Copy a store, poll the ledger, resubmit lost proposals and cast missing ballots."""
        self._copies.take()
        replica = self._most_advanced_replica()
        if replica is None:
            return
        for record_id, pending in list(self._undecided.items()):
            proposal = get_proposal(replica.chain.view, record_id)
            if proposal is None:
                if record_id in self._world.history.refused:
                    del self._undecided[record_id]
                else:
                    self._clients.submit(self._random_node(), record_id, pending.raw)
            elif proposal.status == "open":
                self._cast_ballot(record_id, {cast.department for cast in proposal.ballots})
            elif replica.chain.tip.height >= self._world.voter_tracker.height:
                del self._undecided[record_id]
                self._world.voter_tracker.pending.pop(record_id, None)
                if proposal.status == "decided":
                    self._world.count(f"decided-{pending.kind}", step=False)

    # Proposals.

    def _admit(self) -> bool:
        newcomer = self._start_new_node(self._random_department())
        if newcomer is None:
            return False
        return self._propose("admit", AdmitNode(newcomer[1]), Change())

    def _promote(self) -> bool:
        learners = self._learners()
        if not learners:
            return False
        chosen = {self._world.rng.choice(learners), self._world.rng.choice(learners)}
        return self._change("promote", Change(joining=frozenset(chosen)))

    def _demote(self) -> bool:
        return self._change("demote", Change(leaving=frozenset({self._random_voter()})))

    def _swap(self) -> bool:
        learners = self._learners()
        if not learners:
            return False
        joining = frozenset({self._world.rng.choice(learners)})
        return self._change("swap", Change(joining, frozenset({self._random_voter()})))

    def _change(self, kind: str, change: Change) -> bool:
        joining, leaving = tuple(sorted(change.joining)), tuple(sorted(change.leaving))
        return self._propose(kind, ChangeVoters(joining, leaving), change)

    def _retire(self) -> bool:
        learners = self._learners()
        rng = self._world.rng
        node = rng.choice(learners) if learners and rng.below(2) else self._random_voter()
        return self._propose("retire", RetireNode(node), Change(leaving=frozenset({node})))

    def _replace(self) -> bool:
        """Replace a voter. A node that has lost its disk takes priority."""
        return self._readmit() or self._propose_replacement("replace", self._random_voter())

    def _readmit(self) -> bool:
        """Replace a node that has lost its disk with one that has a new key."""
        world = self._world
        lost = [node for node in world.voter_tracker.members if node in world.dead]
        return bool(lost) and self._propose_replacement("readmit", world.rng.choice(lost))

    def _revoke_key(self) -> bool:
        """Propose revoking a department's record key, with or without its consent."""
        key = self._world.keyring.spare_key(self._random_department())
        return key is not None and self._propose("revoke-key", RevokeKey(key), Change())

    def _propose_replacement(self, kind: str, node: bytes) -> bool:
        world = self._world
        if node not in world.voter_tracker.members:
            return False
        newcomer = self._start_new_node(world.department_of[node])
        if newcomer is None:
            return False
        new_node, signed = newcomer
        votes = node in world.voter_tracker.target and bool(world.rng.below(4))
        change = Change(frozenset({new_node} if votes else ()), frozenset({node}))
        return self._propose(kind, ReplaceNode(node, signed, votes=votes), change)

    def _propose(self, kind: str, action: Action, change: Change) -> bool:
        """Submit a proposal unless it could leave a voter set without a quorum."""
        voter_tracker = self._world.voter_tracker
        if not voter_tracker.can_tolerate(change):
            return False
        record_id, raw = self._submit(
            self._random_department(), "consortium.propose", Propose(action, kind)
        )
        self._undecided[record_id] = PendingProposal(kind, raw)
        voter_tracker.pending[record_id] = change
        return True

    def _start_new_node(self, department: str) -> tuple[bytes, SignedEnrolment] | None:
        """Start a node and return its id and enrolment, or None if NODES_MAX is reached."""
        world = self._world
        living = [node for node in world.nodes if world.is_viable(node)]
        if len(living) >= NODES_MAX:
            return None
        self._numbers[department] += 1
        number = self._numbers[department]
        node = self._copies.start_node(department, number)
        genesis = world.consortium.genesis_file.genesis
        signed = enrolment(len(genesis.departments), len(genesis.voters), department, number)
        return node, signed

    # Ballots.

    def _cast_ballot(self, record_id: bytes, cast: set[str]) -> None:
        rng = self._world.rng
        missing = [name for name in self._world.consortium.departments if name not in cast]
        if not missing:
            return
        approves = rng.below(10) < 9
        self._submit(rng.choice(missing), "consortium.ballot", Ballot(record_id, approves))

    def _submit(self, department: str, kind: str, body: object) -> tuple[bytes, bytes]:
        """Submit a department's record to a random node and return its id and bytes."""
        self._submitted_count += 1
        record = self._world.consortium.record(
            department,
            kind,
            body,
            created_ms=START_MS + 5_000,
            valid_ms=VALID_MS,
            nonce=(NONCES + self._submitted_count).to_bytes(16, "big"),
            by=record_signer(
                department,
                number=self._world.keyring.choose_signing_key(department),
                real=self._world.options.real_keys,
            ),
        )
        self._world.history.retryable.add(record.record_id)
        raw = record.to_bytes()
        self._clients.submit(self._random_node(), record.record_id, raw)
        return record.record_id, raw

    # Random selection.

    def _random_node(self) -> bytes:
        return self._world.rng.choice(self._world.nodes)

    def _random_department(self) -> str:
        return self._world.rng.choice(self._world.consortium.departments)

    def _learners(self) -> list[bytes]:
        """Return the learners except a hostile one, which is never promoted."""
        voter_tracker = self._world.voter_tracker
        learners = [node for node in voter_tracker.members if node not in voter_tracker.target]
        return [node for node in learners if node != self._world.hostile]

    def _random_voter(self) -> bytes:
        """Choose a target voter, with a bias towards the leader so that it removes itself."""
        world = self._world
        target = world.voter_tracker.target
        leading = [
            address
            for address, process in world.processes.items()
            if process.replica.raft.role is Role.LEADER and address in target
        ]
        return world.rng.choice(leading if leading and world.rng.below(3) == 0 else target)

    def _most_advanced_replica(self) -> Replica | None:
        processes, byzantine = self._world.processes, self._world.byzantine
        replicas = [
            process.replica
            for address, process in processes.items()
            if address[:32] not in byzantine
        ]
        return max(replicas, key=lambda replica: replica.chain.tip.height, default=None)
