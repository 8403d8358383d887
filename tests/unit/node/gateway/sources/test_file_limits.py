"""`file_limits`: a file past a limit is refused alike by `dataset add` and by the node."""

import io
import json
import struct
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any
from zipfile import ZIP_DEFLATED, ZipFile

import duckdb
import pytest
import xlwt
from support.capped import run_capped
from support.workbook_parts import RELATIONSHIPS, Parts, ods, ods_row, xlsx

from node.gateway.sources import file_limits, parquet_footers
from node.gateway.sources.base import SourceDataError, SourceUnavailable
from node.gateway.sources.file_limits import GIB, MIB
from node.gateway.sources.files import FileSource

Writer = Callable[[Path], object]

READ_FILES = """
import json, sys
from pathlib import Path
from node.gateway.drafting.file_settings import create_source, suggest_settings
from node.gateway.sources.base import SourceDataError

for path in map(Path, sys.argv[1:]):
    given = {"dataset": "d", "path": path.name}
    kind = {"kind": path.suffix[1:].replace("jsonl", "json")}
    for read in (
        lambda: suggest_settings(given, path.parent),
        lambda: create_source(given | kind, path.parent).check_access(),
    ):
        try:
            read()
            print(json.dumps([path.name, "accepted"]), flush=True)
        except SourceDataError as error:
            print(json.dumps([path.name, str(error)]), flush=True)
"""


def text(build: Callable[[], str]) -> Writer:
    return lambda path: path.write_text(build())


def sparse(start: bytes, size_bytes: int, end: bytes = b"") -> Writer:
    def write(path: Path) -> None:
        with path.open("wb") as file:
            file.write(start)
            file.truncate(size_bytes)
            file.seek(size_bytes)
            file.write(end)

    return write


def packed(build: Callable[[], Parts]) -> Writer:
    def write(path: Path) -> None:
        with ZipFile(path, "w", ZIP_DEFLATED, compresslevel=1) as archive:
            for name, content in build().items():
                archive.writestr(name, content)

    return write


def repeat_entry(path: Path) -> None:
    packed(lambda: xlsx(""))(path)
    content = path.read_bytes()
    start, end = content.index(b"PK\1\2"), content.index(b"PK\5\6")
    directory = content[start:end] * 20_000
    record = struct.pack("<4s4H2LH", b"PK\5\6", 0, 0, 1, 1, len(directory), start, 0)
    path.write_bytes(content[:start] + directory + record)


def link_all_cells(path: Path) -> None:
    workbook, file = xlwt.Workbook(), io.BytesIO()
    workbook.add_sheet("S").write(0, 0, "name")
    workbook.save(file)
    content = file.getvalue()
    start = content.rindex(b"\x09\x08\x10\x00") + 20  # after the sheet's first record
    link_class = bytes.fromhex("d0c9ea79f9bace118c8200aa004ba90b")
    link = struct.pack("<6H16s2i", 0x1B8, 32, 0, 65_535, 0, 65_535, link_class, 2, 0)
    path.write_bytes(content[:start] + link + content[start + len(link) :])


def encode_varint(number: int) -> bytes:
    rest = number >> 7
    return bytes([number & 127 | 128]) + encode_varint(rest) if rest else bytes([number])


def parquet_footer(rows: int, row_groups: bytes) -> Writer:
    """Write a file with one column, in Thrift's compact protocol."""
    schema = b"\x19\x2c\x48\x01r\x15\x02\0\x15\x02\x25\x00\x18\x01a\0"
    footer = b"\x15\x02" + schema + b"\x16" + encode_varint(2 * rows) + row_groups + b"\0"
    return lambda path: path.write_bytes(b"PAR1%b%bPAR1" % (footer, struct.pack("<I", len(footer))))


def parquet(select: str) -> Writer:
    return lambda path: duckdb.connect().execute(f"COPY (SELECT {select}) TO '{path}'")


def build_csv(columns: int) -> str:
    return "".join(",".join(f"{row}{n}" for n in range(columns)) + "\n" for row in ("c", ""))


def build_sheets(count: int) -> Parts:
    sheets = "".join(f'<sheet name="S{n}" r:id="1"/>' for n in range(count))
    return xlsx("") | {"xl/workbook.xml": f'<workbook xmlns:r="r">{sheets}</workbook>'}


def build_styles(count: int) -> Parts:
    link = '<Relationship Id="3" Type="/styles" Target="styles.xml"/>'
    style = f'<numFmt formatCode="{"0" * 1_000}"/>'
    return xlsx("") | {
        "xl/_rels/workbook.xml.rels": RELATIONSHIPS.replace("</", f"{link}</"),
        "xl/styles.xml": f"<numFmts>{style * count}</numFmts>",
    }


COLUMNS, NAME = "more than 1024 columns; delete", "more than 4,096 characters in a column's name"
ROW, DEPTH = "has more than 16 MiB; ", "more than 100 levels"
MEMORY = "MiB of memory); delete stray cells"
MANY_CHUNKS = b"\x19\x1c\x19\xfc" + encode_varint(2_000_000) + bytes(2_000_000)

CASES: dict[str, tuple[Writer, str]] = {
    "bytes.csv": (sparse(b"a,b\n", 17 * GIB), "larger than 16 GiB; convert it to Parquet"),
    "columns.csv": (text(lambda: build_csv(20_000)), COLUMNS),
    "lines.csv": (lambda path: path.write_bytes(b"a" + b"\n" * 100_000_001), "100,000,000 lines"),
    "line.csv": (text(lambda: "a,b\n" + "x" * 17 * MIB), ROW),
    "endless line.csv": (sparse(b"a,b\n", 3 * GIB), ROW),
    "endless row.csv": (text(lambda: "a,b\n" + f'"{"x" * 60_000}\n",' * 300), ROW),
    "heading.csv": (text(lambda: "a," + "x" * 5_000 + "\n1,2\n"), NAME),
    "bytes.json": (sparse(b'[{"a": 1},', 3 * GIB), "larger than 2 GiB; convert it to CSV"),
    "keys.jsonl": (
        text(lambda: "".join(f'{{"k{n}": 1}}\n' for n in range(20_000))),
        "more than 1024 different keys",
    ),
    "key.json": (text(lambda: json.dumps([{"x" * 5_000: 1}])), NAME),
    "path.json": (
        text(lambda: json.dumps([{"." * 10**6: dict.fromkeys(map(str, range(999)))}])),
        NAME,
    ),
    "cell.json": (text(lambda: json.dumps([{"a": "x" * 17 * MIB}])), ROW),
    "objects.json": (text(lambda: "[{}, {}, " + '{"a":' * 101 + "1" + "}" * 101 + "]"), DEPTH),
    "arrays.json": (text(lambda: '[{"a":' + "[" * 10**6 + "]" * 10**6 + "}]"), DEPTH),
    "bytes.xlsx": (sparse(b"PK\3\4", 257 * MIB), "larger than 256 MiB; save the table as CSV"),
    "parts.xlsx": (repeat_entry, "more than 65,535 parts"),
    "sheets.xlsx": (packed(lambda: build_sheets(2_001)), "more than 2,000 sheets"),
    "styles.xlsx": (packed(lambda: build_styles(25_000)), MEMORY),
    "far cell.xlsx": (
        packed(lambda: xlsx('<row r="1048576"><c r="XFD1048576"><v>1</v></c></row>')),
        MEMORY,
    ),
    "xml.xlsx": (packed(lambda: xlsx(f"<a>{' ' * MIB}</a>" * 300)), "MiB of XML"),
    "nesting.xlsx": (packed(lambda: xlsx("<a>" * 200 + "</a>" * 200)), DEPTH),
    "columns.ods": (packed(lambda: ods(ods_row("x", columns=16_000) + ods_row("1"))), COLUMNS),
    "heading.ods": (packed(lambda: ods(ods_row("x" * 5_000) + ods_row("1"))), NAME),
    "sheets.ods": (
        packed(lambda: ods("".join(f'<table:table table:name="{n}"/>' for n in range(2_001)))),
        "more than 2,000 sheets",
    ),
    "bytes.xls": (sparse(b"\xd0\xcf\x11\xe0", 257 * MIB), "larger than 256 MiB"),
    "links.xls": (link_all_cells, MEMORY),
    "columns.parquet": (parquet(", ".join(f"1 AS c{n}" for n in range(1_025))), COLUMNS),
    "heading.parquet": (parquet(f"1 AS {'x' * 5_000}"), NAME),
    "rows.parquet": (parquet_footer(10**12, b"\x19\x0c"), "more than 2,000,000,000 rows"),
    "footer.parquet": (
        sparse(b"PAR1", 66 * MIB, struct.pack("<I", 65 * MIB) + b"PAR1"),
        "footer is larger than 64 MiB; write it again",
    ),
    "chunks.parquet": (parquet_footer(1, MANY_CHUNKS), "takes more than 512 MiB; write it again"),
}


@pytest.mark.slow
def test_file_past_a_limit_is_refused_within_the_caps(tmp_path: Path) -> None:
    for name, (write, _) in CASES.items():
        write(tmp_path / name)
    paths = [tmp_path / name for name in CASES]
    result = run_capped([sys.executable, "-c", READ_FILES, *paths], cpu_s=40)
    for path in paths:
        path.unlink()
    assert result.returncode == 0, result.stdout[-2_000:]
    messages = [json.loads(line) for line in result.stdout.splitlines()]
    assert len(messages) == 2 * len(CASES)
    assert [(name, each) for name, each in messages if CASES[name][1] not in each] == []


def describe(folder: Path, name: str, content: str, **settings: Any) -> list[str]:
    (folder / name).write_text(content)
    kind: Any = Path(name).suffix[1:]
    source = FileSource("t", path=folder / name, file_format=kind, **settings)
    return [column.name for column in source.describe()]


@pytest.mark.parametrize(
    ("limit", "name", "content", "settings", "reason"),
    [
        ("ROWS_MAX", "t.json", '{"a": 1}' * 1_001, {}, "more than 1,000 rows"),
        ("JSON_CELLS_MAX", "t.json", '{"a": 1, "b": 2}' + "{}" * 500, {}, "1,000 cells"),
        (
            "JSON_MEMBERS_MAX",
            "t.json",
            json.dumps(dict.fromkeys(map(str, range(1_001)))),
            {"rows": "$.rows"},
            "1,000 keys in one object",
        ),
        ("TABLE_BYTES_MAX", "t.csv", "a\n" + "\n".join(map(str, range(999))), {}, "compression"),
        ("SKIPPED_BYTES_MAX", "t.csv", "\n" * 20 + "a\n", {"header_lines": 20}, "lines above"),
        ("SKIPPED_BYTES_MAX", "t.csv", "a\n1\nx" + "\n" * 20, {"footer_lines": 1}, "lines below"),
        ("SKIPPED_BYTES_MAX", "t.csv", "a\n" + "Total\n" * 20, {"totals": "skip"}, "the totals"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_limit_that_takes_long_to_reach_is_checked(
    *,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    limit: str,
    name: str,
    content: str,
    settings: dict[str, Any],
    reason: str,
) -> None:
    monkeypatch.setattr(file_limits, limit, 1_000)
    with pytest.raises(SourceDataError, match=reason) as caught:
        describe(tmp_path, name, content, **settings)
    assert caught.value.public_detail == "the file exceeds one of the node's limits"


def test_rows_above_a_footer_do_not_count_as_skipped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file_limits, "SKIPPED_BYTES_MAX", 1_000)
    assert describe(tmp_path, "t.csv", "a,b\n" + "1,2\n\n" * 99 + "x\n", footer_lines=1)


@pytest.mark.slow
def test_empty_cells_beyond_the_widest_table_are_dropped(tmp_path: Path) -> None:
    padding = "," * 16_382
    assert describe(tmp_path, "t.csv", f"a,b{padding}\n1,2{padding}\n") == ["a", "b"]
    with pytest.raises(SourceDataError, match=f"line 2 has {COLUMNS}"):
        describe(tmp_path, "u.csv", f"a,b\n1,2{padding}3\n")


def test_large_footer_within_the_limit_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(parquet_footers, "HARMLESS_FOOTER_BYTES", 0)
    parquet("1 AS a")(tmp_path / "t.parquet")
    FileSource("t", path=tmp_path / "t.parquet", file_format="parquet").check_access()


@pytest.mark.parametrize(
    "trial", ["import os; os.kill(os.getpid(), 9)", "import missing", "import time; time.sleep(9)"]
)
def test_failed_trial_of_a_footer_is_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, trial: str
) -> None:
    monkeypatch.setattr(parquet_footers, "HARMLESS_FOOTER_BYTES", 0)
    parquet("1 AS a")(tmp_path / "t.parquet")
    source = FileSource("t", path=tmp_path / "t.parquet", file_format="parquet")
    with monkeypatch.context() as failing:
        failing.setattr(parquet_footers, "_TRIAL", trial)
        failing.setattr(parquet_footers, "TRIAL_TIMEOUT_S", 0.5)
        with pytest.raises(SourceUnavailable, match="could not be checked"):
            source.check_access()
    source.check_access()


def test_footer_that_takes_too_much_memory_is_refused(tmp_path: Path) -> None:
    write, reason = CASES["chunks.parquet"]
    write(tmp_path / "t.parquet")
    with pytest.raises(SourceDataError, match=reason):
        FileSource("t", path=tmp_path / "t.parquet", file_format="parquet").check_access()
