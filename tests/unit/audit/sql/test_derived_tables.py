"""A query for a period reads only that period, and returns what a read of all history would."""

import re
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC
from itertools import combinations
from pathlib import Path

import pytest
from support.exchange_ledger import HOUR_MS, ExchangeLedger
from support.factories import START_MS
from support.mirrors import mirror_branch

from audit.mirror import Mirror
from audit.sql.database import Database
from audit.sql.derived_tables import PERIOD_OUTCOMES
from audit.sql.queries import NAMED_QUERIES

ALL_OUTCOMES = "(SELECT o.*, leaf_index FROM outcomes o JOIN records USING (record_id))"

PERIOD_QUERIES = (
    "totals",
    "readers",
    "exchanges",
    "volumes",
    "flows",
    "departments",
    "refused",
    "timeline",
)

BOUNDARY_MS = START_MS + 5 * HOUR_MS


@pytest.fixture(scope="module")
def mirror(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mirror]:
    """Exchanges that settle across `BOUNDARY_MS`: at once, late, twice, or before their receipt."""
    ledger = ExchangeLedger()
    for offset_ms, write, values in (
        (-4 * HOUR_MS, ledger.provide, [0, 1]),
        (-4 * HOUR_MS, ledger.acknowledge, [0, 8]),
        (-1, ledger.provide, [2, 3, 4, 5, 6, 7]),
        (0, ledger.acknowledge, [2]),
        (0, ledger.void, [3]),
        (0, ledger.provide, [8, 9]),
        (HOUR_MS - 1, ledger.acknowledge, [4]),
        (HOUR_MS, ledger.acknowledge, [5]),
        (9 * HOUR_MS, ledger.void, [0, 6]),
        (9 * HOUR_MS, ledger.acknowledge, [1, 3]),
    ):
        ledger.now_ms = BOUNDARY_MS + offset_ms
        write(values)
    ledger.branch.certify(["health"])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("audit.mirror.tables.BUFFERED_ROWS_MAX", 8)
        path = mirror_branch(ledger.branch, tmp_path_factory.mktemp("periods"))
    with Mirror.open(path) as opened:
        yield opened


def get_parameters(mirror: Mirror, name: str, from_ms: int, to_ms: int) -> dict[str, str | int]:
    [(grant, dataset)] = mirror.database.query("SELECT grant_id, dataset FROM grants").rows
    values = {"grant": grant, "dataset": dataset, "from_ms": from_ms, "to_ms": to_ms}
    return {key: value for key, value in values.items() if f"${key}" in NAMED_QUERIES[name].sql}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["totals", "readers", "exchanges"])
def test_outcomes_outside_the_period_count(mirror: Mirror, name: str) -> None:
    sql, query = NAMED_QUERIES[name].sql, mirror.database.query
    unoptimized = sql.replace(PERIOD_OUTCOMES, ALL_OUTCOMES)
    assert unoptimized != sql
    for period in combinations((0, BOUNDARY_MS - 1, BOUNDARY_MS, 2**63 - 1), 2):
        parameters = get_parameters(mirror, name, *period)
        expected = query(unoptimized, parameters)
        assert expected.rows and query(sql, parameters) == expected


def count_scanned_rows(mirror: Mirror, directory: Path, *, days: int) -> dict[str, int]:
    """Copy the exchanges to the days before and after, and profile queries for the original day."""
    mirror.database.save_tables(directory)
    counts = {}
    with Database(limits={"threads": "1"}) as database:
        database.query(f"ATTACH '{directory}/aged.duckdb' (ROW_GROUP_SIZE 2048)")
        for file in directory.glob("*.parquet"):
            rows = f"FROM '{file}'"
            if file.stem in ("records", "record_grants", "receipt_lines", "receipts", "outcomes"):
                rows = f"""SELECT t.* REPLACE (time_ms + n * 86400000 AS time_ms,
                                               record_id || n AS record_id)
                           {rows} t, range({-days}, {days}) r(n) ORDER BY time_ms"""
            database.query(f"CREATE TABLE aged.{file.stem} AS {rows}")
        database.query("SET search_path = 'aged,memory'")
        database.set_time(START_MS + days * 24 * HOUR_MS)
        for name in PERIOD_QUERIES:
            parameters = get_parameters(mirror, name, START_MS, START_MS + 24 * HOUR_MS)
            query = NAMED_QUERIES[name]
            query = replace(query, sql=f"EXPLAIN (ANALYZE, FORMAT json) {query.sql}")
            [(_, profile)] = database.run_named_query(query, parameters, UTC).rows
            counts[name] = sum(map(int, re.findall(r'"rows_scanned": (\d+)', profile)))
    return counts


@pytest.mark.slow
def test_rows_scanned_do_not_grow_with_the_history(mirror: Mirror, tmp_path: Path) -> None:
    young = count_scanned_rows(mirror, tmp_path / "young", days=500)
    old = count_scanned_rows(mirror, tmp_path / "old", days=6_000)
    for name, count in young.items():
        assert 0 < old[name] <= 2 * count, name
