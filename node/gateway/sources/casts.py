"""DuckDB expressions that convert values and evaluate conditions exactly as `coercion` does.

DuckDB's own casts are too lenient: they round `1.5` to an integer and read `24-1-2` as a date of
the year 24. So a string is cast directly only if it has the usual spelling of its type. Any other
string is validated by the patterns that lookups use, and taken apart.
"""

import re
import unicodedata
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from datetime import datetime
from decimal import Decimal
from functools import cache

from common.identifiers import BLANKS, NumberFormat
from contracts.catalogue import (
    DECIMAL_DIGITS_MAX,
    Condition,
    SourceField,
    normalize_text,
)
from ledger.codec import MARKS_MAX
from node.gateway.sources.coercion import (
    BOOLEANS,
    LEADING_ZERO_PATTERN,
    NUMBER_PATTERN,
    ROUNDED_DIGITS,
    SCIENTIFIC_PATTERN,
)
from node.gateway.sources.file_filters import INTEGER_TYPES, NUMBER_TYPES, build_code_test
from node.gateway.sources.file_tables import quote_literal
from node.gateway.sources.locale_formats import (
    GROUPED,
    ISO_8601,
    PATTERNS,
    Notation,
    describe_grouped_digits,
)
from node.gateway.sources.parquet_files import PRINTED_TYPES
from node.gateway.sources.snapshots import SnapshotColumn

TIMESTAMPTZ = "TIMESTAMP WITH TIME ZONE"
ZONED_TYPES = (TIMESTAMPTZ, "TIMESTAMPTZ_NS")

WHITESPACE = "".join(filter(str.isspace, map(chr, range(0x3001))))
"""The characters that `str.strip` removes."""

_SUPPORTED_TYPES = {
    "text": f"VARCHAR|{PRINTED_TYPES}|{INTEGER_TYPES.pattern}",
    "integer": f"VARCHAR|{NUMBER_TYPES.pattern}",
    "decimal": f"VARCHAR|{NUMBER_TYPES.pattern}",
    "boolean": f"VARCHAR|BOOLEAN|{NUMBER_TYPES.pattern}",
    "date": "VARCHAR|DATE|TIMESTAMP.*",
    "timestamp": "VARCHAR|DATE|TIMESTAMP.*",
}

_DATE_PARTS = {
    "year-first": (r"(\d{4})\D?(\d\d?)\D?(\d\d?)", ["y", "m", "d"]),
    "day-first": (r"(\d+)\D+(\d+)\D+(\d+)", ["d", "m", "y"]),
    "month-first": (r"(\d+)\D+(\d+)\D+(\d+)", ["m", "d", "y"]),
}
_TIME_PARTS = (
    r"[Tt ]*(\d?\d?):?(\d?\d?):?(\d?\d?)[.,]?(\d*) ?([Z+-]?)(\d?\d?):?(\d?\d?)",
    ["hh", "mm", "ss", "fraction", "sign", "zone_hh", "zone_mm"],
)
"""Patterns, with the names of their groups, that take apart a string that is known to be valid."""


@dataclass(frozen=True, slots=True)
class Cast:
    """The SQL expressions that read one field.

    Attributes:
        is_null: Whether the source has no value, a blank or a placeholder.
        value: The canonical value; null if `is_null` is true or the value is invalid. Its type is
            VARCHAR for text and decimals, BIGINT, BOOLEAN, DATE, or TIMESTAMP (UTC if `has_zone`).
        has_zone: Whether a timestamp has a time zone.
    """

    is_null: str
    value: str
    has_zone: str = "false"


def can_cast(field: SourceField, column: SnapshotColumn) -> bool:
    """Return whether `build_cast` supports a column's type for this field."""
    return re.fullmatch(_SUPPORTED_TYPES[field.type], column.type) is not None


def widen_float(column: SnapshotColumn) -> SnapshotColumn:
    """Read a FLOAT as a DOUBLE with the shortest decimal that identifies it. Keep other types."""
    if column.type != "FLOAT":
        return column
    return replace(column, sql=f"CAST(CAST({column.sql} AS VARCHAR) AS DOUBLE)", type="DOUBLE")


def build_cast(
    field: SourceField,
    column: SnapshotColumn,
    *,
    null_values: Collection[str] = (),
    may_be_rounded: bool = False,
) -> Cast:
    """Translate `Notations.convert` for a column that `can_cast` accepts."""
    if re.fullmatch(PRINTED_TYPES, column.type):
        column = replace(column, sql=f"CAST({column.sql} AS VARCHAR)", type="VARCHAR")
    column = widen_float(column)
    raw = column.sql
    text = raw if column.type == "VARCHAR" else f"CAST({raw} AS VARCHAR)"
    is_null = f"{raw} IS NULL"
    if column.type == "VARCHAR" and field.type != "text":
        is_null += f" OR {_strip(raw)} = ''"
    if field.patterns:
        number_format = NumberFormat(field.patterns, column.spelling, column.zeros_max)
        value = _to_resident_number(number_format, text)
    elif column.type != "VARCHAR":
        value = _from_native(field, raw, column.type)
    elif field.type == "text":
        value = trim_blanks(raw) if field.is_subject else raw
        value = f"if({_is_rounded(raw)}, NULL, {value})" if may_be_rounded else value
    else:
        value = _from_string(field, raw, column.notation)
    if column.code_width:
        value = f"if({build_code_test(column)}, NULL, {value})"
    if null_values:
        spelled = f"if({raw}, 'True', 'False')" if column.type == "BOOLEAN" else text
        # Searching is much faster than stripping.
        found = " OR ".join(f"contains({spelled}, {quote_literal(each)})" for each in null_values)
        is_placeholder = f"if({found}, {_strip(spelled)} IN ({_list(null_values)}), false)"
        is_null += f" OR {is_placeholder}"
        value = f"if({is_placeholder}, NULL, {value})"
    has_zone = str(column.type in ZONED_TYPES)
    if column.type == "VARCHAR":
        has_zone = rf"regexp_matches({raw}, '\d[Tt ]+\d+([:.,].*| ?)[Z+-]')"
    return Cast(f"({is_null})", value, has_zone)


def select_losslessly(field: SourceField, column: SnapshotColumn) -> str:
    """Return the SQL that selects a column, via a string where Python's type would be lossy."""
    if column.type == "FLOAT":
        return widen_float(column).sql
    needs_cast = field.type in ("date", "timestamp") or (
        field.type == "text" and re.match(r"ENUM|TIME|DATE|UUID", column.type)
    )
    return f"CAST({column.sql} AS VARCHAR)" if needs_cast else column.sql


def list_sort_keys(field: SourceField, value: str) -> list[str]:
    """Translate `ordering.rank_row` for a `Cast.value`. The caller must put nulls first."""
    return [f"TRY_CAST({value} AS DOUBLE)", value] if field.type == "decimal" else [value]


def list_exact_keys(field: SourceField, value: str) -> list[str]:
    """Like `list_sort_keys`, but slower, and also for decimals that round to the same float."""
    if field.type != "decimal":
        return [value]
    inverted = "translate(v.digits, '0123456789', '9876543210') || '~'"
    key = f"CASE v.sign WHEN -1 THEN '-' || {inverted} WHEN 0 THEN '0' WHEN 1 THEN v.digits END"
    return [_let("v", _let("n", value, _DECIMAL_KEY), key), value]


def build_match(condition: Condition, cast: Cast) -> str:
    """Translate a condition. It is null if the value is invalid or a missing time zone matters."""
    if condition.tests_null:
        others = build_match(condition.without_null(), cast)
        return f"if({cast.is_null}, true, if({cast.value} IS NULL, NULL, {others}))"
    kind = condition.field.type
    operator = "=" if condition.operator == "in" else condition.operator
    operands = condition.operands
    if not operands:
        return "false"
    value = cast.value
    if kind == "text":
        value = _let("t", value, _normalize_text("t"))
        operands = tuple(map(normalize_text, operands))
    if kind == "timestamp":
        tests = " OR ".join(_compare_timestamp(operator, each) for each in operands)
        match = _let("v", f"{{utc: {cast.value}, has_zone: {cast.has_zone}}}", tests)
    elif kind == "decimal":
        tests = " OR ".join(_compare_decimal(operator, Decimal(each)) for each in operands)
        match = _let("v", _let("n", cast.value, _DECIMAL_KEY), tests)
    elif operator == "=":
        match = f"{value} IN ({_list(map(str, operands))})"
    else:
        match = f"{value} {operator} {quote_literal(str(operands[0]))}"
    return f"coalesce({match}, if({cast.is_null}, false, NULL))"


_DECIMAL_KEY = (
    "{sign: CASE WHEN trim(n, '-0.') = '' THEN 0 WHEN n LIKE '-%' THEN -1 WHEN n <> '' THEN 1 END, "
    "digits: lpad(length(split_part(ltrim(n, '-'), '.', 1))::VARCHAR, 4, '0') "
    "|| split_part(ltrim(n, '-'), '.', 1) || rtrim(split_part(n, '.', 2), '0')}"
)
"""The sign of the decimal `n`, and a string that sorts like its absolute value."""


def _compare_decimal(operator: str, operand: Decimal) -> str:
    whole, _, fraction = f"{operand.copy_abs():f}".partition(".")
    digits = quote_literal(f"{len(whole):04}{whole}{fraction.rstrip('0')}")
    sign = operand.compare(0)
    left, right = ("v.digits", digits) if sign >= 0 else (digits, "v.digits")
    return f"if(v.sign = {sign}, {left} {operator} {right}, v.sign {operator} {sign})"


def _compare_timestamp(operator: str, operand: str) -> str:
    timestamp = datetime.fromisoformat(operand)
    utc = f"TIMESTAMP '{timestamp.replace(tzinfo=None)}'"
    is_near = f"v.utc BETWEEN {utc} - INTERVAL 1 DAY AND {utc} + INTERVAL 1 DAY"
    is_undecided = f"v.has_zone <> {timestamp.tzinfo is not None} AND {is_near}"
    return f"if({is_undecided}, NULL, v.utc {operator} {utc})"


def _from_native(field: SourceField, raw: str, column_type: str) -> str:
    is_integer = re.fullmatch(INTEGER_TYPES.pattern, column_type)
    text = f"CAST({raw} AS VARCHAR)"
    if column_type == "DOUBLE":  # the cast prints some large powers of two doubled, such as 2**81
        text = f"if(abs({raw}) < 1e21, {text}, CAST(to_json({raw}) AS VARCHAR))"
    match field.type, column_type:
        case "text", _:
            return text
        case "boolean", "BOOLEAN":
            return raw
        case "boolean", _:
            return f"CASE WHEN {raw} = 0 THEN false WHEN {raw} = 1 THEN true END"
        case "integer", _:
            return f"TRY_CAST({raw} AS BIGINT)" if is_integer else _to_integer(text, "point")
        case "decimal", _:
            return text if is_integer else _to_decimal(text, "point")
        case "date", "DATE":
            return _within_calendar(raw)
        case "timestamp", "TIMESTAMP" | "TIMESTAMP WITH TIME ZONE":
            return _within_calendar(f"make_timestamp(epoch_us({raw}))")
    return _from_string(field, text, None)


def _from_string(field: SourceField, raw: str, notation: Notation | None) -> str:
    if field.type == "boolean":
        cases = " ".join(f"WHEN '{text}' THEN {value}" for text, value in BOOLEANS.items())
        return f"coalesce(CASE {raw} {cases} END, CASE lower({_strip(raw)}) {cases} END)"
    if field.type == "integer":
        return _to_integer(raw, notation, may_be_rounded=True)
    if field.type == "decimal":
        return _to_decimal(raw, notation)
    return _to_date(raw, notation) if field.type == "date" else _to_timestamp(raw, notation)


def _to_resident_number(number_format: NumberFormat, raw: str) -> str:
    """Translate `NumberFormat.parse`. A cell that is no resident number stays as stored."""

    def is_official(text: str) -> str:
        return f"regexp_full_match({text}, {quote_literal('|'.join(number_format.patterns))})"

    padded = ", ".join(f"repeat('0', {each} - length(u)) || u" for each in number_format.lengths)
    candidates = f"if(regexp_full_match(u, '0*[1-9][0-9]*'), [{padded}], [upper(u), lower(u)])"
    numbers = f"list_distinct([n FOR n IN {candidates} IF {is_official('n')}])"
    is_unique = "length(found) = 1"
    if number_format.zeros_max is not None:
        is_unique += f" AND length(found[1]) - length(u) <= {number_format.zeros_max}"
    unique = _let("found", numbers, f"if({is_unique}, found[1], NULL)")
    parsed = f"CASE WHEN {is_official('u')} THEN u WHEN strlen(u) = length(u) THEN {unique} END"

    number, is_usual = _let("u", "t", parsed), is_official(raw)
    if "#" in (spelling := number_format.spelling):
        pattern = quote_literal(".".join(map(re.escape, spelling.split("#"))))
        parts = [f"t[{run.start() + 1}:{run.end()}]" for run in re.finditer("#+", spelling)]
        bare = f"if(regexp_full_match(t, {pattern}), {' || '.join(parts)}, t)"
        number = f"coalesce({_let('u', bare, parsed)}, if({is_official('t')}, t, NULL))"
        if spelling.strip("#"):
            is_usual += f" AND NOT regexp_full_match({raw}, {pattern})"
    return f"if({is_usual}, {raw}, coalesce({_let('t', trim_blanks(raw), number)}, {raw}))"


def trim_blanks(text: str) -> str:
    """Translate `str.strip(BLANKS)`."""
    return f"trim({text}, {quote_literal(BLANKS)})"


def _normalize_text(raw: str) -> str:
    """Translate `normalize_text`."""
    has_long_marks = f"if(strlen({raw}) > {2 * MARKS_MAX}, {_has_long_marks(raw)}, false)"
    # `nfc_normalize` stops at a NUL, and drops U+11A7 after a syllable. Neither ever combines.
    mishandled = r"\x00\x{11A7}"
    split = f"regexp_extract_all({raw}, '[{mishandled}]|[^{mishandled}]+')"
    parts = f"[nfc_normalize(part) FOR part IN {split}]"
    return (
        f"CASE WHEN strlen({raw}) = length({raw}) OR {has_long_marks} THEN {raw} "
        f"WHEN regexp_matches({raw}, '[{mishandled}]') THEN array_to_string({parts}, '') "
        f"ELSE nfc_normalize({raw}) END"
    )


def _has_long_marks(raw: str) -> str:
    return f"regexp_matches({raw}, '[{_get_combining_marks()}]{{{MARKS_MAX + 1}}}')"


@cache
def _get_combining_marks() -> str:
    return "".join(filter(unicodedata.combining, map(chr, range(0x20000))))  # planes 0 and 1


def _is_rounded(raw: str) -> str:
    parts = f"regexp_extract({_strip(raw)}, '^{SCIENTIFIC_PATTERN}$', ['fraction', 'exponent'])"
    digits = "TRY_CAST(p.exponent AS INTEGER) + 1"
    test = f"coalesce({digits} >= {ROUNDED_DIGITS} AND length(p.fraction) < {digits}, false)"
    return f"if(contains({raw}, '+'), {_let('p', parts, test)}, false)"


def _to_integer(raw: str, notation: Notation | None, *, may_be_rounded: bool = False) -> str:
    whole = r"TRY_CAST(nullif(regexp_extract(n, '^(-?\d+)(\.0*)?$', 1), '') AS BIGINT)"
    other = _let("n", _parse_number(raw, notation), whole)
    if may_be_rounded:
        other = f"if({_is_rounded(raw)}, NULL, {other})"
    if notation:
        is_grouped = f"regexp_full_match({raw}, {quote_literal(describe_grouped_digits(notation))})"
        other = f"if({is_grouped}, TRY_CAST({_to_plain(raw, notation)} AS BIGINT), {other})"
    usual = f"TRY_CAST({raw} AS BIGINT)"
    return f"if({usual}::VARCHAR = {raw}, {usual}, {other})"


def _to_decimal(raw: str, notation: Notation | None) -> str:
    point = "," if notation == "comma" else r"\."
    usual = rf"-?(0|[1-9]\d{{0,37}})({point}\d{{1,38}})?"
    if notation is None:  # the same without GROUPED
        usual = r"-?((0|[1-9]\d{3,37})(\.\d{1,38})?|[1-9]\d?\d?(\.\d\d?|\.\d{4,38})?)"
    value = f"replace({raw}, ',', '.')" if notation == "comma" else raw
    longest = "greatest(length(split_part(ltrim(n, '-'), '.', 1)), length(split_part(n, '.', 2)))"
    other = _let(
        "n", _parse_number(raw, notation), f"if({longest} > {DECIMAL_DIGITS_MAX}, NULL, n)"
    )
    if notation:
        grouped = quote_literal(rf"{describe_grouped_digits(notation)}({point}\d{{1,38}})?")
        other = f"if(regexp_full_match({raw}, {grouped}), {_to_plain(raw, notation)}, {other})"
    return f"if(regexp_full_match({raw}, '{usual}'), {value}, {other})"


def _to_plain(number: str, notation: Notation) -> str:
    """Translate `locale_formats.to_plain` for a number that matches its notation."""
    point = "," if notation == "comma" else "."
    return f"replace(regexp_replace({number}, '[^-+0-9eE{point}]', '', 'g'), ',', '.')"


def _parse_number(raw: str, notation: Notation | None) -> str:
    """Return the number as Python formats a `Decimal` without an exponent, or null."""
    if notation is None:
        plain = f"if(regexp_full_match(s, '{GROUPED}'), NULL, s)"
    else:
        digits = _to_plain("s", notation)
        plain = f"if(regexp_full_match(s, {quote_literal(PATTERNS[notation])}), {digits}, NULL)"
    plain = f"if(regexp_matches(s, '{LEADING_ZERO_PATTERN}'), NULL, {plain})"
    plain = _let("s", _strip(raw), plain)
    parts = r"regexp_extract(s, '(-?)\+?(\d*)\.?(\d*)[eE]?(.*)', ['sign', 'whole', 'part', 'e'])"
    parts = _let("s", plain, f"if(regexp_full_match(s, '{NUMBER_PATTERN}'), {parts}, NULL)")
    # Pad both sides with as many zeros as the point moves, then cut at its new position.
    shift = "coalesce(TRY_CAST(p.e AS INTEGER), 0)"
    padded = f"repeat('0', -{shift}) || p.whole || p.part || repeat('0', {shift} - length(p.part))"
    cut = f"length(p.whole) + greatest({shift}, 0)"
    number = (
        f"p.sign || if(ltrim(d[:{cut}], '0') = '', '0', ltrim(d[:{cut}], '0')) "
        f"|| rtrim('.' || d[{cut} + 1:], '.')"
    )
    return _let("p", parts, _let("d", padded, number))


def _to_date(raw: str, notation: Notation | None) -> str:
    is_midnight = "p.sign = '' AND ltrim(p.hh || p.mm || p.ss || p.fraction, '0') = ''"
    other = _let("p", _split_timestamp(raw, notation), f"if({is_midnight}, {_DATE}, NULL)")
    cases = {r"[1-9]\d{3}-\d\d-\d\d": f"TRY_CAST({raw} AS DATE)"}
    if notation == "day-first":
        cases[r"\d\d\.\d\d\.[1-9]\d{3}"] = f"try_strptime({raw}, '%d.%m.%Y')::DATE"
        cases[r"\d\d/\d\d/[1-9]\d{3}"] = f"try_strptime({raw}, '%d/%m/%Y')::DATE"
    elif notation == "month-first":
        cases[r"\d\d/\d\d/[1-9]\d{3}"] = f"try_strptime({raw}, '%m/%d/%Y')::DATE"
    usual = " ".join(f"WHEN regexp_full_match({raw}, '{k}') THEN {v}" for k, v in cases.items())
    return f"CASE {usual} ELSE {other} END"


_DATE = "TRY_CAST(nullif(p.y, '0000') || '-' || p.m || '-' || p.d AS DATE)"


def _to_timestamp(raw: str, notation: Notation | None) -> str:
    hours, minutes, seconds, zone_hours, zone_minutes = (
        f"('0' || p.{part})::BIGINT" for part in ("hh", "mm", "ss", "zone_hh", "zone_mm")
    )
    offset = f"({zone_hours} * 60 + {zone_minutes})"
    is_valid = (
        f"{hours} < 24 AND {minutes} < 60 AND {seconds} < 60 AND {offset} < 24 * 60 "
        "AND length(rtrim(p.fraction, '0')) <= 6"
    )
    utc = (
        f"{_DATE} + to_minutes({hours} * 60 + {minutes} + if(p.sign = '-', 1, -1) * {offset}) "
        f"+ to_microseconds({seconds} * 1000000 + rpad(p.fraction, 6, '0')::BIGINT)"
    )
    valid = f"if({is_valid}, {_within_calendar(f'({utc})')}, NULL)"
    other = _let("p", _split_timestamp(raw, notation), valid)
    usual = r"[12]\d{3}-\d\d-\d\d[T ]([01]\d|2[0-3]):[0-5]\d:[0-5]\d(\.\d{1,6})?"
    zone = r"(Z|[+-][01]\d(:[0-5]\d)?)?"
    utc = f"make_timestamp(epoch_us(TRY_CAST({raw} AS TIMESTAMPTZ)))"
    return (
        f"CASE WHEN regexp_full_match({raw}, '{usual}(Z|\\+00|\\+00:00)?') "
        f"THEN TRY_CAST({raw} AS TIMESTAMP) "
        f"WHEN regexp_full_match({raw}, '{usual}{zone}') THEN {utc} ELSE {other} END"
    )


def _split_timestamp(raw: str, notation: Notation | None) -> str:
    """Return a struct of the strings in `_DATE_PARTS` and `_TIME_PARTS`, or null."""

    def split(pattern: str, order: str) -> str:
        (date, date_names), (time, time_names) = _DATE_PARTS[order], _TIME_PARTS
        parts = f"regexp_extract(s, '{date}{time}', {date_names + time_names})"
        return f"if(regexp_full_match(s, '{pattern}'), {parts}, NULL)"

    parts = split(PATTERNS["year-first"] if notation else ISO_8601, "year-first")
    if notation in ("day-first", "month-first"):
        parts = (
            rf"if(regexp_matches(s, '^\d{{4}}-'), {parts}, {split(PATTERNS[notation], notation)})"
        )
    return _let("s", _strip(raw), parts)


def _within_calendar(value: str) -> str:
    return f"if({value} >= '0001-01-01' AND {value} < '10000-01-01', {value}, NULL)"


def _strip(text: str) -> str:
    return f"trim({text}, {quote_literal(WHITESPACE)})"


def _list(texts: Iterable[str]) -> str:
    return ", ".join(map(quote_literal, texts))


def _let(name: str, value: str, body: str) -> str:
    """Bind a name to a value within an expression, for which SQL has no syntax."""
    return f"list_transform([{value}], lambda {name}: {body})[1]"
