"""Stops a proposal at rows that may summarize the others, since they would be counted twice.

Each function raises DeclarationRequired with the settings that skip or keep such a row.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from node.gateway.drafting.column_scans import Example
from node.gateway.drafting.field_types import infer_value_type
from node.gateway.drafting.layouts import TableOutline, describe_record, start_table_at
from node.gateway.drafting.questions import DeclarationRequired
from node.gateway.sources.layouts import TOTAL_PATTERN, Record

FINAL_ROWS = 10
"""Number of rows at the end of a table that may be a summary, if they are at most half of it."""

ROWS_SHOWN = 5

_KEEP: Mapping[str, Any] = {"totals": "keep"}


def check_labels_near_ends(outline: TableOutline, *, skips_totals: bool) -> None:
    """Stop if one of the first or last rows is labelled as a total, and would be served."""
    by_line = {row.number: row for row in (*outline.first_rows, *outline.last_rows)}
    served = [row for row in by_line.values() if not (skips_totals and row.has_total_cell)]
    totals = [row for row in served if row.is_total]
    if not totals:
        return
    if totals == served[-1:]:
        raise _ask_about_end(outline, totals[0], "is labelled as a total")
    if totals == served[:1] and not totals[0].has_total_cell:
        raise _ask_about_start(outline, "is labelled as a total")
    lines = "; ".join(map(describe_record, totals[:ROWS_SHOWN]))
    if all(row.has_total_cell for row in totals):
        raise _ask_about_cells(lines)
    if totals[-1] is served[-1]:
        raise _ask_about_end(outline, totals[-1], "is labelled as a total")
    raise DeclarationRequired(
        f"some rows may be subtotals, which only deleting them can leave out: {lines}",
        {"serves them as rows": _KEEP},
    )


def check_labels(columns: Iterable[Sequence[Example]]) -> None:
    """Stop if any cell of the file says only "Total"."""
    labels = [each for cells in columns for each in cells if re.fullmatch(TOTAL_PATTERN, each.text)]
    if labels:
        raise _ask_about_cells("; ".join(f"line {e.line} ({e.text})" for e in labels[:ROWS_SHOWN]))


def check_sum(outline: TableOutline, field: str, line: int | None) -> None:
    """Stop if the line that has the sum of a field's other values is the first or the last row."""
    problem = f"may be a total, because its {field} is the sum of the other rows"
    if len(outline.first_rows) < 2:
        return
    if outline.last_rows and line == outline.last_rows[-1].number:
        raise _ask_about_end(outline, outline.last_rows[-1], problem)
    if line == outline.first_rows[0].number:
        raise _ask_about_start(outline, problem)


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
    above = {each.text for each in values if each.line < first_line}
    has_values_above = infer_value_type(above) != "text"
    if has_values_above and 0 < len(final) <= min(FINAL_ROWS, len(outline.last_rows) // 2):
        problem = f"may be a total or a note, because its {field} differs in type from those above"
        raise _ask_about_end(outline, final[0], problem)


def _ask_about_cells(lines: str) -> DeclarationRequired:
    return DeclarationRequired(
        f"rows are labelled as totals, such as {lines}",
        {"skips every row with such a cell": {"totals": "skip"}, "serves them as rows": _KEEP},
    )


def _ask_about_start(outline: TableOutline, problem: str) -> DeclarationRequired:
    first, second, *_ = outline.first_rows
    return DeclarationRequired(
        f"{describe_record(first)} {problem}",
        {"skips it": start_table_at(second, outline.names), "serves it as a row": _KEEP},
    )


def _ask_about_end(outline: TableOutline, row: Record, problem: str) -> DeclarationRequired:
    has_footer = any(each.number > row.number for each in outline.skipped)
    return DeclarationRequired(
        f"{describe_record(row)} {problem}",
        {
            "ends the table above it": {"footer_lines": outline.ends.count_lines_from(row)},
            "serves it as a row": _KEEP if has_footer or row.is_total else {"footer_lines": 0},
        },
    )
