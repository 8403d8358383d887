"""Real nodes start on a consortium that is older than its retention."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from support.aged_consortium import AgedConsortium, build_aged_consortium
from support.aged_history import ADA, PROVIDER, Plan, open_node_vault, quarter_start_ms

from cli.output import CommandError
from contracts.calendars import DAY_MS

pytestmark = pytest.mark.slow


def make_plan() -> Plan:
    return Plan(
        quarters=6, consents=2, retention_days=(100, 300), legal_hold=True, deferred_quarters=7
    )


@pytest.fixture
def aged(tmp_path: Path) -> Iterator[AgedConsortium]:
    consortium = build_aged_consortium(tmp_path, make_plan())
    with consortium.run():
        yield consortium


def test_nodes_serve_the_past_and_new_lookups(aged: AgedConsortium) -> None:
    history = aged.history
    assert aged.fetch_accesses(ADA) == history.list_visible_accesses(ADA)

    deferred = next(x for x in history.accesses[ADA] if x.grant_id == history.deferred_grant)
    body = {"identifier": ADA, "reason": "a complaint", "period": deferred.scope.period}
    found = aged.cluster[PROVIDER].client("auditor").post("/v1/subject-accesses", body)
    assert len(found["unindexed"]) == 1 and found["is_unindexed_whole"]

    active, withdrawn, *_ = history.consents
    for grant_id in (history.grants[0], history.consent_grant):
        [row] = aged.look_up(grant_id, active.person)["rows"]
        assert row == [active.person, "A Resident"]
    with pytest.raises(CommandError, match="consent"):
        aged.look_up(history.consent_grant, withdrawn.person)


@pytest.mark.parametrize(("day", "short", "long"), [(0, 2, 4), (1, 3, 5), (89, 2, 4)])
def test_history_can_end_on_any_day_of_a_quarter(
    tmp_path: Path, day: int, short: int, long: int
) -> None:
    new_year_ms = quarter_start_ms(4 * (2025 - 1970))
    plan = replace(make_plan(), end_ms=new_year_ms + day * DAY_MS)
    history = build_aged_consortium(tmp_path, plan).history

    visible = Counter(access.grant_id for access in history.list_visible_accesses(ADA))
    assert visible == {history.grants[0]: short, history.grants[1]: long, history.held_grant: 6}
    with open_node_vault(tmp_path / PROVIDER) as vault:
        for access in history.accesses[ADA]:
            assert (vault.entries.get(access.exchange_id) is not None) == (
                access.scope in history.retained
            )
