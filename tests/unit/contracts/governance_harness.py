"""Test harness for governance: proposals, ballots, voter changes and key management."""

from typing import Any

from support.factories import InMemoryConsortium, joining_enrolment, signer

from contracts.consortium import next_config_change
from contracts.governance import Ballot, Proposal, Propose, Withdraw, get_proposal
from contracts.keys import KeyAdd, KeyRecover, KeyRevoke
from contracts.membership import Action, AdmitDepartment, ChangeVoters
from ledger.genesis import RecordKey, SignedEnrolment
from ledger.records import Record
from ledger.signatures import Signer
from ledger.statements import key_recovery_statement, record_key_statement
from unit.contracts.harness import CITY, Ledger, Scenario

NEWCOMER = "fisheries"


class GovernanceScenario(Scenario):
    """A scenario with helpers for governance votes.

    With five departments, a two-thirds threshold needs 4 approvals and a one-half threshold 3.
    """

    def __init__(self, city: InMemoryConsortium = CITY, *, with_grant: bool = True) -> None:
        """Create the ledger. `with_grant` adds a dataset and a grant between CITY's departments."""
        if with_grant:
            super().__init__(city)
        else:
            self.restart(city)

    def restart(self, city: InMemoryConsortium) -> None:
        """Replace the ledger with an empty one of this consortium."""
        Ledger.__init__(self, city)

    @property
    def names(self) -> tuple[str, ...]:
        """The founding departments, sorted."""
        return self.city.departments

    def node_of(self, department: str) -> bytes:
        """Return the ID of a department's first node."""
        return self.city.checkpoint_signer(department).public_key

    def enrolment(self, name: str = NEWCOMER, number: int = 0) -> SignedEnrolment:
        """Build an enrolment for this ledger, signed by all its keys."""
        return joining_enrolment(self.city.ledger_id, name, number).signed()

    def proposal(self, action: Action, department: str = "civil-affairs", **changes: Any) -> Record:
        """Build a proposal, which also counts as the proposer's ballot."""
        return self.sign(department, "consortium.propose", Propose(action, "as agreed"), **changes)

    def ballot(self, by: str, proposal_id: bytes, approves: bool = True, **changes: Any) -> Record:
        """Build a ballot for or against a proposal."""
        return self.sign(by, "consortium.ballot", Ballot(proposal_id, approves), **changes)

    def withdrawal(self, by: str, proposal_id: bytes) -> Record:
        """Build the withdrawal of a proposal."""
        return self.sign(by, "consortium.withdraw", Withdraw(proposal_id))

    def open_proposal(self, action: Action, by: str = "civil-affairs") -> bytes:
        """Append a proposal and return its ID."""
        record = self.proposal(action, by)
        self.accept(record)
        return record.record_id

    def proposal_state(self, proposal_id: bytes) -> Proposal:
        """Return a proposal's current state."""
        stored = get_proposal(self.state, proposal_id)
        assert stored is not None
        return stored

    def open_almost_passed(
        self, action: Action, by: str = "civil-affairs", ballots: int = 3
    ) -> bytes:
        """Append a proposal that is one ballot short of passing and return its ID."""
        proposal_id = self.open_proposal(action, by)
        others = [name for name in self.names if name != by][: ballots - 1]
        self.accept(*(self.ballot(name, proposal_id) for name in others))
        assert self.proposal_state(proposal_id).status == "open"
        return proposal_id

    def pass_proposal(self, action: Action, by: str = "civil-affairs") -> None:
        """Append a proposal and founders' ballots until it passes."""
        proposal_id = self.open_proposal(action, by)
        for name in self.names:
            if name != by and self.proposal_state(proposal_id).status == "open":
                self.execute(self.ballot(name, proposal_id))
        assert self.proposal_state(proposal_id).status == "decided"

    def step(self) -> None:
        """Append a block with the configuration change that is due."""
        due = next_config_change(self.state, self.tip.voters)
        assert due is not None
        block = self.execute(step=due)
        assert block.header.voters.sets() != ()

    def admit(self, name: str = NEWCOMER) -> bytes:
        """Admit a department and return its node ID."""
        self.pass_proposal(AdmitDepartment(self.enrolment(name)))
        return self.node_of(name)

    def change_voters(self, joining: tuple[bytes, ...], leaving: tuple[bytes, ...]) -> None:
        """Pass a proposal to change the voters."""
        self.pass_proposal(ChangeVoters(tuple(sorted(joining)), tuple(sorted(leaving))))

    def key_add(
        self,
        department: str,
        number: int = 1,
        *,
        key_of: str | None = None,
        by: Signer | None = None,
        host: str | None = None,
    ) -> Record:
        """Build a record that adds a key. `key_of` signs its proof for another department."""
        new = signer(f"{department}/more/{number}")
        statement = record_key_statement(
            self.city.ledger_id, department=key_of or department, key=new.public_key
        )
        body = KeyAdd(RecordKey(new.public_key, "the registry"), new.sign(statement), host)
        return self.sign(department, "key.add", body, by=by)

    def key_recover(
        self,
        department: str,
        number: int = 1,
        *,
        by: str = "transport",
        recovery: str = "",
        signed_ms: int = 1,
    ) -> Record:
        """Build a key recovery, submitted by `by`. `recovery` uses another department's key."""
        new = signer(f"{department}/recovered/{number}")
        statement = key_recovery_statement(
            self.city.ledger_id,
            department=department,
            key=new.public_key,
            holder="the node",
            signed_ms=signed_ms,
        )
        key = RecordKey(new.public_key, "the node")
        proof = signer(f"{recovery or department}/recovery").sign(statement)
        body = KeyRecover(department, key, signed_ms, new.sign(statement), proof)
        return self.sign(by, "key.recover", body)

    def key_revoke(self, department: str, key: bytes | None = None, **changes: Any) -> Record:
        """Build the revocation of a record key, by default the department's first."""
        revoked = self.city.record_signer(department).public_key if key is None else key
        return self.sign(department, "key.revoke", KeyRevoke(revoked, "lost"), **changes)
