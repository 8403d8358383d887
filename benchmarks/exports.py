"""Workload `exports`: a table of five columns is exported as Parquet between two nodes.

An export is timed from the call of the Python client's `export` until the file is saved and
verified. One operation is one row. Before each export, the same file is written locally: DuckDB
copies the source's Parquet file, or converts the CSV that PostgreSQL's `COPY` has written. During
an export, an application looks up rows of another dataset of the same provider.
"""

import statistics
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import click
import duckdb
import psycopg
from concordat_client import Client
from support.cluster import Cluster
from support.databases import postgres

from benchmarks import exchanges
from benchmarks.cluster import run_cluster
from benchmarks.driver import Run
from benchmarks.exchanges import CONSUMER, PROVIDER, PURPOSE
from benchmarks.figures import Result, summarize
from benchmarks.machine import Primitives, usage
from benchmarks.settings import Settings

FIELDS = {"id": "text", "name": "text", "born": "date", "rooms": "integer", "income": "decimal"}
COLUMNS = "id text, name text, born date, rooms bigint, income decimal(12, 2)"

GENERATED_ROWS = """
SELECT printf('SYN-%09d', n), substr(md5(n::text), 1, 12),
       DATE '1940-01-01' + (hash(n) % 30000)::integer, 1 + n % 7, hash(-n) % 10000000 / 100
FROM range(?) AS numbers(n)
"""

LOOKUP_INTERVAL_S = 0.1
"""Pause between lookups. Without one, they would take a core from the export."""

MEMORY_INTERVAL_S = 0.02
"""Pause between samples of the nodes' resident memory."""


@dataclass(frozen=True, slots=True)
class Case:
    """A dataset to export.

    Attributes:
        source: The settings of its source.
        write_locally: Writes the same rows to the given Parquet file, without a node.
    """

    dataset: str
    title: str
    source: dict[str, str]
    write_locally: Callable[[Path], None]
    is_personal: bool = False


def exports(directory: Path, settings: Settings, _primitives: Primitives) -> list[Result]:
    """Exports of a Parquet file and a PostgreSQL table, compared with a local copy."""
    directory.mkdir(parents=True)
    table = directory / "residents.parquet"
    with duckdb.connect(directory / "generated.duckdb") as database:
        database.execute(f"CREATE TABLE residents ({COLUMNS})")
        database.execute(f"INSERT INTO residents {GENERATED_ROWS}", [settings.export_rows])
        database.execute(f"COPY residents TO '{table}'")
    source, copy = {"kind": "parquet", "path": str(table)}, partial(_copy_parquet, table)
    cases = [
        Case("file", "Parquet", source, copy),
        Case("personal-file", "Parquet, personal", source, copy, is_personal=True),
    ]
    with ExitStack() as stack:
        if any(Path("/usr/lib/postgresql").glob("*/bin/initdb")):
            url = stack.enter_context(postgres())
            _load_postgres(url, table)
            source = {"kind": "sql", "url": url, "table": "residents"}
            cases.append(Case("table", "PostgreSQL", source, partial(_copy_postgres, url)))
        else:
            click.echo("PostgreSQL is not installed: skipped")
        return [row for case in cases for row in _measure(directory / case.dataset, settings, case)]


def _load_postgres(url: str, table: Path) -> None:
    text = table.with_suffix(".csv")
    with duckdb.connect() as database:
        database.execute(f"COPY (FROM '{table}') TO '{text}' (HEADER false)")
    with psycopg.connect(url, autocommit=True) as connection, text.open("rb") as file:
        connection.execute(f"CREATE TABLE residents ({COLUMNS})")
        with connection.cursor().copy("COPY residents FROM STDIN (FORMAT csv)") as copy:
            while block := file.read(2**20):
                copy.write(block)
        connection.execute("VACUUM ANALYZE residents")  # or the first read would rewrite every page
    text.unlink()


def _copy_parquet(table: Path, target: Path) -> None:
    with duckdb.connect() as database:
        database.execute(f"COPY (FROM '{table}') TO '{target}'")


def _copy_postgres(url: str, target: Path) -> None:
    text = target.with_suffix(".csv")
    # psql, because psycopg would run Python code for each row.
    copy = "COPY residents TO STDOUT (FORMAT csv)"
    subprocess.run(["psql", "--no-psqlrc", "--quiet", "-o", text, "-c", copy, url], check=True)
    with duckdb.connect() as database:
        database.execute(f"CREATE TABLE residents ({COLUMNS})")
        types = {row[0]: row[1] for row in database.execute("DESCRIBE residents").fetchall()}
        rows = f"FROM read_csv('{text}', columns = {types}, header = false, auto_detect = false)"
        database.execute(f"COPY ({rows}) TO '{target}'")
    text.unlink()


def _measure(directory: Path, settings: Settings, case: Case) -> list[Result]:
    """Measure one case on new nodes, whose memory no earlier export has enlarged."""

    def add_sources(cluster: Cluster) -> None:
        exchanges.add_source(cluster)
        cluster.add_source(PROVIDER, {"dataset": case.dataset, **case.source})

    with run_cluster(directory, replace(settings, nodes=2), before_start=add_sources) as running:
        cluster, consumer = running.cluster, running.cluster[CONSUMER]
        export_grant = _share(cluster, case.dataset, FIELDS, "export", is_personal=case.is_personal)
        lookup_grant = _share(cluster, "flats", {"number": "text", "rooms": "text"}, "lookup")
        pids = {
            name: each.process.pid for name, each in cluster.departments.items() if each.process
        }
        local, exported = directory / "local.parquet", directory / "exported.parquet"
        genesis = consumer.folder / "genesis.json"
        with Client(consumer.url, consumer.tokens["app"], genesis=genesis) as client:
            terms: dict[str, Any] = {"purpose": PURPOSE, "case": "bench"}
            export = partial(client.export, export_grant, exported, format="parquet", **terms)
            query = {"where": {"number": "F-1"}}
            look_up = partial(client.exchange, lookup_grant, query=query, **terms)

            def sample_memory() -> dict[str, int]:
                return {name: usage([pid]).rss_max_bytes for name, pid in pids.items()}

            look_up()
            idle, memory = sample_memory(), [sample_memory()]
            local_runs, export_runs, lookup_runs = [], [], []
            running.begin()
            for _ in range(settings.runs):
                local_runs.append(_time(partial(case.write_locally, local), settings.export_rows))
                exported.unlink(missing_ok=True)
                lookups: list[Run] = []
                with (
                    _repeat(sample_memory, MEMORY_INTERVAL_S, memory),
                    _repeat(partial(_time, look_up, 1), LOOKUP_INTERVAL_S, lookups),
                ):
                    export_runs.append(_time(export, settings.export_rows))
                times_ms = sorted(lookup.times_ms[0] for lookup in lookups)
                lookup_runs.append(Run(len(lookups), export_runs[-1].seconds, times_ms))
        if _digest(exported) != _digest(local):
            raise RuntimeError(f"{case.title}: the exported rows differ from the local copy")
    ratio = statistics.median(
        run.seconds / baseline.seconds
        for run, baseline in zip(export_runs, local_runs, strict=True)
    )
    extra_mb = {name: (max(each[name] for each in memory) - idle[name]) / 1e6 for name in idle}
    notes = (
        f"{ratio:.2f} times the local time; extra peak memory {extra_mb[PROVIDER]:.0f} MB "
        f"(provider), {extra_mb[CONSUMER]:.0f} MB (consumer); "
        f"{sum(run.operations for run in lookup_runs)} lookups served meanwhile; file of "
        f"{exported.stat().st_size / 1e6:.0f} MB ({local.stat().st_size / 1e6:.0f} MB locally)"
    )
    return [
        Result("exports", f"{case.title}, locally", **summarize(local_runs)),
        Result("exports", f"{case.title}, exported", notes=notes, **summarize(export_runs)),
        Result("exports", f"{case.title}, lookups", **summarize(lookup_runs)),
    ]


def _share(
    cluster: Cluster, dataset: str, fields: dict[str, str], mode: str, *, is_personal: bool = False
) -> str:
    """Publish a dataset, grant it in one access mode, and return the grant's ID."""
    description = {
        "name": dataset,
        "title": dataset,
        "fields": [{"name": name, "type": kind, "meaning": name} for name, kind in fields.items()],
        "subject_field": "id" if is_personal else None,
        "subject_kinds": {"id": "local"} if is_personal else {},
        "classification": "personal" if is_personal else "internal",
        "sharing": "conditional",
    }
    cluster[PROVIDER].client("steward").post("/v1/datasets", description)
    return exchanges.grant_access(cluster, dataset, list(fields), mode)


def _time(action: Callable[[], object], operations: int) -> Run:
    started = time.perf_counter()
    action()
    seconds = time.perf_counter() - started
    return Run(operations, seconds, [seconds * 1e3])


@contextmanager
def _repeat(action: Callable[[], Any], interval_s: float, results: list[Any]) -> Iterator[None]:
    """Call `action` repeatedly in a thread during the block, and append what it returns."""
    finished = threading.Event()

    def run() -> None:
        results.append(action())
        while not finished.wait(interval_s):
            results.append(action())

    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(run)
        try:
            yield
        finally:
            finished.set()
        future.result()


def _digest(table: Path) -> object:
    """Return a Parquet file's number of rows and a hash of them that ignores their order."""
    row_hash = "hash(id, name, born::date, rooms::bigint, income::decimal(12, 2))"
    with duckdb.connect() as database:
        return database.execute(f"SELECT count(*), sum({row_hash}) FROM '{table}'").fetchone()
