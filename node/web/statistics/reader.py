"""Queries of the usage statistics, whose tables `node.web.statistics.database` describes.

Two SQLite idioms recur:

- A list is bound as one JSON parameter, and read with `json_each`.
- `a CROSS JOIN b` is an inner join that SQLite does not reorder: it loops over `a` and looks up the
  rows of `b` by key. This keeps it from scanning the tables that grow with the ledger.

No result is truncated, because callers filter and count it. Its size grows with the number of
grants in use, not with the number of requests.
"""

# ruff: noqa: S608 (only column lists and two constant CTEs are interpolated into SQL)

import json
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal, NamedTuple

from starlette.requests import ClientDisconnect

from common.statistics.anomalies import GrantActivity
from common.statistics.metrics import TOTAL_NAMES, Totals
from common.statistics.request_counter import UNKNOWN_APPLICATION
from common.statistics.usage_stats import (
    GrantExports,
    GrantNames,
    GrantUsage,
    Purpose,
    Usage,
    UsageBucket,
)
from contracts.calendars import DAY_MS
from node.errors import StatsNotReady
from node.system.disconnects import has_client_disconnected
from node.web.statistics.activity import ActivityQuery, query_last_activity
from node.web.statistics.alert_candidates import query_alert_candidates
from node.web.statistics.buckets import BucketCalendar, Buckets
from node.web.statistics.database import (
    ANY,
    COUNTER_SUMS,
    DAYS,
    HOURS,
    MINUTES,
    ROLLUPS,
    SPAN_MS,
    TOTAL_SUMS,
    cover_period,
)

APPLICATIONS_MAX = 100
"""Applications that a breakdown names for one grant. The less used ones are summed as unnamed.

A grant has far fewer, but its provider writes the receipts, and could invent any number of names.
"""

DISCONNECT_CHECK_STEPS = 500_000
"""SQLite instructions between two checks whether the client still waits: some tens of ms."""

Dimension = Literal["consumer", "provider", "application", "dataset", "purpose", "grant_id"]
"""What totals can be grouped by."""

_RANGES = """
    SELECT json_extract(value, '$[0]') AS span, json_extract(value, '$[1]') AS first,
        json_extract(value, '$[2]') AS stop
    FROM json_each(:ranges)"""
"""The few ranges of buckets, rollups included, that cover a period. See `_encode_ranges`."""

_SELECTED_GRANTS = """
    SELECT *, iif(instr(applications, ','), '', applications) AS sole_application
    FROM grants
    WHERE (:consumer IS NULL OR consumer = :consumer)
        AND (:provider IS NULL OR provider = :provider)
        AND (:dataset IS NULL OR dataset = :dataset)
        AND (:party IS NULL OR :party IN (consumer, provider))
        AND (:scope = '[]' OR dataset IN (SELECT value FROM json_each(:scope)))"""
"""The grants that match a `Selection`, apart from its application. See `_bind_selection`.

Requests of an unknown application are attributed to `sole_application`.
"""


@dataclass(frozen=True, slots=True)
class LastCounted:
    """The height and timestamp of the last block included in the statistics."""

    height: int
    time_ms: int


@dataclass(frozen=True, slots=True)
class Selection:
    """A filter on requests. None matches everything.

    Attributes:
        application: The name of an application of `consumer`. A denial names no application, so it
            is attributed to one only if its grant has no other.
        dataset: "publisher/name".
        party: A department that is either the consumer or the provider.
    """

    consumer: str | None = None
    provider: str | None = None
    application: str | None = None
    dataset: str | None = None
    party: str | None = None


class FailingService(NamedTuple):
    """A dataset or service that cannot be used at present.

    Attributes:
        dataset: "publisher/name".
        since_ms: Block time of the first failure since a request was served, or None.
        code: The latest error code. `provider-unavailable` if no node of the provider is reachable.
        applications: The applications that have a grant for it, as "department/name", sorted.
    """

    dataset: str
    since_ms: int | None
    code: str
    applications: tuple[str, ...]


class UsageStatsReader:
    """Queries the usage statistics. Blocking and thread-safe.

    Queries raise `StatsNotReady` until the database exists. Times are Unix milliseconds. A period
    `[since_ms, until_ms)` is rounded outwards to whole minutes if it lies within the last two days,
    and to whole local days otherwise. `provider` and `consumer` are optional filters.

    A query for an HTTP client that has disconnected stops with `ClientDisconnect`.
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

        Grants without any activity are omitted.
        """
        sql = f"""
            WITH ranges AS ({_RANGES})
            SELECT line, grant_id, consumer, provider, dataset, {COUNTER_SUMS}
            FROM ranges CROSS JOIN counts USING (span) CROSS JOIN lines USING (line)
            WHERE at >= ranges.first AND at < ranges.stop
                AND :provider IN (:any, provider) AND :consumer IN (:any, consumer)
                AND grant_id NOT IN (SELECT grant_id FROM grants WHERE is_my_data)
            GROUP BY line"""
        with self._read_transaction() as db:
            bucket_calendar = _query_bucket_calendar(db)
            ranges = _encode_ranges(
                bucket_calendar, bucket_calendar.round_outwards(since_ms, until_ms)
            )
            parameters = _bind_parties(provider, consumer) | {"ranges": ranges}
            rows = db.execute(sql, parameters).fetchall()
            codes = _query_codes(db, [line for line, *_ in rows], ranges)
            usages = [
                GrantUsage(
                    GrantNames(grant_id, consumer, provider, dataset),
                    _query_purposes(db, line, since_ms, until_ms),
                    Usage(*counts),
                    codes[line],
                )
                for line, grant_id, consumer, provider, dataset, *counts in rows
            ]
        return tuple(sorted(usages, key=_most_used_first))

    def timeseries(
        self,
        since_ms: int,
        until_ms: int,
        *,
        provider: str | None = None,
        consumer: str | None = None,
    ) -> tuple[UsageBucket, ...]:
        """Return the counts per minute or per day in order, omitting those without activity."""
        minutely_sql = f"""
            SELECT at, {COUNTER_SUMS} FROM counts JOIN lines USING (line)
            WHERE span = :span AND at >= :first AND at < :stop
                AND :provider IN (:any, provider) AND :consumer IN (:any, consumer)
                AND grant_id NOT IN (SELECT grant_id FROM grants WHERE is_my_data)
            GROUP BY at ORDER BY at"""
        daily_sql = f"""
            SELECT at, {COUNTER_SUMS} FROM daily_counts
            WHERE provider = :provider AND consumer = :consumer AND at >= :first AND at < :stop
            GROUP BY at ORDER BY at"""
        with self._read_transaction() as db:
            bucket_calendar = _query_bucket_calendar(db)
            buckets = bucket_calendar.round_outwards(since_ms, until_ms)
            sql = minutely_sql if buckets.span == MINUTES else daily_sql
            rows = db.execute(sql, _bind_parties(provider, consumer) | asdict(buckets))
            return tuple(
                UsageBucket(bucket_calendar.to_start_ms(buckets.span, at), Usage(*counts))
                for at, *counts in rows
            )

    def lifetime_usage(self, grant_ids: Sequence[str]) -> dict[str, Usage]:
        """Return the usage of grants over all time, by id. Unused ones are omitted."""
        sql = f"""
            SELECT grant_id, {COUNTER_SUMS} FROM lines CROSS JOIN counts USING (line)
            WHERE grant_id IN (SELECT value FROM json_each(:grant_ids))
                AND span = :span AND at IN (SELECT value FROM json_each(:buckets))
            GROUP BY grant_id"""
        span = ROLLUPS[-1]
        with self._read_transaction() as db:
            calendar = _query_bucket_calendar(db)
            buckets = list(range(calendar.to_bucket(span, calendar.now_ms) + 1))
            parameters = {"grant_ids": json.dumps(grant_ids), "buckets": json.dumps(buckets)}
            rows = db.execute(sql, parameters | {"span": span})
            return {grant_id: Usage(*counts) for grant_id, *counts in rows}

    def newest_grants(self, after: str, *, limit: int) -> list[str]:
        """Return ids of grants of any status, newest first, after the id `after` if it is known."""
        # 1e19 is later than any timestamp, so an unknown id starts at the newest grant.
        sql = """
            SELECT grant_id FROM grants
            WHERE (requested_ms, grant_id) < (
                coalesce((SELECT requested_ms FROM grants WHERE grant_id = :after), 1e19), :after)
            ORDER BY requested_ms DESC, grant_id DESC LIMIT :limit"""
        with self._read_transaction() as db:
            return [grant_id for (grant_id,) in db.execute(sql, {"after": after, "limit": limit})]

    def newest_decisions(self, leaves: range, *, limit: int) -> tuple[list[int], int]:
        """Return the leaf indexes of decisions, newest first, and the number of indexed leaves."""
        sql = """
            SELECT leaf_index FROM decisions WHERE leaf_index >= ? AND leaf_index < ?
            ORDER BY leaf_index DESC LIMIT ?"""
        with self._read_transaction() as db:
            (indexed_count,) = db.execute("SELECT next_leaf FROM progress").fetchone()
            rows = db.execute(sql, (leaves.start, leaves.stop, limit))
            return [index for (index,) in rows], indexed_count

    def exports(self, since_ms: int, until_ms: int) -> list[GrantExports]:
        """Return a period's exports per grant, latest first."""
        sql = """
            SELECT max(time_ms) AS last_ms, grant_id, sum(exports), CAST(total(rows) AS INTEGER)
            FROM exports JOIN grants USING (grant_id)
            WHERE time_ms >= ? AND time_ms < ?
            GROUP BY grant_id"""
        with self._read_transaction() as db:
            rows = db.execute(sql, (since_ms, until_ms))
            return sorted(map(GrantExports._make, rows), reverse=True)

    def totals(
        self,
        selection: Selection,
        scope: Sequence[str],
        since_ms: int,
        until_ms: int,
        *,
        by: Sequence[Dimension] = (),
    ) -> dict[tuple[str, ...], Totals]:
        """Return the totals of a period, by group.

        The bounds are rounded down to the finest resolution that is still retained, so adjacent
        periods do not overlap.

        Args:
            scope: The datasets to which the result is limited, or empty for all.
        """
        return self.breakdowns(selection, scope, since_ms, until_ms, groupings=[by])[0]

    def breakdowns(
        self,
        selection: Selection,
        scope: Sequence[str],
        since_ms: int,
        until_ms: int,
        *,
        groupings: Sequence[Sequence[Dimension]],
    ) -> list[dict[tuple[str, ...], Totals]]:
        """Return the result of `totals` for each grouping, reading the period only once."""
        # Requests are collected in one temporary table, which each grouping sums.
        requests_sql = f"""
            CREATE TEMP TABLE grant_totals AS
            WITH ranges AS ({_RANGES}),
                selected_grants AS ({_SELECTED_GRANTS}),
                sums AS (
                    SELECT grant_id, nullif(application, :unknown) AS named, {TOTAL_SUMS}
                    FROM ranges CROSS JOIN requests USING (span)
                    WHERE at >= ranges.first AND at < ranges.stop
                    GROUP BY grant_id, application)
            SELECT sums.*, consumer, provider, dataset, purpose,
                consumer || '/' || iif(
                    row_number() OVER (PARTITION BY grant_id ORDER BY served DESC, named)
                        <= :applications_max,
                    coalesce(named, sole_application), '') AS application
            FROM sums CROSS JOIN selected_grants USING (grant_id)
            WHERE :application IS NULL OR :application = coalesce(named, sole_application)"""
        parameters = _bind_selection(selection, scope) | {"applications_max": APPLICATIONS_MAX}
        with self._read_transaction() as db:
            bucket_calendar = _query_bucket_calendar(db)
            buckets = bucket_calendar.round_down(since_ms, until_ms, span_ms_max=DAY_MS)
            db.execute(
                requests_sql, parameters | {"ranges": _encode_ranges(bucket_calendar, buckets)}
            )
            return [_group_grant_totals(db, dimensions) for dimensions in groupings]

    def series(
        self,
        selection: Selection,
        scope: Sequence[str],
        since_ms: int,
        until_ms: int,
        *,
        step_ms: int,
    ) -> tuple[int, dict[int, Totals]]:
        """Return the step in milliseconds, and the totals of each interval by its start, in order.

        The step is longer than `step_ms` if the period is no longer retained at that resolution.
        """
        with self._read_transaction() as db:
            bucket_calendar = _query_bucket_calendar(db)
            buckets = bucket_calendar.round_down(since_ms, until_ms, span_ms_max=step_ms)
            buckets_per_step = max(1, step_ms // SPAN_MS[buckets.span])
            step_ms = buckets_per_step * SPAN_MS[buckets.span]
            requests = _query_requests_per_bucket(db, selection, scope, buckets)

        starts = range(buckets.first, buckets.stop, buckets_per_step)
        rows_by_interval: list[list[Sequence[float]]] = [[] for _ in starts]
        for at, sums in requests.items():
            rows_by_interval[(at - buckets.first) // buckets_per_step].append(sums)
        totals = [_parse_totals(map(sum, zip(*rows, strict=True))) for rows in rows_by_interval]
        starts_ms = [bucket_calendar.to_start_ms(buckets.span, at) for at in starts]
        return step_ms, dict(zip(starts_ms, totals, strict=True))

    def find_first_request(self, since_ms: int) -> int | None:
        """Return the time of the first request on or after the day of `since_ms`, or None.

        It is rounded down to the finest resolution that is still retained.
        """
        sql = "SELECT min(at) FROM requests WHERE span = ? AND at >= ?"
        with self._read_transaction() as db:
            bucket_calendar = _query_bucket_calendar(db)
            first_ms = since_ms
            for span in (DAYS, HOURS, MINUTES):
                if not bucket_calendar.is_retained(span, first_ms):
                    break
                (at,) = db.execute(
                    sql, (span, bucket_calendar.to_bucket(span, first_ms))
                ).fetchone()
                if at is None:
                    return None
                first_ms = bucket_calendar.to_start_ms(span, at)
        return first_ms

    def round_period(self, since_ms: int, until_ms: int) -> tuple[int, int]:
        """Return the start and the end of the time that `totals` covers for a period."""
        with self._read_transaction() as db:
            bucket_calendar = _query_bucket_calendar(db)
        buckets = bucket_calendar.round_down(since_ms, until_ms, span_ms_max=DAY_MS)
        return (
            bucket_calendar.to_start_ms(buckets.span, buckets.first),
            bucket_calendar.to_start_ms(buckets.span, buckets.stop),
        )

    def find_last_activity(self, query: ActivityQuery, times_ms: range, *, now_ms: int) -> range:
        """Return the last part of a period that may have some activity, or an empty range.

        That is the time which is not counted yet, or else a minute, an hour or a day, whichever is
        still retained at `now_ms`, the time of the latest block.
        """
        with self._read_transaction() as db:
            return query_last_activity(db, _query_bucket_calendar(db), query, times_ms, now_ms)

    def failing(
        self,
        selection: Selection,
        scope: Sequence[str],
        offline: Sequence[str],
        since_ms: int,
        now_ms: int,
    ) -> tuple[FailingService, ...]:
        """Return the granted datasets that failed after `since_ms` and have served nothing since.

        Args:
            offline: Unreachable providers, whose granted datasets are all included.
        """
        sql = f"""
            WITH selected_grants AS ({_SELECTED_GRANTS}),
                offline AS (SELECT value FROM json_each(:offline)),
                open_faults AS (SELECT * FROM faults WHERE last_ms >= :since_ms AND receipts <= 0)
            SELECT dataset, since_ms, iif(provider IN offline, 'provider-unavailable', code),
                json_group_array(json_array(consumer, applications))
            FROM selected_grants LEFT JOIN open_faults USING (dataset)
            WHERE status = 'approved' AND from_ms <= :now_ms AND until_ms > :now_ms
                AND NOT is_my_data
                AND (code IS NOT NULL
                    OR (provider IN offline AND is_routine AND NOT has_external_delivery))
                AND (:application IS NULL
                    OR instr(',' || applications || ',', ',' || :application || ','))
            GROUP BY dataset ORDER BY dataset"""
        parameters = _bind_selection(selection, scope)
        parameters |= {"offline": json.dumps(offline), "since_ms": since_ms, "now_ms": now_ms}
        with self._read_transaction() as db:
            rows = db.execute(sql, parameters).fetchall()
        services = []
        for dataset, first_ms, code, grants in rows:
            applications = {
                f"{consumer}/{name}"
                for consumer, names in json.loads(grants)
                for name in filter(None, names.split(","))
            }
            services.append(FailingService(dataset, first_ms, code, tuple(sorted(applications))))
        return tuple(services)

    def emergencies(self, selection: Selection, scope: Sequence[str], now_ms: int) -> list[str]:
        """Return the ids of the confirmed emergency grants that have not ended, newest first."""
        sql = f"""
            WITH selected_grants AS ({_SELECTED_GRANTS})
            SELECT grant_id FROM selected_grants
            WHERE status = 'approved' AND from_ms <= :now_ms AND until_ms > :now_ms
                AND is_confirmed
                AND (:application IS NULL
                    OR instr(',' || applications || ',', ',' || :application || ','))
            ORDER BY requested_ms DESC"""
        parameters = _bind_selection(selection, scope) | {"now_ms": now_ms}
        with self._read_transaction() as db:
            return [grant_id for (grant_id,) in db.execute(sql, parameters)]

    def alert_candidates(
        self,
        day: int,
        *,
        off_hours: Sequence[int],
        own_department: str,
        is_watched: Callable[[GrantNames], bool] = lambda _: True,
    ) -> tuple[GrantActivity, ...]:
        """Return the grants that might trigger an alert on a day, with their past weeks' usage.

        Args:
            day: A local day number since 1970, at most a week ago.
            off_hours: The hours of that day that are outside office hours.
            own_department: A provider whose used grants are included even if their usage is normal.
            is_watched: Selects among those grants.
        """
        with self._read_transaction() as db:
            return query_alert_candidates(
                db, day, off_hours=off_hours, own_department=own_department, is_watched=is_watched
            )

    @contextmanager
    def _read_transaction(self) -> Iterator[sqlite3.Connection]:
        if has_client_disconnected():
            raise ClientDisconnect
        try:
            with closing(sqlite3.connect(f"{self._path.as_uri()}?mode=ro", uri=True)) as db:
                db.set_progress_handler(has_client_disconnected, DISCONNECT_CHECK_STEPS)
                db.execute("BEGIN")
                yield db
        except sqlite3.DatabaseError as error:
            if has_client_disconnected():
                raise ClientDisconnect from None
            raise StatsNotReady(f"the usage statistics are not available yet: {error}") from None


def _query_bucket_calendar(db: sqlite3.Connection) -> BucketCalendar:
    return BucketCalendar(*db.execute("SELECT time_ms, utc_offset_ms FROM progress").fetchone())


def _encode_ranges(bucket_calendar: BucketCalendar, buckets: Buckets) -> str:
    ranges = cover_period(buckets.span, buckets.first, buckets.stop, bucket_calendar.utc_offset_ms)
    return json.dumps(ranges)


def _bind_parties(provider: str | None, consumer: str | None) -> dict[str, object]:
    return {"provider": provider or ANY, "consumer": consumer or ANY, "any": ANY}


def _bind_selection(selection: Selection, scope: Sequence[str]) -> dict[str, object]:
    return {**asdict(selection), "scope": json.dumps(scope), "unknown": UNKNOWN_APPLICATION}


def _query_codes(
    db: sqlite3.Connection, lines: list[int], ranges: str
) -> dict[int, dict[str, int]]:
    """Return how often each error code occurred on each line, most frequent first."""
    sql = f"""
        WITH ranges AS ({_RANGES})
        SELECT line, code, CAST(total(number) AS INTEGER) AS number
        FROM ranges CROSS JOIN codes USING (span)
        WHERE at >= ranges.first AND at < ranges.stop
            AND line IN (SELECT value FROM json_each(:lines))
        GROUP BY line, code ORDER BY number DESC, code"""
    codes: dict[int, dict[str, int]] = {line: {} for line in lines}
    for line, code, number in db.execute(sql, {"ranges": ranges, "lines": json.dumps(lines)}):
        codes[line][code] = number
    return codes


def _query_purposes(
    db: sqlite3.Connection, line: int, since_ms: int, until_ms: int
) -> tuple[Purpose, ...]:
    """Return the purposes of a grant's receipts in a period, or else the latest earlier one."""
    sql = """
        SELECT version, purpose, legal_basis, fields, first_ms, last_ms FROM purposes
        WHERE line = ? AND first_ms < ? ORDER BY version"""
    purposes = [Purpose(*row) for row in db.execute(sql, (line, until_ms))]
    in_period = [purpose for purpose in purposes if purpose.last_ms >= since_ms]
    return tuple(in_period or purposes[-1:])


def _most_used_first(usage: GrantUsage) -> tuple[int, int, GrantNames]:
    return -usage.counts.served, -usage.counts.denied - usage.counts.failed, usage.grant


def _group_grant_totals(
    db: sqlite3.Connection, dimensions: Sequence[Dimension]
) -> dict[tuple[str, ...], Totals]:
    keys = ", ".join(dimensions) or "NULL"  # grouping by a constant gives a single group
    rows = db.execute(f"SELECT {keys}, {TOTAL_SUMS} FROM grant_totals GROUP BY {keys}")
    return {row[: len(dimensions)]: _parse_totals(row[-len(TOTAL_NAMES) :]) for row in rows}


def _query_requests_per_bucket(
    db: sqlite3.Connection, selection: Selection, scope: Sequence[str], buckets: Buckets
) -> dict[int, Sequence[float]]:
    """Return `TOTAL_SUMS` by bucket number, reading as few rows as the selection allows."""
    parameters = _bind_selection(selection, scope) | asdict(buckets)
    if buckets.span != DAYS:
        # Minutes and hours are retained only briefly, so all rows of the period can be read.
        sql = f"""
            WITH selected_grants AS ({_SELECTED_GRANTS})
            SELECT at, {TOTAL_SUMS} FROM requests CROSS JOIN selected_grants USING (grant_id)
            WHERE span = :span AND at >= :first AND at < :stop
                AND (:application IS NULL
                    OR :application = iif(application = :unknown, sole_application, application))
            GROUP BY at"""
    elif (datasets := _find_daily_datasets(selection, scope)) is not None:
        # The broad selections are pre-aggregated over their grants.
        sql = f"""
            SELECT at, {TOTAL_SUMS} FROM daily_requests
            WHERE party = coalesce(:party, :any)
                AND dataset IN (SELECT value FROM json_each(:datasets))
                AND at >= :first AND at < :stop
            GROUP BY at"""
        parameters |= {"any": ANY, "datasets": json.dumps(datasets)}
    else:
        # The key is (span, at, grant_id). With a list of days, SQLite looks up only the selected
        # grants, whereas with a range it would read the rows of all grants.
        sql = f"""
            WITH selected_grants AS ({_SELECTED_GRANTS})
            SELECT at, {TOTAL_SUMS} FROM selected_grants CROSS JOIN requests USING (grant_id)
            WHERE span = :span AND at IN (SELECT value FROM json_each(:days))
                AND (:application IS NULL
                    OR :application = iif(application = :unknown, sole_application, application))
            GROUP BY at"""
        parameters["days"] = json.dumps(list(range(buckets.first, buckets.stop)))
    return {at: sums for at, *sums in db.execute(sql, parameters)}


def _find_daily_datasets(selection: Selection, scope: Sequence[str]) -> Sequence[str] | None:
    """Return a selection's `dataset` keys in `daily_requests`, or None if it has no rows there."""
    if selection == Selection():
        return scope or [ANY]
    if selection == Selection(party=selection.party) and not scope:
        return [ANY]
    dataset = selection.dataset
    if dataset and selection == Selection(provider=dataset.partition("/")[0], dataset=dataset):
        return [dataset] if not scope or dataset in scope else []
    return None


def _parse_totals(sums: Iterable[float]) -> Totals:
    return Totals(*(max(0, int(value)) for value in sums))
