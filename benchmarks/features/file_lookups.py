"""Rows about lookups in files, and new editions.

Each dataset is published with a short edition, and then gets the one that is measured. Workbooks
take minutes for a million rows, so their large editions are shorter. XLS ends at 65,536 rows.
"""

import csv
import signal
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import click
import duckdb
from support import workbooks

from benchmarks.features.consortium import CONSUMER, PROVIDER, Consortium
from benchmarks.features.tables import SUBJECT, Register
from benchmarks.figures import FeatureCost
from benchmarks.meter import time_ms
from cli.output import CommandError

FIRST_ROWS, SMALL_ROWS, LARGE_ROWS = 500, 10_000, 1_000_000
BATCH_LOOKUPS, SEVERAL_NUMBERS = 10, 16
LOAD_TIMEOUT_S, PAUSE_S = 120, 0.1

MONITOR_POLL_S = 11
"""Within this time, a node notices what has changed."""


class _Dataset:
    """A published file, and a grant to read it."""

    def __init__(self, consortium: Consortium, name: str, *, is_personal: bool = True) -> None:
        self._consortium = consortium
        self.path = consortium.cluster[PROVIDER].folder / name
        self.name = self.path.stem
        self.register = Register(FIRST_ROWS, consortium.settings.is_other_shape)
        _write(self.register, self.path)
        options = [] if is_personal else [f"--subject-kind={SUBJECT}=none"]
        consortium.add_dataset(self.path, *options, subject=SUBJECT if is_personal else None)
        self._grant = self.grant()

    def grant(self, **terms: Any) -> str:
        fields = self.register.fields
        return self._consortium.grant(self.name, fields, "lookup", "search", **terms)

    def query(self, query: dict[str, Any], grant: str | None = None) -> list[Any]:
        body = {"grant_id": grant or self._grant, "case": "A-17", "query": query}
        response = self._consortium.cluster[CONSUMER].client("app").post("/v1/exchanges", body)
        return list(response["rows"])

    def look_up(self, residents: Sequence[int], grant: str | None = None) -> None:
        """Look persons up, and check that those in the register are found."""
        numbers = [self.register.format_number(each) for each in residents]
        rows = self.query({"where": {SUBJECT: {"in": numbers}}}, grant)
        found = {each for each in numbers if each in str(rows)}
        expected = {self.register.format_number(n) for n in residents if n < self.register.rows}
        if found != expected or len(rows) != len(expected):
            raise RuntimeError(f"a lookup in {self.path.name} has wrong rows")

    def write_edition(self, rows: int) -> Path:
        """Write a longer edition beside the file."""
        self.register = self.register._replace(rows=rows)
        return _write(self.register, self.path.with_stem("edition"))

    def await_edition(self, pause_s: float = PAUSE_S) -> tuple[list[float], int]:
        """Look up its last person until found. Return each lookup's time, and how many failed."""
        query = {"where": {SUBJECT: self.register.format_number(self.register.rows - 1)}}
        times_ms, failures, rows = list[float](), 0, list[Any]()
        deadline_s = time.monotonic() + LOAD_TIMEOUT_S
        while not rows:
            if time.monotonic() > deadline_s:
                raise RuntimeError(f"{self.path.name} was not loaded in {LOAD_TIMEOUT_S} s")
            time.sleep(pause_s)
            started_s = time.perf_counter()
            try:
                rows = self.query(query)
            except CommandError as error:
                failures += 1
                if failures == 1:
                    click.echo(f"  a lookup failed: {error}")
            times_ms.append(1e3 * (time.perf_counter() - started_s))
        return times_ms, failures

    def serve(self, rows: int) -> None:
        self.write_edition(rows).replace(self.path)
        self.await_edition(pause_s=1)

    @property
    def size(self) -> str:
        return f"{self.register.rows:,} rows"


def _write(register: Register, path: Path) -> Path:
    if path.suffix not in (".xls", ".ods", ".parquet"):
        return register.write(path)
    text = register.write(path.with_suffix(".converted.csv"))
    if path.suffix == ".parquet":  # One row group is the worst case, and PyArrow's default.
        duckdb.execute(f"COPY (FROM '{text}') TO '{path}' (ROW_GROUP_SIZE {LARGE_ROWS})")
    else:
        with text.open(encoding="utf-8", newline="") as file:
            content = workbooks.SheetContent(list(csv.reader(file)))
        (workbooks.write_xls if path.suffix == ".xls" else workbooks.write_ods)(path, content)
    text.unlink()
    return path


def _measure_lookups(
    consortium: Consortium, file: str, *, large_rows: int = LARGE_ROWS, is_personal: bool = True
) -> Iterator[FeatureCost]:
    dataset = _Dataset(consortium, file, is_personal=is_personal)
    residents = (each * 104_729 % dataset.register.rows for each in count())
    cases: dict[str, Callable[[], None]] = {"": lambda: dataset.look_up([next(residents)])}
    if not is_personal:
        cases = {", by a key that is not personal": cases[""]}
    elif dataset.path.suffix in (".csv", ".parquet"):
        dated = "registered" if dataset.register.is_other_shape else "born"
        filtered = dataset.grant(
            row_filter=[{"field": dated, "operator": ">=", "values": ["1940-01-01"]}]
        )
        cases |= {
            ", absent person": lambda: dataset.look_up([LARGE_ROWS + next(residents)]),
            ", row filter": lambda: dataset.look_up([next(residents)], filtered),
            f", {SEVERAL_NUMBERS} numbers": lambda: dataset.look_up(
                [next(residents) for _ in range(SEVERAL_NUMBERS)]
            ),
        }
    floors: dict[str, tuple[str, float]] = {}
    for rows in consortium.get_sizes(SMALL_ROWS, large_rows):
        dataset.serve(rows)
        meter = consortium.create_meter()
        for case, look_up in cases.items():
            cost = meter.measure_median(partial(_repeat, look_up), runs=3)
            cpu_ms = cost.cpu_ms[PROVIDER] / BATCH_LOOKUPS
            floor = floors.setdefault(case, (dataset.size, cpu_ms))
            figure = f"Lookup in {dataset.path.suffix[1:].upper()}{case}, provider's CPU ms"
            yield FeatureCost(figure, dataset.size, cpu_ms, *floor)


def _repeat(action: Callable[[], object]) -> None:
    for _ in range(BATCH_LOOKUPS):
        action()


def _measure_editions(consortium: Consortium, file: str) -> Iterator[FeatureCost]:
    """Rename editions into place. A Parquet file is then overwritten too."""
    dataset = _Dataset(consortium, file)
    steps: list[tuple[str, int, Callable[[Path, Path], object]]] = [
        ("renamed", rows, Path.replace) for rows in consortium.get_sizes(SMALL_ROWS, LARGE_ROWS)
    ]
    if dataset.path.suffix == ".parquet":
        steps.append(("overwritten", steps[-1][1] + 1, _copy_slowly))
    for how, rows, install in steps:
        usual_ms = statistics.median(time_ms(partial(dataset.look_up, [n])) for n in range(9))
        edition = dataset.write_edition(rows)
        with ThreadPoolExecutor(1) as pool:
            installing = pool.submit(install, edition, dataset.path)
            times_ms, failures = dataset.await_edition()
            installing.result()
        figure = f"New edition of {dataset.path.suffix[1:].upper()}, {how}"
        counts = failures, "all lookups meanwhile", len(times_ms)
        yield FeatureCost(f"{figure}, failed lookups", dataset.size, *counts, target="0")
        slowest = max(times_ms), "the usual lookup", usual_ms
        yield FeatureCost(f"{figure}, slowest lookup in ms", dataset.size, *slowest, target="")


def _copy_slowly(source: Path, target: Path) -> None:
    """Overwrite a file in about two seconds, as a copy over a network does."""
    with source.open("rb") as reader, target.open("wb") as writer:
        while piece := reader.read(source.stat().st_size // 10):
            writer.write(piece)
            time.sleep(0.2)


def _measure_reloads(consortium: Consortium) -> Iterator[FeatureCost]:
    dataset = _Dataset(consortium, "register.csv")
    provider = consortium.cluster[PROVIDER]

    def reload() -> None:
        assert provider.process is not None
        provider.process.send_signal(signal.SIGHUP)
        time.sleep(MONITOR_POLL_S)
        dataset.look_up([1])

    for rows in consortium.get_sizes(SMALL_ROWS, LARGE_ROWS):
        edition, meter = dataset.write_edition(rows), consortium.create_meter()
        edition.replace(dataset.path)
        load_ms = meter.measure(partial(dataset.await_edition, pause_s=1)).cpu_ms[PROVIDER]
        time.sleep(MONITOR_POLL_S)
        reload_ms = meter.measure(reload).cpu_ms[PROVIDER]
        figure = "Reload of node.toml, provider's CPU ms"
        yield FeatureCost(figure, dataset.size, reload_ms, "the first load", load_ms, "no parse")


def _measure_searches(consortium: Consortium) -> Iterator[FeatureCost]:
    """The floor is the same query in DuckDB, over a typed Parquet file."""
    dataset = _Dataset(consortium, "register.csv", is_personal=False)
    dated = "registered" if dataset.register.is_other_shape else "born"
    for rows in consortium.get_sizes(SMALL_ROWS, LARGE_ROWS):
        dataset.serve(rows)
        typed, meter = consortium.directory / "typed.parquet", consortium.create_meter()
        duckdb.execute(f"COPY (FROM '{dataset.path}') TO '{typed}'")
        for case, operator, day, limit in (
            ("many rows", "<", "1940-08-01", None),
            ("the first 10 of most rows", ">", "1940-08-01", 10),
        ):
            select = f"FROM '{typed}' WHERE {dated} {operator} '{day}' ORDER BY ALL LIMIT ?"
            with duckdb.connect(config={"threads": 1}) as database:
                started_s = time.process_time()
                expected = len(database.execute(select, [limit]).fetchall())
                floor_ms = 1e3 * (time.process_time() - started_s)
            query = {"where": {dated: {operator: day}}} | ({"limit": limit} if limit else {})
            search = partial(_search, dataset, query, expected)
            cpu_ms = meter.measure_median(search, runs=3).cpu_ms[PROVIDER]
            figure = f"Search in CSV, {case}, provider's CPU ms"
            size = f"{expected:,} of {dataset.size}"
            yield FeatureCost(figure, size, cpu_ms, "DuckDB over Parquet", floor_ms, target="")


def _search(dataset: _Dataset, query: dict[str, Any], expected: int) -> None:
    try:
        found = len(dataset.query(query))
    except CommandError as error:
        if "timed out" not in str(error):
            raise
        click.echo(f"  a search in {dataset.size} timed out, so its cost is a lower bound")
    else:
        if found != expected:
            raise RuntimeError(f"a search has {found} rows instead of {expected}")


ROWS = {
    "lookup-csv": partial(_measure_lookups, file="register.csv"),
    "lookup-json": partial(_measure_lookups, file="register.json"),
    "lookup-json-lines": partial(_measure_lookups, file="register.jsonl"),
    "lookup-parquet": partial(_measure_lookups, file="register.parquet"),
    "lookup-xlsx": partial(_measure_lookups, file="register.xlsx", large_rows=200_000),
    "lookup-xls": partial(_measure_lookups, file="register.xls", large_rows=65_000),
    "lookup-ods": partial(_measure_lookups, file="register.ods", large_rows=100_000),
    "lookup-key": partial(_measure_lookups, file="register.parquet", is_personal=False),
    "edition-csv": partial(_measure_editions, file="register.csv"),
    "edition-parquet": partial(_measure_editions, file="register.parquet"),
    "reload": _measure_reloads,
    "file-search": _measure_searches,
}
