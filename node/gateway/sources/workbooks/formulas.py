"""Recognizes formulas that aggregate their own column, and so mark their row as a total."""

import re

from node.gateway.sources.workbooks.sheet import parse_column

_REFERENCE = re.compile(r"\b([A-Z]{1,3})([0-9]+)(?::([A-Z]{1,3})([0-9]+))?\b(?!\()")
_AGGREGATE = re.compile(r"(?<![-\w])(SUM|SUBTOTAL|AGGREGATE|AVERAGE)\(")
_ADDITION = re.compile(r"=?\+?[A-Z]+[0-9]+(\+[A-Z]+[0-9]+)+")


def is_total(formula: str, row: int, column: int) -> bool:
    """Return whether a formula in A1 notation adds or averages only other rows of its column.

    A sum across a row, a running balance and a remainder (`100-SUM(B2:B6)`) are ordinary values.
    """
    formula = formula.upper().replace("$", "").replace(" ", "")
    if "!" in formula or not (_AGGREGATE.search(formula) or _ADDITION.fullmatch(formula)):
        return False
    references = _REFERENCE.findall(formula)
    for left, top, right, bottom in references:
        has_column = parse_column(left) <= column <= parse_column(right or left)
        has_row = int(top) <= row + 1 <= int(bottom or top)
        if has_row or not has_column:
            return False
    return len(references) > 1 or any(right for _, _, right, _ in references)
