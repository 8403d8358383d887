"""Suggests the settings of a file source. A setting that a person has given is never changed.

A proposal may choose an encoding or a delimiter. It never drops a row, erases a value or serves a
total: where the file leaves that open, it stops and lists the settings that decide it.
"""

import json
from collections import deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import chain, islice
from pathlib import Path
from typing import Any, NamedTuple
from zipfile import BadZipFile

from contracts.catalogue import FieldType
from node.errors import ConfigInvalid
from node.gateway.drafting import layouts, totals
from node.gateway.drafting.column_scans import Example, find_examples, find_sum_lines
from node.gateway.drafting.datasets import check_selection, map_columns, name_fields
from node.gateway.drafting.field_types import PLACEHOLDERS, find_notations, infer_type
from node.gateway.drafting.json_rows import find_row_paths
from node.gateway.drafting.layouts import FileEnds, TableOutline
from node.gateway.drafting.progress import Report, ignore_step
from node.gateway.drafting.questions import AmbiguousSetting, DeclarationRequired
from node.gateway.sources.base import Column, SourceDataError, get_codec
from node.gateway.sources.config import load_sources
from node.gateway.sources.csv_files import has_content, open_text, parse_records
from node.gateway.sources.editions import FileVersion, read_version
from node.gateway.sources.encodings import find_encodings
from node.gateway.sources.file_tables import SPREADSHEET_KINDS, InvalidFile
from node.gateway.sources.files import FileSource
from node.gateway.sources.layouts import Record
from node.gateway.sources.locale_formats import DATES, NUMBERS, to_plain
from node.gateway.sources.spreadsheets import iter_records, measure_sheet, read_sheet, read_sheets
from node.gateway.sources.workbooks.archives import open_zip, read_workbook_file
from node.gateway.sources.workbooks.sheet import Sheet

HEAD_LINES, TAIL_LINES = 500, 100
"""Number of lines examined at the start and at the end of a file."""

TAIL_SEARCH_LINES = 1_000
"""Number of lines at the end of a CSV file in which its last records are searched first."""

_DECIMAL_SIGNS = {"point": ".", "comma": ","}
_NUMBER_TYPES = ("integer", "decimal")


class FileProposal(NamedTuple):
    """The suggested settings of a file, in the form of a `[sources]` table.

    Attributes:
        source: The source with these settings. It has loaded the file already.
        skipped: Descriptions of the header and footer lines, so that a person can check them.
    """

    settings: dict[str, Any]
    source: FileSource
    skipped: list[str]


@dataclass(slots=True)
class ParsedFile:
    """Holds what `suggest_settings` has parsed, so that a further call need not parse it again.

    Attributes:
        source, sheet: The latest ones. New sources reuse their content while they are held here.
        sheets: All sheets of the workbook in that `version`, if they were needed.
    """

    source: FileSource | None = None
    sheet: Sheet | None = None
    sheets: Mapping[str, Sheet] | None = None
    version: FileVersion | None = None


class _Column(NamedTuple):
    """A column without a declared type. `type` and `values` disregard its placeholders."""

    field: str
    name: str
    type: FieldType
    values: list[Example]
    placeholders: list[str]


def suggest_settings(
    given: Mapping[str, Any],
    base: Path,
    parsed: ParsedFile | None = None,
    report: Report = ignore_step,
    *,
    selected: Collection[str] | None = None,
) -> FileProposal:
    """Complete the settings of a file source. This call blocks.

    Args:
        given: At least `dataset` and `path`. Empty `column_names` state that the file has its own.
        base: The directory against which `path` is resolved.
        parsed: The same object for all calls about one file.
        selected: As for `infer_draft`. All columns are scanned, because any may reveal a total.

    Raises:
        InvalidSelection: See `infer_draft`.
        AmbiguousSetting: Call again with that setting.
        DeclarationRequired: Call again with the settings of one of its choices.
        SourceDataError, SourceUnavailable, OSError: The file cannot be read with these settings.
        ConfigInvalid: A given setting is invalid.
    """
    path, parsed = base / given["path"], parsed or ParsedFile()
    report(f"reading {path.name}")
    settings = {"kind": given.get("kind") or _suggest_kind(path), **given}
    outline = None
    try:
        if settings["kind"] == "csv":
            outline = layouts.suggest_layout(settings, _read_text(path, settings))
        elif settings["kind"] in SPREADSHEET_KINDS:
            sheet = parsed.sheet = _read_workbook(path, settings, parsed)
            outline = layouts.suggest_layout(settings, _find_ends(iter_records(sheet)))
        elif settings["kind"] == "json" and "rows" not in settings:
            choices = find_row_paths(path)
            if len(choices) > 1:
                raise AmbiguousSetting("rows", choices)
            settings["rows"] = next(iter(choices), None)
    except (InvalidFile, LookupError, UnicodeError) as error:
        raise SourceDataError(f"{path.name}: {error}") from None
    if outline is not None and settings.get("totals") != "keep":
        totals.check_labels_near_ends(outline, skips_totals="totals" in settings)
    unmapped = parsed.source = create_source(settings, base)
    check_selection(unmapped.describe(), selected)
    fields = name_fields(unmapped.describe())
    columns = _scan_columns(unmapped, fields, settings.get("null_values", ()), report)
    settings["columns"] = map_columns(unmapped.describe())
    _suggest_notations(settings, columns)
    if outline is not None and settings.get("totals") != "keep":
        is_end_declared = given.get("footer_lines") == 0
        checked = replace(outline, last_rows=()) if is_end_declared else outline
        report("looking for totals")
        _check_totals(unmapped, checked, columns, settings.get("decimal_sign", "."))
    _check_placeholders(settings.get("null_values"), columns, list(fields))
    source = create_source(settings, base)
    if not _has_path_into_column(settings["columns"].values(), fields):
        source.share_edition(unmapped)
    source.check_access()
    skipped = [] if outline is None else list(map(layouts.describe_record, outline.skipped))
    return FileProposal(_without_empty(settings), source, skipped)


def create_source(settings: Mapping[str, Any], base: Path) -> FileSource:
    """Return the source that a node would create from these settings. Raises ConfigInvalid."""
    [(_, source)] = load_sources({settings["dataset"]: _without_empty(settings)}, base)
    assert isinstance(source, FileSource)
    return source


def _has_path_into_column(mapped: Iterable[str], fields: Mapping[str, Column]) -> bool:
    """Return whether `columns` could make the reader of JSON divide a further value."""
    names = {column.name for column in fields.values()}
    return any(each[:end] in names for each in mapped for end, c in enumerate(each) if c == ".")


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
            names = open_zip(read_workbook_file(path)).namelist()
        except InvalidFile as error:
            raise SourceDataError(f"{path.name}: {error}") from None
        except BadZipFile:
            names = []
        if "xl/workbook.xml" in names or "content.xml" in names:
            return "ods" if "content.xml" in names else "xlsx"
    if start.startswith((b"PK\3\4", b"\x1f\x8b", b"%PDF")) or text.startswith(b"<"):
        raise SourceDataError(f"{path.name} is not a table; unpack it, or save it as CSV or XLSX")
    return "csv"


def _read_text(path: Path, settings: dict[str, Any]) -> FileEnds:
    """Complete the encoding and the delimiter, and return the first and the last records."""
    if "encoding" not in settings:
        encodings = find_encodings(path)
        if not encodings:
            raise InvalidFile("its encoding is unknown; save it as UTF-8 with a byte order mark")
        if len(encodings) > 1:
            raise AmbiguousSetting("encoding", encodings)
        [settings["encoding"]] = encodings
    codec = get_codec(settings["encoding"])
    with open_text(path, codec) as file:
        head = list(islice(file, HEAD_LINES))
        delimiter = settings.setdefault("delimiter", layouts.suggest_delimiter(head))
        last = deque(enumerate(chain(head, file), 1), TAIL_SEARCH_LINES)
    last_line = max((number for number, line in last if has_content(line, delimiter)), default=0)
    with open_text(path, codec) as file:
        header_lines = settings.get("header_lines", 0)  # a title may have an open quotation mark
        above = parse_records(list(islice(file, header_lines)), delimiter)
        records = chain(above, parse_records(file, delimiter, start=header_lines + 1))
        is_long = bool(last) and last[0][0] > header_lines + 1
        ends = _find_ends(records, _find_tail(last, delimiter) if is_long else ())
    return replace(ends, last_line=max(ends.last_line, last_line))  # a record may span lines


def _find_tail(last: Sequence[tuple[int, str]], delimiter: str) -> Sequence[Record]:
    """Return the last records, or none if the numbered lines do not suffice to tell them.

    The first line may be inside a quoted cell, so both readings must lead to the same records.
    Without a quotation mark, such a cell would never be closed, which the source reports.
    """
    lines = [line for _, line in last]
    starts = ("", '"') if any('"' in line for line in lines) else ("",)
    with suppress(InvalidFile):
        tail, *others = (
            _find_ends(
                parse_records([start + lines[0], *lines[1:]], delimiter, start=last[0][0])
            ).tail
            for start in starts
        )
        if len(tail) == TAIL_LINES and all(each == tail for each in others):
            return tail
    return ()


def _read_workbook(path: Path, settings: dict[str, Any], parsed: ParsedFile) -> Sheet:
    """Complete the setting `sheet`, and return that sheet."""
    if "sheet" in settings:
        return read_sheet(path, settings["sheet"])
    version = read_version(path)
    if parsed.sheets is None or parsed.version != version:
        parsed.sheets, parsed.version = read_sheets(path), version
    sheets = parsed.sheets
    if len(sheets) == 1:  # Without the setting, a later edition may rename it, but not add another.
        return next(iter(sheets.values()))
    sizes = {name: measure_sheet(sheet) for name, sheet in sheets.items()}
    tables = {name: f"{size[0]} rows" for name, size in sizes.items() if size[0] > 1}
    if len(tables) > 1:
        raise AmbiguousSetting("sheet", tables)
    settings["sheet"] = next(iter(tables), max(sizes, key=sizes.__getitem__))
    return sheets[settings["sheet"]]


def _find_ends(records: Iterable[Record], tail: Sequence[Record] = ()) -> FileEnds:
    """Return the first and last records. If `tail` is known, only the first are read."""
    filled = (record for record in records if record.label)
    head = list(islice(filled, HEAD_LINES))
    tail = tail or list(deque(chain(head, filled), TAIL_LINES))
    return FileEnds(head, tail, tail[-1].number if tail else 0)


def _get_placeholders(declared: Any, field: str) -> Sequence[str]:
    placeholders: Sequence[str] = (
        declared.get(field, ()) if isinstance(declared, dict) else declared
    )
    return placeholders


def _scan_columns(
    source: FileSource, fields: Mapping[str, Column], declared: Any, report: Report
) -> list[_Column]:
    """Scan the columns of strings without a type. `declared` is the setting `null_values`."""
    untyped = {
        each.name: field
        for field, each in fields.items()
        if each.type is None and each.native == "VARCHAR"
    }
    words = {name: _get_placeholders(declared, field) for name, field in untyped.items()}
    examples = find_examples(source, words, report)
    return [_to_column(field, name, examples[name], words[name]) for name, field in untyped.items()]


def _to_column(
    field: str, name: str, examples: Sequence[Example], declared: Sequence[str]
) -> _Column:
    texts = {each.text for each in examples}
    placeholders = texts.intersection([*PLACEHOLDERS, *declared])
    values = [each for each in examples if each.text not in placeholders]
    kind = infer_type(f"{name} {field}", texts - placeholders)
    return _Column(field, name, kind, values, sorted(placeholders))


def _check_totals(
    source: FileSource, outline: TableOutline, columns: Sequence[_Column], decimal_sign: str
) -> None:
    figures = {column.name: column.field for column in columns if column.type in _NUMBER_TYPES}
    totals.check_labels(column.values for column in columns)
    lines = find_sum_lines(source, list(figures), decimal_sign)
    for name, field in figures.items():
        totals.check_sum(outline, field, lines.get(name))
    for column in columns:
        totals.check_final_rows(outline, column.field, column.values)


def _check_placeholders(declared: Any, columns: Sequence[_Column], fields: Sequence[str]) -> None:
    """Stop unless it is declared what placeholders mean. `-` may also be a rhesus factor.

    Args:
        declared: The given `null_values`, or None.
    """
    typed = {c.field: c.placeholders for c in columns if c.placeholders and c.type != "text"}
    if declared is None and typed:
        field, [placeholder, *_] = next(iter(typed.items()))
        raise DeclarationRequired(
            f"{field} has {placeholder!r} among its values, which may stand for null",
            {
                "reads these placeholders as null": {"null_values": typed},
                "publishes these fields as text, unchanged": {"null_values": []},
            },
        )
    if isinstance(declared, dict):
        if unknown := sorted(declared.keys() - fields):
            raise ConfigInvalid(
                f"null_values names the unknown field {unknown[0]}",
                remedy=f"Use one of: {' '.join(fields)}",
            )
        return
    found = {
        c.field: [each for each in c.placeholders if each in (declared or ())] for c in columns
    }
    among_values = {field: found[field] for field in typed if found[field]}
    for column in columns:
        shared = set(found[column.field]).intersection(chain(*among_values.values()))
        if shared and column.values and column.type == "text":
            raise DeclarationRequired(
                f"{min(shared)!r} may be a real value in the text field {column.field}",
                {
                    "keeps it in text": {"null_values": among_values},
                    "reads it as null there too": {"null_values": _without_empty(found)},
                },
            )


def _suggest_notations(settings: dict[str, Any], columns: Sequence[_Column]) -> None:
    """Complete the decimal sign and the order of dates. Typed cells are no evidence for them."""

    def get_strings(*types: FieldType) -> list[set[str]]:
        selected = [column for column in columns if column.type in types]
        return [{each.text for each in column.values if not each.is_typed} for column in selected]

    decimals = get_strings("decimal")
    numbers = find_notations(decimals, NUMBERS)
    has_commas = any("," in text for text in chain(*decimals))
    if settings.get("delimiter") == "," and "point" in numbers and not has_commas:
        numbers.pop("comma", None)  # whoever writes decimal commas uses another delimiter
    dates = find_notations(get_strings("date", "timestamp"), DATES)
    for setting, notations in (("decimal_sign", numbers), ("dates", dates)):
        choices = {
            _DECIMAL_SIGNS.get(notation, notation): f"reads {cell} as {to_plain(notation, cell)}"
            for notation, cell in notations.items()
        }
        if choices and setting not in settings:
            if len(choices) > 1:
                raise AmbiguousSetting(setting, choices)
            [settings[setting]] = choices
