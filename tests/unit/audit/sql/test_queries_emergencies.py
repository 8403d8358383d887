"""Named queries about emergency grants and their reviews."""

import pytest
from support.audit_tables import build_tables, query_results
from support.emergency_ledger import DAY_MS, EmergencyLedger
from support.factories import START_MS


@pytest.fixture(scope="module")
def flood() -> EmergencyLedger:
    return EmergencyLedger()


def test_query_lists_only_emergencies_with_actors_and_reviews(flood: EmergencyLedger) -> None:
    rows = query_results(build_tables(flood.branch, flood.branch.genesis), "emergencies")
    assert [(row["outcome"], row["grant_id"]) for row in rows] == [
        (name, grant_id.hex()) for name, grant_id in flood.ids.items()
    ]
    declared, *_, unjustified = rows
    assert declared["confirmed_by"] is None
    assert unjustified["started_by"] == "housing (tester)"
    assert unjustified["confirmed_by"] == unjustified["reviewed_by"] == "health (tester)"
    assert unjustified["findings"] == "two hundred were found"


def test_review_that_revokes_counts_as_revocation(flood: EmergencyLedger) -> None:
    rows = query_results(build_tables(flood.branch, flood.branch.genesis), "after-revocation")
    assert {(row["grant_id"], row["event"]) for row in rows} == {
        (flood.ids["justified"].hex(), "withdrawn"),
        (flood.ids["unjustified"].hex(), "revoked"),
    }


def test_missing_review_and_undecided_request_become_overdue() -> None:
    ledger = EmergencyLedger()
    branch = ledger.branch
    assert query_results(build_tables(branch, branch.genesis), "overdue") == []
    branch.block(time_ms=START_MS + 200 * DAY_MS)
    tables = build_tables(branch, branch.genesis)
    overdue = {
        (row["next_action"], row["next_action_by"]) for row in query_results(tables, "overdue")
    }
    assert overdue == {
        ("decide", "health"),
        ("review", "health"),
    }
    assert query_results(tables, "emergencies")[1]["outcome"] == "review-missing"
