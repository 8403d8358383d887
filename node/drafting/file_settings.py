"""Suggests the settings of a file source. A setting that a person has given is never changed."""

import io
import json
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple
from zipfile import BadZipFile, ZipFile

from contracts.catalogue import SourceField
from node.drafting import layouts
from node.drafting.datasets import read_cells
from node.drafting.encodings import find_encodings
from node.drafting.field_types import find_notations, infer_type, suggest_null_values
from node.drafting.json_rows import find_row_paths
from node.drafting.layouts import Record
from node.sources.base import Source, SourceConfigError, get_codec
from node.sources.config import load_sources
from node.sources.file_tables import InvalidFile
from node.sources.files import SPREADSHEET_KINDS
from node.sources.locale_formats import DATES, NUMBERS
from node.sources.spreadsheets import measure_sheets, read_sheet

HEAD_LINES, TAIL_LINES = 500, 100
"""Number of lines examined at the start and at the end of a file."""


class AmbiguousSetting(Exception):
    """The file fits several values of a setting, so a person must choose.

    Attributes:
        choices: An illustration for each value.
    """

    def __init__(self, setting: str, choices: Mapping[str, str]) -> None:
        super().__init__(f"the file does not determine the setting {setting}")
        self.setting, self.choices = setting, choices


class FileProposal(NamedTuple):
    """The suggested settings of a file, in the form of a `[sources]` table.

    Attributes:
        skipped: The text of the header and footer lines, so that a person can check them.
        last_row: The text of the last row that is read as data, because a total looks like any
            other row. Empty if there is none, or the format has no footer lines.
    """

    settings: dict[str, Any]
    skipped: list[str]
    last_row: str


@contextmanager
def open_source(settings: Mapping[str, Any], base: Path) -> Iterator[Source]:
    """Open the source that a node would create from these settings. Raises ConfigInvalid."""
    with closing(load_sources({settings["dataset"]: dict(settings)}, base)) as sources:
        [(_, source)] = sources
        yield source


def suggest_settings(given: Mapping[str, Any], base: Path) -> FileProposal:
    """Complete the settings of a file source. This call blocks.

    Args:
        given: At least `dataset` and `path`. Empty `column_names` state that the file has its own.
        base: The directory against which `path` is resolved.

    Raises:
        AmbiguousSetting: Call again with that setting.
        SourceDataError, SourceUnavailable, OSError: The file cannot be read with these settings.
        ConfigInvalid: A given setting is invalid.
    """
    path = base / given["path"]
    settings = {"kind": given.get("kind") or _suggest_kind(path), **given}
    skipped: list[str] = []
    last_row = ""
    try:
        if settings["kind"] == "csv":
            skipped, last_row = _suggest_layout(settings, *_read_text(path, settings))
        elif settings["kind"] in SPREADSHEET_KINDS:
            skipped, last_row = _suggest_layout(settings, *_read_workbook(path, settings))
        elif settings["kind"] == "json" and "rows" not in settings:
            choices = find_row_paths(path)
            if len(choices) > 1:
                raise AmbiguousSetting("rows", choices)
            settings["rows"] = next(iter(choices), None)
    except (InvalidFile, LookupError, UnicodeError) as error:
        raise SourceConfigError(f"{path.name}: {error}") from None
    with open_source(_without_empty(settings), base) as source:
        _suggest_notations(settings, source)
    return FileProposal(_without_empty(settings), skipped, last_row)


def _without_empty(settings: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in settings.items() if value}


def _suggest_kind(path: Path) -> str:
    """Detect the kind from the content, because exports often have the wrong extension."""
    with path.open("rb") as file:
        start = file.read(1024)
    if start.startswith(b"PAR1"):
        return "parquet"
    if start.startswith(b"\xd0\xcf\x11\xe0"):
        return "xls"
    text = start.decode(json.detect_encoding(start), "replace").encode().lstrip()
    if text.removeprefix(b"[").lstrip().startswith(b"{") or path.suffix.lower() == ".json":
        return "json"
    if start.startswith(b"PK\3\4"):
        try:
            with ZipFile(path) as archive:
                names = archive.namelist()
        except BadZipFile:
            names = []
        if "xl/workbook.xml" in names or "content.xml" in names:
            return "ods" if "content.xml" in names else "xlsx"
    if start.startswith((b"PK\3\4", b"\x1f\x8b", b"%PDF")) or text.startswith(b"<"):
        raise SourceConfigError(f"{path.name} is not a table; unpack it, or save it as CSV or XLSX")
    return "csv"


def _read_text(path: Path, settings: dict[str, Any]) -> tuple[list[Record], list[Record]]:
    """Complete the encoding and the delimiter, and return the first and the last records."""
    if "encoding" not in settings:
        encodings = find_encodings(path)
        if not encodings:
            raise InvalidFile("its encoding is unknown; specify it")
        if len(encodings) > 1:
            raise AmbiguousSetting("encoding", encodings)
        [settings["encoding"]] = encodings
    codec = get_codec(settings["encoding"])
    with io.TextIOWrapper(path.open("rb"), "utf-8-sig" if codec == "utf-8" else codec) as file:
        head = list(islice(file, HEAD_LINES))
        tail = deque(head, TAIL_LINES)
        tail.extend(file)
    delimiter = settings.setdefault("delimiter", layouts.suggest_delimiter(head))
    last = layouts.parse_records(tail, delimiter)
    # Parsing may have started inside a quoted cell, whose lines would then look like notes.
    is_reliable = "".join(tail).count('"') % 2 == 0 and sum(r.lines for r in last) == len(tail)
    return layouts.parse_records(head, delimiter), last if is_reliable else []


def _read_workbook(path: Path, settings: dict[str, Any]) -> tuple[list[Record], list[Record]]:
    """Complete the sheet, and return its first and its last rows."""
    if "sheet" not in settings:
        sizes = measure_sheets(path)
        tables = {name: f"{size[0]} rows" for name, size in sizes.items() if min(size) > 1}
        if len(tables) > 1:
            raise AmbiguousSetting("sheet", tables)
        settings["sheet"] = next(iter(tables), max(sizes, key=sizes.__getitem__))
    rows = read_sheet(path, settings["sheet"])
    return (
        [Record([str(cell) for cell in row]) for row in rows[:HEAD_LINES]],
        [Record([str(cell) for cell in row]) for row in rows[-TAIL_LINES:]],
    )


def _suggest_layout(
    settings: dict[str, Any], head: Sequence[Record], tail: Sequence[Record]
) -> tuple[list[str], str]:
    """Complete the position of the table. Return the text around it, and that of its last row."""
    tail = list(tail)
    while tail and not tail[-1].filled:
        tail.pop()
    above = _take(head, settings.setdefault("header_lines", layouts.count_header_lines(head)))
    table = head[len(above) :]
    footer_lines = settings.setdefault("footer_lines", layouts.count_footer_lines(table, tail))
    if table and "column_names" not in settings:
        first, *rows = (record.cells for record in table)
        if layouts.looks_like_data(first, rows):
            settings["column_names"] = [f"column_{index + 1}" for index in range(len(first))]
    below = _take(tail[::-1], footer_lines)[::-1]
    return _to_texts([*above, *below]), "".join(_to_texts(tail[: len(tail) - len(below)])[-1:])


def _to_texts(records: Sequence[Record]) -> list[str]:
    return [" ".join(record.cells).strip() for record in records if record.filled]


def _take(records: Sequence[Record], lines: int) -> list[Record]:
    taken = []
    for record in records:
        lines -= record.lines
        if lines < 0:
            break
        taken.append(record)
    return taken


def _suggest_notations(settings: dict[str, Any], source: Source) -> None:
    """Complete the placeholders for null, the decimal sign and the order of dates."""
    columns = read_cells(source, [each.name for each in source.describe() if each.type is None])
    nulls = settings.setdefault("null_values", suggest_null_values(columns))
    columns = {
        name: [c for c in cells if c.strip() not in nulls] for name, cells in columns.items()
    }
    if columns and settings["kind"] != "csv":  # typed cells are no evidence about strings
        fields = [SourceField(name, infer_type(name, cells)) for name, cells in columns.items()]
        errors = source.sample(fields)
        columns = {name: columns[name] for name in errors if errors[name].is_ambiguous}
    numbers = find_notations(columns, NUMBERS)
    if settings.get("delimiter") == "," and "," not in numbers.get("point", ","):
        numbers.pop("comma", None)  # whoever writes decimal commas uses another delimiter
    signs = {"." if notation == "point" else ",": cell for notation, cell in numbers.items()}
    dates = {str(notation): cell for notation, cell in find_notations(columns, DATES).items()}
    for setting, choices in (("decimal_sign", signs), ("dates", dates)):
        if choices and setting not in settings:
            if len(choices) > 1:
                raise AmbiguousSetting(setting, {k: f"as in {v}" for k, v in choices.items()})
            [settings[setting]] = choices
