"""Registers of residents as files, in two shapes."""

import csv
from collections.abc import Iterator
from datetime import date, timedelta
from pathlib import Path
from typing import NamedTuple

import duckdb
import xlsxwriter

from benchmarks.registers import FIRST_NUMBER

SUBJECT = "id_number"
_SHUFFLING_PRIME = 7_919


class Register(NamedTuple):
    """A register whose rows are in no order of their numbers.

    Attributes:
        is_other_shape: Has 12 columns instead of 6, with Chinese text, empty cells and longer
            numbers, which stand in the last column.
    """

    rows: int
    is_other_shape: bool = False

    @property
    def fields(self) -> list[str]:
        """The headings."""
        return list(self._build_row(0))

    def format_number(self, resident: int) -> str:
        """Return the number of a resident, 0 <= resident < rows."""
        return f"{FIRST_NUMBER + resident}X" if self.is_other_shape else f"SYN-{resident:07}"

    def write(self, path: Path) -> Path:
        """Write the format that the suffix names: csv, json, jsonl, parquet or xlsx."""
        if path.suffix == ".xlsx":
            options = {"constant_memory": True, "default_date_format": "yyyy-mm-dd"}
            with xlsxwriter.Workbook(path, options) as book:
                sheet = book.add_worksheet()
                for index, row in enumerate(self._iter_lines()):
                    sheet.write_row(index, 0, row)
        elif path.suffix == ".csv":
            with path.open("w", encoding="utf-8", newline="") as file:
                csv.writer(file).writerows(self._iter_lines())
        else:
            text = self.write(path.with_suffix(".converted.csv"))
            options = {".json": "json, ARRAY", ".jsonl": "json", ".parquet": "parquet"}[path.suffix]
            duckdb.execute(f"COPY (FROM '{text}') TO '{path}' (FORMAT {options})")
            text.unlink()
        return path

    def _iter_lines(self) -> Iterator[list[object]]:
        yield list(self.fields)
        for index in range(self.rows):
            yield list(self._build_row(index).values())

    def _build_row(self, index: int) -> dict[str, object]:
        number = self.format_number(index * _SHUFFLING_PRIME % self.rows)
        born = date(1940, 1, 1) + timedelta(index % 25_000)
        if not self.is_other_shape:
            return {
                SUBJECT: number,
                "name": f"Name {index % 9973} Sample{index % 101}",
                "born": born,
                "address": f"{index % 211} Example Street {index % 4999}, District {index % 20}",
                "household": index % 1000,
                "income": index % 5000 + 0.25,
            }
        return {
            "district": ("福田区", "罗湖区", "南山区")[index % 3],
            "street": f"人民路{index % 70_001}号",
            "postcode": f"0{index % 90_000:05}",
            "remark": None if index % 7 else f'"第{index}号", 已核实',
            "registered": born,
            "is_insured": index % 3 == 0,
            **{f"amount_{n}": (index * n) % 99_991 / 4 for n in range(1, 6)},
            SUBJECT: number,
        }
