"""Rows about loading files, wide tables, and files past a limit.

Each dataset is published with a short edition, and then gets the one that is measured.
"""

import csv
import os
import resource
import subprocess
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from xml.parsers import expat
from zipfile import ZipFile

import duckdb
from support.capped import get_launcher
from support.cluster import build_command

from benchmarks.features.consortium import CONSUMER, PROVIDER, Consortium
from benchmarks.features.tables import SUBJECT, Register
from benchmarks.figures import FeatureCost
from benchmarks.meter import time_cpu_s
from cli.output import CommandError

FIRST_ROWS = 100
LOAD_TIMEOUT_S, PAUSE_S = 90, 1
REFUSAL_MEMORY_MB, REFUSAL_CPU_S = 2_048, 60


class _WideRegister(Register):
    """Has the columns of a register several times, about 250 in all."""

    def _build_row(self, index: int) -> dict[str, object]:
        row = Register._build_row(self, index)
        for copy in range(1, 249 // (len(row) - 1)):
            cells = Register._build_row(self, index + 37 * copy)
            row |= {f"{name}_{copy}": cell for name, cell in cells.items() if name != SUBJECT}
        return row


def _run_in_duckdb(statement: str) -> None:
    with duckdb.connect(config={"threads": 1}) as database:
        database.execute("SET enable_progress_bar = false")
        database.execute(statement)


def _read_bare(path: Path) -> None:
    if path.suffix != ".xlsx":
        _run_in_duckdb(f"CREATE TABLE rows AS FROM '{path}'")
        return
    parser = expat.ParserCreate()
    parser.StartElementHandler = parser.CharacterDataHandler = lambda *_: None
    with ZipFile(path) as archive, archive.open("xl/worksheets/sheet1.xml") as part:
        parser.ParseFile(part)


def _publish(consortium: Consortium, register: Register, name: str) -> Path:
    path = register.write(consortium.cluster[PROVIDER].folder / name)
    consortium.add_dataset(path, subject=SUBJECT)
    consortium.grant(path.stem, register.fields, "lookup", "export")
    return path


def _serve(consortium: Consortium, register: Register, edition: Path, path: Path) -> None:
    """Rename an edition into place, and wait until a lookup finds its last resident."""
    edition.replace(path)
    number, deadline_s = register.format_number(register.rows - 1), time.monotonic()
    while time.monotonic() < deadline_s + LOAD_TIMEOUT_S:
        try:
            if number in str(consortium.exchange(path.stem, {"where": {SUBJECT: number}})["rows"]):
                return
        except CommandError:  # A request may time out while the edition is loaded.
            pass
        time.sleep(PAUSE_S)
    raise RuntimeError(f"{path.name} was not loaded in {LOAD_TIMEOUT_S} s")


def _measure_edition(
    consortium: Consortium, register: Register, path: Path
) -> Iterator[FeatureCost]:
    edition = register.write(path.with_stem("edition"))
    floor = "expat with empty handlers" if path.suffix == ".xlsx" else "DuckDB's own reading"
    floor_s = time_cpu_s(partial(_read_bare, edition))
    cost = consortium.create_meter().measure(partial(_serve, consortium, register, edition, path))
    figure = f"Loading and checking {path.suffix[1:].upper()}, provider's CPU s"
    yield FeatureCost(figure, _describe(register), cost.cpu_ms[PROVIDER] / 1e3, floor, floor_s, "")


def _describe(register: Register) -> str:
    return f"{register.rows:,} rows of {len(register.fields)} columns"


def _measure_loading(consortium: Consortium, name: str, rows: int) -> Iterator[FeatureCost]:
    register = Register(FIRST_ROWS, consortium.settings.is_other_shape)
    path = _publish(consortium, register, name)
    for size in consortium.get_sizes(rows // 10, rows):
        yield from _measure_edition(consortium, register._replace(rows=size), path)


def _measure_wide_table(consortium: Consortium) -> Iterator[FeatureCost]:
    is_other_shape = consortium.settings.is_other_shape
    path = _publish(consortium, _WideRegister(FIRST_ROWS, is_other_shape), "wide.csv")
    output = consortium.directory / "export.csv"
    for size in consortium.get_sizes(7_000, 70_000):
        register = _WideRegister(size, is_other_shape)
        yield from _measure_edition(consortium, register, path)
        copy = f"COPY (FROM '{path}' ORDER BY ALL) TO '{output}'"
        floor_s = time_cpu_s(partial(_run_in_duckdb, copy))
        output.unlink()
        arguments = ("exchange", "export", f"{PROVIDER}/wide", "-o", output, "--case=N-1")
        export = partial(consortium.run, CONSUMER, "app", *arguments)
        cpu_s = consortium.create_meter().measure(export).cpu_ms[PROVIDER] / 1e3
        with output.open(encoding="utf-8", newline="") as file:
            if len({row[SUBJECT] for row in csv.DictReader(file)}) != size:
                raise RuntimeError("the export lacks rows")
        figure, floor = "Export of a wide table, provider's CPU s", "DuckDB reads, sorts and writes"
        yield FeatureCost(figure, _describe(register), cpu_s, floor, floor_s, "")


def _refuse(consortium: Consortium, path: Path, reason: str) -> tuple[float, bool]:
    """Run `dataset add` under a memory cap. Return its CPU time, and if it gave the reason."""
    node = consortium.cluster[PROVIDER]
    arguments = [str(path), "--yes", "--classification=public", "--sharing=open"]
    command = build_command("concordat", "dataset", "add", *arguments)
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    result = subprocess.run(
        [
            *get_launcher(memory_mb=REFUSAL_MEMORY_MB, cpu_s=REFUSAL_CPU_S),
            *command,
            f"--config={node.folder / 'node.toml'}",
        ],
        env=os.environ
        | {"CONCORDAT_URL": node.url, "CONCORDAT_TOKEN": node.tokens["steward"]}
        | {"HOME": str(consortium.directory), "COLUMNS": "400"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    cpu_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return cpu_s, result.returncode != 0 and reason in result.stderr


def _measure_refusals(consortium: Consortium) -> Iterator[FeatureCost]:
    path = consortium.cluster[PROVIDER].folder / "register.json"
    path.write_text("[{")
    floor_s, _ = _refuse(consortium, path, "")

    def measure(file: Path, size: str, reason: str) -> FeatureCost:
        cpu_s, is_named = _refuse(consortium, file, reason)
        size += "" if is_named else f" (no limit named within {REFUSAL_MEMORY_MB} MB)"
        figure = f"`dataset add` refuses {file.suffix[1:].upper()}, CPU s"
        return FeatureCost(figure, size, cpu_s, "refusing two bytes", floor_s)

    is_other_shape = consortium.settings.is_other_shape
    delimiter, prefix, lines = (";", "列", 200) if is_other_shape else (",", "c", 1)
    for columns in (2_000, 20_000):
        names = delimiter.join(f"{prefix}{each}" for each in range(columns))
        cells = delimiter.join("1" * columns)
        path.with_suffix(".csv").write_text(f"{names}\n" + f"{cells}\n" * lines, encoding="utf-8")
        yield measure(path.with_suffix(".csv"), f"{columns:,} columns", "1024 columns")
    for gigabytes in (3, 30):
        path.write_text('{"name": "深圳"}\n' if is_other_shape else '[{"name": "Ada"},', "utf-8")
        os.truncate(path, gigabytes * 10**9)  # The rest is sparse.
        yield measure(path, f"{gigabytes} GB", "larger than")


ROWS = {
    "load-csv": partial(_measure_loading, name="residents.csv", rows=1_000_000),
    "load-json": partial(_measure_loading, name="residents.json", rows=500_000),
    "load-workbook": partial(_measure_loading, name="residents.xlsx", rows=200_000),
    "wide-table": _measure_wide_table,
    "file-refusals": _measure_refusals,
}
