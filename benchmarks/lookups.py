"""Measures lookups by a resident number in the source alone, without nodes or a ledger."""

import random
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import sqlalchemy
from support.databases import mariadb, postgres

from benchmarks.driver import Run
from benchmarks.figures import Result, summarize
from benchmarks.machine import Primitives
from benchmarks.settings import Settings
from contracts.catalogue import Condition, Query, SourceField
from node.gateway.sources.base import Source
from node.gateway.sources.config import load_sources

SIZES = (10_000, 1_000_000)
FIRST_NUMBER = 11010519490000000
RUN_S = 0.5
"""Minimum duration of a run. It has at least one lookup."""

SETTLE_S = 3.0
"""Age of a file at its first read. A source does not trust the timestamp of a newer one."""

SUBJECT = SourceField("id_number", "text", "resident", ("[1-9][0-9]{16}[0-9X]",))
FIELDS = (SUBJECT, SourceField("name", "text"), SourceField("address", "text"))

_DATABASES = (
    ("PostgreSQL", postgres, "postgresql+psycopg", "generate_series(1, {}) AS seq", "ANALYZE"),
    ("MariaDB", mariadb, "mysql+pymysql", "seq_1_to_{}", "ANALYZE TABLE"),
)


def lookups(directory: Path, settings: Settings, _: Primitives) -> Iterator[Result]:
    """Lookups in a GBK CSV file, and in PostgreSQL and MariaDB without and with an index."""
    directory.mkdir()
    for rows in SIZES:
        yield from _measure_file(directory / f"{rows}.csv", rows, settings.runs)
    for name, server, driver, series, analyze in _DATABASES:
        with server() as url:
            admin_url = sqlalchemy.make_url(url).set(drivername=driver)
            for rows in SIZES:
                table = f"residents_{rows}"
                _run_sql(
                    admin_url,
                    f"CREATE TABLE {table} (id_number varchar(18), name text,"
                    f" address text); INSERT INTO {table} SELECT concat({FIRST_NUMBER} + seq, 'x'),"
                    f" '王芳', concat('人民路', seq, '号') FROM {series.format(rows)};"
                    f" {analyze} {table};",
                )
                with closing(_open_source(kind="sql", url=url, table=table)) as source:
                    _run_lookups(source, rows, 0)
                    yield _measure(f"{name}, no index", source, rows, settings.runs)
                    _run_sql(admin_url, str(source.suggest_index(SUBJECT)).split(" run: ")[1])
                    yield _measure(f"{name}, index", source, rows, settings.runs)


def _measure_file(path: Path, rows: int, runs: int) -> Iterator[Result]:
    with path.open("w", encoding="gbk") as file:
        file.write("id_number,name,address\n")
        file.writelines(f"{FIRST_NUMBER + row}x,王芳,人民路{row}号\n" for row in range(1, rows + 1))
    time.sleep(SETTLE_S)
    with closing(_open_source(kind="csv", path=str(path), encoding="gbk")) as source:
        yield _measure("GBK CSV, first read", source, rows, runs=1, seconds=0)
        yield _measure("GBK CSV, later", source, rows, runs)


def _open_source(**settings: str) -> Source:
    [(_, source)] = load_sources({"residents": {"dataset": "residents", **settings}}, Path())
    return source


def _run_sql(url: sqlalchemy.URL, sql: str) -> None:
    engine = sqlalchemy.create_engine(url, isolation_level="AUTOCOMMIT")
    with engine.connect() as connection:
        for statement in sql.split(";")[:-1]:
            connection.exec_driver_sql(statement)
    engine.dispose()


def _measure(label: str, source: Source, rows: int, runs: int, seconds: float = RUN_S) -> Result:
    measured = [_run_lookups(source, rows, seconds) for _ in range(runs)]
    return Result(workload="lookups", setting=f"{label}, {rows:,} rows", **summarize(measured))


def _run_lookups(source: Source, rows: int, seconds: float) -> Run:
    times_ms: list[float] = []
    while sum(times_ms) <= seconds * 1000:
        row = random.randint(1, rows)
        query = Query((Condition(SUBJECT, "=", f"{FIRST_NUMBER + row}X"),))
        started_s = time.perf_counter()
        found = source.read(fields=FIELDS, query=query, rows_max=10, bytes_max=10**6, timeout_s=120)
        times_ms.append((time.perf_counter() - started_s) * 1000)
        assert [address for _, _, address in found.rows] == [f"人民路{row}号"]
    return Run(len(times_ms), sum(times_ms) / 1000, sorted(times_ms))
