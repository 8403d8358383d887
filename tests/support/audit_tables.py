"""SQL queries on the ledger of a node that runs in the test's process."""

from contextlib import closing
from typing import Any

from audit.reports.queries import Database
from audit.reports.tables import build_tables
from node.runtime.node import Node


def query_ledger(node: Node, sql: str) -> list[tuple[Any, ...]]:
    """Build the audit tables from a snapshot of the node's store, and return the query's rows."""
    with closing(node.store.snapshot()) as snapshot:
        tables = build_tables(snapshot, node.genesis)
    with Database(tables) as database:
        return database.query(sql).rows
