"""Differential tests of the data-sharing contracts against an independent oracle."""

from collections import Counter
from collections.abc import Iterator

import pytest
from support.ledger_checks import replay_decisions

from ledger import store_keys
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.records import parse_leaf
from ledger.types import LeafIndex
from unit.contracts.workload import WEIGHTS, Workload

HOUR_MS = 3_600_000
MONTH_HOURS = 30 * 24


def run_workload(seed: int, *, hours: int, operations: int, steady: bool = False) -> Workload:
    """Run a workload of `operations` per hour, comparing it with the oracle once a day."""
    workload = Workload(seed, steady=steady)
    for hour in range(hours):
        for _ in range(operations):
            workload.add_operation()
        workload.execute_block(HOUR_MS)
        if hour % 24 == 23:
            workload.compare()
    return workload


class FakeStore:
    """The leaves and documents of a workload's ledger, as a store for the policy replay."""

    def __init__(self, workload: Workload) -> None:
        self._leaves = workload.ledger.leaves
        self._values: dict[bytes, bytes] = {}
        for index, data in enumerate(self._leaves):
            leaf = parse_any_leaf(data)
            attached = None if isinstance(leaf, BlockHeader) else parse_leaf(data).header.attached
            if attached is not None and attached.form == "document":
                leaf_index = LeafIndex(index)
                self._values[store_keys.attached_key(leaf_index)] = workload.documents[
                    attached.digest
                ]
                number = index.to_bytes(8, "big")
                self._values.setdefault(store_keys.document_key(attached.digest), number)

    def get(self, key: bytes) -> bytes | None:
        """Return the value stored under `key`."""
        return self._values.get(key)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield every leaf, ignoring `stop`."""
        assert start == store_keys.LEAF
        for index, data in enumerate(self._leaves):
            yield store_keys.leaf_key(LeafIndex(index)), data


def check(workload: Workload) -> None:
    """Assert that the ledger is consistent and agrees with the oracle and the policy replay."""
    assert workload.differences == []
    workload.ledger.verify()
    decisions = replay_decisions(FakeStore(workload))
    assert {each.record_id for each in decisions if not each.supported} == workload.unsupported
    assert len(decisions) > len(workload.unsupported) > 0


def test_contracts_match_oracle_over_one_month() -> None:
    workload = run_workload(1, hours=MONTH_HOURS, operations=3)
    check(workload)
    statuses = Counter(grant.status for grant in workload.oracle.grants.values())
    assert min(statuses[word] for word in ("approved", "refused", "revoked", "withdrawn")) > 0
    assert min(workload.policy_verdicts[word] for word in ("permit", "forbid", "steward")) > 0
    exchanges = sum(grant.total[0] for grant in workload.oracle.grants.values())
    refused = workload.refused.total() / workload.record_count
    assert workload.record_count > 1_500 and exchanges > 200 and 0.1 < refused < 0.7


def test_contracts_match_oracle_with_frequent_pauses_and_emergencies(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Blocks are minutes apart, so that emergencies are confirmed before they lapse."""
    weights = {"receipts": 5, "settle": 1, "publish": 0.05, "stop": 8, "start-emergency": 6}
    for name, weight in weights.items():
        monkeypatch.setitem(WEIGHTS, name, weight)
    workload = Workload(1)
    for _ in range(400):
        for _ in range(6):
            workload.add_operation()
        workload.execute_block(HOUR_MS // 4)
    workload.compare()
    check(workload)
    assert workload.refused["steward-required"] and workload.refused["emergency-not-ended"]


@pytest.mark.extended
def test_contracts_match_oracle_over_two_busy_months(seed: int) -> None:
    workload = run_workload(seed, hours=2 * MONTH_HOURS, operations=26, steady=True)
    grants = list(workload.oracle.grants.values())
    check(workload)
    assert len(grants) > 300 and any(grant.emergency for grant in grants)
    assert sum(grant.total[0] for grant in grants) > 20_000


BROKEN_RULES = {
    "approver is not checked": (
        "contracts.grant_lifecycle.find_approver_refusal",
        lambda view, known, department: None,
    ),
    "limits are ignored": (
        "contracts.exchanges.find_limit_refusal",
        lambda known, more, *, time_ms: None,
    ),
    "validity is not checked": (
        "contracts.exchanges.find_grant_refusal",
        lambda view, known, *, time_ms: None,
    ),
    "citation is not checked": (
        "contracts.policies._find_citation_refusal",
        lambda context, grant_id, cited: None,
    ),
    "deadlines are ignored": (
        "unit.contracts.workload.is_overdue",
        lambda view, known, *, time_ms: False,
    ),
}
"""Deliberately broken rules, each of which the oracle must detect."""

FIRST, *REST = BROKEN_RULES


@pytest.mark.parametrize("name", [FIRST, *(pytest.param(n, marks=pytest.mark.slow) for n in REST)])
def test_oracle_detects_broken_rule(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*BROKEN_RULES[name])
    workload = Workload(2)
    for _ in range(MONTH_HOURS // 24):
        for _ in range(24):
            for _ in range(3):
                workload.add_operation()
            workload.execute_block(HOUR_MS)
        workload.compare()
        if workload.differences:
            return
    raise AssertionError("the oracle did not detect the broken rule within a month")
