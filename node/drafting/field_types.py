"""Infers field types, notations and placeholders for null from column names and sampled cells.

When in doubt, a column is text, which loses nothing. As a number, a code would lose its leading
zeros or its plus sign, and JavaScript rounds integers of more than 15 digits.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence

from contracts.catalogue import FieldType
from node.sources.locale_formats import DATES, NUMBERS, PATTERNS, Notation

PLACEHOLDERS = (
    *("-", "--", "–", "—", ".", "..", "...", "…", ":", "/", "*", "x", "X", "×"),
    *("n/a", "N/A", "NA", "#N/A", "NULL", "null", "\\N"),
)
"""What statistics offices and programs write for a missing or suppressed value."""

_CODE_NAME = re.compile(
    r"\b(id|ids|no|nr|num|number|key|zip|plz|cep|cp|tel|fax|mobile|ssn|bsn|nif|cpf|pesel|iban|isbn"
    r"|ean|gtin|pin|ags|fips|account|passport|postal|identifier|siren|siret|kod|ip)\b"
    r"|(code|kood|nummer|phone|leitzahl|schlüssel)\b|telefon|c[oó]digo|индекс|код|телефон"
    r"|[号號码碼]|邮编|郵便|电话|電話|手机|手機|身份证|身分證|コード|번호"
)
_QUANTITY_NAME = re.compile(
    r"\b(of|count|total|sum|amount|price|fee|balance|income|salary|revenue|population|area|value)\b"
    r"|[数數额額量]|人口|面积|收入"
)
_NOT_A_QUANTITY = re.compile(r"\+.*|-?0[0-9].*|-?[0-9]{16,}|[^0-9]*|.*[0-9][eE][0-9]+")
_INTEGER = re.compile("-?[0-9]+")
_ISO_DATE = re.compile("[0-9]{4}-[0-9]{2}-[0-9]{2}")


def infer_type(name: str, cells: Iterable[str]) -> FieldType:
    """Return the type of a column of strings. Blank cells are ignored."""
    values = _distinct(cells)
    kind = infer_value_type(values)
    return "text" if kind in ("integer", "decimal") and is_code(name, values) else kind


def infer_value_type(values: Collection[str]) -> FieldType:
    """Return the type that all of these non-blank strings have in one notation."""
    if not values:
        return "text"
    if all(value.lower() in ("true", "false") for value in values):
        return "boolean"
    if not any(map(_NOT_A_QUANTITY.fullmatch, values)) and _matching(NUMBERS, values):
        return "integer" if all(map(_INTEGER.fullmatch, values)) else "decimal"
    if not any(map(str.isdigit, values)) and _matching(DATES, values):
        return "timestamp" if any(":" in value for value in values) else "date"
    return "text"


def is_code(name: str, values: Collection[str]) -> bool:
    """Return whether a column of numbers holds identifiers, postcodes or the like.

    Args:
        values: Its distinct values. Codes often have a fixed length, and quantities rarely do.
    """
    words = re.sub(r"(?<=[a-z])(?=[A-Z])|[_0-9]", " ", name).casefold()
    if any(map(_NOT_A_QUANTITY.fullmatch, values)):
        return True
    if _QUANTITY_NAME.search(words) and not re.search(r"(\bid|code|[号號码碼])\W*$", words):
        return False
    if _CODE_NAME.search(words):
        return True
    lengths = {len(value) for value in values}
    is_fixed = len(lengths) == 1 and all(map(str.isdigit, values))
    return is_fixed and min(lengths) >= (5 if len(values) >= 20 else 9)


def suggest_null_values(columns: Mapping[str, Sequence[str]]) -> list[str]:
    """Return the placeholders that occur among numbers or dates, given the cells by column name.

    The setting applies to all columns, so letters that also occur among text are left out: `X` may
    be a sex, and `NA` a country.
    """
    among_values: set[str] = set()
    among_text: set[str] = set()
    for name, cells in columns.items():
        values = _distinct(cells)
        others = values.difference(PLACEHOLDERS)
        if others:
            is_text = infer_type(name, others) == "text"
            (among_text if is_text else among_values).update(values - others)
    return [
        each
        for each in PLACEHOLDERS
        if each in among_values and not (each in among_text and each.isalpha())
    ]


def find_notations(
    columns: Mapping[str, Sequence[str]], candidates: tuple[Notation, ...]
) -> dict[Notation, str]:
    """Return the candidates that fit the most columns, each with a cell as an example.

    Args:
        candidates: `NUMBERS` or `DATES`.

    Returns:
        Nothing if no cell needs a notation, and several if the cells are ambiguous.
    """
    kinds = ("decimal",) if candidates == NUMBERS else ("date", "timestamp")
    examples: dict[Notation, list[str]] = {}
    for name, cells in columns.items():
        if infer_type(name, cells) not in kinds:
            continue
        values = _distinct(cells)
        local = sorted(v for v in values if not (_ISO_DATE.match(v) or _INTEGER.fullmatch(v)))
        for notation in _matching(candidates, local) if local else ():
            examples.setdefault(notation, []).append(local[0])
    most = max(map(len, examples.values()), default=0)
    return {notation: cells[0] for notation, cells in examples.items() if len(cells) == most}


def _matching(candidates: Iterable[Notation], values: Collection[str]) -> list[Notation]:
    patterns = {notation: re.compile(PATTERNS[notation]) for notation in candidates}
    return [notation for notation, each in patterns.items() if all(map(each.fullmatch, values))]


def _distinct(cells: Iterable[str]) -> set[str]:
    return {cell.strip() for cell in cells} - {""}
