"""Keeps a mirror's DuckDB tables up to date with its verified leaves.

Rows of new records are appended, and the tables that describe the current state are replaced. A
stamp file records what the database covers. It names the database file's size and modification
time, so any other write leads to a rebuild. During an update it names neither. Rows are then added
in transactions, so an interrupted update continues after the last record in the database.
"""

from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import duckdb
import msgspec

from audit.sources.mirror_source import MirrorSource, MirrorStatus, ProgressCallback
from audit.sql.database import Database, QueryError
from audit.sql.derived_tables import UPDATE_STATEMENTS
from audit.sql.tables import BUFFERED_ROWS_MAX, SCHEMA, STATE_PREFIXES, Tables, TableWriter
from audit.verify.segment_reader import audit_segments
from audit.verify.segments import audit_inline, parse_verified_leaves
from common.files import replace_file
from contracts.ledger_reader import read_header, with_attachment
from ledger import store_keys
from ledger.blocks import BlockHeader
from ledger.records import Record, parse_leaf
from ledger.store_keys import KeyValueReader
from ledger.types import LeafIndex

DATABASE_FILE = "tables.duckdb"
STAMP_FILE = "tables.json"

_WRITE_LIMITS = {"memory_limit": "256MB", "threads": "1"}
_READ_LIMITS = {"memory_limit": "1GB"}

_EARLIER_RECORDS = """
    SELECT leaf_index, height FROM definitions
    WHERE split_part(kind, '.', 1) IN ('dataset', 'grant', 'emergency') ORDER BY leaf_index
"""
"""The records that a `TableWriter` must have seen to describe the current state."""


class _Stamp(msgspec.Struct, frozen=True):
    tree_size: int
    is_complete: bool
    fingerprint: str


def open_tables(path: Path, status: MirrorStatus, progress: ProgressCallback) -> Database:
    """Open a mirror's tables for reading, after updating or rebuilding them if necessary."""
    if not are_tables_current(path, status):
        with MirrorSource(path, status) as ledger:
            update_tables(path, status, ledger, progress)
    try:
        database = Database(path=path / DATABASE_FILE, limits=_READ_LIMITS, read_only=True)
    except duckdb.IOException:
        (path / STAMP_FILE).unlink()
        with MirrorSource(path, status) as ledger:
            update_tables(path, status, ledger, progress)
        database = Database(path=path / DATABASE_FILE, limits=_READ_LIMITS, read_only=True)
    database.set_time(status.time_ms)
    return database


def are_tables_current(path: Path, status: MirrorStatus) -> bool:
    """Return whether the tables cover exactly the mirror's blocks, without opening them."""
    stamp = _read_stamp(path, status)
    return stamp is not None and stamp.is_complete and stamp.tree_size == status.tree_size


def update_tables(
    path: Path, status: MirrorStatus, ledger: KeyValueReader, progress: ProgressCallback
) -> None:
    """Add the blocks that the tables lack."""
    first = _find_next_leaf(path, status)
    if not first:
        for name in (STAMP_FILE, DATABASE_FILE, f"{DATABASE_FILE}.wal"):
            (path / name).unlink(missing_ok=True)
    _write_stamp(path, status, is_complete=False)
    try:
        with Database(path=path / DATABASE_FILE, limits=_WRITE_LIMITS) as database:
            _add_rows(database, status, ledger, first, progress)
    except QueryError:  # the file may be damaged
        (path / STAMP_FILE).unlink()
        raise
    _write_stamp(path, status, is_complete=True)


def _add_rows(
    database: Database,
    status: MirrorStatus,
    ledger: KeyValueReader,
    first: int,
    progress: ProgressCallback,
) -> None:
    tables = Tables(status.ledger_id, status.height, status.tree_size, status.time_ms, status.root)
    writer = TableWriter(tables)
    for index, height in database.query(_EARLIER_RECORDS).rows:
        writer.add_record(read_header(ledger, height), index, _read_record(ledger, index))
        tables.flush(lambda rows: None)
    progress("Updating tables", first, status.tree_size)
    for header, index, record in _read_records(ledger, first):
        writer.add_record(header, index, record)
        if tables.row_count() > BUFFERED_ROWS_MAX:
            tables.flush(database.insert)
            progress("Updating tables", index, status.tree_size)
    tables.flush(database.insert)
    writer.add_state(_read_state(ledger))
    for name, rows in tables.rows.items():
        if rows or name in ("translations", "periods"):  # these state tables can become empty
            database.query(f"TRUNCATE {name}")
    tables.flush(database.insert)
    database.query("CHECKPOINT")


def _find_next_leaf(path: Path, status: MirrorStatus) -> int:
    """Return the index of the first leaf that the tables lack, or 0 if they must be rebuilt."""
    stamp = _read_stamp(path, status)
    if stamp is None:
        return 0
    if stamp.is_complete:
        return stamp.tree_size
    with (
        suppress(duckdb.Error, QueryError),
        Database(path=path / DATABASE_FILE, limits=_WRITE_LIMITS) as database,
    ):
        [(index,)] = database.query("SELECT coalesce(max(leaf_index) + 1, 0) FROM records").rows
        return int(index)
    return 0


def _read_stamp(path: Path, status: MirrorStatus) -> _Stamp | None:
    """Return the stamp, or None if it does not match the database file and the mirror."""
    with suppress(FileNotFoundError, msgspec.MsgspecError, UnicodeError):
        stamp = msgspec.json.decode((path / STAMP_FILE).read_bytes(), type=_Stamp)
        expected = _make_stamp(path, status, stamp.tree_size, is_complete=stamp.is_complete)
        if stamp == expected and stamp.tree_size <= status.tree_size:
            return stamp
    return None


def _write_stamp(path: Path, status: MirrorStatus, *, is_complete: bool) -> None:
    stamp = _make_stamp(path, status, status.tree_size, is_complete=is_complete)
    replace_file(path / STAMP_FILE, msgspec.json.encode(stamp))


def _make_stamp(path: Path, status: MirrorStatus, tree_size: int, *, is_complete: bool) -> _Stamp:
    facts: list[object] = [SCHEMA, UPDATE_STATEMENTS, status.ledger_id, tree_size]
    if is_complete:
        file = (path / DATABASE_FILE).stat()
        facts += [file.st_size, file.st_mtime_ns]
    return _Stamp(tree_size, is_complete, sha256(repr(facts).encode()).hexdigest())


def _read_records(ledger: KeyValueReader, first: int) -> Iterator[tuple[BlockHeader, int, Record]]:
    """Yield each record from leaf `first` on, with its block's header and its leaf index."""
    records: list[tuple[int, Record]] = []
    segments = audit_segments(ledger, audit_inline, first=first, signatures=False, ahead=0)
    for segment, result in segments:
        for leaf in parse_verified_leaves(segment, result):
            assert leaf.parsed is not None, "the mirror has only verified leaves"
            if isinstance(leaf.parsed, Record):
                records.append((leaf.index, leaf.parsed))
            else:
                yield from ((leaf.parsed, index, record) for index, record in records)
                records = []


def _read_record(ledger: KeyValueReader, index: int) -> Record:
    record = parse_leaf(store_keys.read_leaf(ledger.get, index))
    attached = ledger.get(store_keys.attached_key(LeafIndex(index)))
    return record if attached is None else with_attachment(record, attached)


def _read_state(ledger: KeyValueReader) -> Iterator[tuple[bytes, bytes]]:
    for prefix in sorted(map(store_keys.state_key, STATE_PREFIXES)):
        for key, value in ledger.scan(prefix, store_keys.prefix_end(prefix)):
            yield key[1:], value
