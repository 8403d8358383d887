"""`updater`: statistics over certified blocks agree with `audit sql`."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest
from msgspec import structs
from support.audit_tables import build_tables
from support.factories import START_MS
from support.leveldb_ledger import GRANT_TERMS, dataset
from support.usage_ledger import UsageLedger

from audit.sql.database import Database
from audit.sql.queries import NAMED_QUERIES
from common.statistics.anomalies import MISSING_MIN, detect_alerts
from common.statistics.metrics import Totals
from common.statistics.usage_stats import GrantNames, Usage
from contracts import exchanges
from contracts.calendars import DAY_MS, DEFAULT_CALENDAR, WorkingDays
from contracts.catalogue import ACCESS_LOG_DATASET, DatasetOffer
from contracts.grants import GrantApprove, GrantReply
from contracts.subjects import SubjectsKey
from ledger.attachments import items_root
from ledger.codec import encode
from node.privacy.access_logs.access_log import DESCRIPTION
from node.replication.replica.ports import Accepted
from node.system import throttled_cache
from node.system.throttled_cache import ThrottledCache
from node.web.statistics.reader import Selection
from node.web.statistics.writer import UsageStatsWriter
from unit.contracts.harness import TAG_KEY

pytestmark = pytest.mark.slow

ALL = Selection()
ALL_TIME = (0, START_MS + 100 * DAY_MS)
REFERENCE_QUERY = """
    SELECT grant_id,
        (SELECT sum(exchanges) FROM receipt_lines l WHERE l.grant_id = g.grant_id),
        (SELECT sum(rows_at_most) FROM receipt_lines l WHERE l.grant_id = g.grant_id),
        (SELECT sum(size_bytes_at_most) FROM receipt_lines l WHERE l.grant_id = g.grant_id),
        (SELECT sum(subjects_at_most) FROM receipts r WHERE r.grant_id = g.grant_id),
        (SELECT count(*) FROM outcomes WHERE grant_id = g.grant_id AND kind = 'acknowledgement'),
        (SELECT count(*) FROM outcomes WHERE grant_id = g.grant_id AND kind = 'void'),
        (SELECT sum(count) FROM outcomes WHERE grant_id = g.grant_id AND kind = 'denial'
            AND code <> 'source-unavailable')
    FROM grants g ORDER BY grant_id
"""


@pytest.fixture
def ledger(tmp_path: Path) -> Iterator[UsageLedger]:
    made = UsageLedger(tmp_path / "data")
    yield made
    made.recorder.close()


def test_statistics_match_audit_sql(ledger: UsageLedger, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.web.statistics.writer.STEP_LEAVES", 7)  # force many steps
    ledger.simulate(days=5)
    reader = ledger.count()
    tables = build_tables(ledger.recorder.store, ledger.consortium.genesis_file)
    with Database(tables) as database:
        expected = database.query(REFERENCE_QUERY).rows
        hourly = database.query(
            "SELECT count(DISTINCT time_ms // 60000) FROM receipt_lines WHERE time_ms >= $since",
            {"since": tables.time_ms - DAY_MS},
        ).rows[0][0]
    counted = {use.grant.grant_id: use.counts.values()[:7] for use in reader.summary(*ALL_TIME)}
    assert [(each, *counted[each]) for each in sorted(counted)] == [
        tuple(value or 0 for value in row) for row in expected
    ]
    assert all(use.purposes[0][:3] == GRANT_TERMS for use in reader.summary(*ALL_TIME))
    moments = reader.timeseries(tables.time_ms - DAY_MS, tables.time_ms + 1)
    assert len([each for each in moments if each.counts.exchanges]) == hourly


def test_totals_match_auditors_query(ledger: UsageLedger) -> None:
    ledger.simulate(days=3)
    refused = ledger.put("tourism", "grant.request", ledger.grant_request("name"))
    ledger.put("housing", "grant.request", ledger.grant_request("name"))
    ledger.count()  # the next writer remembers no receipts
    ledger.advance_clock(DAY_MS)
    ledger.put("health", "grant.refuse", GrantReply(refused, "no law allows it", 1))
    grant_id = next(each for each, received in ledger.received.items() if received)
    ledger.void(grant_id, "provider-restarted")
    reader = ledger.count()
    until_ms = reader.last_counted().time_ms + 1
    for since_ms in (0, (until_ms // DAY_MS - 2) * DAY_MS):
        with Database(build_tables(ledger.recorder.store, ledger.consortium.genesis_file)) as db:
            period = {"from_ms": since_ms, "to_ms": until_ms}
            *rows, _ = db.query(NAMED_QUERIES["totals"].sql, period).rows
        counted = reader.totals(ALL, (), since_ms, until_ms, by=["consumer"])
        assert counted == {(row[0],): Totals(*row[2:]) for row in rows}


def test_refusal_with_receipt_counts_once_and_is_not_served(ledger: UsageLedger) -> None:
    grant_id = next(iter(ledger.grants))
    ledger.exchange(grant_id, number=3)
    ledger.void(grant_id, "consent-required")
    ledger.deny(grant_id, "consent-required", number=1)
    ledger.void(grant_id, "release-window-expired")
    [totals] = ledger.count().totals(Selection(consumer="housing"), (), *ALL_TIME).values()
    assert (totals.served, totals.denied, totals.failed) == (1, 1, 1)


def _count_everywhere(ledger: UsageLedger) -> tuple[int, int, int]:
    """Return the served, denied and failed requests, on which all statistics must agree."""
    reader = ledger.count()
    with Database(build_tables(ledger.recorder.store, ledger.consortium.genesis_file)) as db:
        period = {"from_ms": ALL_TIME[0], "to_ms": ALL_TIME[1]}
        *_, (_, _, served, denied, failed, *_) = db.query(NAMED_QUERIES["totals"].sql, period).rows
    for counts in (
        reader.totals(ALL, (), *ALL_TIME).values(),
        [each.counts for each in reader.summary(*ALL_TIME)],
        [each.counts for each in reader.timeseries(*ALL_TIME)],
    ):
        sums = [
            sum(getattr(each, name) for each in counts) for name in ("served", "denied", "failed")
        ]
        assert sums == [served, denied, failed]
    return served, denied, failed


def test_only_faults_of_the_system_count_as_failed(ledger: UsageLedger) -> None:
    grant_id = next(iter(ledger.grants))
    denials = ("invalid-call", "body-too-large", "not-enforceable", "outside-hours")
    failures = ("busy", "quota-exceeded", "internal-error", "source-timeout", "invented")
    for code in denials + failures:
        ledger.deny(grant_id, code, number=1)
    assert _count_everywhere(ledger) == (0, 4, 5)
    ledger.exchange(grant_id, number=3)
    ledger.void(grant_id, "grant-revoked", delivered_bytes=10_000)
    ledger.void(grant_id, "disk-unavailable", delivered_bytes=10_000)
    assert _count_everywhere(ledger) == (1, 5, 6)


def test_visits_to_my_data_are_not_counted(ledger: UsageLedger) -> None:
    offer = DatasetOffer(ACCESS_LOG_DATASET, "personal", "conditional", True)
    document = encode(DESCRIPTION)
    now_ms = ledger.recorder.clock.time_ms
    ledger.recorder.put(
        ledger.consortium.record(
            "health", "dataset.publish", offer, document=document, created_ms=now_ms
        )
    )
    request = structs.replace(ledger.grant_request("part"), dataset=ACCESS_LOG_DATASET)
    grant_id = ledger.put("housing", "grant.request", request)
    ledger.put("health", "grant.approve", GrantApprove(grant_id, 1))
    ledger.received[grant_id] = []
    ledger.put("health", "subjects.key", SubjectsKey(grant_id, 1, TAG_KEY))
    ledger.exchange(grant_id, number=2, epoch=1)
    assert _count_everywhere(ledger) == (0, 0, 0)


def test_series_and_adjacent_periods_add_up_to_the_total(ledger: UsageLedger) -> None:
    ledger.simulate(days=3)
    reader = ledger.count()
    until_ms = reader.last_counted().time_ms + 1

    def count_requests(since_ms: int, until_ms: int) -> int:
        return reader.totals(ALL, (), since_ms, until_ms)[()].requests

    since_ms, middle_ms = until_ms - 4 * DAY_MS, until_ms - 5 * DAY_MS // 2
    total = count_requests(*ALL_TIME)
    assert count_requests(since_ms, middle_ms) + count_requests(middle_ms, until_ms) == total
    step_ms, points = reader.series(ALL, (), since_ms, until_ms, step_ms=60_000)
    assert step_ms == 3_600_000, "minutes are not retained for that long"
    assert len(points) == 97 and sum(each.requests for each in points.values()) == total
    assert reader.totals(ALL, ["health/beds"], *ALL_TIME) == {}
    assert reader.find_first_request(0) == min(at for at, each in points.items() if each.requests)
    assert reader.find_first_request(until_ms + DAY_MS) is None


def test_service_is_failing_from_a_fault_until_a_request_is_served(ledger: UsageLedger) -> None:
    def list_failing(*offline: str, scope: tuple[str, ...] = ()) -> list[tuple[str, str]]:
        now_ms = ledger.recorder.clock.time_ms
        failing = ledger.count().failing(ALL, scope, offline, 0, now_ms)
        return [(each.dataset, each.code) for each in failing]

    first, second, _ = ledger.grants
    ledger.exchange(first)
    ledger.deny(first, "rate-exceeded")
    ledger.deny(first, "invalid-call")
    assert list_failing() == []
    assert list_failing("health") == [("health/patients", "provider-unavailable")]
    ledger.deny(first, "source-unavailable")
    assert list_failing() == [("health/patients", "source-unavailable")]
    assert list_failing(scope=("health/beds",)) == []
    ledger.exchange(second, number=1)
    ledger.void(second, "consent-required")
    assert list_failing() == [("health/patients", "source-unavailable")]
    ledger.exchange(second)
    assert list_failing() == []
    ledger.void(first, "consent-required")
    ledger.deny(first, "consent-required")
    assert list_failing() == []


def test_receipts_of_failing_reads_are_no_recovery(ledger: UsageLedger) -> None:
    def list_codes() -> list[str]:
        failing = ledger.count().failing(ALL, (), (), 0, ledger.recorder.clock.time_ms)
        return [each.code for each in failing]

    grant_id = next(iter(ledger.grants))
    ledger.deny(grant_id, "source-timeout")
    ledger.exchange(grant_id, number=1)
    assert list_codes() == ["source-timeout"], "its void may follow"
    ledger.void(grant_id, "source-timeout")
    ledger.exchange(grant_id, number=1)
    ledger.acknowledge(grant_id)
    assert list_codes() == []


def test_denial_under_another_providers_grant_is_ignored(ledger: UsageLedger) -> None:
    item = encode(exchanges.Denial(bytes(32), "housing", bytes(32), "source-unavailable", 1))
    line = exchanges.DenialLine(next(iter(ledger.grants)), 1, items_root([item]), 1)
    ledger.put("tourism", "exchange.denials", exchanges.Denials((line,)), (item,))
    reader = ledger.count()
    assert reader.failing(ALL, (), (), 0, ledger.recorder.clock.time_ms) == ()
    assert reader.totals(ALL, (), *ALL_TIME) == {}


def test_invented_applications_are_summed_in_one_group(
    ledger: UsageLedger, monkeypatch: pytest.MonkeyPatch
) -> None:
    ledger.exchange(next(iter(ledger.grants)), number=1)
    ledger.recorder.put(dataset(ledger.consortium, "tourism", "patients"))
    request = structs.replace(ledger.grant_request("name"), provider="tourism")
    grant_id = ledger.put("housing", "grant.request", request)
    ledger.put("tourism", "grant.approve", GrantApprove(grant_id, 1))
    zero = bytes(32)
    items = tuple(
        encode(exchanges.Receipt(bytes([n]) * 32, zero, zero, zero, 0, 0, 0, zero, None, name))
        for n, name in enumerate("aabbcc")
    )
    line = exchanges.ReceiptLine(grant_id, *GRANT_TERMS, len(items), 0, 0, items_root(items))
    ledger.put("tourism", "exchange.receipts", exchanges.Receipts((line,)), items)
    monkeypatch.setattr("node.web.statistics.reader.APPLICATIONS_MAX", 1)
    groups = ledger.count().totals(ALL, (), *ALL_TIME, by=("provider", "application"))
    assert {key: totals.served for key, totals in groups.items()} == {
        ("health", "housing/"): 1,
        ("tourism", "housing/a"): 2,
        ("tourism", "housing/"): 4,
    }


def test_day_is_compared_with_same_hours_of_past_weeks(ledger: UsageLedger) -> None:
    grant_id, other, _ = ledger.grants
    first_ms = ledger.recorder.clock.time_ms
    ledger.exchange(other, number=8)
    for number in (1, 2, 3):
        ledger.exchange(grant_id, number=number)
        ledger.advance_clock(7 * DAY_MS)
    ledger.exchange(grant_id, number=9)
    day, reader = ledger.recorder.clock.time_ms // DAY_MS, ledger.count()
    (watched,) = reader.alert_candidates(day, off_hours=[], own_department="health")
    assert watched.grant == GrantNames(grant_id.hex(), "housing", "health", "health/patients")
    assert [counts.exchanges for counts in watched.hours.values()] == [9]
    assert [watched.past[hour] for hour in sorted(watched.past)] == [1, 2, 3]
    assert (watched.before.exchanges, watched.before.people_max) == (6, 50)
    assert watched.first_ms is not None and watched.first_ms - first_ms < 60_000


def test_alert_candidates_are_filtered(ledger: UsageLedger) -> None:
    for grant_id in ledger.grants:
        ledger.exchange(grant_id, number=1, people=1)
    day, reader = ledger.recorder.clock.time_ms // DAY_MS, ledger.count()
    assert reader.alert_candidates(day, off_hours=[], own_department="housing") == ()
    every = reader.alert_candidates(day, off_hours=[], own_department="health")
    assert len(every) == len(ledger.grants)
    closed = list(every[0].hours)
    assert reader.alert_candidates(day, off_hours=closed, own_department="housing") == every


def test_throttled_cache_recomputes_only_after_cooldown(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cache, found = ThrottledCache[int](), count()
    monkeypatch.setattr(throttled_cache, "IDLE_RATIO", 2**40)
    assert [cache.get(lambda: next(found)) for _ in range(3)] == [0, 0, 0]
    cache = ThrottledCache()
    monkeypatch.setattr(throttled_cache, "IDLE_RATIO", 0)
    assert [cache.get(lambda: next(found)) for _ in range(3)] == [1, 2, 3]


def test_old_exports_are_merged_by_day_and_keep_their_totals(ledger: UsageLedger) -> None:
    grant_id, *_ = ledger.grants
    reader = ledger.count()
    days = [START_MS // DAY_MS - age for age in (39, 30, 1)]
    rows = [(day * DAY_MS + offset, grant_id.hex(), 2, 10) for day in days for offset in (1, 2, 3)]
    with closing(sqlite3.connect(ledger.path)) as db, db:
        db.executemany("INSERT INTO exports VALUES (?, ?, ?, ?)", rows)
    ledger.advance_clock(20 * DAY_MS)
    ledger.exchange(grant_id)
    ledger.count()
    with closing(sqlite3.connect(ledger.path)) as db:
        stored = db.execute("SELECT exports FROM exports ORDER BY time_ms").fetchall()
    assert stored == [(6,), (6,), (2,), (2,), (2,)]
    assert reader.exports(*ALL_TIME) == [(rows[-1][0], grant_id.hex(), 18, 90)]


def test_counting_resumes_where_it_stopped(ledger: UsageLedger) -> None:
    ledger.simulate(days=1)
    file = ledger.open()
    file.count(ledger.recorder.store, ledger.height // 2)
    file.close()
    ledger.simulate(days=3)
    expected = ledger.count().summary(*ALL_TIME)
    ledger.path.unlink()
    assert ledger.count().summary(*ALL_TIME) == expected


@pytest.mark.parametrize("damage", [b"", b"no database", None])
def test_corrupt_or_foreign_database_is_rebuilt(ledger: UsageLedger, damage: bytes | None) -> None:
    ledger.simulate(days=1)
    expected = ledger.count().summary(*ALL_TIME)
    if damage is None:
        UsageStatsWriter(ledger.path, bytes(32), 0).close()
    else:
        ledger.path.write_bytes(damage)
    assert ledger.count().summary(*ALL_TIME) == expected


def test_minute_counts_expire_after_two_days_and_daily_counts_remain(ledger: UsageLedger) -> None:
    ledger.simulate(days=5)
    reader = ledger.count()
    with closing(sqlite3.connect(ledger.path)) as db:
        ((oldest,),) = db.execute("SELECT min(at) FROM counts WHERE span = 0").fetchall()
    newest_ms = reader.last_counted().time_ms
    assert newest_ms - 2 * DAY_MS - 60_000 <= oldest * 60_000
    assert len(reader.timeseries(*ALL_TIME)) >= 5


def test_grant_is_failing_only_if_requests_failed_and_none_was_served(ledger: UsageLedger) -> None:
    first, second, third = ledger.grants
    ledger.exchange(first)
    ledger.deny(first)
    ledger.deny(third, "grant-suspended")
    ledger.deny(second, "grant-suspended", number=3)
    ledger.deny(second, "source-unavailable", number=4)
    ledger.deny(bytes(32), "unknown-grant", number=5)
    since_ms, until_ms = ledger.recorder.clock.time_ms - 1_000, ledger.recorder.clock.time_ms + 1
    uses = ledger.count().summary(since_ms, until_ms)
    assert (uses[-1].grant, uses[-1].counts) == (
        GrantNames("", "", "health", ""),
        Usage(violations=5),
    )
    [stopped] = (use for use in uses if use.counts.is_failing)
    assert stopped.grant.consumer == "tourism"
    assert stopped.counts == Usage(violations=3, denied=3, failed=4)
    assert stopped.codes == {"source-unavailable": 4, "grant-suspended": 3}


def test_huge_counts_saturate_instead_of_overflowing(ledger: UsageLedger) -> None:
    for grant_id in ledger.grants:
        ledger.exchange(grant_id, number=1, rows=2**62)
    reader = ledger.count()
    assert len(reader.summary(*ALL_TIME)) == 3
    [day] = reader.timeseries(*ALL_TIME)
    assert day.counts.rows == 2**63 - 1


def test_distinct_denial_codes_are_capped(
    ledger: UsageLedger, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.web.statistics.writer.CODES_MAX", 3)
    first = next(iter(ledger.grants))
    for number in range(4):
        ledger.deny(first, f"invented-{number}", number=1)
    ledger.count()
    ledger.deny(first, "invented-5", number=1)
    ledger.deny(first, "invented-0", number=1)
    (use,) = ledger.count().summary(*ALL_TIME)
    assert use.codes == {"invented-0": 2, "invented-1": 1, "invented-2": 1, "other": 2}
    assert use.counts.failed == 6


def test_acknowledgement_of_later_record_is_counted(ledger: UsageLedger) -> None:
    first = next(iter(ledger.grants))
    ledger.exchange(first)
    later = dataset(ledger.consortium, "health", "beds")
    item = encode(exchanges.Acknowledgement(bytes(32), later.record_id, bytes(32), bytes(32)))
    body = exchanges.Acknowledgements((exchanges.SummaryLine(first, 1, items_root([item])),))
    ledger.put("housing", "exchange.acknowledgements", body, (item,))
    ledger.advance_clock(5_000)
    assert isinstance(ledger.recorder.put(later), Accepted)
    (use,) = ledger.count().summary(*ALL_TIME)
    assert (use.counts.acknowledged, use.counts.settled) == (1, 1)


def test_exchanges_settled_after_midnight_raise_no_alert(ledger: UsageLedger) -> None:
    first = next(iter(ledger.grants))
    now_ms = ledger.recorder.clock.time_ms
    day = now_ms // DAY_MS
    ledger.advance_clock((day + 1) * DAY_MS - now_ms - 30_000)
    ledger.exchange(first, number=2 * MISSING_MIN)
    ledger.advance_clock(60_000)
    while ledger.received[first]:
        ledger.settle(first)
    reader, days = ledger.count(), WorkingDays.from_calendar(DEFAULT_CALENDAR)
    (watched,) = reader.alert_candidates(day, off_hours=[], own_department="health")
    (usage,) = watched.hours.values()
    assert (usage.exchanges, usage.acknowledged + usage.voided) == (2 * MISSING_MIN, 0)
    assert detect_alerts([watched], day, now_ms=(day + 2) * DAY_MS, days=days) == ()
