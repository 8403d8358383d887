"""Queries on a ledger's audit tables."""

from contextlib import closing
from datetime import UTC
from typing import Any

from audit.sql.database import Database
from audit.sql.queries import NAMED_QUERIES
from audit.sql.tables import STATE_PREFIXES, Tables, TableWriter
from audit.verify.replay import Replay
from audit.verify.segment_reader import read_leaves
from common.statistics.usage_stats import ALL_TIME
from ledger.genesis import GenesisFile
from ledger.records import Record
from ledger.store_keys import KeyValueReader
from node.replication.runtime.node import Node


def build_tables(source: KeyValueReader, genesis: GenesisFile) -> Tables:
    """Replay a valid ledger into tables in memory, without a mirror or any certificate."""
    tables = Tables(genesis.ledger_id)
    writer = TableWriter(tables)
    replay = Replay(genesis, derive=False)
    records: list[tuple[int, Record]] = []
    for leaf in read_leaves(source):
        assert leaf.parsed is not None, f"leaf {leaf.index} cannot be read"
        if isinstance(leaf.parsed, Record):
            records.append((leaf.index, leaf.parsed))
            continue
        block = replay.execute(leaf.parsed, [record for _, record in records]).block
        assert block.header_bytes == leaf.data, f"block {leaf.parsed.height} differs on replay"
        for index, record in records:
            writer.add_record(leaf.parsed, index, record)
        records = []
    tip = replay.tip
    tables.height, tables.tree_size, tables.time_ms = tip.height, tip.tree_size, tip.time_ms
    tables.root = tip.tree().root()
    writer.add_state(
        sorted(item for item in replay.state.items() if item[0].startswith(STATE_PREFIXES))
    )
    return tables


def query_ledger(node: Node, sql: str) -> list[tuple[Any, ...]]:
    """Build the audit tables from a snapshot of the node's store, and return the query's rows."""
    with closing(node.store.snapshot()) as snapshot:
        tables = build_tables(snapshot, node.genesis)
    with Database(tables) as database:
        return database.query(sql).rows


def query_results(tables: Tables, name: str, **parameters: str | int) -> list[dict[str, Any]]:
    """Run a named query, by default over all time."""
    query = NAMED_QUERIES[name]
    period = {"from_ms": ALL_TIME[0], "to_ms": ALL_TIME[1]} if query.has_period else {}
    with Database(tables) as database:
        result = database.run_named_query(query, period | parameters, UTC)
    return [dict(zip(result.columns, row, strict=True)) for row in result.rows]
