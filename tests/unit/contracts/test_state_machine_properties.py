"""Property-based tests of invariants that every ledger must satisfy.

Hypothesis generates `Operation`s, valid or not, and `sign_entries` turns them into records for a
scenario with three grants. Operations refer to grants by index, so the same list can run on any
such scenario.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from hypothesis import given
from hypothesis import strategies as st
from support.factories import START_MS

from contracts.catalogue import DatasetWithdraw
from contracts.grants import GrantAmend
from contracts.state_machine import BlockExecution, ExecutedBlock
from ledger.records import Record
from ledger.types import Height
from unit.contracts.harness import (
    CONSUMER,
    DATASET,
    PROVIDER,
    THIRD_PARTY,
    Scenario,
    Submission,
    description,
    grant_request,
    offer,
    to_candidate,
)

SHORT_MS = 20_000
"""Validity of the second grant, short enough to expire during a test."""


@dataclass(frozen=True)
class Operation:
    """One attempted operation.

    Attributes:
        department: The signer, or empty for the party entitled to the operation.
        grant: Index into the scenario's grants.
        count: Number of items, or of rows for receipts.
    """

    verb: str
    department: str
    grant: int
    count: int
    nonce: int


WEIGHTS = {
    "receipts": 10,
    "acknowledgements": 4,
    "voids": 3,
    "denials": 2,
    "approve": 2,
    "revoke": 1,
    "withdraw": 1,
    "refuse": 1,
    "suspend": 1,
    "resume": 2,
    "ask": 1,
    "answer": 1,
    "accept": 1,
    "retract": 1,
    "amend": 2,
    "request": 2,
    "publish": 2,
    "end": 1,
    "nonsense": 1,
}
"""Relative frequency of each verb. Those that end a grant are rare."""

CONSUMER_VERBS = (
    "acknowledgements",
    "withdraw",
    "request",
    "amend",
    "answer",
    "retract",
)

OPERATIONS = st.builds(
    Operation,
    verb=st.sampled_from([verb for verb, weight in WEIGHTS.items() for _ in range(weight)]),
    department=st.sampled_from(7 * [""] + [PROVIDER, CONSUMER, THIRD_PARTY]),
    grant=st.integers(0, 2),
    count=st.integers(1, 4),
    nonce=st.integers(0, 99),
)

BLOCKS = st.lists(
    st.tuples(st.integers(-2_000, 12_000), st.lists(OPERATIONS, min_size=2, max_size=8)),
    min_size=3,
    max_size=7,
)
"""Blocks as pairs of milliseconds since the previous block and operations."""


class ThreeGrantScenario(Scenario):
    """A scenario with an exchange-limited, a short row-limited and an unapproved grant."""

    def __init__(self) -> None:
        super().__init__()
        small = self.add_grant(exchanges_max=2, rows_max=0)
        short = self.add_grant(valid_until_ms=START_MS + SHORT_MS, exchanges_max=0, rows_max=5)
        self.grant_ids = (small, short, self.add_request(exchanges_max=0, rows_max=0))

    def record(self, operation: Operation) -> Submission:
        """Sign an operation. Operations with the same department and nonce are replays."""
        sent = self._build_record(operation)
        self.signed = 1_000 * (self.signed // 1_000 + 1)
        return sent

    def _build_record(self, operation: Operation) -> Submission:
        self.signed = 1_000 + operation.nonce
        grant_id = self.grant_ids[operation.grant]
        by = operation.department or (CONSUMER if operation.verb in CONSUMER_VERBS else PROVIDER)
        match operation.verb:
            case "receipts":
                version = self.grant(grant_id).version if operation.count < 4 else 2
                return self.receipts(
                    1, rows=operation.count, grant_id=grant_id, department=by, version=version
                )
            case "acknowledgements" | "voids" | "denials":
                make = getattr(self, operation.verb)
                sent: Record = make(operation.count, grant_id=grant_id, department=by)
                return sent
            case "approve" | "accept" | "refuse" | "ask" | "answer" | "retract":
                return self.reply(by, operation.verb, grant_id, version=1 + operation.count // 2)
            case "revoke" | "withdraw" | "suspend" | "resume":
                return self.decide(by, operation.verb, grant_id)
            case "amend":
                body = GrantAmend(grant_id, grant_request(exchanges_max=operation.count))
                return self.sign(by, "grant.amend", body)
            case "request":
                return self.sign(by, "grant.request", grant_request(exchanges_max=operation.count))
            case "publish":
                body = offer(f"extra-{operation.count}")
                return self.sign(by, "dataset.publish", body, document=description())
            case "end":
                name = DATASET if operation.count == 4 else f"extra-{operation.count}"
                return self.sign(by, "dataset.withdraw", DatasetWithdraw(name, "superseded"))
        return b"nonsense"


Entries = list[tuple[int, list[Submission]]]


def sign_entries(
    scenario: ThreeGrantScenario, blocks: Sequence[tuple[int, Sequence[Operation]]]
) -> Entries:
    """Return each block's time and signed records."""
    entries: Entries = []
    time_ms = scenario.time_ms
    for step_ms, operations in blocks:
        time_ms += step_ms
        entries.append((time_ms, [scenario.record(operation) for operation in operations]))
    return entries


def execute_entries(scenario: ThreeGrantScenario, entries: Entries) -> list[ExecutedBlock]:
    """Execute the entries in order."""
    return [scenario.execute(*sent, time_ms=time_ms) for time_ms, sent in entries]


def verdicts(block: ExecutedBlock) -> tuple[list[bytes], list[tuple[bytes | None, str]]]:
    """Return the accepted record IDs, and the refused ones with their codes."""
    refused = [(each.record_id, each.refusal.code) for each in block.refused]
    return [record.record_id for record in block.accepted], refused


@given(BLOCKS)
def test_ledger_stays_consistent_and_within_limits(blocks) -> None:
    scenario = ThreeGrantScenario()
    for block in execute_entries(scenario, sign_entries(scenario, blocks)):
        known = {record.record_id for record in block.accepted}
        assert known <= set(scenario.record_ids)
    scenario.verify()


@given(BLOCKS)
def test_refused_records_change_nothing(blocks) -> None:
    scenario = ThreeGrantScenario()
    entries = sign_entries(scenario, blocks)
    other = scenario.fork()
    for entry, block in zip(entries, execute_entries(scenario, entries), strict=True):
        without = other.execute(*block.accepted, time_ms=entry[0])
        assert without.refused == ()
        assert without.accepted == block.accepted
        assert without.writes == block.writes
        assert without.list_items == block.list_items
        assert without.header.state_root == block.header.state_root
    assert other.state == scenario.state


@given(BLOCKS)
def test_execution_is_deterministic(blocks) -> None:
    scenario = ThreeGrantScenario()
    entries = sign_entries(scenario, blocks)
    other = scenario.fork()
    assert execute_entries(scenario, entries) == execute_entries(other, entries)
    assert scenario.tip == other.tip


@given(BLOCKS)
def test_auditor_without_attachments_produces_same_blocks(blocks) -> None:
    scenario = ThreeGrantScenario()
    entries = sign_entries(scenario, blocks)
    other = scenario.fork()
    for (time_ms, _), block in zip(entries, execute_entries(scenario, entries), strict=True):
        again = other.execute(*block.accepted, time_ms=time_ms, pruned=True)
        assert verdicts(again) == (verdicts(block)[0], [])
        assert again.header.state_root == block.header.state_root


@given(BLOCKS)
def test_acceptance_depends_only_on_preceding_state(blocks) -> None:
    """Validate each record again on a copy of the preceding state, without history."""
    scenario = ThreeGrantScenario()
    entries = sign_entries(scenario, blocks)
    for time_ms, sent in entries:
        state, nonces = dict(scenario.state), set(scenario.nonces)
        block_ms = max(time_ms, scenario.tip.time_ms)
        height = Height(scenario.tip.height + 1)
        block = scenario.execute(*sent, time_ms=time_ms)
        codes = []
        for each in sent:
            execution = BlockExecution(
                ledger_id=scenario.city.ledger_id,
                height=height,
                time_ms=block_ms,
                view=state,
                voters=scenario.tip.voters,
                nonce_used=lambda key, nonce, used=nonces: (key, nonce) in used,
            )
            refusal = execution.execute_record(to_candidate(each))
            if refusal is None:
                assert isinstance(each, Record)
                state |= execution.writes
                nonces.add((each.header.key, each.header.nonce))
            else:
                codes.append(refusal)
        assert [refused.refusal for refused in block.refused] == codes
        assert state == scenario.state


@given(st.lists(OPERATIONS, max_size=5), st.lists(OPERATIONS, max_size=5))
def test_no_receipt_is_accepted_after_revocation(before, after) -> None:
    scenario = ThreeGrantScenario()
    early = [scenario.record(operation) for operation in before]
    scenario.signed = 5_000_000
    revocation = scenario.decide(PROVIDER, "revoke", scenario.grant_ids[0])
    late = [scenario.record(operation) for operation in after]
    scenario.signed = 6_000_000
    last = scenario.receipts(grant_id=scenario.grant_ids[0])
    block = scenario.execute(*early, revocation, *late, last)
    refused = {each.record_id: each.refusal.code for each in block.refused}
    if revocation in block.accepted:
        place = scenario.record_ids.index(revocation.record_id)
        own = scenario.lists.get(b"list/receipts/" + scenario.grant_ids[0], [])
        for item in own:
            assert scenario.record_ids.index(item[:32]) < place
        is_withdrawn = any(
            (operation.verb, operation.count) == ("end", 4) and record in block.accepted
            for operation, record in zip([*before, *after], [*early, *late], strict=True)
        )
        assert refused[last.record_id] == ("dataset-withdrawn" if is_withdrawn else "grant-revoked")
    else:
        assert refused[revocation.record_id] == "already-decided"
    scenario.verify()
