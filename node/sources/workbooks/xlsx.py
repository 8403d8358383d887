"""Reads XLSX workbooks, both transitional and strict (ECMA-376 part 1, §18)."""

import posixpath
import re
from collections.abc import Iterator
from contextlib import suppress
from xml.etree.ElementTree import Element, iterparse
from zipfile import ZipFile

from node.sources.workbooks import number_formats
from node.sources.workbooks.formulas import is_total
from node.sources.workbooks.sheet import (
    COLUMNS_MAX,
    UNSAVED,
    Area,
    Cell,
    Sheet,
    parse_column,
    to_error,
)

_WORKBOOK = "xl/workbook.xml"
_TRUE = ("1", "true")
_ESCAPE = re.compile("_x([0-9A-Fa-f]{4})_")


class XlsxWorkbook:
    """An XLSX file. `names` lists its sheets."""

    def __init__(self, archive: ZipFile) -> None:
        self._archive = archive
        self._members = {name.replace("\\", "/").lower(): name for name in archive.namelist()}
        self._parts: dict[str, str] = {}
        self._is_1904 = self._needs_calculation = False
        worksheets = self._find_related(_WORKBOOK, "worksheet")
        for tag, element in self._iter_elements(_WORKBOOK, "sheet", "workbookPr", "calcPr"):
            self._is_1904 |= element.get("date1904") in _TRUE
            self._needs_calculation |= element.get("fullCalcOnLoad") in _TRUE
            for key, value in element.items():
                if tag == "sheet" and key.endswith("}id") and value in worksheets:
                    self._parts[_unescape(element.attrib["name"])] = worksheets[value]
        self.names = list(self._parts)
        self._formats = self._read_formats()
        self._strings = [
            _read_string(element)
            for part in self._find_related(_WORKBOOK, "sharedStrings").values()
            for _, element in self._iter_elements(part, "si")
        ]

    def read(self, name: str) -> Sheet:
        """Read one of the sheets."""
        sheet, row = Sheet(), -1
        shared_totals: set[str] = set()
        for tag, element in self._iter_elements(self._parts[name], "row", "col", "mergeCell"):
            if tag == "row":
                row = int(element.get("r", row + 2)) - 1
                self._read_row(sheet, row, element, shared_totals)
            elif tag == "mergeCell":
                sheet.merged.append(_parse_area(element.attrib["ref"]))
            elif _is_hidden(element, "width"):
                first, last = int(element.attrib["min"]), int(element.attrib["max"])
                sheet.hidden_columns.update(range(COLUMNS_MAX)[first - 1 : last])
        for part in self._find_related(self._parts[name], "table").values():
            for _, table in self._iter_elements(part, "table"):
                if int(table.get("totalsRowCount", 0)):
                    area = _parse_area(table.attrib["ref"])
                    sheet.totals.setdefault(area.rows[-1], area.columns[0])
        return sheet

    def _read_row(self, sheet: Sheet, row: int, element: Element, shared_totals: set[str]) -> None:
        if row < 0:
            raise ValueError("rows are numbered from 1")
        if _is_hidden(element, "ht"):
            sheet.hidden_rows.add(row)
        namespace, column = element.tag.removesuffix("row"), -1
        for cell in element.findall(f"{namespace}c"):
            letters = cell.get("r", "").rstrip("0123456789")
            column = parse_column(letters) if letters else column + 1
            formula = cell.find(f"{namespace}f")
            if formula is not None:
                group = formula.get("si")  # only the first cell of a shared formula has its text
                if group in shared_totals or is_total(formula.text or "", row, column):
                    sheet.totals.setdefault(row, column)
                    shared_totals.update([group] if group else [])
            sheet.put(row, column, self._read_cell(cell, namespace, formula is not None))

    def _read_cell(self, cell: Element, namespace: str, has_formula: bool) -> Cell:
        inline = cell.find(f"{namespace}is")
        if inline is not None:
            return _read_string(inline)
        kind, text = cell.get("t"), cell.findtext(f"{namespace}v")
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
        with suppress(ValueError):
            return number_formats.interpret(float(text), code, is_1904=self._is_1904)
        return text  # some libraries omit the type of a string

    def _read_formats(self) -> dict[int, str]:
        """Return the number format's code by the index of the cell style."""
        codes = dict(number_formats.BUILT_IN)
        used: list[int] = []
        for part in self._find_related(_WORKBOOK, "styles").values():
            for tag, parent in self._iter_elements(part, "numFmts", "cellXfs"):
                for child in parent:
                    key = int(child.get("numFmtId", 0))
                    if tag == "numFmts":
                        codes[key] = child.get("formatCode", "")
                    else:
                        used.append(key)
        return {style: codes.get(key, "") for style, key in enumerate(used)}

    def _find_related(self, part: str, kind: str) -> dict[str, str]:
        """Return the existing parts of one kind that a part refers to, by relationship ID."""
        folder, name = posixpath.split(part)
        relationships = f"{folder}/_rels/{name}.rels"
        if relationships not in self._members:
            return {}
        related = {}
        for _, element in self._iter_elements(relationships, "Relationship"):
            path = posixpath.normpath(posixpath.join(folder, element.get("Target", "")))
            target = path.lstrip("/").lower()
            if element.get("Type", "").endswith(f"/{kind}") and target in self._members:
                related[element.attrib["Id"]] = target
        return related

    def _iter_elements(self, part: str, *tags: str) -> Iterator[tuple[str, Element]]:
        """Yield the elements with these local names, and free each afterwards."""
        with self._archive.open(self._members[part]) as file:
            for _, element in iterparse(file):  # noqa: S314 - expat limits entity expansion
                tag = element.tag.rpartition("}")[2]
                if tag in tags:
                    yield tag, element
                    element.clear()


def _is_hidden(element: Element, size: str) -> bool:
    return element.get("hidden") in _TRUE or float(element.get(size, 1)) == 0


def _parse_area(reference: str) -> Area:
    corners = re.findall(r"([A-Za-z]+)\$?([0-9]+)", reference)
    (left, top), (right, bottom) = corners[0], corners[-1]
    columns = range(parse_column(left), parse_column(right) + 1)
    return Area(range(int(top) - 1, int(bottom)), columns)


def _read_string(element: Element) -> str:
    """Join the runs of rich text, without the phonetic guides (§18.4.6)."""
    runs = [child for child in element if not child.tag.endswith("}rPh")]
    texts = [node.text or "" for run in runs for node in run.iter() if node.tag.endswith("}t")]
    return "".join(map(_unescape, texts))


def _unescape(text: str) -> str:
    """Replace escapes such as `_x000D_`, which stand for UTF-16 code units (§22.9.2.19)."""
    if "_x" not in text:
        return text
    units = _ESCAPE.sub(lambda match: chr(int(match[1], 16)), text)
    return units.encode("utf-16", "surrogatepass").decode("utf-16")
