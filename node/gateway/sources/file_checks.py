"""The one check of a file's edition, whose findings publishing, requests and alarms share.

It reads all rows of the published fields, once per edition.

1. A *cell* that does not fit its field fails only the requests that need it.
2. The whole *edition* is wrong if it raises a question that the settings do not answer, because
   even its valid cells may then mean something else. Every request fails.

What prevents loading a file, such as its encoding or a stray quotation mark, is found by the reader
of its format. `number_columns` examines the identifiers, as it does in a database.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from functools import lru_cache
from itertools import zip_longest
from typing import Any, NamedTuple

from common.identifiers import BLANKS, NumberFormat
from contracts.catalogue import SourceField
from node.gateway.sources.base import FieldMismatch, Notations
from node.gateway.sources.casts import build_cast, can_cast, select_losslessly, trim_blanks
from node.gateway.sources.coercion import AmbiguousValue, CoercionError
from node.gateway.sources.file_tables import FileTable, FileTraits, InvalidFile, quote_literal
from node.gateway.sources.locale_formats import (
    FLOAT_SUFFIX,
    NUMBERS,
    PATTERNS,
    Notation,
    describe_spoiled_codes,
)
from node.gateway.sources.snapshots import SnapshotColumn
from node.gateway.sources.subject_fields import IdentifierColumn

FetchRow = Callable[[str], tuple[Any, ...]]
"""Returns the first row of `SELECT {argument}` over the file's table, or () if there is none."""

FILLED_ROWS_MIN = 20
"""In a shorter file, an optional field may be filled in every row by chance."""

ROUNDED_CELLS_MIN = 4
"""So many long numbers do not all end in zeros by chance."""

_RIVALS: Mapping[Notation, tuple[Notation, str]] = {
    "point": ("comma", 'decimal_sign = ","'),
    "comma": ("point", 'decimal_sign = "."'),
    "day-first": ("month-first", 'dates = "month-first"'),
    "month-first": ("day-first", 'dates = "day-first"'),
}
"""For each notation, the one that reads some of its cells differently, and its setting."""


class EditionFault(NamedTuple):
    """Why an edition is not served.

    Attributes:
        public_detail: The kind of fault, for consumers.
        problem, remedy: For the steward. Like the former, they quote no cell.
        field: The name of a field without which the rest could be served, if there is one.
    """

    public_detail: str
    problem: str
    remedy: str
    field: str | None = None


@dataclass(frozen=True, slots=True)
class ColumnReport:
    """What all cells of one field show.

    Attributes:
        column: How to read the field. Text is read without the blanks around it.
        index: Of the column in the table.
        filled: The number of its cells that are not null.
        invalid: The number of cells that do not fit the field. `mismatch` describes the first.
        starts_with_word: Whether the first row has a word where a value is expected, or None if the
            field may have words or the cell is empty.
        fault: What this column alone shows to be wrong with the edition.
        identifiers: The scan of a subject field.
    """

    column: SnapshotColumn
    index: int
    rows: int
    filled: int
    invalid: int = 0
    mismatch: FieldMismatch | None = None
    starts_with_word: bool | None = None
    fault: EditionFault | None = None
    identifiers: IdentifierColumn | None = None


class NotationEvidence(NamedTuple):
    """How many cells fit only the declared notation, only its rival, or both with two meanings."""

    own: int
    rival: int
    ambiguous: int


def examine_column(
    fetch: FetchRow,
    table: FileTable,
    index: int,
    field: SourceField,
    column: SnapshotColumn,
    notations: Notations,
    configured: Collection[str],
) -> ColumnReport:
    """Read all cells of the column with this index.

    Args:
        configured: The column names in the setting `columns`.
    """
    if field.type == "text" and column.type == "VARCHAR":
        tests = (
            f"{end}_with(c{index}, {quote_literal(blank)})"
            for end in ("starts", "ends")
            for blank in BLANKS
        )
        if fetch(f"bool_or({' OR '.join(tests)})") == (True,):
            trimmed = trim_blanks(column.sql)
            column = replace(column, sql=f"nullif({trimmed}, '')" if table.is_grid else trimmed)
    fault = (
        _check_similar_names(fetch, table, index, configured)
        or _check_width(fetch, field, column, notations)
        or (_check_identifiers(fetch, table, index, field) if field.is_subject else None)
    )
    return replace(_count_cells(fetch, table, index, field, column, notations), fault=fault)


def find_edition_fault(
    fetch: FetchRow,
    table: FileTable,
    reports: Mapping[SourceField, ColumnReport],
    declared: FileTraits,
) -> EditionFault | None:
    """Return the first question about an edition that the settings do not answer, or None."""

    def iter_faults() -> Iterator[EditionFault | None]:
        yield _check_headings(table, declared)
        yield _check_sheets(table.traits, declared)
        if declared.final_line_break and table.traits.final_line_break is False:
            yield EditionFault(
                "the file may be truncated",
                "it does not end with a line break, so it may be truncated",
                "Copy it again. If it is complete, add the line break, or set "
                "final_line_break = false.",
            )
        yield from (report.fault for report in reports.values())
        yield _check_new_keys(fetch, table, reports, declared)
        yield _check_first_row(table, fetch, reports)
        for family in (NUMBERS, ("day-first", "month-first")):
            yield _check_notation(
                fetch, {k: v for k, v in reports.items() if v.column.notation in family}
            )
        for field, report in reports.items():
            if field.name in (declared.filled_fields or ()) and 2 * report.filled < report.rows:
                yield EditionFault(
                    f"the file's column for {field.name} is mostly empty",
                    f"{field.name} is empty in most rows, but was filled in all",
                    "Export the file again. If that is right, remove it from filled_fields.",
                )
            if report.mismatch and report.invalid > max(1, report.rows / 2):
                yield EditionFault(
                    f"most cells in the file's column for {field.name} do not fit that field",
                    f"most rows ({report.invalid} of {report.rows}) are invalid: "
                    f"{report.mismatch.message}",
                    "Check that the columns are in the right order, and how the file was saved.",
                    field.name,
                )

    return next(filter(None, iter_faults()), None)


def list_filled_fields(reports: Mapping[str, ColumnReport]) -> list[str]:
    """Return the setting `filled_fields` that describes an edition, given its reports by name."""
    return [name for name, each in reports.items() if each.filled == each.rows >= FILLED_ROWS_MIN]


def measure_code_width(fetch: FetchRow, column: SnapshotColumn, field: SourceField) -> int | None:
    """Return the entry of `code_widths` that describes a text column, or None if it has no codes.

    It is the length of the shortest code with a leading zero, or 1 if none has such a zero.
    """
    if field.type != "text" or field.patterns:
        return None
    cell = f"{column.sql}::VARCHAR"
    is_code = f"if({cell} < ':', regexp_full_match({cell}, '[0-9]+'), false)"  # ':' follows '9'
    filled, codes = fetch(f"count({cell}), count_if({is_code})")
    if not filled or 2 * codes <= filled:
        return None
    shortest, width, marked = fetch(
        f"min(length({cell})) FILTER ({is_code}), "
        f"min(length({cell})) FILTER (regexp_full_match({cell}, '0[0-9]+')), "
        f"count_if(regexp_full_match({cell}, {quote_literal(describe_spoiled_codes(1))}))"
    )
    if marked:
        return None
    return int(width) if width == shortest else 1


def _count_cells(
    fetch: FetchRow,
    table: FileTable,
    index: int,
    field: SourceField,
    column: SnapshotColumn,
    notations: Notations,
) -> ColumnReport:
    """Report on a column in one statement, and in a second one if it has invalid cells."""
    may_be_blank = column.type == "VARCHAR" and not table.is_grid
    cell = f"nullif({column.sql}, '')" if may_be_blank else column.sql
    is_valid = field.patterns or (field.type == "decimal" and column.type.startswith("DECIMAL"))
    is_invalid = has_zone = "false"
    if not is_valid and can_cast(field, column):
        cast = build_cast(  # An identifier is valid or not, however it is then spelled.
            SourceField(field.name, field.type),
            column,
            null_values=column.null_values,
            may_be_rounded=notations.may_be_rounded,
        )
        is_invalid = f"if({cast.value} IS NULL, NOT {cast.is_null}, false)"
        if field.type == "timestamp" and column.type == "VARCHAR":
            has_zone = f"if({cast.is_null}, NULL, {cast.has_zone})"
    first_cell = f"c{index}" if table.is_grid and (field.patterns or field.type != "text") else "''"
    rows, filled, invalid, has_mixed_zones, first = fetch(
        f"count(*), count({cell}), count(*) FILTER ({is_invalid}), "
        f"bool_or({has_zone}) AND NOT bool_and({has_zone}), first({first_cell})"
    )
    report = ColumnReport(column, index, rows, filled)
    if invalid:
        [(number, raw)] = fetch(
            f"min((number, {select_losslessly(field, column)})) FILTER ({is_invalid})"
        )
        if error := _find_error(field, raw, notations):
            more = f", and {invalid - 1} more" if invalid > 1 else ""
            message = f"{error} ({table.describe_position(number)}{more})"
            mismatch = FieldMismatch(message, isinstance(error, AmbiguousValue), is_cell=True)
            report = replace(report, invalid=invalid, mismatch=mismatch)
    if has_mixed_zones and report.mismatch is None:
        message = f"{field.name} has times with and without a time zone; use one format for all"
        report = replace(report, invalid=1, mismatch=FieldMismatch(message))
    if first and first.strip() and first.strip() not in column.null_values:
        is_word = not re.search(r"\d", first) and _find_error(field, first, notations)
        report = replace(report, starts_with_word=bool(is_word))
    return report


def _find_error(field: SourceField, raw: object, notations: Notations) -> Exception | None:
    """Return why a cell is no value of its field, or None."""
    try:
        value = notations.convert(field, raw)
    except CoercionError as error:
        return error
    is_malformed = field.patterns and not NumberFormat(field.patterns).is_official(str(value))
    return CoercionError(f"{field.name} is no resident number") if is_malformed else None


def _check_headings(table: FileTable, declared: FileTraits) -> EditionFault | None:
    """Compare the lines that `column_names` replaces: only they show the order of the columns."""
    found = [list(map(_fold, line)) for line in table.traits.headings or ()]
    if declared.headings is not None and table.traits.headings is not None:
        is_same = len(found) == len(declared.headings) and all(
            fnmatchcase(cell, _fold(pattern))
            for line, patterns in zip(found, declared.headings, strict=True)
            for cell, pattern in zip_longest(line, patterns, fillvalue="")
        )
    else:
        positions = {(cell, index) for line in found for index, cell in enumerate(line)}
        cells = {cell for cell, _ in positions}
        names = enumerate(map(_fold, table.names))
        is_same = all((name, index) in positions for index, name in names if name in cells)
    if is_same:
        return None
    return EditionFault(
        "the file's headings have changed",
        "its skipped headings have changed, so its columns may be in another order",
        "Restore the published order of the columns. Or change both column_names and headings to "
        "match the file.",
    )


def _fold(heading: str) -> str:
    return " ".join(heading.casefold().split())


def _check_sheets(found: FileTraits, declared: FileTraits) -> EditionFault | None:
    if declared.other_sheets is None:
        return None
    if added := [name for name in found.other_sheets or () if name not in declared.other_sheets]:
        return EditionFault(
            "the workbook has a new sheet",
            f"it has the new sheet {added[0]}, which may have the current rows",
            "If so, set sheet to it. List all other sheets in other_sheets, or delete them.",
        )
    return None


def _check_similar_names(
    fetch: FetchRow, table: FileTable, index: int, configured: Collection[str]
) -> EditionFault | None:
    """Find another spelling of a column's name, under which some of its values may be."""
    name = table.names[index]
    for other, spelling in enumerate(table.names):
        if other == index or _fold_key(spelling) != _fold_key(name):
            continue
        if table.kind == "json":
            [number] = fetch(f"min(number) FILTER (c{index} IS NULL AND c{other} IS NOT NULL)")
            if number is not None:
                return EditionFault(
                    "the file's rows spell a key in different ways",
                    f"{table.describe_position(number)} spells the key {name} as {spelling}",
                    "Spell the key alike in all rows.",
                )
        elif spelling.casefold() == name.casefold() and not {name, spelling} & {*configured}:
            return EditionFault(
                "the file has two headings that differ only in case",
                f"it has both {name} and {spelling}",
                "Merge these columns. If they are different ones, name both in `columns`.",
            )
    return None


def _check_new_keys(
    fetch: FetchRow,
    table: FileTable,
    reports: Mapping[SourceField, ColumnReport],
    declared: FileTraits,
) -> EditionFault | None:
    """Find a new JSON key that no row has together with a published one, which it may replace."""
    known = set(map(str.casefold, table.names if declared.keys is None else declared.keys))
    sparse = [each.index for each in reports.values() if each.filled < each.rows]
    for new, key in enumerate(table.names if sparse else ()):
        if key.casefold() not in known:
            tests = (f"count(c{new}) > 0 AND count(c{new} || c{old}) = 0" for old in sparse)
            for old, is_exclusive in zip(sparse, fetch(", ".join(tests)), strict=True):
                if is_exclusive:
                    return EditionFault(
                        "some of the file's rows may have another key for a field",
                        f"only rows without {table.names[old]} have the new key {key}",
                        "If it is the same, spell it alike in all rows. Otherwise add it to keys.",
                    )
    return None


def _check_identifiers(
    fetch: FetchRow, table: FileTable, index: int, field: SourceField
) -> EditionFault | None:
    """Find persons who were skipped as totals, and numbers that a spreadsheet cut to 15 digits."""
    for number, cells in table.totals:
        cell = cells.get(table.names[index], "")
        if re.search(r"\d", cell):
            return EditionFault(
                InvalidFile.LAYOUT,
                f"{table.describe_position(number)} is skipped as a total, but has a {field.name}",
                'Set totals = "keep", and skip a final total with footer_lines.',
            )
    if not table.is_grid:
        return None
    long = f"if(strlen(c{index}) > 15, regexp_full_match(c{index}, '[0-9]+'), false)"
    cells, rounded = fetch(
        f"count(*) FILTER ({long}), count(*) FILTER ({long} AND trim(c{index}[16:], '0') = '')"
    )
    if cells == rounded >= ROUNDED_CELLS_MIN:
        return EditionFault(
            f"a spreadsheet has rounded the numbers in the file's column for {field.name}",
            f"all long numbers in {field.name} end in zeros after their 15th digit",
            "A spreadsheet has rounded them. Export the file again, with this column as text.",
        )
    return None


@lru_cache(maxsize=4096)  # Each field's name is compared with those of all columns.
def _fold_key(key: str) -> str:
    return re.sub(r"\s|(?<=[^\W_])[_-](?=[^\W_])", "", key.casefold())  # `_id` is another key.


def _check_width(
    fetch: FetchRow, field: SourceField, column: SnapshotColumn, notations: Notations
) -> EditionFault | None:
    width = notations.code_widths.get(field.name, 0)
    if width < 2 or field.type != "text" or field.patterns:
        return None
    cell = f"{column.sql}::VARCHAR"
    if fetch(f"bool_or(starts_with({cell}, '0') AND length({cell}) >= {width})") == (True,):
        return None
    placeholders = ", ".join(map(quote_literal, ["", *column.null_values]))
    is_short = rf"regexp_full_match({cell}, '[0-9]{{1,{width - 1}}}({FLOAT_SUFFIX})?')"
    [number] = fetch(f"min(number) FILTER ({is_short} AND {cell} NOT IN ({placeholders}))")
    if number is None:
        return None
    return EditionFault(
        f"the codes in the file's column for {field.name} have lost their leading zeros",
        f"{field.name} has lost its leading zeros: its codes had at least {width} digits",
        "Export the file again, with this column as text. A spreadsheet drops the zeros when it "
        "opens a CSV file. If the codes have really changed, correct code_widths.",
    )


def _check_first_row(
    table: FileTable, fetch: FetchRow, reports: Mapping[SourceField, ColumnReport]
) -> EditionFault | None:
    """Find a further line of headings. One word in place of a value may be a typing mistake."""
    tested = [each.starts_with_word for each in reports.values()]
    if tested.count(True) < 2 or False in tested:
        return None
    [number] = fetch("min(number)")
    return EditionFault(
        "the file has a further line of headings",
        f"{table.describe_position(number)} has only words, so it may be a line of headings",
        "Delete it, or skip it with header_lines and column_names.",
    )


def _check_notation(
    fetch: FetchRow, reports: Mapping[SourceField, ColumnReport]
) -> EditionFault | None:
    """Find a column in which more cells fit only the rival notation than only the declared one.

    A single such cell is a typing mistake, unless other cells would then be misread.
    """
    if not any(report.invalid for report in reports.values()):
        return None  # Such cells are invalid.
    evidence = {field: _weigh_notation(fetch, report.column) for field, report in reports.items()}
    is_undecided = any(each.ambiguous and each.own <= each.rival for each in evidence.values())
    for field, counts in evidence.items():
        if counts.rival > counts.own and (counts.rival > 1 or is_undecided):
            notation = reports[field].column.notation
            assert notation is not None, "the caller selects by notation"
            kind = "numbers" if notation in NUMBERS else "dates"
            return EditionFault(
                f"the file writes {kind} in another notation than the provider has declared",
                f"{field.name} has {kind} in another notation than the declared one",
                "Save the file with the usual regional settings. If all its columns have changed "
                f"for good, set {_RIVALS[notation][1]}, and check the notation of its "
                f"{'dates' if notation in NUMBERS else 'numbers'} too.",
            )
    return None


def _weigh_notation(fetch: FetchRow, column: SnapshotColumn) -> NotationEvidence:
    assert column.notation is not None, "the caller selects by notation"
    cell = trim_blanks(column.sql)
    own, rival = (
        f"regexp_full_match({cell}, {quote_literal(PATTERNS[each])})"
        for each in (column.notation, _RIVALS[column.notation][0])
    )
    if column.notation in NUMBERS:
        is_ambiguous = f"regexp_matches({cell}, '[.,]')"
    else:
        is_ambiguous = f"ltrim(regexp_extract({cell}, '^[0-9]+'), '0') <> " + (
            f"ltrim(regexp_extract({cell}, '[-/]([0-9]+)', 1), '0')"
        )
    tests = (
        f"{own} AND NOT {rival}",
        f"{rival} AND NOT {own}",
        f"{own} AND {rival} AND {is_ambiguous}",
    )
    return NotationEvidence(*fetch(", ".join(f"count(*) FILTER ({each})" for each in tests)))
