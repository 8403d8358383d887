"""`node.tasks.usage_stats`: statistics over certified blocks agree with `audit sql`."""

import random
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest
from support.factories import START_MS, Consortium
from support.leveldb_ledger import GRANT_TERMS, LedgerBuilder, dataset

from audit.reports.anomalies import MISSING_MIN, detect_alerts
from audit.reports.queries import NAMED_QUERIES, Database
from audit.reports.tables import build_tables
from audit.reports.usage_stats import GrantNames, Usage
from contracts import exchanges
from contracts.calendars import DAY_MS, DEFAULT_CALENDAR, WorkingDays
from contracts.grants import GrantAmend, GrantApprove, GrantReply, GrantRequest
from contracts.limits import Limits
from ledger.attachments import items_root
from ledger.codec import Format, encode
from node.console.views.dataset_usage import usage_by_dataset
from node.console.views.service_levels import sum_usage, usage_by_department, usage_by_service
from node.http.pagination import iter_offered_datasets
from node.replica.ports import Accepted
from node.storage.leveldb import StateView
from node.tasks import usage_stats
from node.tasks.usage_stats import DATABASE_FILE, ThrottledCache, UsageStatsReader, UsageStatsWriter

CONSUMERS = ("housing", "tourism", "transport")
CODES = ("rate-exceeded", "grant-suspended", "source-unavailable")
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
            AND code <> 'source-unavailable'),
        (SELECT sum(count) FROM outcomes WHERE grant_id = g.grant_id AND kind = 'denial'
            AND code = 'source-unavailable')
    FROM grants g ORDER BY grant_id
"""


class UsageLedger:
    """A ledger with one grant per consumer on health's dataset, and random exchanges."""

    def __init__(self, folder: Path, seed: int = 1) -> None:
        self.random = random.Random(seed)
        self.consortium = Consortium(("health", *CONSUMERS), voter_count=1)
        self.recorder = LedgerBuilder(folder, self.consortium)
        self.path = folder / DATABASE_FILE
        self.numbers = 0
        self.recorder.put(dataset(self.consortium, "health", "patients"))
        self.grants = {self.grant(name): name for name in CONSUMERS}
        self.received: dict[bytes, list[tuple[bytes, bytes]]] = {each: [] for each in self.grants}

    @property
    def height(self) -> int:
        certificate = self.recorder.replica.certificate
        assert certificate is not None
        return certificate.height

    def open(self) -> UsageStatsWriter:
        return UsageStatsWriter(self.path, self.consortium.ledger_id, 0)

    def count(self) -> UsageStatsReader:
        """Count all certified blocks and return a reader of the result."""
        file = self.open()
        while file.count(self.recorder.store, self.height)[1]:
            pass
        file.close()
        return UsageStatsReader(self.path)

    def grant(self, consumer: str) -> bytes:
        grant_id = self.put(consumer, "grant.request", self.grant_request("name"))
        self.put("health", "grant.approve", GrantApprove(grant_id, 1))
        return grant_id

    def grant_request(self, *fields: str, description: str = "a test") -> GrantRequest:
        return GrantRequest(
            provider="health",
            dataset="patients",
            fields=fields,
            purpose=GRANT_TERMS[1],
            description=description,
            legal_basis=GRANT_TERMS[2],
            legal_reference="none",
            valid_from_ms=START_MS,
            valid_until_ms=START_MS + 30 * DAY_MS,
            limits=Limits(),
            onward=False,
        )

    def put(self, by: str, kind: str, body: Format, items: tuple[bytes, ...] = ()) -> bytes:
        """Commit a record with a slightly earlier timestamp, and return its id."""
        self.numbers += 1
        record = self.consortium.record(
            by,
            kind,
            body,
            items=items,
            created_ms=self.recorder.clock.time_ms - self.random.randrange(300),
            nonce=self.numbers.to_bytes(16, "big"),
        )
        outcome = self.recorder.put(record)
        assert isinstance(outcome, Accepted), outcome
        return record.record_id

    def exchange(
        self,
        grant_id: bytes,
        *,
        number: int = 0,
        rows: int = 20,
        people: int = 50,
        right: tuple[int, str, str] = GRANT_TERMS,
    ) -> None:
        """Commit receipts for `number` exchanges (random if 0), each with `rows` and `people`."""
        made = [
            exchanges.Receipt(
                self.random.randbytes(32), *[bytes(32)] * 3, rows, 10_000, people, bytes(32)
            )
            for _ in range(number or self.random.randint(1, 5))
        ]
        items = tuple(map(encode, made))
        counts = (len(items), rows * len(items), 10_000 * len(items))
        line = exchanges.ReceiptLine(grant_id, *right, *counts, items_root(items))
        record_id = self.put("health", "exchange.receipts", exchanges.Receipts((line,)), items)
        self.received[grant_id] += [(each.exchange_id, record_id) for each in made]

    def settle(self, grant_id: bytes) -> None:
        """Acknowledge or void one exchange."""
        if not self.received[grant_id]:
            return
        exchange_id, record_id = self.received[grant_id].pop()
        if self.random.random() < 0.8:
            item = encode(exchanges.Acknowledgement(exchange_id, record_id, bytes(32), bytes(32)))
            body = exchanges.Acknowledgements(
                (exchanges.SummaryLine(grant_id, 1, items_root([item])),)
            )
            self.put(self.grants[grant_id], "exchange.acknowledgements", body, (item,))
        else:
            item = encode(exchanges.Void(exchange_id, record_id, 0, "the connection broke"))
            void = exchanges.Voids((exchanges.SummaryLine(grant_id, 1, items_root([item])),))
            self.put("health", "exchange.voids", void, (item,))

    def deny(self, grant_id: bytes, code: str | None = None, *, number: int | None = None) -> None:
        code = code or self.random.choice(CODES)
        number = number or self.random.randint(1, 9)
        item = encode(
            exchanges.Denial(self.random.randbytes(32), "housing", bytes(32), code, number)
        )
        body = exchanges.Denials((exchanges.DenialLine(grant_id, 1, items_root([item]), number),))
        self.put("health", "exchange.denials", body, (item,))

    def advance_clock(self, time_ms: int) -> None:
        """Advance the clock. The leader steps down after the jump and is re-elected."""
        self.recorder.clock.time_ms += time_ms
        self.recorder.tick(30)

    def simulate(self, days: int) -> None:
        """Simulate `days` days of random traffic."""
        for _ in range(6 * days):
            self.advance_clock(DAY_MS // 6 + self.random.randrange(60_000))
            for grant_id in self.grants:
                self.random.choice((self.exchange, self.settle, self.deny))(grant_id)


@pytest.fixture
def ledger(tmp_path: Path) -> Iterator[UsageLedger]:
    made = UsageLedger(tmp_path / "data")
    yield made
    made.recorder.close()


def test_statistics_match_audit_sql(ledger: UsageLedger, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(usage_stats, "STEP_LEAVES", 7)  # force many steps
    ledger.simulate(days=5)
    reader = ledger.count()
    tables = build_tables(ledger.recorder.store, ledger.consortium.genesis_file)
    with Database(tables) as database:
        expected = database.query(REFERENCE_QUERY).rows
        hourly = database.query(
            "SELECT count(DISTINCT time_ms // 60000) FROM receipt_lines WHERE time_ms >= $since",
            {"since": tables.time_ms - DAY_MS},
        ).rows[0][0]
    counted = {use.grant.grant_id: use.counts.values()[:8] for use in reader.summary(*ALL_TIME)}
    assert [(each, *counted[each]) for each in sorted(counted)] == [
        tuple(value or 0 for value in row) for row in expected
    ]
    assert all(use.purposes[0][:3] == GRANT_TERMS for use in reader.summary(*ALL_TIME))
    moments = reader.timeseries(tables.time_ms - DAY_MS, tables.time_ms + 1)
    assert len([each for each in moments if each.counts.exchanges]) == hourly


def test_city_pages_match_auditors_named_queries(ledger: UsageLedger) -> None:
    ledger.recorder.put(dataset(ledger.consortium, "health", "beds"))
    ledger.simulate(days=3)
    grant_id = next(iter(ledger.grants))
    ledger.put(
        "housing", "grant.amend", GrantAmend(grant_id, ledger.grant_request("id_number", "name"))
    )
    ledger.put("health", "grant.approve", GrantApprove(grant_id, version=2))
    ledger.exchange(grant_id, right=(2, *GRANT_TERMS[1:]))
    unused = ledger.put(
        "housing", "grant.request", ledger.grant_request("name", description="spare")
    )
    ledger.put("health", "grant.approve", GrantApprove(unused, 1))
    refused = ledger.put("tourism", "grant.request", ledger.grant_request("name"))
    ledger.put("health", "grant.refuse", GrantReply(refused, "no law allows it", 1))
    reader, view = ledger.count(), StateView(ledger.recorder.store)
    tables = build_tables(ledger.recorder.store, ledger.consortium.genesis_file)
    until_ms = reader.last_counted().time_ms + 1
    for since_ms in (0, until_ms // DAY_MS * DAY_MS):
        period = (since_ms, until_ms)
        with Database(tables) as database:
            times = dict(zip(("from_ms", "to_ms"), period, strict=True))
            services, assets, departments = (
                database.query(NAMED_QUERIES[name].sql, times).rows
                for name in ("services", "assets", "departments")
            )
        uses = reader.grants(*period)
        shown = [
            (row.consumer, row.name, len(row.providers), row.usage)
            for row in usage_by_service(uses)
        ]
        shown.append((None, None, 1, sum_usage(reader.timeseries(*period))))
        assert services == [
            (*names, each.exchanges, each.fields, each.unserved, each.mean_response_ms)
            for *names, each in shown
        ]
        assert assets == [
            (
                f"health/{each.dataset.offer.name}",
                *(each.usage.people, each.usage.exchanges, each.services, ",".join(each.unread)),
            )
            for each in usage_by_dataset(
                iter_offered_datasets(view), uses, reader.fields_read(*period)
            )
        ]
        members = usage_by_department(view, uses)
        assert sorted(row[1:] for row in departments) == sorted(
            (m.served, m.received) for m in members
        )
        assert "spare" in {row.name for row in usage_by_service(uses) if not row.usage.exchanges}
        assert reader.refused_grants(*period, limit=9) == (refused.hex(),)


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


def test_truncated_summary_keeps_grants_with_most_exchanges(
    ledger: UsageLedger, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number, grant_id in enumerate(ledger.grants, start=1):
        ledger.exchange(grant_id, number=number)
    ledger.deny(bytes(32))
    monkeypatch.setattr(usage_stats, "ROWS_MAX", 2)
    reader = ledger.count()
    assert [each.counts.exchanges for each in reader.summary(*ALL_TIME)] == [3, 2]
    assert reader.changes((0, 1), ALL_TIME) == (), "truncated results cannot be compared"


def test_alert_candidates_are_filtered_and_capped(
    ledger: UsageLedger, monkeypatch: pytest.MonkeyPatch
) -> None:
    for grant_id in ledger.grants:
        ledger.exchange(grant_id, number=1, people=1)
    day, reader = ledger.recorder.clock.time_ms // DAY_MS, ledger.count()
    assert reader.alert_candidates(day, off_hours=[], own_department="housing") == ()
    every = reader.alert_candidates(day, off_hours=[], own_department="health")
    assert len(every) == len(ledger.grants)
    closed = list(every[0].hours)
    assert reader.alert_candidates(day, off_hours=closed, own_department="housing") == every
    monkeypatch.setattr(usage_stats, "ALERT_CANDIDATES_MAX", 2)
    assert len(reader.alert_candidates(day, off_hours=closed, own_department="housing")) == 2


def test_throttled_cache_recomputes_only_after_cooldown(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cache, found = ThrottledCache[int](), count()
    monkeypatch.setattr(usage_stats, "IDLE_RATIO", 2**40)
    assert [cache.get(lambda: next(found)) for _ in range(3)] == [0, 0, 0]
    cache = ThrottledCache()
    monkeypatch.setattr(usage_stats, "IDLE_RATIO", 0)
    assert [cache.get(lambda: next(found)) for _ in range(3)] == [1, 2, 3]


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


def test_grant_with_only_denials_is_failing(ledger: UsageLedger) -> None:
    first, second, _ = ledger.grants
    ledger.exchange(first)
    ledger.deny(first)
    ledger.deny(second, "grant-suspended", number=3)
    ledger.deny(second, "source-unavailable", number=4)
    ledger.deny(bytes(32), "unknown-grant", number=5)
    since_ms, until_ms = ledger.recorder.clock.time_ms - 1_000, ledger.recorder.clock.time_ms + 1
    uses = ledger.count().summary(since_ms, until_ms)
    stopped, unknown = (use for use in uses if use.counts.is_failing)
    assert (unknown.grant, unknown.counts) == (GrantNames("", "", "health", ""), Usage(denied=5))
    assert (stopped.grant.consumer, stopped.counts) == ("tourism", Usage(denied=3, failed=4))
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
    monkeypatch.setattr(usage_stats, "CODES_MAX", 3)
    first = next(iter(ledger.grants))
    for number in range(4):
        ledger.deny(first, f"invented-{number}", number=1)
    ledger.count()
    ledger.deny(first, "invented-5", number=1)
    ledger.deny(first, "invented-0", number=1)
    (use,) = ledger.count().summary(*ALL_TIME)
    assert use.codes == {"invented-0": 2, "invented-1": 1, "invented-2": 1, "other": 2}
    assert use.counts.failed == 6


def test_acknowledgement_of_later_record_yields_no_negative_latency(ledger: UsageLedger) -> None:
    first = next(iter(ledger.grants))
    ledger.exchange(first)
    later = dataset(ledger.consortium, "health", "beds")
    item = encode(exchanges.Acknowledgement(bytes(32), later.record_id, bytes(32), bytes(32)))
    body = exchanges.Acknowledgements((exchanges.SummaryLine(first, 1, items_root([item])),))
    ledger.put("housing", "exchange.acknowledgements", body, (item,))
    ledger.advance_clock(5_000)
    assert isinstance(ledger.recorder.put(later), Accepted)
    (use,) = ledger.count().summary(*ALL_TIME)
    assert use.counts.mean_acknowledge_ms == 0


def test_two_weeks_are_compared(ledger: UsageLedger) -> None:
    first = next(iter(ledger.grants))
    week_ms, start_ms = 7 * DAY_MS, ledger.recorder.clock.time_ms
    ledger.exchange(first)
    ledger.advance_clock(week_ms)
    ledger.exchange(first)
    ledger.exchange(first)
    reader = ledger.count()
    (change,) = reader.changes(
        (start_ms, start_ms + 1), (start_ms + week_ms, start_ms + week_ms + 1)
    )
    assert change.before.exchanges > 0 and change.after.exchanges > 0
    [use] = reader.summary(*ALL_TIME)
    assert use.counts == change.before.plus(change.after)


def test_latencies_are_computed_from_block_times(ledger: UsageLedger) -> None:
    first = next(iter(ledger.grants))
    ledger.exchange(first)
    ledger.advance_clock(2_500)
    exchange_id, record_id = ledger.received[first][0]
    item = encode(exchanges.Acknowledgement(exchange_id, record_id, bytes(32), bytes(32)))
    body = exchanges.Acknowledgements((exchanges.SummaryLine(first, 1, items_root([item])),))
    ledger.put("housing", "exchange.acknowledgements", body, (item,))
    (use,) = ledger.count().summary(*ALL_TIME)
    assert use.counts.mean_acknowledge_ms == 2_500
    assert use.counts.mean_receipt_ms is not None
    assert use.counts.mean_receipt_ms < 300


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
