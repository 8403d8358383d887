"""Queries of the usage statistics (`node.usage.database`)."""

import json
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import asdict, dataclass
from operator import itemgetter
from pathlib import Path
from typing import Literal, NamedTuple

from starlette.requests import ClientDisconnect

from audit.reports.anomalies import (
    BASELINE_WEEKS,
    DAY_HOURS,
    DENIED_MIN,
    MISSING_MIN,
    PEOPLE_MIN,
    RATE_MIN,
    WEEK_HOURS,
    GrantActivity,
)
from audit.reports.metrics import TOTAL_NAMES, Totals
from audit.reports.request_counter import (
    UNKNOWN_APPLICATION,
)
from audit.reports.usage_stats import (
    COUNTER_NAMES,
    GrantExports,
    GrantNames,
    GrantUsage,
    Purpose,
    Usage,
    UsageBucket,
    day_of,
)
from contracts.calendars import DAY_MS, MINUTE_MS
from ledger.quotas import select_fairly
from node.errors import StatsNotReady
from node.system.disconnects import has_client_disconnected
from node.usage.database import (
    ANY,
    DAYS,
    HOURLY_RETENTION_MINUTES,
    HOURS,
    MAX_COLUMN,
    MINUTELY_RETENTION_MINUTES,
    MINUTES,
    NO_USAGE,
    SPAN_MS,
    cover_period,
)

ROWS_MAX = 2_000
"""Maximum rows in a query result.

The limit is divided fairly among providers, which write the receipts, so that one with many grants
cannot crowd out the others.
"""

ALERT_CANDIDATES_MAX = 1_000
"""Maximum grants per day that are evaluated for alerts, divided fairly among providers."""

DISCONNECT_CHECK_STEPS = 500_000
"""SQLite instructions between two checks whether the client still waits: some tens of ms."""

_RETENTION_MS = {
    HOURS: HOURLY_RETENTION_MINUTES * MINUTE_MS,
    MINUTES: MINUTELY_RETENTION_MINUTES * MINUTE_MS,
}

Dimension = Literal["consumer", "provider", "application", "dataset", "purpose", "grant_id"]
"""What totals can be grouped by. The purpose is that of the grant's current version."""
_SUM_OF = {
    name: f"max({name})" if name == MAX_COLUMN else f"CAST(total({name}) AS INTEGER)"
    for name in COUNTER_NAMES
}
"""Aggregates that use `total`, because `sum` can overflow and a provider may report any number."""

_SUMS = ", ".join(_SUM_OF.values())

# CROSS JOIN makes SQLite look up each range of `cover_period` instead of scanning the table.
_COVER = "json_each(:cover) AS ranges CROSS JOIN"
_IN_RANGES = """span = json_extract(ranges.value, '$[0]')
    AND at >= json_extract(ranges.value, '$[1]') AND at < json_extract(ranges.value, '$[2]')"""

_BETWEEN_PARTIES = f"""
    :provider IN ('{ANY}', provider) AND :consumer IN ('{ANY}', consumer)
    AND grant_id NOT IN (SELECT grant_id FROM grants WHERE is_my_data)"""  # noqa: S608 - constants
_SELECT_SUMMARY = f"""
    SELECT line, grant_id, consumer, provider, dataset, {_SUMS}
    FROM {_COVER} counts CROSS JOIN lines USING (line) WHERE {_IN_RANGES} AND {_BETWEEN_PARTIES}
    GROUP BY line
    ORDER BY row_number() OVER (PARTITION BY provider ORDER BY total(exchanges) DESC, line)
    LIMIT :limit"""  # noqa: S608 - only constants
_SELECT_CODES = f"""
    SELECT line, code, CAST(total(number) AS INTEGER) AS number FROM {_COVER} codes
    WHERE {_IN_RANGES} AND line IN (SELECT value FROM json_each(:lines))
    GROUP BY line, code ORDER BY number DESC, code"""  # noqa: S608 - only constants
_SELECT_MINUTELY_COUNTS = f"""
    SELECT at, {_SUMS} FROM counts JOIN lines USING (line)
    WHERE span = {MINUTES} AND at >= :first AND at < :stop AND {_BETWEEN_PARTIES}
    GROUP BY at ORDER BY at"""  # noqa: S608 - only constants
_SELECT_DAILY_COUNTS = f"""
    SELECT at, {_SUMS} FROM daily_counts
    WHERE provider = :provider AND consumer = :consumer AND at >= :first AND at < :stop
    GROUP BY at ORDER BY at"""  # noqa: S608 - only constants

_SELECTED = """
    (:consumer IS NULL OR consumer = :consumer) AND (:provider IS NULL OR provider = :provider)
    AND (:dataset IS NULL OR dataset = :dataset)
    AND (:party IS NULL OR :party IN (consumer, provider))
    AND (:scope = '[]' OR dataset IN (SELECT value FROM json_each(:scope)))"""
_TOTALS = ", ".join(f"total({name}) AS {name}" for name in TOTAL_NAMES)
_APPLICATION_NAME = """
    CASE WHEN application != :unknown THEN application
        WHEN instr(applications, ',') THEN '' ELSE applications END"""
_SELECTED_REQUESTS = f"{_SELECTED} AND (:application IS NULL OR {_APPLICATION_NAME} = :application)"
_SELECT_DECISIONS = """
    SELECT (time_ms + :shift_ms) / :span_ms AS at, grant_id, :unknown AS application,
        0 AS served, 0 AS denied, 0 AS failed, 0 AS timed, 0 AS response_ms,
        1 AS decisions, time_ms - requested_ms AS decision_ms
    FROM decisions JOIN grants USING (grant_id)
    WHERE time_ms >= :first * :span_ms - :shift_ms AND time_ms < :stop * :span_ms - :shift_ms
        AND status != 'requested' AND in_key_figures"""
_CREATE_GRANT_TOTALS = f"""
    CREATE TEMP TABLE grant_totals AS
    SELECT grant_id, consumer, provider, dataset, purpose,
        consumer || '/' || {_APPLICATION_NAME} AS application, {", ".join(TOTAL_NAMES)}
    FROM (
        SELECT NULL, grant_id, application, {_TOTALS} FROM {_COVER} requests WHERE {_IN_RANGES}
        GROUP BY grant_id, application
        UNION ALL {_SELECT_DECISIONS})
    CROSS JOIN grants USING (grant_id)
    WHERE {_SELECTED_REQUESTS}"""  # noqa: S608 - only constants
_SELECT_GROUPS = """
    SELECT {totals}, {keys} FROM grant_totals GROUP BY {keys}
    ORDER BY row_number() OVER (PARTITION BY min(provider) ORDER BY total(served) DESC, {keys}),
        total(served) DESC, {keys} LIMIT ?"""

# The sources of a series. Each returns the totals per `at`.
_SELECT_RECENT_REQUESTS = f"""
    SELECT at, {_TOTALS} FROM requests CROSS JOIN grants USING (grant_id)
    WHERE span = :span AND at >= :first AND at < :stop AND {_SELECTED_REQUESTS}
    GROUP BY at"""  # noqa: S608 - only constants
_SELECT_DAILY_REQUESTS = f"""
    SELECT at, {_TOTALS} FROM daily_requests
    WHERE party = coalesce(:party, '{ANY}') AND dataset IN (SELECT value FROM json_each(:datasets))
        AND at >= :first AND at < :stop
    GROUP BY at"""  # noqa: S608 - only constants
_SELECT_DAILY_REQUESTS_OF_GRANTS = f"""
    SELECT at, {_TOTALS} FROM grants CROSS JOIN requests USING (grant_id)
    WHERE span = {DAYS} AND at IN (SELECT value FROM json_each(:days)) AND {_SELECTED_REQUESTS}
    GROUP BY at"""  # noqa: S608 - only constants
_SELECT_SERIES = f"""
    SELECT (at - :first) / :step AS point, {_TOTALS} FROM (
        {{source}}
        UNION ALL
        SELECT at, {_TOTALS} FROM ({_SELECT_DECISIONS}) CROSS JOIN grants USING (grant_id)
        WHERE {_SELECTED_REQUESTS} GROUP BY at)
    GROUP BY point"""  # noqa: S608 - only constants

_SELECT_FIRST_REQUEST = "SELECT min(at) FROM requests WHERE span = ? AND at >= ?"

_APPROVED = f"""
    status = 'approved' AND until_ms > :now_ms AND from_ms <= :now_ms AND {_SELECTED}
    AND (:application IS NULL OR instr(',' || applications || ',', ',' || :application || ','))"""
_SELECT_FAILING = f"""
    WITH offline AS (SELECT value FROM json_each(:offline))
    SELECT dataset, since_ms, iif(provider IN offline, 'provider-unavailable', code),
        json_group_array(json_array(consumer, applications))
    FROM grants
    LEFT JOIN (SELECT * FROM faults WHERE last_ms >= :since_ms AND receipts <= 0) USING (dataset)
    WHERE NOT is_my_data AND (code IS NOT NULL
            OR (provider IN offline AND in_key_figures AND NOT has_external_delivery))
        AND {_APPROVED}
    GROUP BY dataset ORDER BY dataset LIMIT :limit"""  # noqa: S608 - only constants
_SELECT_EMERGENCIES = f"""
    SELECT grant_id FROM grants WHERE is_confirmed AND {_APPROVED}
    ORDER BY requested_ms DESC LIMIT :limit"""  # noqa: S608 - only constants
_SELECT_CONFIRMED = """
    SELECT grant_id FROM grants WHERE is_confirmed
    ORDER BY row_number() OVER (PARTITION BY consumer ORDER BY requested_ms DESC) LIMIT ?"""

_SELECT_ALERT_CANDIDATES = " ".join(
    (
        "SELECT line, provider FROM counts JOIN lines USING (line)",
        f"WHERE span = {HOURS} AND at BETWEEN :first AND :last GROUP BY line",
        f"HAVING provider = :own_department OR max(exchanges) >= {RATE_MIN}",
        f"OR max(people_max) >= {PEOPLE_MIN} OR total(violations) >= {DENIED_MIN}",
        f"OR total(exchanges) - total(settled) >= {MISSING_MIN}",
        "OR total(exchanges * (at IN (SELECT value FROM json_each(:off_hours)))) > 0",
        "ORDER BY max(exchanges) DESC",
    )
)
_SELECT_EXPORTS = """
    SELECT max(time_ms) AS last_ms, grant_id, sum(exports), CAST(total(rows) AS INTEGER)
    FROM exports JOIN grants USING (grant_id) WHERE time_ms >= ? AND time_ms < ? GROUP BY grant_id
    ORDER BY row_number() OVER (PARTITION BY provider ORDER BY max(time_ms) DESC) LIMIT ?"""
_SELECT_NEWEST_GRANTS = """
    SELECT grant_id FROM grants WHERE (requested_ms, grant_id)
        < (coalesce((SELECT requested_ms FROM grants WHERE grant_id = :after), 1e19), :after)
    ORDER BY requested_ms DESC, grant_id DESC LIMIT :limit"""
_LINE_FILTER = "AND line IN (SELECT value FROM json_each(?))"
_FROM_HOURS = f"FROM counts WHERE span = {HOURS} AND at BETWEEN ? AND ? {_LINE_FILTER}"
_SELECT_HOURLY_USAGE = f"SELECT line, at, {', '.join(COUNTER_NAMES)} {_FROM_HOURS}"
_SELECT_HOURLY_EXCHANGES = f"SELECT line, at, exchanges {_FROM_HOURS}"
_SELECT_BASELINE = f"""
    SELECT line, {_SUMS} FROM counts WHERE span = {DAYS} AND at >= ? AND at < ? {_LINE_FILTER}
    GROUP BY line"""  # noqa: S608 - only constants
_SELECT_LINE = (
    "SELECT grant_id, consumer, provider, dataset, "
    "(SELECT min(first_ms) FROM purposes WHERE purposes.line = lines.line) "
    "FROM lines WHERE line = ?"
)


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

        The result has at most `ROWS_MAX` rows, and omits grants without any activity.
        """
        filters = {"provider": provider or ANY, "consumer": consumer or ANY}
        with self._read_transaction() as db:
            parameters = filters | _cover_parameters(db, _period_parameters(db, since_ms, until_ms))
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

    def timeseries(
        self,
        since_ms: int,
        until_ms: int,
        *,
        provider: str | None = None,
        consumer: str | None = None,
    ) -> tuple[UsageBucket, ...]:
        """Return the counts per minute or per day in order, omitting those without activity."""
        filters = {"provider": provider or ANY, "consumer": consumer or ANY}
        with self._read_transaction() as db:
            parameters = filters | _period_parameters(db, since_ms, until_ms)
            (offset_ms,) = db.execute("SELECT utc_offset_ms FROM progress").fetchone()
            if parameters["span"] == MINUTES:
                query, length_ms, shift_ms = _SELECT_MINUTELY_COUNTS, MINUTE_MS, 0
            else:
                query, length_ms, shift_ms = _SELECT_DAILY_COUNTS, DAY_MS, offset_ms
            rows = db.execute(query, parameters).fetchall()
        return tuple(UsageBucket(at * length_ms - shift_ms, Usage(*counts)) for at, *counts in rows)

    def newest_grants(self, after: str, *, limit: int) -> list[str]:
        """Return ids of grants of any status, newest first, after the id `after` if it is known."""
        with self._read_transaction() as db:
            rows = db.execute(_SELECT_NEWEST_GRANTS, {"after": after, "limit": limit})
            return [grant_id for (grant_id,) in rows]

    def exports(self, since_ms: int, until_ms: int, *, limit: int) -> list[GrantExports]:
        """Return a period's exports per grant, latest first. Providers share the limit fairly."""
        with self._read_transaction() as db:
            rows = db.execute(_SELECT_EXPORTS, (since_ms, until_ms, limit))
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
        """Return the totals of a period for `ROWS_MAX` groups: each provider's most served.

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
        with self._read_transaction() as db:
            buckets = _bucket_parameters(db, since_ms, until_ms, step_ms=DAY_MS)
            parameters = _filter_parameters(selection, scope) | buckets
            db.execute(_CREATE_GRANT_TOTALS, parameters | _cover_parameters(db, buckets))
            return [_query_groups(db, keys) for keys in groupings]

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
            buckets = _bucket_parameters(db, since_ms, until_ms, step_ms=step_ms)
            totals = _query_series(db, selection, scope, buckets)
        span_ms = buckets["span_ms"]
        starts = range(buckets["first"], buckets["stop"], buckets["step"])
        intervals = {}
        for point, at in enumerate(starts):
            start_ms = at * span_ms - buckets["shift_ms"]
            intervals[start_ms] = totals.get(point, Totals())
        return buckets["step"] * span_ms, intervals

    def find_first_request(self, since_ms: int) -> int | None:
        """Return the time of the first request on or after the day of `since_ms`, or None.

        It is rounded down to the finest resolution that is still retained.
        """
        with self._read_transaction() as db:
            time_ms, offset_ms = db.execute(
                "SELECT time_ms, utc_offset_ms FROM progress"
            ).fetchone()
            first_ms = since_ms
            for span in (DAYS, HOURS, MINUTES):
                if span != DAYS and first_ms < time_ms - _RETENTION_MS[span]:
                    break
                shift_ms = 0 if span == MINUTES else offset_ms
                first = (first_ms + shift_ms) // SPAN_MS[span]
                (at,) = db.execute(_SELECT_FIRST_REQUEST, (span, first)).fetchone()
                if at is None:
                    return None
                first_ms = at * SPAN_MS[span] - shift_ms
        return first_ms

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
        parameters = _filter_parameters(selection, scope)
        parameters |= {"offline": json.dumps(offline), "since_ms": since_ms, "now_ms": now_ms}
        with self._read_transaction() as db:
            rows = db.execute(_SELECT_FAILING, parameters).fetchall()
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
        parameters = _filter_parameters(selection, scope) | {"now_ms": now_ms}
        with self._read_transaction() as db:
            return [grant_id for (grant_id,) in db.execute(_SELECT_EMERGENCIES, parameters)]

    def confirmed_emergencies(self, *, limit: int) -> list[str]:
        """Return the ids of each consumer's newest confirmed emergencies, including ended ones."""
        with self._read_transaction() as db:
            return [grant_id for (grant_id,) in db.execute(_SELECT_CONFIRMED, (limit,))]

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
            selected = select_fairly(matches, ALERT_CANDIDATES_MAX, owner_of=itemgetter(1))
            lines = json.dumps([line for line, _ in selected])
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


def _most_used_first(usage: GrantUsage) -> tuple[int, int, GrantNames]:
    return -usage.counts.served, -usage.counts.denied - usage.counts.failed, usage.grant


def _period_parameters(db: sqlite3.Connection, since_ms: int, until_ms: int) -> dict[str, int]:
    """Return the `span`, `first` and exclusive `stop` query parameters for a period.

    An empty period covers the minute or day in which it starts.
    """
    time_ms, offset_ms = db.execute("SELECT time_ms, utc_offset_ms FROM progress").fetchone()
    first = since_ms // MINUTE_MS
    last = max(since_ms, until_ms - 1) // MINUTE_MS
    if first >= time_ms // MINUTE_MS - MINUTELY_RETENTION_MINUTES:
        return {"span": MINUTES, "first": first, "stop": last + 1}
    first, last = day_of(first, offset_ms), day_of(last, offset_ms)
    return {"span": DAYS, "first": first, "stop": last + 1}


def _filter_parameters(selection: Selection, scope: Sequence[str]) -> dict[str, object]:
    constants = {"unknown": UNKNOWN_APPLICATION, "limit": ROWS_MAX}
    return {**asdict(selection), "scope": json.dumps(scope), **constants}


def _bucket_parameters(
    db: sqlite3.Connection, since_ms: int, until_ms: int, *, step_ms: int
) -> dict[str, int]:
    """Choose the coarsest span up to `step_ms` that fits a period, or the finest retained."""
    time_ms, offset_ms = db.execute("SELECT time_ms, utc_offset_ms FROM progress").fetchone()
    is_ongoing = until_ms > time_ms
    bounds = (since_ms,) if is_ongoing else (since_ms, until_ms)
    retained = [
        span
        for span in (DAYS, HOURS, MINUTES)
        if span == DAYS or since_ms >= time_ms - _RETENTION_MS[span]
    ]

    def fits(span_ms: int) -> bool:
        is_aligned = all((bound_ms + offset_ms) % span_ms == 0 for bound_ms in bounds)
        return is_aligned and span_ms <= step_ms

    fitting = [span for span in retained if fits(SPAN_MS[span])]
    span = fitting[0] if fitting else retained[-1]
    span_ms = SPAN_MS[span]
    shift_ms = 0 if span == MINUTES else offset_ms
    round_up_ms = span_ms - 1 if is_ongoing else 0
    return {
        "span": span,
        "span_ms": span_ms,
        "shift_ms": shift_ms,
        "first": (since_ms + shift_ms) // span_ms,
        "stop": (until_ms + shift_ms + round_up_ms) // span_ms,
        "step": max(1, step_ms // span_ms),
    }


def _cover_parameters(db: sqlite3.Connection, buckets: dict[str, int]) -> dict[str, str]:
    (offset_ms,) = db.execute("SELECT utc_offset_ms FROM progress").fetchone()
    ranges = cover_period(buckets["span"], buckets["first"], buckets["stop"], offset_ms)
    return {"cover": json.dumps(ranges)}


def _query_groups(db: sqlite3.Connection, keys: Sequence[str]) -> dict[tuple[str, ...], Totals]:
    columns = [*keys, "''"]  # the constant keeps GROUP BY valid if there are no keys
    query = _SELECT_GROUPS.format(keys=", ".join(columns), totals=_TOTALS)
    count = len(TOTAL_NAMES)
    return {row[count:-1]: _parse_totals(row[:count]) for row in db.execute(query, (ROWS_MAX,))}


def _query_series(
    db: sqlite3.Connection, selection: Selection, scope: Sequence[str], buckets: dict[str, int]
) -> dict[int, Totals]:
    """Return the totals by interval number, from the smallest table that has the selection."""
    parameters = _filter_parameters(selection, scope) | buckets
    if buckets["span"] != DAYS:
        source = _SELECT_RECENT_REQUESTS
    elif (datasets := _find_daily_datasets(selection, scope)) is not None:
        source = _SELECT_DAILY_REQUESTS
        parameters["datasets"] = json.dumps(datasets)
    else:
        source = _SELECT_DAILY_REQUESTS_OF_GRANTS
        parameters["days"] = json.dumps(list(range(buckets["first"], buckets["stop"])))
    rows = db.execute(_SELECT_SERIES.format(source=source), parameters)
    return {point: _parse_totals(values) for point, *values in rows}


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


def _parse_totals(values: Sequence[float]) -> Totals:
    return Totals(*(max(0, int(value)) for value in values))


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
    in_period = [purpose for purpose in purposes if purpose.last_ms >= since_ms]
    return tuple(in_period or purposes[-1:])
