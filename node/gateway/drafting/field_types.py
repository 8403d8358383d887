"""Infers field types, notations and placeholders for null from column names and cells.

When in doubt, a column is text, which loses nothing. As a number, a code would lose its leading
zeros or its plus sign, and JavaScript rounds integers of more than 15 digits.
"""

import re
from collections.abc import Collection, Iterable
from contextlib import suppress

from contracts.catalogue import FieldType, SourceField
from node.gateway.sources.base import Notations
from node.gateway.sources.coercion import SCIENTIFIC_PATTERN, AmbiguousValue, CoercionError
from node.gateway.sources.locale_formats import DATES, NUMBERS, PATTERNS, Notation, to_plain

PLACEHOLDERS = (
    *("-", "--", "–", "—", ".", "..", "...", "…", ":", "/", "*", "x", "X", "×"),
    *("n/a", "N/A", "NA", "#N/A", "NULL", "null", "\\N", "NaN"),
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
_NOT_A_QUANTITY = re.compile(r"\+.*|-?0[0-9].*|-0|.*[.,]|-?[0-9]{16,}|[^0-9]*|.*[0-9][eE][0-9]+")
_INTEGER = re.compile("-?[0-9]+")
_DIGITS = re.compile("[0-9]+(([ .][0-9]{3}){2,})?")
_OFFSET = re.compile(r":.*?(Z|[+-][0-9:]+)$")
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


def converts_without_loss(kind: FieldType, values: Collection[str], notations: Notations) -> bool:
    """Return whether strings that look like a type are valid for it, and keep all that they say."""
    field = SourceField("value", kind)
    converted = set()
    try:
        for value in values:
            with suppress(AmbiguousValue):  # the source reports the missing setting
                converted.add(str(notations.convert(field, value)))
    except CoercionError:
        return False
    if kind == "timestamp":  # times with and without an offset cannot be compared
        return len({_OFFSET.search(value) is None for value in values}) <= 1
    if kind == "decimal":  # 1.1 and 1.10 are different section numbers
        fractions = [each for each in converted if "." in each]
        return len({each.rstrip("0") for each in fractions}) == len(fractions)
    return True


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
    exact = [value for value in values if not re.fullmatch(SCIENTIFIC_PATTERN, value)]
    if len(exact) < len(values) and all(map(str.isdigit, exact)):  # a spreadsheet rounded some
        return True
    lengths = {len(value) for value in values}
    is_fixed = len(lengths) == 1 and all(map(_DIGITS.fullmatch, values))
    return is_fixed and min(lengths) >= (5 if len(values) >= 20 else 9)


def find_notations(
    columns: Iterable[Collection[str]], candidates: tuple[Notation, ...]
) -> dict[Notation, str]:
    """Return the notations in which columns may be written, each with a cell as an example.

    One column is no evidence for another: a file may have German amounts and English coordinates.

    Args:
        columns: The strings of each column of numbers, or of each column of dates.
        candidates: `NUMBERS` or `DATES`.

    Returns:
        Nothing if no cell needs a notation, and several if a person has to choose.
    """
    possible: dict[Notation, str] = {}
    fallback: dict[Notation, str] = {}
    for values in columns:
        local = sorted(v for v in values if not (_ISO_DATE.match(v) or _INTEGER.fullmatch(v)))
        matching = _matching(candidates, local) if local else []
        if len(matching) == 1:
            possible.setdefault(matching[0], local[0])
        elif matching:
            ambiguous = [v for v in local if len({to_plain(each, v) for each in matching}) > 1]
            fallback = {matching[0]: local[0]}
            if ambiguous:
                possible |= dict.fromkeys(matching, ambiguous[0])
    return possible or fallback


def _matching(candidates: Iterable[Notation], values: Collection[str]) -> list[Notation]:
    patterns = {notation: re.compile(PATTERNS[notation]) for notation in candidates}
    return [notation for notation, each in patterns.items() if all(map(each.fullmatch, values))]


def _distinct(cells: Iterable[str]) -> set[str]:
    return {cell.strip() for cell in cells} - {""}
