"""Usage statistics: aggregates certified blocks into SQLite, and answers queries about them.

The counting rules are in `audit.reports.usage_stats`. The database is `usage_stats.sqlite` in the
`node.data` directory. It is derived entirely from the ledger, so it is not backed up, and it is
rebuilt if it is missing, corrupt, or of another schema version or ledger. Counts are retained per
minute for two days, per hour for forty days, and per day indefinitely.

A thread processes about `STEP_LEAVES` leaves per step, ending on a block boundary. Each step
commits its counts and its position in one transaction, so a restart resumes at the right block. A
node that is far behind throttles itself between steps.

The database is created on the first query, so nodes whose statistics are never read pay nothing.

In the schema, a `line` is a row of the `lines` table: one grant with its consumer, provider and
dataset.
"""

import asyncio
import json
import sqlite3
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import aclosing, closing, contextmanager
from dataclasses import dataclass
from operator import itemgetter
from pathlib import Path
from threading import Event, Lock
from typing import Generic, TypeVar

import structlog
from cachetools import LRUCache

from audit.ledger_reader import GrantTracker
from audit.reports.anomalies import (
    BASELINE_WEEKS,
    DAY_HOURS,
    DENIED_MIN,
    HOUR_MS,
    MISSING_MIN,
    PEOPLE_MIN,
    RATE_MIN,
    WEEK_HOURS,
    GrantActivity,
)
from audit.reports.usage_stats import (
    COUNTED_KINDS,
    COUNTER_NAMES,
    OTHER_CODE,
    GrantNames,
    GrantUsage,
    PendingCounts,
    Purpose,
    ServiceUsage,
    Usage,
    UsageBucket,
    UsageChange,
    UsageCounter,
    day_of,
)
from audit.verify.segment_reader import with_attachment
from contracts.calendars import DAY_MS, MINUTE_MS, get_working_days
from contracts.grants import Grant, get_grant
from contracts.state import grant_events_list
from ledger.blocks import BlockHeader, parse_block_header, reread_leaf
from ledger.quotas import select_fairly
from ledger.records import Record, parse_leaf, record_of_leaf
from ledger.store_keys import (
    attached_key,
    find_header,
    find_record,
    hash_key,
    leaf_key,
    list_item_key,
    read_leaf,
    read_number,
)
from ledger.types import LeafIndex
from node.errors import StatsNotReady, Unavailable
from node.replica.ports import StoreReader
from node.runtime.node import Node
from node.storage.leveldb import LedgerStore, StateView
from node.system.files import remedy_for_message
from node.system.threads import in_thread

DATABASE_FILE = "usage_stats.sqlite"

SCHEMA_VERSION = 5
"""The schema version. A database with another version is rebuilt."""

MINUTELY_RETENTION_MINUTES = 2 * 1_440

HOURLY_RETENTION_MINUTES = 40 * 1_440
"""Retention of hourly counts, in minutes. Alerts compare a week with the four weeks before it."""

STEP_LEAVES = 2_000
"""Number of leaves after which a step ends at the next block boundary."""

STEP_INTERVAL_S = 1.0
"""Seconds between two steps when the statistics are up to date."""

FIRST_QUERY_WAIT_S = 3.0
"""How long the first query waits for the statistics to be built, in seconds."""

COUNT_MAX = 2**62
"""Cap on a count added in one step. SQLite integers end at 2**63 - 1."""

CODES_MAX = 100
"""Maximum distinct denial codes counted per provider, since a provider can use any string."""

IDLE_RATIO = 3
"""Ratio of idle time to working time, for a node that is catching up and for `ThrottledCache`."""

ROWS_MAX = 2_000
"""Maximum rows in a query result.

The limit is divided fairly among providers, which write the receipts, so that one with many grants
cannot crowd out the others.
"""

ALERT_CANDIDATES_MAX = 1_000
"""Maximum grants per day that are evaluated for alerts, divided fairly among providers."""

CACHE_ENTRIES_MAX = 10_000
"""Capacity of each per-grant cache that is kept between steps."""

NO_USAGE = Usage()

MINUTES, DAYS, HOURS = 0, 1, 2
"""Values of the `span` column. `at` is the number of the minute, local day or hour since 1970."""

_MAX_COLUMN = "people_max"
"""The only count that is aggregated as a maximum. All others are sums."""

_SCHEMA = "".join(
    (
        "CREATE TABLE progress (height, next_leaf, time_ms, ledger, utc_offset_ms);",
        "CREATE TABLE lines (line INTEGER PRIMARY KEY, grant_id, consumer, provider, dataset, ",
        "UNIQUE (grant_id, provider));",
        "CREATE TABLE purposes (line, version, purpose, legal_basis, fields, first_ms, last_ms, ",
        "PRIMARY KEY (line, version)) WITHOUT ROWID;",
        "CREATE TABLE grants (grant_id PRIMARY KEY, consumer, provider, dataset, service, status, ",
        "from_ms, until_ms, requested_ms, decided_ms) WITHOUT ROWID;",
        "CREATE INDEX decided ON grants (decided_ms);",
        "CREATE TABLE counts (span, at, line, ",
        ", ".join(COUNTER_NAMES),
        ", PRIMARY KEY (span, at, line)) WITHOUT ROWID;",
        "CREATE TABLE codes (span, at, line, code, number, ",
        "PRIMARY KEY (span, at, line, code)) WITHOUT ROWID;",
    )
)
_ADD_COUNTS = "".join(
    (
        "INSERT INTO counts VALUES (?, ?, ?",
        ", ?" * len(COUNTER_NAMES),
        ") ON CONFLICT DO UPDATE SET ",
        ", ".join(
            f"{name} = max({name}, excluded.{name})"
            if name == _MAX_COLUMN
            else f"{name} = {name} + excluded.{name}"
            for name in COUNTER_NAMES
        ),
    )
)
_PUT_GRANT = "INSERT OR REPLACE INTO grants VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
_ADD_CODE = (
    "INSERT INTO codes VALUES (?, ?, ?, ?, ?) "
    "ON CONFLICT DO UPDATE SET number = number + excluded.number"
)
_SUM_OF = {
    name: f"max({name})" if name == _MAX_COLUMN else f"CAST(total({name}) AS INTEGER)"
    for name in COUNTER_NAMES
}
"""Aggregates that use `total`, because `sum` can overflow and a provider may report any number."""

_SUMS = ", ".join(_SUM_OF.values())

_FILTER = (
    "JOIN lines USING (line) WHERE span = :span AND at >= :first AND at < :stop "
    "AND (:provider IS NULL OR provider = :provider) "
    "AND (:consumer IS NULL OR consumer = :consumer)"
)
_SELECT_SUMMARY = " ".join(
    ("SELECT line, grant_id, consumer, provider, dataset,", _SUMS, "FROM counts", _FILTER)
    + ("GROUP BY line ORDER BY row_number() OVER",)
    + ("(PARTITION BY provider ORDER BY total(exchanges) DESC, line) LIMIT :limit",)
)
_SELECT_CODES = " ".join(
    ("SELECT line, code, CAST(total(number) AS INTEGER) AS number FROM codes", _FILTER)
    + ("AND line IN (SELECT value FROM json_each(:lines))",)
    + ("GROUP BY line, code ORDER BY number DESC, code",)
)
_SELECT_TIMESERIES = " ".join(
    ("SELECT at,", _SUMS, "FROM counts", _FILTER, "GROUP BY at ORDER BY at")
)

_SELECT_GRANTS = " ".join(
    ("SELECT grants.grant_id, grants.consumer, grants.provider, grants.dataset, service,",)
    + (", ".join(f"coalesce({name}, 0)" for name in COUNTER_NAMES),)
    + ("FROM grants LEFT JOIN lines USING (grant_id, provider) LEFT JOIN (SELECT line,",)
    + (", ".join(f"{sum_} AS {name}" for name, sum_ in _SUM_OF.items()),)
    + ("FROM counts WHERE span = :span AND at >= :first AND at < :stop GROUP BY line) AS used",)
    + ("USING (line) WHERE used.line IS NOT NULL",)
    + ("OR (status = 'approved' AND from_ms < :until_ms AND until_ms > :since_ms)",)
    + ("ORDER BY row_number() OVER",)
    + ("(PARTITION BY grants.consumer ORDER BY exchanges DESC, grant_id) LIMIT :limit",)
)
_SELECT_FIELDS = (
    "SELECT DISTINCT dataset, fields FROM purposes JOIN lines USING (line) "
    "WHERE first_ms < ? AND last_ms >= ?"
)
_SELECT_REFUSED = (
    "SELECT grant_id FROM grants WHERE decided_ms >= ? AND decided_ms < ? AND status = 'refused' "
    "ORDER BY row_number() OVER (PARTITION BY consumer ORDER BY decided_ms DESC), grant_id LIMIT ?"
)

_SELECT_ALERT_CANDIDATES = " ".join(
    (
        "SELECT line, provider FROM counts JOIN lines USING (line)",
        f"WHERE span = {HOURS} AND at BETWEEN :first AND :last GROUP BY line",
        f"HAVING provider = :own_department OR max(exchanges) >= {RATE_MIN}",
        f"OR max(people_max) >= {PEOPLE_MIN} OR total(denied) >= {DENIED_MIN}",
        f"OR total(exchanges) - total(settled) >= {MISSING_MIN}",
        "OR total(exchanges * (at IN (SELECT value FROM json_each(:off_hours)))) > 0",
        "ORDER BY max(exchanges) DESC",
    )
)
_LINE_FILTER = "AND line IN (SELECT value FROM json_each(?))"
_FROM_HOURS = " ".join((f"FROM counts WHERE span = {HOURS} AND at BETWEEN ? AND ?", _LINE_FILTER))
_SELECT_HOURLY_USAGE = " ".join(("SELECT line, at,", ", ".join(COUNTER_NAMES), _FROM_HOURS))
_SELECT_HOURLY_EXCHANGES = " ".join(("SELECT line, at, exchanges", _FROM_HOURS))
_SELECT_BASELINE = " ".join(
    ("SELECT line,", _SUMS)
    + (f"FROM counts WHERE span = {DAYS} AND at >= ? AND at < ?",)
    + (_LINE_FILTER, "GROUP BY line")
)
_SELECT_LINE = (
    "SELECT grant_id, consumer, provider, dataset, "
    "(SELECT min(first_ms) FROM purposes WHERE purposes.line = lines.line) "
    "FROM lines WHERE line = ?"
)

log = structlog.get_logger("concordat")

Result = TypeVar("Result")


@dataclass(frozen=True, slots=True)
class LastCounted:
    """The height and timestamp of the last block included in the statistics."""

    height: int
    time_ms: int


class UsageStatsReader:
    """Queries the usage statistics. Thread-safe. Each query blocks for a few milliseconds.

    Queries raise `StatsNotReady` until the database exists. Times are Unix milliseconds. A period
    `[since_ms, until_ms)` is rounded outwards to whole minutes if it lies within the last two days,
    and to whole local days otherwise. `provider` and `consumer` are optional filters.
    """

    def __init__(self, path: Path) -> None:
        """Read from the database at `path`, which must be absolute."""
        self._path = path

    def last_counted(self) -> LastCounted:
        """Return the last counted block, which lags the newest certified one by about a second."""
        with self._read_transaction() as db:
            return LastCounted(*db.execute("SELECT height, time_ms FROM progress").fetchone())

    def summary(
        self,
        since_ms: int,
        until_ms: int,
        *,
        provider: str | None = None,
        consumer: str | None = None,
    ) -> tuple[GrantUsage, ...]:
        """Return the usage and purposes per grant in a period, most used first.

        The result has at most `ROWS_MAX` rows, and omits grants without any activity.
        """
        filters = {"provider": provider, "consumer": consumer}
        with self._read_transaction() as db:
            parameters = filters | _period_parameters(db, since_ms, until_ms)
            rows = db.execute(_SELECT_SUMMARY, {**parameters, "limit": ROWS_MAX}).fetchall()
            lines = json.dumps([row[0] for row in rows])
            codes: dict[int, dict[str, int]] = {}
            for line, code, number in db.execute(_SELECT_CODES, {**parameters, "lines": lines}):
                codes.setdefault(line, {})[code] = number
            usages = [
                GrantUsage(
                    GrantNames(*row[1:5]),
                    _query_purposes(db, row[0], since_ms, until_ms),
                    Usage(*row[5:]),
                    codes.get(row[0], {}),
                )
                for row in rows
            ]
        usages.sort(key=_most_used_first)
        return tuple(usages)

    def changes(self, before: tuple[int, int], after: tuple[int, int]) -> tuple[UsageChange, ...]:
        """Compare each grant's usage in two periods, largest change first.

        If either period reaches `ROWS_MAX` rows, only grants present in both are compared, so that
        truncation does not look like usage starting or stopping.

        Args:
            before: The earlier period, as `(since_ms, until_ms)`.
            after: The later period.
        """
        earlier, later = (
            {usage.grant: usage.counts for usage in self.summary(*period)}
            for period in (before, after)
        )
        is_truncated = ROWS_MAX in (len(earlier), len(later))
        changes = [
            UsageChange(grant, earlier.get(grant, NO_USAGE), later.get(grant, NO_USAGE))
            for grant in (
                earlier.keys() & later.keys() if is_truncated else earlier.keys() | later.keys()
            )
        ]
        changes.sort(
            key=lambda change: (
                -abs(change.after.exchanges - change.before.exchanges),
                change.grant,
            )
        )
        return tuple(changes)

    def timeseries(
        self,
        since_ms: int,
        until_ms: int,
        *,
        provider: str | None = None,
        consumer: str | None = None,
    ) -> tuple[UsageBucket, ...]:
        """Return the counts per minute or per day in order, omitting those without activity."""
        filters = {"provider": provider, "consumer": consumer}
        with self._read_transaction() as db:
            parameters = filters | _period_parameters(db, since_ms, until_ms)
            (offset_ms,) = db.execute("SELECT utc_offset_ms FROM progress").fetchone()
            rows = db.execute(_SELECT_TIMESERIES, parameters).fetchall()
        length_ms, shift_ms = (
            (MINUTE_MS, 0) if parameters["span"] == MINUTES else (DAY_MS, offset_ms)
        )
        return tuple(UsageBucket(at * length_ms - shift_ms, Usage(*counts)) for at, *counts in rows)

    def grants(self, since_ms: int, until_ms: int) -> tuple[ServiceUsage, ...]:
        """Return the grants that were valid or used in a period, with their usage.

        The result has at most `ROWS_MAX` rows, divided fairly among consumers.
        """
        with self._read_transaction() as db:
            parameters = _period_parameters(db, since_ms, until_ms)
            times = {"since_ms": since_ms, "until_ms": until_ms, "limit": ROWS_MAX}
            return tuple(
                ServiceUsage(GrantNames(*row[:4]), row[4], Usage(*row[5:]))
                for row in db.execute(_SELECT_GRANTS, {**parameters, **times})
            )

    def fields_read(self, since_ms: int, until_ms: int) -> dict[str, set[str]]:
        """Return, by dataset, the fields of all grants that were used in a period."""
        by_dataset: dict[str, set[str]] = {}
        with self._read_transaction() as db:
            for dataset, fields in db.execute(_SELECT_FIELDS, (until_ms, since_ms)):
                by_dataset.setdefault(dataset, set()).update(fields.split(","))
        return by_dataset

    def refused_grants(self, since_ms: int, until_ms: int, *, limit: int) -> tuple[str, ...]:
        """Return the ids of the grants refused in a period.

        The limit is divided fairly among consumers, each with its newest refusals first.
        """
        with self._read_transaction() as db:
            return tuple(row[0] for row in db.execute(_SELECT_REFUSED, (since_ms, until_ms, limit)))

    def alert_candidates(
        self, day: int, *, off_hours: Sequence[int], own_department: str
    ) -> tuple[GrantActivity, ...]:
        """Return the grants that might trigger an alert on a day, with their past weeks' usage.

        Args:
            day: A local day number since 1970, at most a week ago.
            off_hours: The hours of that day that are outside office hours.
            own_department: A provider whose used grants are all included.
        """
        with self._read_transaction() as db:
            first, last = day * DAY_HOURS, day * DAY_HOURS + DAY_HOURS - 1
            parameters = {
                "first": first,
                "last": last,
                "own_department": own_department,
                "off_hours": json.dumps(off_hours),
            }
            matches = db.execute(_SELECT_ALERT_CANDIDATES, parameters)
            lines = json.dumps(
                [
                    line
                    for line, _ in select_fairly(
                        matches, ALERT_CANDIDATES_MAX, owner_of=itemgetter(1)
                    )
                ]
            )
            hours: dict[int, dict[int, Usage]] = {}
            for line, at, *counts in db.execute(_SELECT_HOURLY_USAGE, (first, last, lines)):
                hours.setdefault(line, {})[at] = Usage(*counts)
            past_exchanges: dict[int, dict[int, int]] = {line: {} for line in hours}
            for hours_ago in range(WEEK_HOURS, (BASELINE_WEEKS + 1) * WEEK_HOURS, WEEK_HOURS):
                period = (first - hours_ago - 1, last - hours_ago + 1, lines)
                for line, at, exchanges in db.execute(_SELECT_HOURLY_EXCHANGES, period):
                    past_exchanges[line][at] = exchanges
            rows = db.execute(_SELECT_BASELINE, (day - 7 * BASELINE_WEEKS, day, lines))
            baselines = {line: Usage(*counts) for line, *counts in rows}
            candidates = []
            for line, usage_by_hour in hours.items():
                *names, first_ms = db.execute(_SELECT_LINE, (line,)).fetchone()
                baseline = baselines.get(line, NO_USAGE)
                candidates.append(
                    GrantActivity(
                        GrantNames(*names), usage_by_hour, past_exchanges[line], baseline, first_ms
                    )
                )
        return tuple(candidates)

    @contextmanager
    def _read_transaction(self) -> Iterator[sqlite3.Connection]:
        try:
            with closing(sqlite3.connect(f"{self._path.as_uri()}?mode=ro", uri=True)) as db:
                db.execute("BEGIN")
                yield db
        except sqlite3.DatabaseError as error:
            raise StatsNotReady(f"the usage statistics are not available yet: {error}") from None


class ThrottledCache(Generic[Result]):
    """Caches a slow result, and limits the share of time spent recomputing it.

    After each computation, the result is reused for `IDLE_RATIO` times as long as it took.
    """

    def __init__(self) -> None:
        self._lock = Lock()
        self._cached: tuple[Result] | None = None  # in a tuple, because a result may be None
        self._fresh_until_s = 0.0

    def get(self, compute: Callable[[], Result]) -> Result:
        """Return the cached value, recomputing it if it is stale. Errors of `compute` propagate.

        While one thread recomputes, the others get the stale value, or block if there is none.
        """
        is_first = self._cached is None
        if self._lock.acquire(blocking=is_first):
            try:
                started_s = time.monotonic()
                if self._cached is None or started_s >= self._fresh_until_s:
                    self._cached = (compute(),)
                    now_s = time.monotonic()
                    self._fresh_until_s = now_s + IDLE_RATIO * (now_s - started_s)
            finally:
                self._lock.release()
        assert self._cached is not None, "without a cached value, the caller waits for the lock"
        return self._cached[0]


class UsageStats(UsageStatsReader):
    """The usage statistics of a running node: keeps them up to date, and answers queries."""

    def __init__(self, node: Node) -> None:
        super().__init__(node.store.path / DATABASE_FILE)
        self._node = node
        self._writer: UsageStatsWriter | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._requested = asyncio.Event()
        self._ready = Event()

    async def run(self) -> None:
        """Count certified blocks until the node stops. Without a database, first await a query."""
        events = self._node.events
        if self._path.exists():
            self._ready.set()
        else:
            self._loop = asyncio.get_running_loop()
            await self._requested.wait()
        try:
            height = 0
            while not events.stopping:
                started_s = time.monotonic()
                height, is_behind = await in_thread(self._step)
                if is_behind:
                    await asyncio.sleep(IDLE_RATIO * (time.monotonic() - started_s))
                    continue
                self._ready.set()
                await asyncio.sleep(STEP_INTERVAL_S)
                # With certified=True, this node would certify each block immediately.
                async with aclosing(events.heights(height, certified=False)) as heights:
                    await anext(heights, None)
        finally:
            if self._writer is not None:
                self._writer.close()
                self._writer = None

    @contextmanager
    def _read_transaction(self) -> Iterator[sqlite3.Connection]:
        """Open the database. The first query triggers counting, and waits briefly for it."""
        if self._loop is not None and not self._ready.is_set():
            self._loop.call_soon_threadsafe(self._requested.set)
            self._ready.wait(FIRST_QUERY_WAIT_S)
            self._ready.set()  # a long ledger takes minutes, so later queries do not wait
        with super()._read_transaction() as db:
            yield db

    def _step(self) -> tuple[int, bool]:
        """Count some blocks. Return the last counted height, and whether more are pending."""
        node = self._node
        try:
            if self._writer is None:
                offset_ms = get_working_days(node.view()).offset_ms
                self._writer = UsageStatsWriter(self._path, node.ledger_id, offset_ms)
            return self._writer.count(node.store, node.events.certified_height)
        except sqlite3.DatabaseError as error:
            if self._writer is not None:
                self._writer.close()
                self._writer = None
            if not _is_corruption(error):
                raise Unavailable(
                    f"{self._path}: {error}", remedy=remedy_for_message(str(error))
                ) from None
            log.warning("the usage statistics are corrupt and will be rebuilt", why=str(error))
            remove_database(self._path)
            return 0, True


class UsageStatsWriter:
    """Writes the usage statistics database. Not thread-safe."""

    def __init__(self, path: Path, ledger_id: bytes, offset_ms: int) -> None:
        """Open the database, or recreate it if it is unusable. Raises `sqlite3.DatabaseError`.

        Args:
            offset_ms: The offset of local time from UTC.
        """
        db = _open_existing(path, ledger_id, offset_ms)
        if db is None:
            remove_database(path)
            db = _connect(path)
            db.executescript(f"BEGIN; {_SCHEMA} PRAGMA user_version = {SCHEMA_VERSION};")
            db.execute("INSERT INTO progress VALUES (0, 0, 0, ?, ?)", (ledger_id, offset_ms))
            db.execute("COMMIT")
        self._db = db
        self._offset_ms = offset_ms
        self._line_ids: LRUCache[GrantNames, int] = LRUCache(CACHE_ENTRIES_MAX)
        self._grants: LRUCache[bytes, GrantNames] = LRUCache(CACHE_ENTRIES_MAX)
        self._fields: LRUCache[tuple[bytes, int], tuple[str, ...]] = LRUCache(CACHE_ENTRIES_MAX)
        self._codes: dict[str, set[str]] = {}
        for provider, code in db.execute(
            "SELECT DISTINCT provider, code FROM codes JOIN lines USING (line)"
        ):
            self._codes.setdefault(provider, set()).add(code)

    def close(self) -> None:
        """Close the database."""
        self._db.close()

    def count(self, store: LedgerStore, certified_height: int) -> tuple[int, bool]:
        """Count one step's worth of blocks, up to a certified height, in one transaction.

        Counting pauses at leaves that the store does not have yet.

        Returns:
            The last counted height, and whether more blocks can be counted immediately.
        """
        height, first = self._db.execute("SELECT height, next_leaf FROM progress").fetchone()
        last = find_header(store.get, certified_height) if certified_height > height else None
        if last is None:
            return height, False
        snapshot = store.snapshot()
        try:
            newest_ms = parse_block_header(read_leaf(snapshot.get, last)).time_ms
            counter = UsageCounter(*_create_lookups(snapshot, self._grants, self._fields))
            last_header = _count_blocks(snapshot, counter, first, last)
            counted = counter.drain()
            changed = [
                _grant_row(StateView(snapshot), grant_id) for grant_id in sorted(counted.grants)
            ]
        finally:
            snapshot.close()
        if last_header is None:
            return height, False
        with self._db:
            self._db.execute("BEGIN")
            self._store_counts(counted, newest_ms // MINUTE_MS)
            self._db.executemany(_PUT_GRANT, filter(None, changed))
            self._db.execute(
                "UPDATE progress SET height = ?, next_leaf = ?, time_ms = ?",
                (
                    last_header.height,
                    last_header.tree_size + last_header.record_count + 1,
                    last_header.time_ms,
                ),
            )
        return last_header.height, last_header.height < certified_height

    def _store_counts(self, counted: PendingCounts, newest_minute: int) -> None:
        """Add counts to the tables, and delete those that are past their retention."""
        totals: dict[tuple[int, int, int], Usage] = {}
        codes: dict[tuple[int, int, int, str], int] = {}
        for (minute, grant), usage in counted.usage.items():
            for span, at in self._buckets(minute, newest_minute):
                key = (span, at, self._get_line_id(grant))
                totals[key] = totals.get(key, NO_USAGE).plus(usage)
        for (minute, grant, reported), number in counted.codes.items():
            code = self._bounded_code(grant.provider, reported)
            for span, at in self._buckets(minute, newest_minute):
                code_key = (span, at, self._get_line_id(grant), code)
                codes[code_key] = codes.get(code_key, 0) + number
        self._db.executemany(
            _ADD_COUNTS,
            [
                (*at, *(min(count, COUNT_MAX) for count in usage.values()))
                for at, usage in totals.items()
            ],
        )
        self._db.executemany(
            _ADD_CODE, [(*at, min(number, COUNT_MAX)) for at, number in codes.items()]
        )
        self._db.executemany(
            "INSERT INTO purposes VALUES (?, ?, ?, ?, ?, ?, ?) "
            "ON CONFLICT DO UPDATE SET last_ms = excluded.last_ms",
            [
                (self._get_line_id(grant), *reported, *times)
                for (grant, *reported), times in counted.purposes.items()
            ],
        )
        oldest = {
            MINUTES: newest_minute - MINUTELY_RETENTION_MINUTES,
            HOURS: self._hour(newest_minute - HOURLY_RETENTION_MINUTES),
        }
        for span, at in oldest.items():
            self._db.execute("DELETE FROM counts WHERE span = ? AND at < ?", (span, at))
            self._db.execute("DELETE FROM codes WHERE span = ? AND at < ?", (span, at))

    def _buckets(self, minute: int, newest_minute: int) -> list[tuple[int, int]]:
        """Return the `(span, at)` buckets that contain a minute and are still retained."""
        spans = [(DAYS, day_of(minute, self._offset_ms))]
        if minute >= newest_minute - HOURLY_RETENTION_MINUTES:
            spans.append((HOURS, self._hour(minute)))
        if minute >= newest_minute - MINUTELY_RETENTION_MINUTES:
            spans.append((MINUTES, minute))
        return spans

    def _hour(self, minute: int) -> int:
        return (minute * MINUTE_MS + self._offset_ms) // HOUR_MS

    def _bounded_code(self, provider: str, code: str) -> str:
        """Return the code under which a denial is counted, within the provider's `CODES_MAX`."""
        seen = self._codes.setdefault(provider, set())
        if code not in seen and len(seen) >= CODES_MAX:
            return OTHER_CODE
        seen.add(code)
        return code

    def _get_line_id(self, grant: GrantNames) -> int:
        """Return a grant's id in the `lines` table, inserting a row if needed."""
        line_id = self._line_ids.get(grant)
        if line_id is None:
            self._db.execute(
                "INSERT INTO lines (grant_id, consumer, provider, dataset) VALUES (?, ?, ?, ?) "
                "ON CONFLICT DO NOTHING",
                grant,
            )
            (line_id,) = self._db.execute(
                "SELECT line FROM lines WHERE grant_id = ? AND provider = ?",
                (grant.grant_id, grant.provider),
            ).fetchone()
            self._line_ids[grant] = line_id
        return line_id


def remove_database(path: Path) -> None:
    """Delete the database and SQLite's auxiliary files."""
    for suffix in ("", "-wal", "-shm"):
        Path(f"{path}{suffix}").unlink(missing_ok=True)


def _connect(path: Path) -> sqlite3.Connection:
    """Open the database. A power loss may drop the newest steps, which are then counted again."""
    db = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    try:
        path.chmod(0o600)
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("PRAGMA synchronous = NORMAL")
    except BaseException:
        db.close()
        raise
    return db


def _open_existing(path: Path, ledger_id: bytes, offset_ms: int) -> sqlite3.Connection | None:
    """Open an existing database, or return None if it has to be rebuilt."""
    db = None
    try:
        db = _connect(path)
        is_intact = db.execute("PRAGMA quick_check(1)").fetchone() == ("ok",)
        if is_intact and db.execute("PRAGMA user_version").fetchone() == (SCHEMA_VERSION,):
            built_for = db.execute("SELECT ledger, utc_offset_ms FROM progress").fetchone()
            if built_for == (ledger_id, offset_ms):
                return db
    except sqlite3.DatabaseError as error:
        if not _is_corruption(error):
            raise
    if db is not None:
        db.close()
    return None


def _is_corruption(error: sqlite3.DatabaseError) -> bool:
    return error.sqlite_errorcode & 0xFF in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def _most_used_first(usage: GrantUsage) -> tuple[int, int, GrantNames]:
    return -usage.counts.exchanges, -usage.counts.denied - usage.counts.failed, usage.grant


def _grant_row(view: StateView, grant_id: bytes) -> tuple[str | int, ...] | None:
    """Return a grant's row for the `grants` table, or None if there is no such grant."""
    grant = get_grant(view, grant_id)
    if grant is None:
        return None
    request = grant.request
    return (
        grant_id.hex(),
        grant.consumer,
        request.provider,
        f"{request.provider}/{request.dataset}",
        request.description or request.purpose,
        grant.status,
        request.valid_from_ms,
        request.valid_until_ms,
        grant.requested.time_ms,
        grant.decided.time_ms,
    )


def _fields_at_version(view: StateView, grant: Grant, version: int) -> tuple[str, ...]:
    """Return the fields of an earlier version of a grant, by replaying its records."""
    tracker, list_key = GrantTracker(), hash_key(grant_events_list(grant.grant_id))
    for number in range(grant.events.count):
        item = view.reader.get(list_item_key(list_key, number=number))
        location = None if item is None else find_record(view.reader.get, item[:32])
        if location is not None:
            tracker.apply(parse_leaf(read_leaf(view.reader.get, location.leaf_index)))
    grant_version = tracker.get_version(grant.grant_id, version)
    return () if grant_version is None else grant_version.fields


def _create_lookups(
    reader: StoreReader,
    grant_cache: LRUCache[bytes, GrantNames],
    fields_cache: LRUCache[tuple[bytes, int], tuple[str, ...]],
) -> tuple[
    Callable[[bytes], GrantNames | None],
    Callable[[bytes], int | None],
    Callable[[bytes, int], tuple[str, ...]],
]:
    """Return the functions with which a `UsageCounter` looks up grants, record times and fields."""
    view = StateView(reader)

    def names_of(grant_id: bytes) -> GrantNames | None:
        names = grant_cache.get(grant_id)
        if names is None and (grant := get_grant(view, grant_id)) is not None:
            request = grant.request
            dataset = f"{request.provider}/{request.dataset}"
            names = GrantNames(grant_id.hex(), grant.consumer, request.provider, dataset)
            grant_cache[grant_id] = names
        return names

    def time_of(record_id: bytes) -> int | None:
        location = find_record(reader.get, record_id)
        header = None if location is None else find_header(reader.get, location.height)
        return None if header is None else parse_block_header(read_leaf(reader.get, header)).time_ms

    def fields_of(grant_id: bytes, version: int) -> tuple[str, ...]:
        fields = fields_cache.get((grant_id, version))
        if fields is None:
            grant = get_grant(view, grant_id)
            assert grant is not None, "the contracts accept no receipt without a grant"
            is_newest = grant.version == version
            fields = grant.request.fields if is_newest else _fields_at_version(view, grant, version)
            fields_cache[grant_id, version] = fields
        return fields

    return names_of, time_of, fields_of


_COUNTED_KINDS = tuple(map(str.encode, COUNTED_KINDS))
"""Byte patterns that preselect the records to count. `UsageCounter` ignores false positives."""


def _count_blocks(
    reader: StoreReader, counter: UsageCounter, first_leaf: int, last_leaf: int
) -> BlockHeader | None:
    """Count the blocks from leaf `first` up to the header at leaf `last`, or to the step limit.

    Returns the header of the last counted block, or None if the store lacks the next block.
    """
    last_header = None
    records: list[Record] = []
    leaves = reader.scan(leaf_key(LeafIndex(first_leaf)), leaf_key(LeafIndex(last_leaf + 1)))
    for index, (key, data) in enumerate(leaves, start=first_leaf):
        if read_number(key[1:]) != index:
            break
        leaf = reread_leaf(data)
        if not isinstance(leaf, BlockHeader):
            if any(kind in data for kind in _COUNTED_KINDS):  # avoids decoding most other records
                attached = reader.get(attached_key(LeafIndex(index)))
                record = record_of_leaf(leaf, data)
                records.append(record if attached is None else with_attachment(record, attached))
            continue
        for record in records:
            counter.count_record(leaf, record)
        records, last_header = [], leaf
        if index - first_leaf >= STEP_LEAVES:
            break
    return last_header


def _period_parameters(db: sqlite3.Connection, since_ms: int, until_ms: int) -> dict[str, int]:
    """Return the `span`, `first` and exclusive `stop` query parameters for a period.

    An empty period covers the minute or day in which it starts.
    """
    time_ms, offset_ms = db.execute("SELECT time_ms, utc_offset_ms FROM progress").fetchone()
    first, last = (bound_ms // MINUTE_MS for bound_ms in (since_ms, max(since_ms, until_ms - 1)))
    if first >= time_ms // MINUTE_MS - MINUTELY_RETENTION_MINUTES:
        return {"span": MINUTES, "first": first, "stop": last + 1}
    first, last = day_of(first, offset_ms), day_of(last, offset_ms)
    return {"span": DAYS, "first": first, "stop": last + 1}


def _query_purposes(
    db: sqlite3.Connection, line: int, since_ms: int, until_ms: int
) -> tuple[Purpose, ...]:
    """Return the purposes of a grant's receipts in a period, or else the latest earlier one."""
    purposes = [
        Purpose(*row)
        for row in db.execute(
            "SELECT version, purpose, legal_basis, fields, first_ms, last_ms FROM purposes "
            "WHERE line = ? AND first_ms < ? ORDER BY version",
            (line, until_ms),
        )
    ]
    return tuple(purpose for purpose in purposes if purpose.last_ms >= since_ms) or tuple(
        purposes[-1:]
    )
