"""Pre-aggregated totals equal the raw counts, and keep long periods cheap."""

import random
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from common.statistics.metrics import Totals
from common.statistics.request_counter import RequestCounts, RequestKey
from common.statistics.usage_stats import COUNTER_NAMES, GrantNames, PendingCounts, Usage
from contracts.calendars import DAY_MS, MINUTE_MS
from node.web.statistics.reader import Selection, UsageStatsReader
from node.web.statistics.writer import UsageStatsWriter

NOW_MS = 20_800 * DAY_MS + 617 * MINUTE_MS
GRANTS = [
    GrantNames(f"{n:064x}", "abc"[n % 3], "ab"[n % 2], f"{'ab'[n % 2]}/set{n % 4}")
    for n in range(12)
]
SELECTIONS = [
    Selection(),
    Selection(party="a"),
    Selection(provider="b"),
    Selection(consumer="c", application="web"),
    Selection(consumer="a", provider="a"),
    Selection(provider="a", dataset="a/set0"),
    Selection(provider="b", dataset="a/set0"),
]
RESOLUTIONS = [(MINUTE_MS, 2 * 1_440), (60 * MINUTE_MS, 39 * 24), (DAY_MS, 1_100)]
"""Each bucket length in milliseconds, with the number of buckets that the tests look back."""


class Event(NamedTuple):
    time_ms: int
    grant: GrantNames
    application: str
    number: int

    @property
    def totals(self) -> Totals:
        return Totals(*range(self.number, self.number + 3))

    @property
    def usage(self) -> Usage:
        return Usage(*range(self.number, self.number + len(COUNTER_NAMES)))

    def matches(self, selection: Selection, scope: Sequence[str] = ()) -> bool:
        return (
            selection.consumer in (None, self.grant.consumer)
            and selection.provider in (None, self.grant.provider)
            and selection.dataset in (None, self.grant.dataset)
            and selection.party in (None, self.grant.consumer, self.grant.provider)
            and selection.application in (None, self.application)
            and (not scope or self.grant.dataset in scope)
        )


class History(UsageStatsReader):
    """The statistics of some events. `steps` counts the instructions that SQLite executes."""

    def __init__(self, path: Path, events: list[Event], offset_ms: int = 0) -> None:
        super().__init__(path)
        self.events, self.offset_ms, self.steps = events, offset_ms, 0
        with closing(UsageStatsWriter(path, b"", offset_ms)) as writer, writer._db as db:
            db.execute("BEGIN")
            db.execute("UPDATE progress SET time_ms = ?", (NOW_MS,))
            terms = "'approved', 0, 0, 0, '', '', 0, 1, 0, 0"
            db.executemany(f"INSERT INTO grants VALUES (?, ?, ?, ?, {terms})", GRANTS)
            for event in events:
                requests, counts = RequestCounts(), PendingCounts()
                minute, grant_id = event.time_ms // MINUTE_MS, bytes.fromhex(event.grant.grant_id)
                requests.totals[RequestKey(minute, grant_id, event.application)] = event.totals
                counts.usage[minute, event.grant] = event.usage
                counts.codes[minute, event.grant, "busy"] = event.number
                writer._store_requests(requests, NOW_MS // MINUTE_MS)
                writer._store_counts(counts, NOW_MS // MINUTE_MS)

    def round_down(self, time_ms: int, unit_ms: int) -> int:
        return time_ms - (time_ms + self.offset_ms) % unit_ms

    def draw_period(self, data: st.DataObject, unit_ms: int, count: int) -> tuple[int, int]:
        ages = data.draw(st.sets(st.integers(-1, count), min_size=2, max_size=2))
        latest_ms = self.round_down(NOW_MS, unit_ms)
        return latest_ms - max(ages) * unit_ms, latest_ms - min(ages) * unit_ms

    @contextmanager
    def _read_transaction(self) -> Iterator[sqlite3.Connection]:
        def count_steps() -> None:
            self.steps += 100

        with super()._read_transaction() as db:
            db.set_progress_handler(count_steps, 100)
            yield db


@pytest.fixture(scope="module", params=[345, -480])
def history(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> History:
    """Random events in no particular order, in a time zone that is given in minutes."""
    rng = random.Random(1)
    events = [
        Event(
            NOW_MS - rng.randrange(unit_ms * count),
            rng.choice(GRANTS),
            rng.choice(["web", "desk"]),
            rng.randrange(1, 1_000),
        )
        for unit_ms, count in 500 * RESOLUTIONS
    ]
    return History(tmp_path_factory.mktemp("usage") / "db", events, request.param * MINUTE_MS)


@pytest.mark.slow
@settings(deadline=None, max_examples=100)
@given(data=st.data())
def test_totals_and_series_equal_the_raw_counts(history: History, data: st.DataObject) -> None:
    unit_ms, count = data.draw(st.sampled_from(RESOLUTIONS))
    since_ms, until_ms = history.draw_period(data, unit_ms, count)
    selection = data.draw(st.sampled_from(SELECTIONS))
    scope = data.draw(st.sampled_from([(), ("a/set2",), ("a/set0", "b/set1")]))
    step_ms = unit_ms * data.draw(st.integers(1, 5))
    groups: dict[tuple[str, ...], Totals] = defaultdict(Totals)
    points = dict.fromkeys(range(since_ms, until_ms, step_ms), Totals())
    for event in history.events:
        if since_ms <= event.time_ms < until_ms and event.matches(selection, scope):
            key = (event.grant.dataset, f"{event.grant.consumer}/{event.application}")
            groups[key] = groups[key].plus(event.totals)
            start_ms = event.time_ms - (event.time_ms - since_ms) % step_ms
            points[start_ms] = points[start_ms].plus(event.totals)
    query = (selection, scope, since_ms, until_ms)
    assert history.totals(*query, by=["dataset", "application"]) == groups
    assert history.series(*query, step_ms=step_ms) == (step_ms, points)


@pytest.mark.slow
@settings(deadline=None, max_examples=50)
@given(data=st.data())
def test_summary_and_timeseries_equal_the_raw_counts(history: History, data: st.DataObject) -> None:
    since_ms, until_ms = history.draw_period(data, *data.draw(st.sampled_from(RESOLUTIONS[::2])))
    unit_ms = MINUTE_MS if since_ms >= NOW_MS - 2 * DAY_MS else DAY_MS
    names = st.sampled_from([None, "a", "b"])
    parties = {"provider": data.draw(names), "consumer": data.draw(names)}
    grants: dict[GrantNames, Usage] = defaultdict(Usage)
    points: dict[int, Usage] = defaultdict(Usage)
    codes: Counter[GrantNames] = Counter()
    for event in history.events:
        if since_ms <= event.time_ms < until_ms and event.matches(Selection(**parties)):
            grants[event.grant] = grants[event.grant].plus(event.usage)
            codes[event.grant] += event.number
            start_ms = history.round_down(event.time_ms, unit_ms)
            points[start_ms] = points[start_ms].plus(event.usage)
    summary = history.summary(since_ms, until_ms, **parties)
    assert {each.grant: each.counts for each in summary} == grants
    assert {each.grant: each.codes["busy"] for each in summary} == codes
    series = history.timeseries(since_ms, until_ms, **parties)
    assert {each.start_ms: each.counts for each in series} == points


def test_long_periods_do_not_read_every_day_of_every_grant(tmp_path: Path) -> None:
    def use_daily(grants: list[GrantNames]) -> History:
        times_ms = range(NOW_MS - 365 * DAY_MS, NOW_MS + 1, DAY_MS)
        events = [Event(time_ms, grant, "web", 1) for time_ms in times_ms for grant in grants]
        return History(tmp_path / str(len(grants)), events)

    few, many = use_daily(GRANTS[:1]), use_daily(GRANTS[:6])

    def count_steps_of_further_grants(days: int) -> int:
        period = (few.round_down(NOW_MS, DAY_MS) - (days - 1) * DAY_MS, NOW_MS + 1)
        for history in (few, many):
            history.steps = 0
            history.totals(Selection(), (), *period, by=["dataset"])
            history.summary(*period)
            history.timeseries(*period)
            for selection in (Selection(), Selection(party="a")):
                history.series(selection, (), *period, step_ms=DAY_MS)
        return many.steps - few.steps

    assert count_steps_of_further_grants(365) <= 2 * count_steps_of_further_grants(7)
