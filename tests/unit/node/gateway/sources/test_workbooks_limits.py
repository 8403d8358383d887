"""`workbooks`: a small file cannot exhaust the node, and each file is parsed once."""

import struct
import tracemalloc
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import IO, Any
from zipfile import ZIP_BZIP2, ZIP_DEFLATED, ZipFile

import pytest
import xlsxwriter
from support.workbook_parts import RELATIONSHIPS, Parts, ods, ods_row, xlsx
from support.workbooks import open_workbook
from xlrd.compdoc import SIGNATURE

from node.gateway.drafting.file_settings import suggest_settings
from node.gateway.sources.base import SourceDataError
from node.gateway.sources.files import FileSource
from node.gateway.sources.workbooks import archives
from node.gateway.sources.workbooks.sheet import MemoryBudget
from node.gateway.sources.workbooks.xls import XlsWorkbook

PEAK_BYTES_MAX = 150 * 2**20


def pack(folder: Path, parts: Parts, compression: int = ZIP_DEFLATED) -> FileSource:
    with ZipFile(folder / "packed", "w", compression) as archive:
        for name, text in parts.items():
            archive.writestr(name, text)
    kind: Any = "ods" if "content.xml" in parts else "xlsx"
    return FileSource("packed", path=folder / "packed", file_format=kind)


SHARED_CELL = '<c t="s"><v>0</v></c>'
TOO_LARGE, TOO_LONG = "too large when unpacked", "a row or string of more than"

BOMBS: dict[str, tuple[Callable[[], Parts], str]] = {
    "repeated spaces": (lambda: ods(ods_row('<text:s text:c="32767"/>' * 20_000)), "spaces"),
    "spaces in many cells": (
        lambda: ods(ods_row('<text:s text:c="32767"/>😀') * 20_000),
        TOO_LARGE,
    ),
    "repeated text": (lambda: ods(ods_row("x" * 30_000, rows=1_000, columns=100)), TOO_LARGE),
    "repeated rows": (lambda: ods(ods_row("x", rows=19_000_000)), TOO_LARGE),
    "repeated columns": (lambda: ods(ods_row("x", columns=500_000)), "more than 16384 columns"),
    "wide table": (lambda: ods(ods_row("x", columns=16_000)), "more than 1024 columns"),
    "control characters": (
        lambda: xlsx(
            f"<row>{SHARED_CELL}</row>" * 230, strings=f"<si><t>{'_x0001_' * 99_999}</t></si>"
        ),
        TOO_LARGE,
    ),
    "entities": (
        lambda: ods(ods_row("&a;" * 80), prolog=f'<!DOCTYPE a [<!ENTITY a "{"x" * 99_999}">]>'),
        "cannot be opened",
    ),
    "shared string in many rows": (
        lambda: xlsx(f"<row>{SHARED_CELL}</row>" * 9_999, strings=f"<si><t>{'x' * 10**6}</t></si>"),
        TOO_LARGE,
    ),
    "shared string in one row": (
        lambda: xlsx(
            f'<row r="1">{SHARED_CELL * 600}</row><row>{SHARED_CELL * 599}</row>',
            strings=f"<si><t>{'x' * 50_000}</t></si>",
        ),
        "row 2 has more than",
    ),
    "unused shared strings": (
        lambda: xlsx("", strings=f"<si><t>😀{'x' * 10**6}</t></si>" * 50),
        TOO_LARGE,
    ),
    "long string": (lambda: xlsx("", strings=f"<si><t>{'x' * 10**7}</t></si>"), TOO_LONG),
    "long comment": (lambda: xlsx(f"<!--{'x' * 10**7}-->"), TOO_LONG),
    "elements in a row": (lambda: xlsx(f"<row>{'<a/>' * 3_000_000}</row>"), TOO_LONG),
    "nested elements": (lambda: xlsx("<a>" * 10**5 + "</a>" * 10**5), "cannot be opened"),
    "distinct names": (lambda: xlsx("".join(f"<a{n}/>" for n in range(10**5))), "cannot be opened"),
    "hidden columns": (lambda: xlsx('<col min="1" max="16384" hidden="1"/>' * 999), TOO_LARGE),
    "overlapping merged cells": (
        lambda: xlsx(
            '<row r="1"><c t="str"><v>a</v></c><c t="str"><v>b</v></c></row>'
            + "<row><c><v>1</v></c></row>" * 99
            + '<mergeCell ref="B2:B100"/>' * 99
        ),
        "overlap",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", BOMBS)
def test_small_file_is_refused_before_it_takes_much_memory(tmp_path: Path, name: str) -> None:
    build, reason = BOMBS[name]
    source = pack(tmp_path, build())
    tracemalloc.start()
    try:
        with pytest.raises(SourceDataError, match=reason):
            source.check_access()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < PEAK_BYTES_MAX


@pytest.mark.slow
def test_shared_string_of_an_xls_file_counts_for_each_cell(tmp_path: Path) -> None:
    source = open_workbook(tmp_path, [["name"], *[["x" * 30_000]] * 3_000], "xls")
    with pytest.raises(SourceDataError, match=TOO_LARGE):
        source.check_access()


def test_cycle_of_sectors_in_an_xls_file_is_refused(tmp_path: Path) -> None:
    def entry(name: str, kind: int, child: int, sector: int) -> bytes:
        encoded = f"{name}\0".encode("utf-16-le")
        return struct.pack(
            "<64sHBx3i36xii4x", encoded, len(encoded), kind, -1, -1, child, sector, 64
        )

    # The sectors hold the allocation table, the directory, the mini table and the mini stream.
    header = struct.pack(
        "<8s16x5H10xii4x5i", SIGNATURE, 62, 3, 0xFFFE, 9, 6, 1, 1, 4096, 2, 1, -2, 0
    )
    sectors = [
        (header + struct.pack("<i", 0)).ljust(512, b"\xff"),
        struct.pack("<4i", -3, -2, -2, -2).ljust(512, b"\xff"),
        (entry("Root Entry", 5, 1, 3) + entry("Workbook", 2, -1, 0)).ljust(512, b"\0"),
        struct.pack("<i", 0).ljust(512, b"\xff"),  # mini sector 0 is its own successor
        bytes(512),
    ]
    with pytest.raises(ValueError, match="a sector is used twice"):
        XlsWorkbook(b"".join(sectors), MemoryBudget(0))


def test_unpacked_bytes_of_all_parts_are_limited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archives, "UNPACKED_BYTES_MAX", 100_000)
    pack(tmp_path, xlsx(" " * 60_000)).check_access()
    with pytest.raises(SourceDataError, match=TOO_LARGE):
        pack(tmp_path, xlsx(" " * 60_000, strings=" " * 60_000)).check_access()


def test_small_file_cannot_have_one_part_read_hundreds_of_times(tmp_path: Path) -> None:
    link = '<Relationship Id="s{}" Type="/sharedStrings" Target="strings.xml"/>'
    links = "".join(map(link.format, range(500)))
    parts = xlsx("", strings=" " * 1_000_000)
    parts["xl/_rels/workbook.xml.rels"] = RELATIONSHIPS.replace("</", f"{links}</")
    with pytest.raises(SourceDataError, match=TOO_LARGE):
        pack(tmp_path, parts).check_access()


def test_compression_that_cannot_be_read_in_pieces_is_refused(tmp_path: Path) -> None:
    with pytest.raises(SourceDataError, match="cannot be opened"):
        pack(tmp_path, xlsx(""), ZIP_BZIP2).check_access()


def test_ods_file_with_unusual_prefixes_is_refused(tmp_path: Path) -> None:
    content = ods(ods_row("name"))["content.xml"]
    renamed = content.replace("xmlns:text=", "xmlns:t=").replace("text:p", "t:p")
    with pytest.raises(SourceDataError, match="cannot be opened"):
        pack(tmp_path, {"content.xml": renamed}).check_access()


@pytest.mark.parametrize("kind", ["xlsx", "ods"])
def test_proposal_parses_each_part_once(
    tmp_path: Path, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if kind == "ods":
        open_workbook(tmp_path, [["name"], ["Ada"]], kind)
    else:
        with xlsxwriter.Workbook(tmp_path / "t.xlsx") as workbook:
            workbook.add_worksheet("Notes").write("A1", "Draft")
            workbook.add_worksheet("Staff").write_column(0, 0, ["name", "Ada"])
    opened: Counter[str] = Counter()
    open_part = ZipFile.open

    def count(archive: ZipFile, part: Any) -> IO[bytes]:
        opened[getattr(part, "filename", part)] += 1
        return open_part(archive, part)

    monkeypatch.setattr(ZipFile, "open", count)
    proposal = suggest_settings({"dataset": "t", "path": f"t.{kind}"}, tmp_path)
    assert [column.name for column in proposal.source.describe()] == ["name"]
    assert set(opened.values()) == {1}
