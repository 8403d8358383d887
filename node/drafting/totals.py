"""Stops a proposal at rows that may summarize the others, since they would be counted twice.

Each function raises DeclarationRequired with the settings that skip or keep such a row.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from node.drafting.column_scans import Example
from node.drafting.field_types import infer_value_type
from node.drafting.layouts import TableOutline, describe_record, start_table_at
from node.drafting.questions import DeclarationRequired
from node.sources.layouts import TOTAL_PATTERN, Record

FINAL_ROWS = 10
"""Number of rows at the end of a table that may be a summary, if they are at most half of it."""

_KEEP: Mapping[str, Any] = {"totals": "keep"}


def check_last_label(outline: TableOutline, *, skips_totals: bool) -> None:
    """Stop if the last row that would be served is labelled as a total."""
    served = [row for row in outline.last_rows if not (skips_totals and row.has_total_cell)]
    if served and served[-1].is_total:
        raise _ask_about_end(outline, served[-1], "is labelled as a total")


def check_labels(columns: Iterable[Sequence[Example]]) -> None:
    """Stop if any cell says only "Total"."""
    labels = [each for cells in columns for each in cells if re.fullmatch(TOTAL_PATTERN, each.text)]
    if labels:
        first = min(labels, key=lambda each: each.line)
        raise DeclarationRequired(
            f"line {first.line} is labelled as a total ({first.text})",
            {"skips all rows with such a cell": {"totals": "skip"}, "serves them as rows": _KEEP},
        )


def check_sum(outline: TableOutline, field: str, line: int | None) -> None:
    """Stop if the line that has the sum of a field's other values is the first or the last row."""
    problem = f"may be a total, because its {field} is the sum of the other rows"
    if len(outline.first_rows) < 2:
        return
    if outline.last_rows and line == outline.last_rows[-1].number:
        raise _ask_about_end(outline, outline.last_rows[-1], problem)
    first, second, *_ = outline.first_rows
    if line == first.number:
        raise DeclarationRequired(
            f"{describe_record(first)} {problem}",
            {"skips it": start_table_at(second, outline.names), "serves it as a row": _KEEP},
        )


def check_final_rows(outline: TableOutline, field: str, values: Sequence[Example]) -> None:
    """Stop if a column of numbers or dates has other text, but only in its final rows."""
    if infer_value_type({each.text for each in values}) != "text":
        return
    text_lines = [
        each.line
        for each in values
        if not each.text.isdigit() and infer_value_type([each.text]) == "text"
    ]
    first_line = min(text_lines, default=0)
    final = [row for row in outline.last_rows if row.number >= first_line]
    has_values_above = any(each.line < first_line for each in values)
    if has_values_above and 0 < len(final) <= min(FINAL_ROWS, len(outline.last_rows) // 2):
        problem = f"may be a total or a note, because its {field} differs in type from those above"
        raise _ask_about_end(outline, final[0], problem)


def _ask_about_end(outline: TableOutline, row: Record, problem: str) -> DeclarationRequired:
    has_footer = any(each.number > row.number for each in outline.skipped)
    return DeclarationRequired(
        f"{describe_record(row)} {problem}",
        {
            "ends the table above it": {"footer_lines": outline.ends.count_lines_from(row)},
            "serves it as a row": _KEEP if has_footer or row.is_total else {"footer_lines": 0},
        },
    )
