"""Aggregates certified blocks into the usage statistics (`node.web.statistics.database`).

The counting rules are in `common.statistics.usage_stats` for amounts, and in
`common.statistics.request_counter` for outcomes.

A step processes about `STEP_LEAVES` leaves, ending on a block boundary. It commits its counts and
its position in one transaction, so a restart resumes at the right block.
"""

from collections.abc import Callable, Sequence
from dataclasses import astuple
from functools import partial
from itertools import product
from pathlib import Path

from cachetools import LRUCache

from common.record_kinds import ROUTINE_KINDS
from common.statistics.anomalies import (
    HOUR_MS,
)
from common.statistics.request_counter import (
    ReceiptCache,
    RequestCounter,
    RequestCounts,
)
from common.statistics.usage_stats import (
    COUNTER_NAMES,
    OTHER_CODE,
    GrantNames,
    PendingCounts,
    Usage,
    UsageCounter,
    day_of,
)
from contracts.calendars import DAY_MS, MINUTE_MS
from contracts.catalogue import get_dataset
from contracts.grants import Grant, get_grant, serves_my_data
from contracts.ledger_reader import GrantTracker, with_attachment
from contracts.state import grant_events_list
from ledger.blocks import BlockHeader, find_block_time, parse_block_header, reread_leaf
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
from node.replication.replica.ports import StoreReader
from node.replication.storage.ledger_view import LedgerView
from node.replication.storage.leveldb import LedgerStore
from node.web.statistics.database import (
    ANY,
    DAYS,
    HOURLY_RETENTION_MINUTES,
    HOURS,
    MAX_COLUMN,
    MINUTELY_RETENTION_MINUTES,
    MINUTES,
    ROLLUPS,
    open_database,
)

STEP_LEAVES = 2_000
"""Number of leaves after which a step ends at the next block boundary."""

COUNT_MAX = 2**62
"""Cap on a count added in one step. SQLite integers end at 2**63 - 1."""

CODES_MAX = 100
"""Maximum distinct denial codes counted per provider, since a provider can use any string."""

CACHE_ENTRIES_MAX = 10_000
"""Capacity of each per-grant cache that is kept between steps."""

RECEIPTS_MAX = 50_000
"""Number of receipts that are remembered between steps. Older ones are read again if needed."""

REPLAY_LEAVES = 10_000
"""Number of counted leaves that are read again after a start, to remember their receipts.

Unlike a void, the outcome of a call does not name its receipt's record. It follows within seconds.
"""

_COUNT_PLACEHOLDERS = ", ".join("?" for _ in COUNTER_NAMES)
_SUM_UPDATES = ", ".join(
    f"{name} = {name} + excluded.{name}" for name in COUNTER_NAMES if name != MAX_COLUMN
)
_UPSERT_COUNTS = f"""
    VALUES (?, ?, ?, {_COUNT_PLACEHOLDERS}) ON CONFLICT DO UPDATE SET
        {MAX_COLUMN} = max({MAX_COLUMN}, excluded.{MAX_COLUMN}), {_SUM_UPDATES}"""
_ADD_COUNTS = f"INSERT INTO counts {_UPSERT_COUNTS}"
_ADD_DAILY_COUNTS = f"INSERT INTO daily_counts {_UPSERT_COUNTS}"
_UPDATE_REQUESTS = """
    ON CONFLICT DO UPDATE SET
        served = served + excluded.served, denied = denied + excluded.denied,
        failed = failed + excluded.failed"""
_ADD_REQUESTS = f"""
    INSERT INTO requests VALUES (?, ?, ?, ?, ?, ?, ?)
    {_UPDATE_REQUESTS}"""  # noqa: S608 - only constants
_ADD_DAILY_REQUESTS = f"""
    INSERT INTO daily_requests VALUES (?, ?, ?, ?, ?, ?)
    {_UPDATE_REQUESTS}"""  # noqa: S608 - only constants
_SELECT_GRANT = """
    SELECT consumer, provider, dataset FROM grants
    WHERE grant_id = ? AND NOT is_my_data"""
_SELECT_MY_DATA_GRANTS = "SELECT grant_id FROM grants WHERE is_my_data"
_ADD_FAULT = """
    INSERT INTO faults VALUES (:dataset, :time_ms, :time_ms, :fault, 0) ON CONFLICT DO UPDATE SET
        since_ms = iif(receipts > 0, :time_ms, since_ms), last_ms = :time_ms, code = :fault,
        receipts = 0"""
_ADD_RECEIPTS = """
    UPDATE faults SET receipts = max(0, receipts + :receipts)
    WHERE dataset = :dataset AND last_ms <= :time_ms
        AND (:is_acknowledged OR code = 'source-unavailable')"""
_SELECT_DAILY_EXPORTS = """
    SELECT max(time_ms), grant_id, sum(exports), CAST(total(rows) AS INTEGER) FROM exports
    WHERE time_ms >= ? AND time_ms < ? GROUP BY grant_id, (time_ms + ?) / ?"""
_ADD_EXPORTS = "INSERT INTO exports VALUES (?, ?, ?, ?)"
_ADD_DECISION = "INSERT INTO decisions VALUES (?)"
_PUT_GRANT = "INSERT OR REPLACE INTO grants VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
_ADD_PURPOSE = (
    "INSERT INTO purposes VALUES (?, ?, ?, ?, ?, ?, ?) "
    "ON CONFLICT DO UPDATE SET last_ms = excluded.last_ms"
)
_ADD_CODE = (
    "INSERT INTO codes VALUES (?, ?, ?, ?, ?) "
    "ON CONFLICT DO UPDATE SET number = number + excluded.number"
)


class UsageStatsWriter:
    """Writes the usage statistics database. Not thread-safe."""

    def __init__(self, path: Path, ledger_id: bytes, offset_ms: int) -> None:
        """Open the database, or recreate it if it is unusable. Raises `sqlite3.DatabaseError`.

        Args:
            offset_ms: The offset of local time from UTC.
        """
        db = open_database(path, ledger_id, offset_ms)
        self._db = db
        self._offset_ms = offset_ms
        self._line_ids: LRUCache[GrantNames, int] = LRUCache(CACHE_ENTRIES_MAX)
        self._grants: LRUCache[bytes, GrantNames] = LRUCache(CACHE_ENTRIES_MAX)
        self._fields: LRUCache[tuple[bytes, int], tuple[str, ...]] = LRUCache(CACHE_ENTRIES_MAX)
        self._receipts: ReceiptCache = LRUCache(RECEIPTS_MAX)
        self._has_replayed = False
        self._codes: dict[str, set[str]] = {}
        for provider, code in db.execute(
            "SELECT DISTINCT provider, code FROM codes JOIN lines USING (line) WHERE span = ?",
            (ROLLUPS[-1],),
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
        progress = self._db.execute("SELECT height, next_leaf, time_ms FROM progress")
        height, first, counted_ms = progress.fetchone()
        if certified_height <= height:
            return height, False
        last = find_header(store.get, certified_height)
        if last is None:
            return height, False
        snapshot = store.snapshot()
        try:
            newest_ms = parse_block_header(read_leaf(snapshot.get, last)).time_ms
            names_of, time_of, fields_of = _create_lookups(snapshot, self._grants, self._fields)
            counter = UsageCounter(names_of, time_of, fields_of)
            get_record = partial(_read_record, snapshot)
            if not self._has_replayed:
                replay = RequestCounter(names_of, get_record, self._receipts)
                leaves = range(max(0, first - REPLAY_LEAVES), first)
                _count_blocks(snapshot, [replay], leaves, leaves_max=REPLAY_LEAVES)
                self._has_replayed = True
            requests = RequestCounter(names_of, get_record, self._receipts)
            last_header, decisions = _count_blocks(
                snapshot, (counter, requests), range(first, last + 1), leaves_max=STEP_LEAVES
            )
            counted = counter.drain()
            _add_outcomes(counted, requests.counts, names_of)
            changed = [
                _grant_row(LedgerView(snapshot), grant_id) for grant_id in sorted(counted.grants)
            ]
        finally:
            snapshot.close()
        if last_header is None:
            return height, False
        with self._db:
            self._db.execute("BEGIN")
            self._db.executemany(_PUT_GRANT, filter(None, changed))
            self._db.executemany(_ADD_DECISION, ((index,) for index in decisions))
            self._store_requests(requests.counts, newest_ms // MINUTE_MS)
            self._store_counts(counted, newest_ms // MINUTE_MS)
            self._merge_old_exports(counted_ms, last_header.time_ms)
            self._db.execute(
                "UPDATE progress SET height = ?, next_leaf = ?, time_ms = ?",
                (
                    last_header.height,
                    last_header.tree_size + last_header.record_count + 1,
                    last_header.time_ms,
                ),
            )
        return last_header.height, last_header.height < certified_height

    def _store_requests(self, counts: RequestCounts, newest_minute: int) -> None:
        for (minute, grant_id, application), totals in counts.totals.items():
            grant = self._db.execute(_SELECT_GRANT, (grant_id.hex(),)).fetchone()
            if grant is None:
                continue
            consumer, provider, dataset = grant
            values = [min(value, COUNT_MAX) for value in astuple(totals)]
            for bucket in self._buckets(minute, newest_minute):
                self._db.execute(_ADD_REQUESTS, (*bucket, grant_id.hex(), application, *values))
            day = day_of(minute, self._offset_ms)
            # A set, because a department may use its own data.
            subsets = {(ANY, ANY), (consumer, ANY), (provider, ANY), (ANY, dataset)}
            for subset in subsets:
                self._db.execute(_ADD_DAILY_REQUESTS, (*subset, day, *values))
        for event in counts.health:
            self._db.execute(_ADD_FAULT if event.fault else _ADD_RECEIPTS, event._asdict())

    def _store_counts(self, counted: PendingCounts, newest_minute: int) -> None:
        """Add counts to the tables, and delete those that are past their retention."""
        my_data_grants = {grant_id for (grant_id,) in self._db.execute(_SELECT_MY_DATA_GRANTS)}
        for (minute, grant), usage in counted.usage.items():
            line, day = self._get_line_id(grant), day_of(minute, self._offset_ms)
            values = [min(count, COUNT_MAX) for count in usage.values()]
            for bucket in self._buckets(minute, newest_minute):
                self._db.execute(_ADD_COUNTS, (*bucket, line, *values))
            if grant.grant_id in my_data_grants:
                continue
            for subset in product((grant.provider, ANY), (grant.consumer, ANY)):
                self._db.execute(_ADD_DAILY_COUNTS, (*subset, day, *values))
        for (minute, grant, reported), number in counted.codes.items():
            line, code = self._get_line_id(grant), self._bounded_code(grant.provider, reported)
            for bucket in self._buckets(minute, newest_minute):
                self._db.execute(_ADD_CODE, (*bucket, line, code, min(number, COUNT_MAX)))
        for (grant, *terms), times in counted.purposes.items():
            self._db.execute(_ADD_PURPOSE, (self._get_line_id(grant), *terms, *times))
        self._db.executemany(_ADD_EXPORTS, counted.exports)
        oldest = {
            MINUTES: newest_minute - MINUTELY_RETENTION_MINUTES,
            HOURS: self._hour(newest_minute - HOURLY_RETENTION_MINUTES),
        }
        for span, at in oldest.items():
            self._db.execute("DELETE FROM counts WHERE span = ? AND at < ?", (span, at))
            self._db.execute("DELETE FROM codes WHERE span = ? AND at < ?", (span, at))
            self._db.execute("DELETE FROM requests WHERE span = ? AND at < ?", (span, at))

    def _merge_old_exports(self, before_ms: int, after_ms: int) -> None:
        """Keep one row per grant for each day that left the hourly retention between two times."""
        bounds_ms = []
        for time_ms in (before_ms, after_ms):
            day = day_of(time_ms // MINUTE_MS - HOURLY_RETENTION_MINUTES, self._offset_ms)
            bounds_ms.append(day * DAY_MS - self._offset_ms)
        parameters = (*bounds_ms, self._offset_ms, DAY_MS)
        daily = self._db.execute(_SELECT_DAILY_EXPORTS, parameters).fetchall()
        self._db.execute("DELETE FROM exports WHERE time_ms >= ? AND time_ms < ?", bounds_ms)
        self._db.executemany(_ADD_EXPORTS, daily)

    def _buckets(self, minute: int, newest_minute: int) -> list[tuple[int, int]]:
        """Return the `(span, at)` buckets that contain a minute and are still retained."""
        day = day_of(minute, self._offset_ms)
        spans = [(DAYS, day), *((days, day // days) for days in ROLLUPS)]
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


def _add_outcomes(
    counted: PendingCounts,
    requests: RequestCounts,
    get_names: Callable[[bytes], GrantNames | None],
) -> None:
    """Copy the outcomes of requests, so that the usage API agrees with the key figures."""
    for key, totals in requests.totals.items():
        names = get_names(key.grant_id)
        assert names is not None, "only requests under existing grants are counted"
        usage = counted.usage.setdefault((key.minute, names), Usage())
        usage.served += totals.served
        usage.denied += totals.denied
        usage.failed += totals.failed


def _grant_row(view: LedgerView, grant_id: bytes) -> tuple[str | int, ...] | None:
    """Return a grant's row for the `grants` table, or None if there is no such grant."""
    grant = get_grant(view, grant_id)
    if grant is None:
        return None
    request = grant.request
    dataset = get_dataset(view, request.provider, request.dataset)
    is_confirmed = grant.emergency is not None and grant.emergency.confirmed is not None
    is_my_data = serves_my_data(view, grant)
    is_routine = grant.emergency is None and not is_my_data
    has_external_delivery = dataset is not None and dataset.offer.delivery == "external"
    return (
        grant_id.hex(),
        grant.consumer,
        request.provider,
        f"{request.provider}/{request.dataset}",
        grant.status,
        request.valid_from_ms,
        request.valid_until_ms,
        grant.requested.time_ms,
        request.purpose,
        ",".join(request.applications),
        is_confirmed,
        is_routine,
        has_external_delivery,
        is_my_data,
    )


def _read_record(reader: StoreReader, record_id: bytes) -> tuple[int, Record] | None:
    """Return a record's block time and the record with its attachment, or None."""
    location = find_record(reader.get, record_id)
    if location is None:
        return None
    time_ms = find_block_time(reader.get, location.height)
    if time_ms is None:
        return None
    record = parse_leaf(read_leaf(reader.get, location.leaf_index))
    attached = reader.get(attached_key(location.leaf_index))
    return time_ms, record if attached is None else with_attachment(record, attached)


def _fields_at_version(view: LedgerView, grant: Grant, version: int) -> tuple[str, ...]:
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
    view = LedgerView(reader)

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
        return None if location is None else find_block_time(reader.get, location.height)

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


def _count_blocks(
    reader: StoreReader,
    counters: Sequence[UsageCounter | RequestCounter],
    indexes: range,
    *,
    leaves_max: int,
) -> tuple[BlockHeader | None, list[int]]:
    """Count the blocks in a range of leaves, up to the first that ends after `leaves_max` of them.

    Returns:
        The header of the last counted block, or None if the store lacks the next block, and the
        leaf indexes of the decisions in the counted blocks.
    """
    last_header = None
    decisions: list[int] = []
    records: list[Record] = []
    leaves = reader.scan(leaf_key(LeafIndex(indexes.start)), leaf_key(LeafIndex(indexes.stop)))
    for index, (key, data) in enumerate(leaves, start=indexes.start):
        if read_number(key[1:]) != index:
            break
        leaf = reread_leaf(data)
        if not isinstance(leaf, BlockHeader):
            record = record_of_leaf(leaf, data)
            attached = reader.get(attached_key(LeafIndex(index)))
            records.append(record if attached is None else with_attachment(record, attached))
            continue
        for position, record in enumerate(records, start=leaf.tree_size):
            if record.header.kind not in ROUTINE_KINDS:
                decisions.append(position)
        for record, counter in product(records, counters):
            counter.count_record(leaf, record)
        records, last_header = [], leaf
        if index - indexes.start >= leaves_max:
            break
    return last_header, decisions
