"""Reads XLSX workbooks, both transitional and strict (ECMA-376 part 1, §18)."""

import posixpath
import re
import sys
from collections import defaultdict
from collections.abc import Iterable
from xml.etree.ElementTree import Element

from node.gateway.sources.workbooks import number_formats
from node.gateway.sources.workbooks.archives import Archive
from node.gateway.sources.workbooks.formulas import is_total
from node.gateway.sources.workbooks.sheet import (
    ITEM_BYTES,
    SLOT_BYTES,
    UNSAVED,
    Area,
    Cell,
    MemoryBudget,
    Sheet,
    parse_column,
    to_error,
)

_WORKBOOK = "xl/workbook.xml"
_TRUE = ("1", "true")
_ESCAPE = re.compile("_x([0-9A-Fa-f]{4})_")


class XlsxWorkbook:
    """An XLSX file. `names` lists its sheets."""

    def __init__(self, archive: Archive, budget: MemoryBudget) -> None:
        self._archive, self._budget = archive, budget
        self._members = {_fold_name(name): name for name in archive.names}
        self._parts: dict[str, str] = {}
        self._is_1904 = self._needs_calculation = False
        related = self._find_related(_WORKBOOK)
        worksheets = related["worksheet"]
        tags = ("sheet", "workbookPr", "calcPr")
        for element in archive.iter_elements(self._members[_WORKBOOK], empty=tags):
            self._is_1904 |= element.get("date1904") in _TRUE
            self._needs_calculation |= element.get("fullCalcOnLoad") in _TRUE
            for key, value in element.items():
                if element.tag == "sheet" and key.endswith(":id") and value in worksheets:
                    self._parts[_unescape(element.attrib["name"])] = worksheets[value]
        self.names = list(self._parts)
        self._formats = self._read_formats(related["styles"].values())
        self._strings: list[str] = []
        for part in related["sharedStrings"].values():
            for element in archive.iter_elements(part, whole=("si",)):
                self._strings.append(_read_string(element))
                budget.spend(SLOT_BYTES + sys.getsizeof(self._strings[-1]))

    def read(self, name: str) -> Sheet:
        """Read one of the sheets."""
        sheet, row, part = Sheet(self._budget), -1, self._parts[name]
        shared_totals: set[str] = set()
        for element in self._archive.iter_elements(
            part, whole=("row",), empty=("col", "mergeCell")
        ):
            if element.tag == "row":
                row = int(element.get("r", row + 2)) - 1
                self._read_row(sheet, row, element, shared_totals)
            elif element.tag == "mergeCell":
                sheet.merge(_parse_area(element.attrib["ref"]))
            elif _is_hidden(element, "width"):
                first, last = int(element.attrib["min"]), int(element.attrib["max"])
                sheet.hide_columns(first - 1, last)
        for table_part in self._find_related(part)["table"].values():
            for table in self._archive.iter_elements(table_part, empty=("table",)):
                if int(table.get("totalsRowCount", 0)):
                    area = _parse_area(table.attrib["ref"])
                    sheet.add_total(area.rows[-1], area.columns[0])
        return sheet

    def _read_row(self, sheet: Sheet, row: int, element: Element, shared_totals: set[str]) -> None:
        if not 0 <= row <= sys.maxsize:
            raise ValueError("rows are numbered from 1")
        if _is_hidden(element, "ht"):
            self._budget.spend(ITEM_BYTES)
            sheet.hidden_rows.add(row)
        column = -1
        for cell in element.findall("c"):
            letters = cell.get("r", "").rstrip("0123456789")
            column = parse_column(letters) if letters else column + 1
            formula = cell.find("f")
            if formula is not None:
                group = formula.get("si")  # only the first cell of a shared formula has its text
                if group in shared_totals or is_total(formula.text or "", row, column):
                    sheet.add_total(row, column)
                    if group and group not in shared_totals:
                        self._budget.spend(ITEM_BYTES + sys.getsizeof(group))
                        shared_totals.add(group)
            sheet.put(row, column, self._read_cell(cell, formula is not None))

    def _read_cell(self, cell: Element, has_formula: bool) -> Cell:
        inline = cell.find("is")
        if inline is not None:
            return _read_string(inline)
        kind, text = cell.get("t"), cell.findtext("v")
        if has_formula:
            # Libraries that cannot calculate save nothing or 0, and ask the next program to do it.
            is_stub = self._needs_calculation and text == "0" and kind != "s"
            if is_stub or text is None or (text == "" and kind != "str"):
                return UNSAVED
        if not text:
            return ""
        match kind:
            case "s":
                return self._strings[int(text)]
            case "str" | "inlineStr":
                return _unescape(text)
            case "b":
                return text in _TRUE
            case "e":
                return to_error(text)
            case "d":
                return re.sub(r"T00:00:00(\.0+)?$", "", text)
        code = self._formats.get(int(cell.get("s") or 0), "")
        try:
            return number_formats.interpret(float(text), code, is_1904=self._is_1904)
        except ValueError:
            return text  # some libraries omit the type of a string

    def _read_formats(self, parts: Iterable[str]) -> dict[int, str]:
        """Return the number format's code by the index of the cell style."""
        codes = dict(number_formats.BUILT_IN)
        used: list[int] = []
        section = ""
        tags = ("numFmts", "dxfs", "cellStyleXfs", "cellXfs", "numFmt", "xf")
        for part in parts:
            for element in self._archive.iter_elements(part, empty=tags):
                key = int(element.get("numFmtId", 0))
                if element.tag not in ("numFmt", "xf"):
                    section = element.tag
                elif section == "numFmts":
                    codes[key] = element.get("formatCode", "")
                elif section == "cellXfs":
                    used.append(key)
        return {style: codes.get(key, "") for style, key in enumerate(used)}

    def _find_related(self, part: str) -> defaultdict[str, dict[str, str]]:
        """Return the existing parts that a part refers to, by kind and relationship ID."""
        related: defaultdict[str, dict[str, str]] = defaultdict(dict)
        folder, name = posixpath.split(_fold_name(part))
        relationships = self._members.get(f"{folder}/_rels/{name}.rels")
        if relationships is None:
            return related
        for element in self._archive.iter_elements(relationships, empty=("Relationship",)):
            path = posixpath.normpath(posixpath.join(folder, element.get("Target", "")))
            if target := self._members.get(path.lstrip("/").lower()):
                kind = element.get("Type", "").rpartition("/")[2]
                related[kind][element.attrib["Id"]] = target
        return related


def _fold_name(part: str) -> str:
    return part.replace("\\", "/").lower()


def _is_hidden(element: Element, size: str) -> bool:
    return element.get("hidden") in _TRUE or float(element.get(size, 1)) == 0


def _parse_area(reference: str) -> Area:
    corners = re.findall(r"([A-Za-z]{1,4})\$?([0-9]+)", reference)
    (left, top), (right, bottom) = corners[0], corners[-1]
    columns = range(parse_column(left), parse_column(right) + 1)
    return Area(range(int(top) - 1, int(bottom)), columns)


def _read_string(element: Element) -> str:
    """Join the runs of rich text, without the phonetic guides (§18.4.6)."""
    if len(element) == 1 and (only := element[0]).tag == "t" and not len(only):
        return _unescape(only.text or "")
    runs = [child for child in element if child.tag != "rPh"]
    texts = [node.text or "" for run in runs for node in run.iter("t")]
    return "".join(map(_unescape, texts))


def _unescape(text: str) -> str:
    """Replace escapes such as `_x000D_`, which stand for UTF-16 code units (§22.9.2.19)."""
    if "_x" not in text:
        return text
    units = _ESCAPE.sub(lambda match: chr(int(match[1], 16)), text)
    return units.encode("utf-16", "surrogatepass").decode("utf-16")
