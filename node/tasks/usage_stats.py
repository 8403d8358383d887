"""The file of tallies: follows certified blocks, and says how much was read
(`audit.reports.usage_stats`).

The file is `tallies.sqlite` in the folder `node.data`. It holds nothing that the ledger does not
say. So it is in no backup, and a node makes it anew from its ledger if it is missing, damaged, of
another version or of another ledger. Minutes stay for two days, hours for forty, days for ever.

A thread counts at most `STEP_LEAVES` leaves at a time, and one block more. Each step is one
transaction together with the place that it has reached. So a node that ends in between continues at
the right block. A node that has much to count, as after its first start, rests between the steps.

The node counts from the first question on, and makes the file then. So nodes without readers of
tallies spend nothing on them.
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

from audit.ledger_reader import Grants
from audit.reports.anomalies import (
    DAY_HOURS,
    DENIED_MIN,
    HOUR_MS,
    MISSING_MIN,
    PEOPLE_MIN,
    RATE_MIN,
    WEEK_HOURS,
    WEEKS,
    Watched,
)
from audit.reports.usage_stats import (
    COUNTED,
    COUNTS,
    OTHER,
    Change,
    GrantNames,
    GrantUse,
    NewCounts,
    Purpose,
    Usage,
    UsageAt,
    UsageCounter,
    Use,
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
from node.storage.leveldb import LevelStore, StateView
from node.system.files import remedy_of
from node.system.threads import in_thread

FILE = "tallies.sqlite"

VERSION = 4
"""Of the tables below. A file of another version is made anew."""

MINUTES_KEPT = 2 * 1_440

HOURS_KEPT = 40 * 1_440
"""Minutes after which an hour is removed. Alerts compare a week with the four weeks before it."""

STEP_LEAVES = 2_000
"""Leaves after which a step ends with the next block."""

PAUSE_S = 1.0
"""Seconds between two steps of a node that is up to date."""

FIRST_S = 3.0
"""Longest wait of the first question for the node to count, in seconds."""

COUNT_MAX = 2**62
"""Limit of a count that a step adds. SQLite has integers up to 2**63 - 1."""

CODES_MAX = 100
"""Limit of the codes that are counted apart for each provider. It can write any text as a code."""

REST = 3
"""A node that is behind rests this many times as long as it has counted. So does `ThrottledCache`.
"""

USES_MAX = 2_000
"""Limit of the lines in an answer about a period. Providers share it, because they write the
receipts: one with many grants hides nobody else's."""

WATCHED_MAX = 1_000
"""Limit of the grants of a day that may stand out. Their providers share it."""

LINES_KNOWN = 10_000
"""Limit of the grants that are remembered between the steps."""

NOTHING = Usage()

MINUTES, DAYS, HOURS = 0, 1, 2
"""Spans of time. `at` is the number of a minute, or of a local day or hour, since 1970."""

_MOST = "people_most"
"""The count that is a maximum. All others are sums."""

_SCHEMA = "".join(
    (
        "CREATE TABLE place (height, next_leaf, time_ms, ledger, days_ahead_ms);",
        "CREATE TABLE lines (line INTEGER PRIMARY KEY, grant_id, consumer, provider, dataset, ",
        "UNIQUE (grant_id, provider));",
        "CREATE TABLE purposes (line, version, purpose, legal_basis, fields, first_ms, last_ms, ",
        "PRIMARY KEY (line, version)) WITHOUT ROWID;",
        "CREATE TABLE grants (grant_id PRIMARY KEY, consumer, provider, dataset, service, status, ",
        "from_ms, until_ms, requested_ms, decided_ms) WITHOUT ROWID;",
        "CREATE INDEX decided ON grants (decided_ms);",
        "CREATE TABLE tallies (span, at, line, ",
        ", ".join(COUNTS),
        ", PRIMARY KEY (span, at, line)) WITHOUT ROWID;",
        "CREATE TABLE codes (span, at, line, code, number, ",
        "PRIMARY KEY (span, at, line, code)) WITHOUT ROWID;",
    )
)
_ADD = "".join(
    (
        "INSERT INTO tallies VALUES (?, ?, ?",
        ", ?" * len(COUNTS),
        ") ON CONFLICT DO UPDATE SET ",
        ", ".join(
            f"{name} = max({name}, excluded.{name})"
            if name == _MOST
            else f"{name} = {name} + excluded.{name}"
            for name in COUNTS
        ),
    )
)
_PUT_GRANT = "INSERT OR REPLACE INTO grants VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
_ADD_CODE = (
    "INSERT INTO codes VALUES (?, ?, ?, ?, ?) "
    "ON CONFLICT DO UPDATE SET number = number + excluded.number"
)
_SUM_OF = {
    name: f"max({name})" if name == _MOST else f"CAST(total({name}) AS INTEGER)" for name in COUNTS
}
"""Sums that cannot overflow, as `sum` can: a provider may state any number."""

_SUMS = ", ".join(_SUM_OF.values())

_CHOSEN = (
    "JOIN lines USING (line) WHERE span = :span AND at >= :first AND at < :stop "
    "AND (:provider IS NULL OR provider = :provider) "
    "AND (:consumer IS NULL OR consumer = :consumer)"
)
_USES = " ".join(
    ("SELECT line, grant_id, consumer, provider, dataset,", _SUMS, "FROM tallies", _CHOSEN)
    + ("GROUP BY line ORDER BY row_number() OVER",)
    + ("(PARTITION BY provider ORDER BY total(exchanges) DESC, line) LIMIT :limit",)
)
_CODES = " ".join(
    ("SELECT line, code, CAST(total(number) AS INTEGER) AS number FROM codes", _CHOSEN)
    + ("AND line IN (SELECT value FROM json_each(:lines))",)
    + ("GROUP BY line, code ORDER BY number DESC, code",)
)
_COURSE = " ".join(("SELECT at,", _SUMS, "FROM tallies", _CHOSEN, "GROUP BY at ORDER BY at"))

_GRANTS = " ".join(
    ("SELECT grants.grant_id, grants.consumer, grants.provider, grants.dataset, service,",)
    + (", ".join(f"coalesce({name}, 0)" for name in COUNTS),)
    + ("FROM grants LEFT JOIN lines USING (grant_id, provider) LEFT JOIN (SELECT line,",)
    + (", ".join(f"{sum_} AS {name}" for name, sum_ in _SUM_OF.items()),)
    + ("FROM tallies WHERE span = :span AND at >= :first AND at < :stop GROUP BY line) AS used",)
    + ("USING (line) WHERE used.line IS NOT NULL",)
    + ("OR (status = 'approved' AND from_ms < :until_ms AND until_ms > :since_ms)",)
    + ("ORDER BY row_number() OVER",)
    + ("(PARTITION BY grants.consumer ORDER BY exchanges DESC, grant_id) LIMIT :limit",)
)
_FIELDS = (
    "SELECT DISTINCT dataset, fields FROM purposes JOIN lines USING (line) "
    "WHERE first_ms < ? AND last_ms >= ?"
)
_REFUSED = (
    "SELECT grant_id FROM grants WHERE decided_ms >= ? AND decided_ms < ? AND status = 'refused' "
    "ORDER BY row_number() OVER (PARTITION BY consumer ORDER BY decided_ms DESC), grant_id LIMIT ?"
)

_MAY_STAND_OUT = " ".join(
    (
        "SELECT line, provider FROM tallies JOIN lines USING (line)",
        f"WHERE span = {HOURS} AND at BETWEEN :first AND :last GROUP BY line",
        f"HAVING provider = :own OR max(exchanges) >= {RATE_MIN}",
        f"OR max(people_most) >= {PEOPLE_MIN} OR total(denied) >= {DENIED_MIN}",
        f"OR total(exchanges) - total(settled) >= {MISSING_MIN}",
        "OR total(exchanges * (at IN (SELECT value FROM json_each(:closed)))) > 0",
        "ORDER BY max(exchanges) DESC",
    )
)
_CHOSEN_LINES = "AND line IN (SELECT value FROM json_each(?))"
_HOURS = " ".join((f"FROM tallies WHERE span = {HOURS} AND at BETWEEN ? AND ?", _CHOSEN_LINES))
_DAY = " ".join(("SELECT line, at,", ", ".join(COUNTS), _HOURS))
_PAST = " ".join(("SELECT line, at, exchanges", _HOURS))
_BEFORE = " ".join(
    ("SELECT line,", _SUMS)
    + (f"FROM tallies WHERE span = {DAYS} AND at >= ? AND at < ?",)
    + (_CHOSEN_LINES, "GROUP BY line")
)
_LINE = (
    "SELECT grant_id, consumer, provider, dataset, "
    "(SELECT min(first_ms) FROM purposes WHERE purposes.line = lines.line) "
    "FROM lines WHERE line = ?"
)

log = structlog.get_logger("concordat")

Result = TypeVar("Result")


@dataclass(frozen=True, slots=True)
class LastCounted:
    """The last block that is counted. time_ms: its time."""

    height: int
    time_ms: int


class TallyReader:
    """The reader of a node's tallies. Safe from any thread; each question blocks for milliseconds.

    Questions raise StatsNotReady while there is no file yet. Times are Unix time in milliseconds. A
    period has whole minutes if it lies in the last two days, and whole local days otherwise: those
    that `since_ms` and the moment before `until_ms` are in, and all between them.
    """

    def __init__(self, path: Path) -> None:
        """path: of the file, absolute."""
        self._path = path

    def reached(self) -> LastCounted:
        """Return the last counted block. It is a second behind the newest certified one or so."""
        with self._reading() as db:
            return LastCounted(*db.execute("SELECT height, time_ms FROM place").fetchone())

    def uses(
        self,
        since_ms: int,
        until_ms: int,
        *,
        provider: str | None = None,
        consumer: str | None = None,
    ) -> tuple[Use, ...]:
        """Return who read what, how much, and for which purpose. The line with most reads is first.

        provider, consumer: leave out all others. Only lines with any count are in it, and at most
        `USES_MAX`.
        """
        chosen = {"provider": provider, "consumer": consumer}
        with self._reading() as db:
            given = chosen | _period(db, since_ms, until_ms)
            rows = db.execute(_USES, {**given, "limit": USES_MAX}).fetchall()
            lines = json.dumps([row[0] for row in rows])
            codes: dict[int, dict[str, int]] = {}
            for line, code, number in db.execute(_CODES, {**given, "lines": lines}):
                codes.setdefault(line, {})[code] = number
            found = [
                Use(
                    GrantNames(*row[1:5]),
                    _purposes(db, row[0], since_ms, until_ms),
                    Usage(*row[5:]),
                    codes.get(row[0], {}),
                )
                for row in rows
            ]
        found.sort(key=_most_first)
        return tuple(found)

    def changes(self, before: tuple[int, int], after: tuple[int, int]) -> tuple[Change, ...]:
        """Return each line in two periods, such as two weeks. The greatest change is first.

        before, after: (since_ms, until_ms) of each. If a period has `USES_MAX` lines, only those of
        both are in it: none seems to begin or end.
        """
        then, now = ({use.line: use.tally for use in self.uses(*each)} for each in (before, after))
        is_cut = USES_MAX in (len(then), len(now))
        found = [
            Change(line, then.get(line, NOTHING), now.get(line, NOTHING))
            for line in (then.keys() & now.keys() if is_cut else then.keys() | now.keys())
        ]
        found.sort(key=lambda each: (-abs(each.after.exchanges - each.before.exchanges), each.line))
        return tuple(found)

    def course(
        self,
        since_ms: int,
        until_ms: int,
        *,
        provider: str | None = None,
        consumer: str | None = None,
    ) -> tuple[UsageAt, ...]:
        """Return the counts of each minute or day of a period that has any, in order.

        provider, consumer: leave out all others.
        """
        chosen = {"provider": provider, "consumer": consumer}
        with self._reading() as db:
            given = chosen | _period(db, since_ms, until_ms)
            (offset_ms,) = db.execute("SELECT days_ahead_ms FROM place").fetchone()
            rows = db.execute(_COURSE, given).fetchall()
        length_ms, before_ms = (MINUTE_MS, 0) if given["span"] == MINUTES else (DAY_MS, offset_ms)
        return tuple(UsageAt(at * length_ms - before_ms, Usage(*counts)) for at, *counts in rows)

    def grants(self, since_ms: int, until_ms: int) -> tuple[GrantUse, ...]:
        """Return the grants that could be used in a period, or were, with their use. At most
        `USES_MAX`, which their consumers share."""
        with self._reading() as db:
            given = _period(db, since_ms, until_ms)
            times = {"since_ms": since_ms, "until_ms": until_ms, "limit": USES_MAX}
            return tuple(
                GrantUse(GrantNames(*row[:4]), row[4], Usage(*row[5:]))
                for row in db.execute(_GRANTS, {**given, **times})
            )

    def fields_read(self, since_ms: int, until_ms: int) -> dict[str, set[str]]:
        """Return the fields under whose grants something was read in a period, by dataset."""
        found: dict[str, set[str]] = {}
        with self._reading() as db:
            for dataset, fields in db.execute(_FIELDS, (until_ms, since_ms)):
                found.setdefault(dataset, set()).update(fields.split(","))
        return found

    def refused(self, since_ms: int, until_ms: int, *, limit: int) -> tuple[str, ...]:
        """Return the ids of grants that were refused in a period. Their consumers share the limit,
        and the newest of each come first."""
        with self._reading() as db:
            return tuple(row[0] for row in db.execute(_REFUSED, (since_ms, until_ms, limit)))

    def watched(self, day: int, *, closed: Sequence[int], own: str) -> tuple[Watched, ...]:
        """Return each grant that may stand out on a day, with its past weeks, for alerts.

        day: local, numbered since 1970, at most a week ago. closed: its hours outside office hours.
        own: a department of whose data each used grant is wanted.
        """
        with self._reading() as db:
            first, last = day * DAY_HOURS, day * DAY_HOURS + DAY_HOURS - 1
            wanted = {"first": first, "last": last, "own": own, "closed": json.dumps(closed)}
            found_lines = db.execute(_MAY_STAND_OUT, wanted)
            lines = json.dumps(
                [
                    line
                    for line, _ in select_fairly(found_lines, WATCHED_MAX, owner_of=itemgetter(1))
                ]
            )
            hours: dict[int, dict[int, Usage]] = {}
            for line, at, *counts in db.execute(_DAY, (first, last, lines)):
                hours.setdefault(line, {})[at] = Usage(*counts)
            past: dict[int, dict[int, int]] = {line: {} for line in hours}
            for ago in range(WEEK_HOURS, (WEEKS + 1) * WEEK_HOURS, WEEK_HOURS):
                period = (first - ago - 1, last - ago + 1, lines)
                for line, at, exchanges in db.execute(_PAST, period):
                    past[line][at] = exchanges
            rows = db.execute(_BEFORE, (day - 7 * WEEKS, day, lines))
            before = {line: Usage(*counts) for line, *counts in rows}
            found = []
            for line, used in hours.items():
                *names, first_ms = db.execute(_LINE, (line,)).fetchone()
                known = before.get(line, NOTHING)
                found.append(Watched(GrantNames(*names), used, past[line], known, first_ms))
        return tuple(found)

    @contextmanager
    def _reading(self) -> Iterator[sqlite3.Connection]:
        try:
            with closing(sqlite3.connect(f"{self._path.as_uri()}?mode=ro", uri=True)) as db:
                db.execute("BEGIN")
                yield db
        except sqlite3.DatabaseError as error:
            raise StatsNotReady(f"this node has not counted yet who reads data: {error}") from None


class ThrottledCache(Generic[Result]):
    """A value that may take long to find. However many want it, that takes one thread a part of its
    time: it is found anew only after a rest of `REST` times as long."""

    def __init__(self) -> None:
        """Begin without a value."""
        self._lock = Lock()
        self._known: tuple[Result] | None = None
        self._until_s = 0.0

    def get(self, find: Callable[[], Result]) -> Result:
        """Return the value. Blocks while it is found. Raises the errors of `find`."""
        is_first = self._known is None
        if self._lock.acquire(blocking=is_first):
            try:
                began_s = time.monotonic()
                if self._known is None or began_s >= self._until_s:
                    self._known = (find(),)
                    now_s = time.monotonic()
                    self._until_s = now_s + REST * (now_s - began_s)
            finally:
                self._lock.release()
        assert self._known is not None, "somebody else is only waited for if there is none"
        return self._known[0]


class UsageStats(TallyReader):
    """The tallies of a running node: it counts, and answers questions."""

    def __init__(self, node: Node) -> None:
        super().__init__(node.store.path / FILE)
        self._node = node
        self._file: TallyFile | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._wanted = asyncio.Event()
        self._counted = Event()

    async def run(self) -> None:
        """Count certified blocks from the first question on, until the node stops."""
        events = self._node.events
        if self._path.exists():
            self._counted.set()
        else:
            self._loop = asyncio.get_running_loop()
            await self._wanted.wait()
        try:
            height = 0
            while not events.stopping:
                began_s = time.monotonic()
                height, is_behind = await in_thread(self._step)
                if is_behind:
                    await asyncio.sleep(REST * (time.monotonic() - began_s))
                    continue
                self._counted.set()
                await asyncio.sleep(PAUSE_S)
                # With certified=True, this node would certify each block at once.
                async with aclosing(events.heights(height, certified=False)) as heights:
                    await anext(heights, None)
        finally:
            if self._file is not None:
                self._file.close()
                self._file = None

    @contextmanager
    def _reading(self) -> Iterator[sqlite3.Connection]:
        """Open the file. The first question makes the node count, and waits for it a little."""
        if self._loop is not None and not self._counted.is_set():
            self._loop.call_soon_threadsafe(self._wanted.set)
            self._counted.wait(FIRST_S)
            self._counted.set()  # a long ledger takes minutes, and later questions do not wait
        with super()._reading() as db:
            yield db

    def _step(self) -> tuple[int, bool]:
        """Count some blocks. Returns the last counted height, and whether more wait."""
        node = self._node
        try:
            if self._file is None:
                offset_ms = get_working_days(node.view()).offset_ms
                self._file = TallyFile(self._path, node.ledger_id, offset_ms)
            return self._file.count(node.store, node.events.certified_height)
        except sqlite3.DatabaseError as error:
            if self._file is not None:
                self._file.close()
                self._file = None
            if not _is_damage(error):
                raise Unavailable(f"{self._path}: {error}", remedy=remedy_of(str(error))) from None
            log.warning("the tallies are damaged, and are counted anew", why=str(error))
            remove(self._path)
            return 0, True


class TallyFile:
    """The file of tallies, open to count. For one thread at a time."""

    def __init__(self, path: Path, ledger_id: bytes, offset_ms: int) -> None:
        """Open the file, or make it anew. Raises sqlite3.DatabaseError.

        offset_ms: how far local days are ahead of UTC.
        """
        known = _opened(path, ledger_id, offset_ms)
        if known is None:
            remove(path)
            known = _connected(path)
            known.executescript(f"BEGIN; {_SCHEMA} PRAGMA user_version = {VERSION};")
            known.execute("INSERT INTO place VALUES (0, 0, 0, ?, ?)", (ledger_id, offset_ms))
            known.execute("COMMIT")
        self._db = known
        self._offset_ms = offset_ms
        self._lines: LRUCache[GrantNames, int] = LRUCache(LINES_KNOWN)
        self._grants: LRUCache[bytes, GrantNames] = LRUCache(LINES_KNOWN)
        self._fields: LRUCache[tuple[bytes, int], tuple[str, ...]] = LRUCache(LINES_KNOWN)
        self._codes: dict[str, set[str]] = {}
        for provider, code in known.execute(
            "SELECT DISTINCT provider, code FROM codes JOIN lines USING (line)"
        ):
            self._codes.setdefault(provider, set()).add(code)

    def close(self) -> None:
        """Close the file."""
        self._db.close()

    def count(self, store: LevelStore, certified_height: int) -> tuple[int, bool]:
        """Count some of the blocks up to a certified height, in one transaction.

        Returns the last counted height, and whether more blocks can be counted at once. Leaves that
        the store does not hold yet are waited for.
        """
        height, first = self._db.execute("SELECT height, next_leaf FROM place").fetchone()
        last = find_header(store.get, certified_height) if certified_height > height else None
        if last is None:
            return height, False
        snapshot = store.snapshot()
        try:
            newest_ms = parse_block_header(read_leaf(snapshot.get, last)).time_ms
            tallier = UsageCounter(*_lookups(snapshot, self._grants, self._fields))
            reached = _counted(snapshot, tallier, first, last)
            counted = tallier.take()
            changed = [_row_of(StateView(snapshot), each) for each in sorted(counted.grants)]
        finally:
            snapshot.close()
        if reached is None:
            return height, False
        with self._db:
            self._db.execute("BEGIN")
            self._keep(counted, newest_ms // MINUTE_MS)
            self._db.executemany(_PUT_GRANT, filter(None, changed))
            self._db.execute(
                "UPDATE place SET height = ?, next_leaf = ?, time_ms = ?",
                (reached.height, reached.tree_size + reached.record_count + 1, reached.time_ms),
            )
        return reached.height, reached.height < certified_height

    def _keep(self, counted: NewCounts, newest: int) -> None:
        """Add counts to the tables, and remove old ones. newest: the minute of the last block."""
        tallies: dict[tuple[int, int, int], Usage] = {}
        codes: dict[tuple[int, int, int, str], int] = {}
        for (minute, line), tally in counted.tallies.items():
            for span, at in self._spans(minute, newest):
                place = (span, at, self._line(line))
                tallies[place] = tallies.get(place, NOTHING).plus(tally)
        for (minute, line, said), number in counted.codes.items():
            code = self._code(line.provider, said)
            for span, at in self._spans(minute, newest):
                where = (span, at, self._line(line), code)
                codes[where] = codes.get(where, 0) + number
        self._db.executemany(
            _ADD,
            [
                (*at, *(min(count, COUNT_MAX) for count in tally.values()))
                for at, tally in tallies.items()
            ],
        )
        self._db.executemany(
            _ADD_CODE, [(*at, min(number, COUNT_MAX)) for at, number in codes.items()]
        )
        self._db.executemany(
            "INSERT INTO purposes VALUES (?, ?, ?, ?, ?, ?, ?) "
            "ON CONFLICT DO UPDATE SET last_ms = excluded.last_ms",
            [
                (self._line(line), *said, *times)
                for (line, *said), times in counted.purposes.items()
            ],
        )
        oldest = {
            MINUTES: newest - MINUTES_KEPT,
            HOURS: self._hour(newest - HOURS_KEPT),
        }
        for before in oldest.items():
            self._db.execute("DELETE FROM tallies WHERE span = ? AND at < ?", before)
            self._db.execute("DELETE FROM codes WHERE span = ? AND at < ?", before)

    def _spans(self, minute: int, newest: int) -> list[tuple[int, int]]:
        """Return the spans to which a minute belongs and that are kept, each with its number."""
        spans = [(DAYS, day_of(minute, self._offset_ms))]
        if minute >= newest - HOURS_KEPT:
            spans.append((HOURS, self._hour(minute)))
        if minute >= newest - MINUTES_KEPT:
            spans.append((MINUTES, minute))
        return spans

    def _hour(self, minute: int) -> int:
        return (minute * MINUTE_MS + self._offset_ms) // HOUR_MS

    def _code(self, provider: str, code: str) -> str:
        """Return the code under which a provider's denials count."""
        known = self._codes.setdefault(provider, set())
        if code not in known and len(known) >= CODES_MAX:
            return OTHER
        known.add(code)
        return code

    def _line(self, line: GrantNames) -> int:
        """Return the number of a line. A new one gets the next number."""
        number = self._lines.get(line)
        if number is None:
            self._db.execute(
                "INSERT INTO lines (grant_id, consumer, provider, dataset) VALUES (?, ?, ?, ?) "
                "ON CONFLICT DO NOTHING",
                line,
            )
            (number,) = self._db.execute(
                "SELECT line FROM lines WHERE grant_id = ? AND provider = ?",
                (line.grant_id, line.provider),
            ).fetchone()
            self._lines[line] = number
        return number


def remove(path: Path) -> None:
    """Remove the file of tallies, and those that SQLite keeps beside it."""
    for suffix in ("", "-wal", "-shm"):
        Path(f"{path}{suffix}").unlink(missing_ok=True)


def _connected(path: Path) -> sqlite3.Connection:
    """Open the file. After a power loss it may lack the newest counts, which are counted again."""
    db = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    try:
        path.chmod(0o600)
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("PRAGMA synchronous = NORMAL")
    except BaseException:
        db.close()
        raise
    return db


def _opened(path: Path, ledger_id: bytes, offset_ms: int) -> sqlite3.Connection | None:
    """Open a file that has the counts of this ledger. Returns None if they have to be made anew."""
    db = None
    try:
        db = _connected(path)
        whole = db.execute("PRAGMA quick_check(1)").fetchone() == ("ok",)
        if whole and db.execute("PRAGMA user_version").fetchone() == (VERSION,):
            made = db.execute("SELECT ledger, days_ahead_ms FROM place").fetchone()
            if made == (ledger_id, offset_ms):
                return db
    except sqlite3.DatabaseError as error:
        if not _is_damage(error):
            raise
    if db is not None:
        db.close()
    return None


def _is_damage(error: sqlite3.DatabaseError) -> bool:
    return error.sqlite_errorcode & 0xFF in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def _most_first(use: Use) -> tuple[int, int, GrantNames]:
    return -use.tally.exchanges, -use.tally.denied - use.tally.failed, use.line


def _row_of(view: StateView, grant_id: bytes) -> tuple[str | int, ...] | None:
    """Return a grant's row, or None if there is no such grant."""
    known = get_grant(view, grant_id)
    if known is None:
        return None
    asked = known.request
    return (
        *(grant_id.hex(), known.consumer, asked.provider, f"{asked.provider}/{asked.dataset}"),
        *(asked.description or asked.purpose, known.status),
        *(asked.valid_from_ms, asked.valid_until_ms),
        *(known.requested.time_ms, known.decided.time_ms),
    )


def _fields_then(view: StateView, known: Grant, version: int) -> tuple[str, ...]:
    """Return the fields of an earlier version of a grant, from the records about it."""
    earlier, place = Grants(), hash_key(grant_events_list(known.grant_id))
    for number in range(known.events.count):
        item = view.reader.get(list_item_key(place, number=number))
        where = None if item is None else find_record(view.reader.get, item[:32])
        if where is not None:
            earlier.learn(parse_leaf(read_leaf(view.reader.get, where.leaf_index)))
    found = earlier.version(known.grant_id, version)
    return () if found is None else found.fields


def _lookups(
    reader: StoreReader,
    known: LRUCache[bytes, GrantNames],
    known_fields: LRUCache[tuple[bytes, int], tuple[str, ...]],
) -> tuple[
    Callable[[bytes], GrantNames | None],
    Callable[[bytes], int | None],
    Callable[[bytes, int], tuple[str, ...]],
]:
    """Return the functions by which a `UsageCounter` finds grants, times of records, and fields."""
    view = StateView(reader)

    def line_of(grant_id: bytes) -> GrantNames | None:
        line = known.get(grant_id)
        if line is None and (found := get_grant(view, grant_id)) is not None:
            asked = found.request
            dataset = f"{asked.provider}/{asked.dataset}"
            line = GrantNames(grant_id.hex(), found.consumer, asked.provider, dataset)
            known[grant_id] = line
        return line

    def time_of(record_id: bytes) -> int | None:
        place = find_record(reader.get, record_id)
        header = None if place is None else find_header(reader.get, place.height)
        return None if header is None else parse_block_header(read_leaf(reader.get, header)).time_ms

    def fields_of(grant_id: bytes, version: int) -> tuple[str, ...]:
        fields = known_fields.get((grant_id, version))
        if fields is None:
            found = get_grant(view, grant_id)
            assert found is not None, "contracts take no receipt without a grant"
            is_newest = found.version == version
            fields = found.request.fields if is_newest else _fields_then(view, found, version)
            known_fields[grant_id, version] = fields
        return fields

    return line_of, time_of, fields_of


_COUNTED = tuple(map(str.encode, COUNTED))
"""Parts of the records that `UsageCounter` counts. It ignores others that have one by chance."""


def _counted(
    reader: StoreReader, tallier: UsageCounter, first: int, last: int
) -> BlockHeader | None:
    """Count the blocks from leaf `first` on, up to the header at leaf `last` or the step's limit.

    Returns the header of the last counted block, or None if the next one is not held yet.
    """
    reached = None
    records: list[Record] = []
    leaves = reader.scan(leaf_key(LeafIndex(first)), leaf_key(LeafIndex(last + 1)))
    for index, (key, data) in enumerate(leaves, start=first):
        if read_number(key[1:]) != index:
            break
        leaf = reread_leaf(data)
        if not isinstance(leaf, BlockHeader):
            if any(kind in data for kind in _COUNTED):  # most others need no further look
                attached = reader.get(attached_key(LeafIndex(index)))
                record = record_of_leaf(leaf, data)
                records.append(record if attached is None else with_attachment(record, attached))
            continue
        for record in records:
            tallier.record(leaf, record)
        records, reached = [], leaf
        if index - first >= STEP_LEAVES:
            break
    return reached


def _period(db: sqlite3.Connection, since_ms: int, until_ms: int) -> dict[str, int]:
    """Return the span in which a period is counted, its first place and the place after its last.

    A period of no length has the minute or the day of its beginning.
    """
    time_ms, offset_ms = db.execute("SELECT time_ms, days_ahead_ms FROM place").fetchone()
    first, last = (each // MINUTE_MS for each in (since_ms, max(since_ms, until_ms - 1)))
    if first >= time_ms // MINUTE_MS - MINUTES_KEPT:
        return {"span": MINUTES, "first": first, "stop": last + 1}
    first, last = day_of(first, offset_ms), day_of(last, offset_ms)
    return {"span": DAYS, "first": first, "stop": last + 1}


def _purposes(
    db: sqlite3.Connection, line: int, since_ms: int, until_ms: int
) -> tuple[Purpose, ...]:
    """Return the purposes of a line's receipts in a period, or the newest one before it."""
    found = [
        Purpose(*row)
        for row in db.execute(
            "SELECT version, purpose, legal_basis, fields, first_ms, last_ms FROM purposes "
            "WHERE line = ? AND first_ms < ? ORDER BY version",
            (line, until_ms),
        )
    ]
    return tuple(each for each in found if each.last_ms >= since_ms) or tuple(found[-1:])
