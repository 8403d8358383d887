"""`dashboard`: the status relies on current data, and young ledgers fill a chart."""

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from support.factories import InMemoryConsortium
from support.leveldb_ledger import LedgerBuilder, dataset
from support.usage_ledger import UsageLedger

from contracts.calendars import DAY_MS, MINUTE_MS
from contracts.consortium import get_active_nodes, get_node
from node.replication.storage.ledger_view import LedgerView
from node.web.console.dashboard import (
    LAG_MS_MAX,
    UnreachableNode,
    get_figures,
    get_series,
    get_status,
)
from node.web.console.periods import choose_default_period, parse_period
from node.web.statistics.reader import Selection, UsageStatsReader
from node.web.statistics.updater import DATABASE_FILE
from node.web.statistics.writer import UsageStatsWriter


class Console:
    """The page context of a node whose statistics advance only on request."""

    def __init__(self, folder: Path) -> None:
        self.consortium = InMemoryConsortium(("health", "housing"), voter_count=1)
        self.ledger = LedgerBuilder(folder, self.consortium)
        self.path = folder / DATABASE_FILE
        self.ctx = Mock(is_halted=False, token=Mock(datasets=()))
        self.ctx.department.usage_stats = UsageStatsReader(self.path)
        self.node = self.ctx.department.node
        self.node.store, self.node.peer_monitor.unreachable = self.ledger.store, {}
        self.node.view = lambda: LedgerView(self.ledger.store)
        self.node.ledger_clock.now_ms = lambda: self.ledger.clock.time_ms
        self.publish("patients")

    def publish(self, name: str) -> None:
        self.ledger.put(dataset(self.consortium, "health", name))

    def count(self) -> None:
        assert self.ledger.replica.certificate is not None
        writer = UsageStatsWriter(self.path, self.consortium.ledger_id, 0)
        writer.count(self.ledger.store, self.ledger.replica.certificate.height)
        writer.close()


@pytest.fixture
def console(tmp_path: Path) -> Iterator[Console]:
    made = Console(tmp_path / "data")
    yield made
    made.ledger.close()


def test_status_is_unknown_while_statistics_lag_but_not_while_idle(console: Console) -> None:
    assert get_status(console.ctx, Selection()).unknown == "lagging"
    console.count()
    console.ledger.clock.time_ms += LAG_MS_MAX + 1
    assert get_status(console.ctx, Selection()).is_ok
    console.ledger.tick(30)
    console.publish("beds")
    assert get_status(console.ctx, Selection()).is_ok
    console.ledger.clock.time_ms += LAG_MS_MAX + 1
    status = get_status(console.ctx, Selection())
    assert status.unknown == "lagging" and not status.is_ok


def test_status_is_unknown_without_a_quorum(console: Console) -> None:
    console.count()
    view = console.node.view()
    node_id = get_active_nodes(view)[-1]
    operator = get_node(view, node_id)
    assert operator is not None
    console.ctx.is_halted, console.node.peer_monitor.unreachable = True, {node_id: Mock()}
    status = get_status(console.ctx, Selection())
    assert status.unknown == "no-quorum" and not status.is_ok
    assert status.unreachable == (UnreachableNode(operator.department, (operator.department,)),)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("idle_days", "minutes", "period", "has_comparison"),
    [
        (0, 5, "hour", False),
        (0, 3 * 60, "day", False),
        (0, 4 * 1_440, "week", False),
        (20, 3 * 60, "day", False),
        (0, 15 * 1_440, "week", True),
    ],
)
def test_default_chart_starts_when_sharing_began(
    tmp_path: Path, idle_days: int, minutes: int, period: str, has_comparison: bool
) -> None:
    ledger = UsageLedger(tmp_path / "data")
    grant_id = next(iter(ledger.grants))
    ledger.advance_clock(idle_days * DAY_MS)
    for _ in range(15):
        ledger.exchange(grant_id, number=1)
        ledger.advance_clock(minutes * MINUTE_MS // 15)
    ctx, now_ms = Mock(token=Mock(datasets=())), ledger.recorder.clock.time_ms
    ctx.department.usage_stats = ledger.count()
    ctx.department.node.view = lambda: LedgerView(ledger.recorder.store)
    ctx.department.node.ledger_clock.now_ms = lambda: now_ms
    choice = parse_period({"period": choose_default_period(ctx)}, now_ms=now_ms, offset_ms=0)
    points = get_series(ctx, Selection(), choice).points
    served = get_figures(ctx, Selection(), choice)["served"]
    ledger.recorder.close()
    assert choice.name == period
    assert len(points) >= 5 and points[0].totals.served > 0
    assert sum(point.totals.served for point in points) == served.value
    assert served.value == 15 or has_comparison
    assert (served.previous is not None) == has_comparison
