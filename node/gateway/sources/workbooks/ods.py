"""Reads ODS workbooks (OpenDocument 1.3 part 3, §9.1)."""

import re
from collections.abc import Callable
from datetime import datetime, time, timedelta
from itertools import product
from xml.etree.ElementTree import Element

from node.gateway.sources.file_tables import InvalidFile
from node.gateway.sources.workbooks.archives import Archive
from node.gateway.sources.workbooks.formulas import is_total
from node.gateway.sources.workbooks.number_formats import EXACT_MAX
from node.gateway.sources.workbooks.sheet import (
    INVALID_DATE,
    ITEM_BYTES,
    ROUNDED,
    UNSAVED,
    Area,
    Cell,
    MemoryBudget,
    Sheet,
    check_sheet_count,
    to_error,
)

SPACES_MAX = 32_767
"""Maximum number of repeated spaces in a cell."""

_PREFIXES = {
    "urn:oasis:names:tc:opendocument:xmlns:office:1.0": "office",
    "urn:oasis:names:tc:opendocument:xmlns:table:1.0": "table",
    "urn:oasis:names:tc:opendocument:xmlns:text:1.0": "text",
    "urn:org:documentfoundation:names:experimental:calc:xmlns:calcext:1.0": "calcext",
}
"""The prefixes that spreadsheet programs use. A file with others is refused."""

_CHARACTERS = {"text:s": " ", "text:tab": "\t", "text:line-break": "\n"}
_DURATION = re.compile(r"(-?)P(?:(\d+)D)?T?(?:(\d+)H)?(?:(\d+)M)?(?:([\d.]+)S)?")
_ERROR = re.compile(r"#N/A|#[A-Z/0]+[!?]|Err:[0-9]+")
_CODE = re.compile(r"([A-Z]+-?)?0[ -]?[0-9][0-9 ./-]*|[0-9.]+(-[0-9]+)+")


def read_ods(
    archive: Archive, budget: MemoryBudget, is_wanted: Callable[[int, str], bool]
) -> dict[str, Sheet | None]:
    """Return all sheets by name in one pass, with None for those that are not wanted.

    Args:
        is_wanted: Takes a sheet's index and name.
    """
    sheets: dict[str, Sheet | None] = {}
    sheet: Sheet | None = None
    rows = columns = range(0)
    for element in archive.iter_elements(
        "content.xml",
        whole=("table:table-row",),
        empty=("office:document-content", "table:table", "table:table-column"),
        keep_prefixes=True,
    ):
        is_hidden = element.get("table:visibility", "visible") != "visible"
        match element.tag:
            case "office:document-content":
                _check_prefixes(element)
            case "table:table":
                sheet, rows, columns = None, range(0), range(0)
                name = element.get("table:name")
                if name in sheets:
                    raise ValueError("two sheets have one name")
                if name:
                    check_sheet_count(len(sheets) + 1)
                    sheet = sheets[name] = Sheet(budget) if is_wanted(len(sheets), name) else None
            case "table:table-column" if sheet is not None:
                columns = _get_range(element, "columns-repeated", columns.stop)
                if is_hidden:
                    sheet.hide_columns(columns.start, columns.stop)
            case "table:table-row" if sheet is not None:
                rows = _get_range(element, "rows-repeated", rows.stop)
                _read_row(sheet, rows, element)
                if is_hidden:
                    hidden = range(rows.start, len(sheet.rows))
                    budget.spend(len(hidden) * ITEM_BYTES)
                    sheet.hidden_rows.update(hidden)
    return sheets


def _check_prefixes(root: Element) -> None:
    for attribute, uri in root.items():
        if uri in _PREFIXES and attribute != f"xmlns:{_PREFIXES[uri]}":
            raise ValueError("unusual prefix")


def _get_range(element: Element, count: str, start: int) -> range:
    return range(start, start + max(1, int(element.get(f"table:number-{count}", 1))))


def _read_row(sheet: Sheet, rows: range, parent: Element) -> None:
    columns = range(0)
    for element in parent:
        columns = _get_range(element, "columns-repeated", columns.stop)
        top, left = rows.start, columns.start
        area = Area(
            _get_range(element, "rows-spanned", top), _get_range(element, "columns-spanned", left)
        )
        if len(area.rows) > 1 or len(area.columns) > 1:
            sheet.merge(area)
        formula = element.get("table:formula")
        if formula and is_total(_to_a1_notation(formula), top, left):
            sheet.add_total(top, left)
        cell = _read_cell(element, has_formula=bool(formula))
        if cell != "":
            sheet.put(rows[-1], columns[-1], cell)  # checks the size before anything is repeated
            for row, column in product(rows, columns):
                sheet.put(row, column, cell)


def _to_a1_notation(formula: str) -> str:
    """Convert `of:=SUM([.B2:.B6];[Other.B2])` to `SUM(B2:B6;Other!B2)`."""
    local = re.sub(r"(?<=[\[:])\.", "", formula.partition("=")[2])
    return re.sub(r"\[([^][]*)\]", lambda match: match[1].replace(".", "!"), local)


def _read_cell(element: Element, *, has_formula: bool) -> Cell:
    if sum(map(_count_repeats, element.iter("text:s"))) > SPACES_MAX:
        raise InvalidFile(f"a cell has more than {SPACES_MAX} repeated spaces; delete them")
    paragraphs = [child for child in element if child.tag in ("text:p", "text:h")]
    shown = "\n".join(map(_read_text, paragraphs))
    kind = element.get("office:value-type")
    is_error = "error" in (kind, element.get("calcext:value-type"))
    if is_error or (has_formula and _ERROR.fullmatch(shown)):
        return to_error(shown)
    match kind:
        case "float" if shown in ("TRUE", "FALSE"):  # how LibreOffice saves a comparison
            return shown == "TRUE"
        case "float" | "percentage" | "currency" if value := element.get("office:value"):
            return _to_number(float(value), shown)
        case "boolean" if value := element.get("office:boolean-value"):
            return value.lower() in ("true", "1")
        case "date" if value := element.get("office:date-value"):
            return _to_date(value)
        case "time" if value := element.get("office:time-value"):
            return _to_duration(value)
        case "string":
            return element.get("office:string-value") or shown
    return UNSAVED if has_formula and not paragraphs else shown


def _count_repeats(element: Element) -> int:
    return max(0, int(element.get("text:c", 1))) if element.tag == "text:s" else 1


def _read_text(element: Element) -> str:
    """Return a paragraph's text (§6.1), without comments, drawings and phonetic guides."""
    parts = [element.text or ""]
    for child in element:
        if child.tag in _CHARACTERS:
            parts.append(_CHARACTERS[child.tag] * _count_repeats(child))
        elif child.tag.startswith("text:") and child.tag != "text:ruby-text":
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
