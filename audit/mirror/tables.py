"""Keeps a mirror's DuckDB tables up to date with its verified leaves.

Rows of new records are appended, and the tables that describe the current state are replaced. A
stamp file records what the database covers. It is absent during an update, and names the database
file's size and modification time, so an interrupted update or any other write leads to a rebuild.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import duckdb
import msgspec

from audit.evidence.forks import KeyValueReader
from audit.reports.database import Database
from audit.reports.tables import BUFFERED_ROWS_MAX, SCHEMA, STATE_PREFIXES, Tables, TableWriter
from audit.sources.mirror_source import MirrorSource, MirrorStatus
from audit.verify.segment_reader import verify_segments, with_attachment
from audit.verify.segments import parse_verified_leaves, verify_inline
from common.files import replace_file
from ledger import store_keys
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.records import Record, parse_leaf
from ledger.types import LeafIndex

DATABASE_FILE = "tables.duckdb"
STAMP_FILE = "tables.json"

_WRITE_LIMITS = {"memory_limit": "256MB", "threads": "1"}
_READ_LIMITS = {"memory_limit": "1GB"}

_EARLIER_RECORDS = """
    SELECT leaf_index, height FROM records
    WHERE split_part(kind, '.', 1) IN ('dataset', 'grant', 'emergency') ORDER BY leaf_index
"""
"""The records that a `TableWriter` must have seen to describe the current state."""


class _Stamp(msgspec.Struct, frozen=True):
    tree_size: int
    fingerprint: str


def open_tables(path: Path, status: MirrorStatus) -> Database:
    """Open a mirror's tables for reading, after updating or rebuilding them if necessary."""
    if _count_covered_leaves(path, status) != status.tree_size:
        with MirrorSource(path, status) as ledger:
            update_tables(path, status, ledger)
    try:
        database = Database(path=path / DATABASE_FILE, limits=_READ_LIMITS, read_only=True)
    except duckdb.IOException:
        (path / STAMP_FILE).unlink()
        with MirrorSource(path, status) as ledger:
            update_tables(path, status, ledger)
        database = Database(path=path / DATABASE_FILE, limits=_READ_LIMITS, read_only=True)
    database.set_time(status.time_ms)
    return database


def are_tables_current(path: Path, status: MirrorStatus) -> bool:
    """Return whether the tables cover exactly the mirror's blocks, without opening them."""
    return _count_covered_leaves(path, status) == status.tree_size


def update_tables(
    path: Path,
    status: MirrorStatus,
    ledger: KeyValueReader,
    progress: Callable[[int], None] = lambda leaves: None,
) -> None:
    """Add the blocks that the tables lack. `progress` receives the number of leaves covered."""
    first = _count_covered_leaves(path, status)
    (path / STAMP_FILE).unlink(missing_ok=True)
    if not first:
        for name in (DATABASE_FILE, f"{DATABASE_FILE}.wal"):
            (path / name).unlink(missing_ok=True)
    tables = Tables(status.ledger_id, status.height, status.tree_size, status.time_ms, status.root)
    writer = TableWriter(tables)
    with Database(path=path / DATABASE_FILE, limits=_WRITE_LIMITS) as database:
        for index, height in database.query(_EARLIER_RECORDS).rows:
            writer.add_record(_read_header(ledger, height), index, _read_record(ledger, index))
            tables.flush(lambda rows: None)
        for header, index, record in _read_records(ledger, first):
            writer.add_record(header, index, record)
            if tables.row_count() > BUFFERED_ROWS_MAX:
                tables.flush(database.insert)
                progress(index)
        tables.flush(database.insert)
        writer.add_state(_read_state(ledger))
        for name, rows in tables.rows.items():
            if rows or name == "translations":  # the only state table that can become empty
                database.query(f"TRUNCATE {name}")
        tables.flush(database.insert)
        database.query("CHECKPOINT")
    stamp = _Stamp(status.tree_size, _compute_fingerprint(path, status))
    replace_file(path / STAMP_FILE, msgspec.json.encode(stamp))


def _count_covered_leaves(path: Path, status: MirrorStatus) -> int:
    """Return the number of leaves that the tables cover, or 0 if they must be rebuilt."""
    with suppress(FileNotFoundError, msgspec.MsgspecError, UnicodeError):
        stamp = msgspec.json.decode((path / STAMP_FILE).read_bytes(), type=_Stamp)
        is_intact = stamp.fingerprint == _compute_fingerprint(path, status, stamp.tree_size)
        if is_intact and stamp.tree_size <= status.tree_size:
            return stamp.tree_size
    return 0


def _compute_fingerprint(path: Path, status: MirrorStatus, tree_size: int | None = None) -> str:
    file = (path / DATABASE_FILE).stat()
    covered = (status.ledger_id, tree_size or status.tree_size)
    return sha256(repr((SCHEMA, covered, file.st_size, file.st_mtime_ns)).encode()).hexdigest()


def _read_records(ledger: KeyValueReader, first: int) -> Iterator[tuple[BlockHeader, int, Record]]:
    """Yield each record from leaf `first` on, with its block's header and its leaf index."""
    records: list[tuple[int, Record]] = []
    segments = verify_segments(ledger, verify_inline, first=first, signatures=False, ahead=0)
    for segment, result in segments:
        for leaf in parse_verified_leaves(segment, result):
            assert leaf.parsed is not None, "the mirror has only verified leaves"
            if isinstance(leaf.parsed, Record):
                records.append((leaf.index, leaf.parsed))
            else:
                yield from ((leaf.parsed, index, record) for index, record in records)
                records = []


def _read_header(ledger: KeyValueReader, height: int) -> BlockHeader:
    index = store_keys.find_header(ledger.get, height)
    assert index is not None, "the tables cover only the mirror's blocks"
    header = parse_any_leaf(store_keys.read_leaf(ledger.get, index))
    assert isinstance(header, BlockHeader)
    return header


def _read_record(ledger: KeyValueReader, index: int) -> Record:
    record = parse_leaf(store_keys.read_leaf(ledger.get, index))
    attached = ledger.get(store_keys.attached_key(LeafIndex(index)))
    return record if attached is None else with_attachment(record, attached)


def _read_state(ledger: KeyValueReader) -> Iterator[tuple[bytes, bytes]]:
    for prefix in sorted(map(store_keys.state_key, STATE_PREFIXES)):
        for key, value in ledger.scan(prefix, store_keys.prefix_end(prefix)):
            yield key[1:], value
