"""Rows about `dataset add`, beside what the node spends on a new edition of the same file."""

import csv
import shutil
import sqlite3
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path

import duckdb
from support.write_load import wait_for

from benchmarks.features.consortium import PROVIDER, Consortium
from benchmarks.features.tables import SUBJECT, Register
from benchmarks.figures import FeatureCost
from benchmarks.meter import time_cpu_s
from cli.output import CommandError

LOADING = "The node loads a new edition"
TIMEOUT_S = 900
IDLE_S, IDLE_LOAD_MAX = 1.0, 0.03


def measure_csv(consortium: Consortium) -> Iterator[FeatureCost]:
    """Publish a small and a large CSV file."""
    for rows in consortium.get_sizes(10_000, 1_000_000):
        register = Register(rows, consortium.settings.is_other_shape)
        file = register.write(consortium.directory / f"register-{rows}.csv")
        cost = _measure_file(consortium, file, register.fields, f"{rows:,} rows")
        yield cost
        statement = f"CREATE TABLE register AS FROM '{file}'"
        with duckdb.connect(config={"threads": 1}) as database:
            plain_s = time_cpu_s(lambda: database.execute(statement))  # noqa: B023 - called at once
        yield FeatureCost(cost.figure, cost.size, cost.value, "DuckDB loads it", plain_s, "")


def measure_formats(consortium: Consortium) -> Iterator[FeatureCost]:
    """Publish a register as Parquet, JSON and a workbook."""
    for suffix, large in (("parquet", 1_000_000), ("json", 200_000), ("xlsx", 50_000)):
        for rows in consortium.get_sizes(2_000, large):
            register = Register(rows, consortium.settings.is_other_shape)
            file = register.write(consortium.directory / f"{suffix}-{rows}.{suffix}")
            yield _measure_file(consortium, file, register.fields, f"{rows:,} rows")


def measure_wide(consortium: Consortium) -> Iterator[FeatureCost]:
    """Publish CSV files with many columns. The other shape has German notations."""
    is_german = consortium.settings.is_other_shape
    for width in consortium.get_sizes(30, 200):
        file = consortium.directory / f"wide-{width}.csv"
        fields = [SUBJECT, *(f"field_{index}" for index in range(1, width))]
        with file.open("w", encoding="utf-8", newline="") as stream:
            writer = csv.writer(stream, delimiter=";" if is_german else ",")
            writer.writerow(fields)
            for row in range(5_000):
                cells = (_format_cell(row * n + row, n, is_german) for n in range(1, width))
                writer.writerow([Register(0, is_german).format_number(row), *cells])
        yield _measure_file(consortium, file, fields, f"{width} columns, 5,000 rows")


def measure_table(consortium: Consortium) -> Iterator[FeatureCost]:
    """Publish a table of SQLite, whose rows the node does not load."""
    for rows in consortium.get_sizes(10_000, 1_000_000):
        register = Register(rows, consortium.settings.is_other_shape)
        text = register.write(consortium.directory / "table.csv")
        file = consortium.directory / f"table-{rows}.db"
        with closing(sqlite3.connect(file)) as database, text.open(encoding="utf-8") as lines:
            reader = csv.reader(lines)
            names = next(reader)
            columns = ", ".join(f"{name} {_get_sql_type(name)}" for name in names)
            database.execute(f"CREATE TABLE register ({columns})")
            values = ", ".join(["nullif(?, '')"] * len(names))
            database.executemany(f"INSERT INTO register VALUES ({values})", reader)
            database.commit()
            select = "SELECT * FROM register"
            read_s = time_cpu_s(lambda: sum(1 for _ in database.execute(select)))  # noqa: B023
        options = ["--table=register", f"--name={file.stem}"]
        cpu_s = _publish(consortium, file, register.fields, *options)
        figure = "`dataset add` of a SQLite table, CPU s"
        yield FeatureCost(figure, f"{rows:,} rows", cpu_s, "Python fetches its rows", read_s, "")


def _measure_file(consortium: Consortium, file: Path, fields: list[str], size: str) -> FeatureCost:
    cpu_s = _publish(consortium, file, fields)
    figure = f"`dataset add` of {file.suffix[1:].upper()}, CPU s"
    return FeatureCost(figure, size, cpu_s, LOADING, _measure_loading_s(consortium, file), "≤ 3")


def _publish(consortium: Consortium, file: Path, fields: list[str], *options: str) -> float:
    """Return the CPU time of the command and the provider's node, and check the description."""
    commands = []
    node_s = _measure_node_s(
        consortium, lambda: commands.append(consortium.add_dataset(file, *options, subject=SUBJECT))
    )
    steward = consortium.cluster[PROVIDER].client("steward")
    published = steward.get(f"/v1/datasets/{PROVIDER}/{file.stem}/description")["fields"]
    assert [field["name"] for field in published] == fields
    assert {"text", "decimal"} <= {field["type"] for field in published}
    return commands[0].cpu_s + node_s


def _measure_loading_s(consortium: Consortium, file: Path) -> float:
    """Rename a copy into place, and return the node's CPU time for loading and examining it."""
    consortium.grant(file.stem, [SUBJECT], "lookup")
    number = Register(0, consortium.settings.is_other_shape).format_number(1)
    query = {"where": {SUBJECT: number}}
    copy = Path(shutil.copy(file, file.with_suffix(".new")))
    consortium.exchange(file.stem, query)

    def load() -> None:
        copy.replace(file)
        with suppress(CommandError):  # It only starts the loading. Other rows count failures.
            consortium.exchange(file.stem, query)

    cpu_s = _measure_node_s(consortium, load)
    assert len(consortium.exchange(file.stem, query)["rows"]) == 1
    return cpu_s


def _measure_node_s(consortium: Consortium, action: Callable[[], None]) -> float:
    """Return the provider's CPU time for an action, and for what it then does in the background."""
    meter = consortium.create_meter()

    def is_idle() -> bool:
        cost = meter.measure(lambda: time.sleep(IDLE_S))
        return cost.cpu_ms[PROVIDER] < IDLE_LOAD_MAX * cost.wall_ms

    def act_and_wait() -> None:
        action()
        wait_for(is_idle, "an idle node", timeout_s=TIMEOUT_S)

    return meter.measure(act_and_wait).cpu_ms[PROVIDER] / 1e3


def _format_cell(seed: int, column: int, is_german: bool) -> str:
    day, month, year = seed % 28 + 1, seed % 12 + 1, 1950 + seed % 71
    if is_german:
        cells = f"Straße {seed % 97}", f"{seed % 99 + 1}.{seed % 1000:03},5"
        return (*cells, f"{day}.{month}.{year}")[column % 3]
    return (f"Street {seed % 97}", f"{seed % 99_991}.5", f"{year}-{month:02}-{day:02}")[column % 3]


def _get_sql_type(name: str) -> str:
    if name == "income" or name.startswith("amount"):
        return "REAL"
    return {"household": "INTEGER", "born": "DATE", "registered": "DATE"}.get(name, "TEXT")


ROWS = {
    "publish-csv": measure_csv,
    "publish-formats": measure_formats,
    "publish-wide": measure_wide,
    "publish-table": measure_table,
}
