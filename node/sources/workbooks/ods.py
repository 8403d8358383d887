"""Reads ODS workbooks (OpenDocument 1.3 part 3, §9.1)."""

import re
from collections.abc import Iterator
from datetime import datetime, time, timedelta
from itertools import product
from xml.etree.ElementTree import Element, iterparse
from zipfile import ZipFile

from node.sources.workbooks.formulas import is_total
from node.sources.workbooks.number_formats import EXACT_MAX
from node.sources.workbooks.sheet import (
    COLUMNS_MAX,
    INVALID_DATE,
    ROUNDED,
    UNSAVED,
    Area,
    Cell,
    Sheet,
    to_error,
)

SPACES_MAX = 32_767
"""Maximum number of spaces that one element may stand for."""

_OFFICE = "{urn:oasis:names:tc:opendocument:xmlns:office:1.0}"
_TABLE = "{urn:oasis:names:tc:opendocument:xmlns:table:1.0}"
_TEXT = "{urn:oasis:names:tc:opendocument:xmlns:text:1.0}"
_CALC = "{urn:org:documentfoundation:names:experimental:calc:xmlns:calcext:1.0}"

_CHARACTERS = {f"{_TEXT}s": " ", f"{_TEXT}tab": "\t", f"{_TEXT}line-break": "\n"}
_DURATION = re.compile(r"(-?)P(?:(\d+)D)?T?(?:(\d+)H)?(?:(\d+)M)?(?:([\d.]+)S)?")
_ERROR = re.compile(r"#N/A|#[A-Z/0]+[!?]|Err:[0-9]+")
_CODE = re.compile(r"([A-Z]+-?)?0[ -]?[0-9][0-9 ./-]*|[0-9.]+(-[0-9]+)+")


class OdsWorkbook:
    """An ODS file. `names` lists its sheets."""

    def __init__(self, archive: ZipFile) -> None:
        self._archive = archive
        self.names = list(dict.fromkeys(name for name, _ in self._iter_rows_and_columns() if name))

    def read(self, name: str) -> Sheet:
        """Read one of the sheets."""
        sheet = Sheet()
        rows = columns = range(0)
        for owner, element in self._iter_rows_and_columns():
            if owner != name:
                continue
            is_hidden = element.get(f"{_TABLE}visibility", "visible") != "visible"
            if element.tag == f"{_TABLE}table-column":
                columns = _get_range(element, "columns-repeated", columns.stop)
                if is_hidden:
                    sheet.hidden_columns.update(range(COLUMNS_MAX)[columns.start : columns.stop])
            else:
                rows = _get_range(element, "rows-repeated", rows.stop)
                _read_row(sheet, rows, element)
                if is_hidden:
                    sheet.hidden_rows.update(range(rows.start, len(sheet.rows)))
        return sheet

    def _iter_rows_and_columns(self) -> Iterator[tuple[str, Element]]:
        """Yield each with the name of its sheet, and free it afterwards."""
        name, table, wanted = "", f"{_TABLE}table", (f"{_TABLE}table-row", f"{_TABLE}table-column")
        with self._archive.open("content.xml") as file:
            for event, element in iterparse(file, ("start", "end")):  # noqa: S314 - expat limits entity expansion
                if element.tag == table:
                    name = element.get(f"{_TABLE}name", "")
                elif event == "end" and element.tag in wanted:
                    yield name, element
                    element.clear()


def _get_range(element: Element, count: str, start: int) -> range:
    return range(start, start + max(1, int(element.get(f"{_TABLE}number-{count}", 1))))


def _read_row(sheet: Sheet, rows: range, parent: Element) -> None:
    columns = range(0)
    for element in parent:
        columns = _get_range(element, "columns-repeated", columns.stop)
        top, left = rows.start, columns.start
        area = Area(
            _get_range(element, "rows-spanned", top), _get_range(element, "columns-spanned", left)
        )
        if len(area.rows) > 1 or len(area.columns) > 1:
            sheet.merged.append(area)
        formula = element.get(f"{_TABLE}formula")
        if formula and is_total(_to_a1_notation(formula), top, left):
            sheet.totals.setdefault(top, left)
        cell = _read_cell(element, has_formula=bool(formula))
        if cell != "":
            sheet.put(rows[-1], columns[-1], cell)  # checks the size before anything is repeated
            for row, column in product(rows, columns):
                sheet.put(row, column, cell)


def _to_a1_notation(formula: str) -> str:
    """Convert `of:=SUM([.B2:.B6];[Other.B2])` to `SUM(B2:B6;Other!B2)`."""
    local = re.sub(r"(?<=[\[:])\.", "", formula.partition("=")[2])
    return re.sub(r"\[([^]]*)\]", lambda match: match[1].replace(".", "!"), local)


def _read_cell(element: Element, *, has_formula: bool) -> Cell:
    paragraphs = [child for child in element if child.tag in (f"{_TEXT}p", f"{_TEXT}h")]
    shown = "\n".join(map(_read_text, paragraphs))
    kind = element.get(f"{_OFFICE}value-type")
    is_error = "error" in (kind, element.get(f"{_CALC}value-type"))
    if is_error or (has_formula and _ERROR.fullmatch(shown)):
        return to_error(shown)
    match kind:
        case "float" if shown in ("TRUE", "FALSE"):  # how LibreOffice saves a comparison
            return shown == "TRUE"
        case "float" | "percentage" | "currency" if value := element.get(f"{_OFFICE}value"):
            return _to_number(float(value), shown)
        case "boolean" if value := element.get(f"{_OFFICE}boolean-value"):
            return value.lower() in ("true", "1")
        case "date" if value := element.get(f"{_OFFICE}date-value"):
            return _to_date(value)
        case "time" if value := element.get(f"{_OFFICE}time-value"):
            return _to_duration(value)
        case "string":
            return element.get(f"{_OFFICE}string-value") or shown
    return UNSAVED if has_formula and not paragraphs else shown


def _read_text(element: Element) -> str:
    """Return a paragraph's text (§6.1), without comments, drawings and phonetic guides."""
    parts = [element.text or ""]
    for child in element:
        if child.tag in _CHARACTERS:
            count = int(child.get(f"{_TEXT}c", 1))
            if count > SPACES_MAX:
                raise ValueError("too many spaces")
            parts.append(_CHARACTERS[child.tag] * count)
        elif child.tag.startswith(_TEXT) and child.tag != f"{_TEXT}ruby-text":
            parts.append(_read_text(child))
        parts.append(child.tail or "")
    return "".join(parts)


def _to_number(number: float, shown: str) -> Cell:
    """Return the number, or its displayed text if that spells it as a code such as `00123`."""
    if abs(number) > EXACT_MAX:
        # The default format also has an exponent here, but shows all 15 digits.
        return number if re.fullmatch(r"-?[0-9.,]{1,7}E\+[0-9]+", shown) else ROUNDED
    if not _CODE.fullmatch(shown):
        return number
    is_decimal = re.fullmatch(r"[0-9]+\.[0-9]+", shown) and float(shown) == number
    return shown if is_decimal or float(re.sub("[^0-9]", "", shown)) == number else number


def _to_date(text: str) -> Cell:
    try:
        timestamp = datetime.fromisoformat(text)
    except ValueError:
        return INVALID_DATE
    return timestamp.date() if timestamp.timetz() == time() else timestamp


def _to_duration(text: str) -> Cell:
    match = _DURATION.fullmatch(text)
    if match is None:
        return INVALID_DATE
    days, hours, minutes, seconds = map(float, match.groups("0")[1:])
    duration = timedelta(days=days, hours=hours, minutes=minutes, seconds=round(seconds, 3))
    return -duration if match[1] else duration
