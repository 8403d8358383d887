"""Builds the SELECT statement of a query, and pushes its conditions down to the database.

Each condition becomes a `Predicate` that accepts at least the rows that match under the rules of
`coercion`: all Unicode variants of a string, nearly equal floats, and times within a day if the
zone is unknown. If a column's type is too vague, the condition is evaluated only in Python. Every
collation treats identical strings as equal, so `=` and `in` use the column's own collation and
index. Text has no other operators.

In a view (`is_computed`), MariaDB and MySQL send numbers and times with the declared precision, but
may compare them with another: that of an intermediate result, or of one branch of a UNION. Such
predicates have a margin of one unit or one day.

A value of the wrong type might be the requested one, such as the number 37 in a text column.
SQLite can store such values, so its predicates accept all of them.
"""

import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID

import sqlalchemy
from sqlalchemy import types
from sqlalchemy.sql import expression, operators

from common.identifiers import NumberFormat
from contracts.catalogue import Condition, QueryRefused
from node.gateway.sources.charsets import Charset
from node.gateway.sources.coercion import (
    DAY,
    NUMBER_PATTERN,
    CoercionError,
    float_bounds,
    to_value,
    unicode_variants,
)
from node.gateway.sources.sql_columns import (
    FLOAT_KINDS,
    INTEGER_KINDS,
    NUMBER_KINDS,
    STRING_KINDS,
    TIMESTAMP_KINDS,
    ColumnKind,
)
from node.gateway.sources.subject_fields import select_integers

_SUPPORTED_DIALECTS = ("sqlite", "postgresql", "mysql")
"""The databases whose rules of comparison are known."""

LIST_OPERANDS_MAX = 1_000
"""The length at which a list is split for another database. Oracle accepts no longer one."""

SQL_SERVER_OPERANDS_MAX = 2_000
"""The most operands that SQL Server gets as parameters, of which it accepts 2,100 in all."""

MYSQL_DIGITS_MAX = 65
"""Number of digits beyond which MariaDB and MySQL may truncate an operand."""

CAST_CHARACTERS_MAX = 255
"""Length of the type that strings are cast to when they are sent to another database."""


class Predicate(NamedTuple):
    """A condition that is pushed down to the database.

    Attributes:
        operator: A comparison, `in`, or `between` for pairs of values. The suffix `+` also accepts
            all non-ASCII strings. The prefix `text` compares the column as a string.
            `lower in` compares in lowercase. The prefix `null or` also accepts nulls.
            `mixed in` has both strings and numbers, for a SQLite column that may hold either.
            The prefixes `date` and `datetime` accept all that this SQLite function would rewrite.
        is_exact: Whether it accepts only rows that match the original condition.
    """

    column: str
    operator: str
    values: tuple[Any, ...]
    is_exact: bool = False


def push_down(
    dialect: str,
    condition: Condition,
    column: str,
    kind: ColumnKind,
    charset: Charset,
    *,
    is_computed: bool = False,
) -> Predicate | None:
    """Translate a condition into a predicate, or return None if it cannot be pushed down."""
    operator = condition.operator
    values = condition.operands
    if dialect == "postgresql" and any("\0" in str(value) for value in values):
        # PostgreSQL can neither store nor receive a NUL.
        values = tuple(value for value in values if "\0" not in value)
    is_subject = condition.field.is_subject
    match condition.field.type:
        case "boolean" if kind == "bit":
            return Predicate(column, operator, values, is_exact=True)
        case "integer" if kind == "bits_or_year":
            return Predicate(column, operator, values, is_exact=True)
        case _ if kind in ("bit", "bits_or_year"):
            return None
        case "text" if is_subject and dialect == "sqlite" and kind != "text":
            return _mixed_predicate(column, values)
        case "text" if is_subject and kind in ("decimal", "float"):
            return _integer_code_predicate(dialect, column, list(map(str, select_integers(values))))
        case "text" if kind in INTEGER_KINDS:
            return _integer_code_predicate(dialect, column, values)
        case "text" if kind == "uuid":
            return _uuid_predicate(dialect, column, values)
        case "integer" if kind == "integer":
            return Predicate(column, operator, values, is_exact=dialect != "sqlite")
        case "integer" | "decimal" if is_computed and kind in ("decimal", *FLOAT_KINDS):
            bounds = [float_bounds(Decimal(value)) for value in values]
            return _range_predicate(operator, column, [(low - 1, high + 1) for low, high in bounds])
        case "text" if is_computed and "" in values:  # MySQL loses rows if it converts a UNION
            return None
        case "integer" | "decimal" if dialect not in _SUPPORTED_DIALECTS:
            return _whole_number_predicate(operator, column, kind, values)
        case "integer" | "decimal" if kind in FLOAT_KINDS or (dialect, kind) == ("sqlite", "other"):
            return _range_predicate(
                operator, column, [float_bounds(Decimal(value)) for value in values]
            )
        case "text" if kind not in (
            *NUMBER_KINDS,
            *FLOAT_KINDS,
            *TIMESTAMP_KINDS,
            "date",
            "boolean",
        ):
            return _text_predicate(dialect, column, kind, values, charset)
        case "date" | "timestamp" if dialect == "sqlite" and operator[0] in "<>":
            function = "date" if condition.field.type == "date" else "datetime"
            operand = values[0].replace("T", " ")
            return (
                None if "+" in operand else Predicate(column, f"{function} {operator}", (operand,))
            )
        case _ if dialect == "sqlite":  # other values are stored in whatever form was inserted
            return None
        case "integer" | "decimal" if kind in NUMBER_KINDS:
            if dialect == "mysql" and any(len(str(each)) > MYSQL_DIGITS_MAX for each in values):
                return None
            return Predicate(column, operator, tuple(map(Decimal, values)), is_exact=True)
        case "boolean" if kind == "boolean":
            return Predicate(column, operator, values, is_exact=True)
        case "date" if kind == "date":
            days = tuple(datetime.fromisoformat(value).date() for value in values)
            return Predicate(column, operator, days, is_exact=True)
        case "date" | "timestamp" if kind in TIMESTAMP_KINDS:
            return _timestamp_predicate(dialect, condition, column, kind, is_computed=is_computed)
    return None


def _text_predicate(
    dialect: str, column: str, kind: ColumnKind, values: Sequence[str], charset: Charset
) -> Predicate | None:
    is_supported = dialect in _SUPPORTED_DIALECTS
    can_cast = dialect == "postgresql" or (dialect == "sqlite" and kind == "other")
    if kind in ("long", "other") and not can_cast:
        return None
    if not is_supported and "" in values:  # Oracle treats "" as NULL
        return None
    prefix = "text " if kind == "other" else ""
    if dialect == "mysql" and "" in values:  # an ENUM's index omits invalid values, which are ""
        prefix = "text "
    variants, is_complete = unicode_variants(values)
    if not is_supported and any(len(each) > CAST_CHARACTERS_MAX for each in variants):
        return None
    storable = tuple(filter(charset.can_store, variants))
    if is_complete and None not in map(charset.can_store, variants):
        return Predicate(column, f"{prefix}in", storable)
    return Predicate(column, f"{prefix}in+", storable) if is_supported else None


def _whole_number_predicate(
    operator: str, column: str, kind: ColumnKind, values: Sequence[Any]
) -> Predicate | None:
    """Widen numbers to 64-bit integers, because a driver may round them to the column's scale."""
    if kind not in (*NUMBER_KINDS, *FLOAT_KINDS):
        return None
    ranges = []
    for number in map(Decimal, values):
        low, high = float_bounds(number) if kind in FLOAT_KINDS else (number, number)
        if abs(number) >= 10**18:
            return None
        ranges.append((math.floor(low), math.ceil(high)))
    return _range_predicate(operator, column, ranges)


def _mixed_predicate(column: str, values: Sequence[str]) -> Predicate | None:
    """Build a predicate for identifiers that SQLite may have stored as strings or as numbers."""
    variants, is_complete = unicode_variants(values)
    numbers = [number for number in select_integers(values) if -(2**63) <= number < 2**63]
    # A view may convert both sides to strings, and 7.0 then differs from 7.
    operands = (*variants, *numbers, *map(float, select_integers(values)))
    return Predicate(column, "mixed in", operands) if is_complete else None


def _integer_code_predicate(dialect: str, column: str, values: Sequence[str]) -> Predicate:
    """Build an `in` predicate for a text field whose column has integers."""
    numbers = [int(value) for value in values if re.fullmatch("-?[0-9]{1,255}", value)]
    # These take only 64 bits. Without an operand, SQLite's strings would not be read either.
    if dialect in ("sqlite", "firebird"):
        numbers = [number for number in numbers if -(2**63) <= number < 2**63] or [0]
    return Predicate(column, "in", tuple(dict.fromkeys(numbers)))


def _uuid_predicate(dialect: str, column: str, values: Sequence[str]) -> Predicate | None:
    """Build an `in` predicate for a column of UUIDs, which have one spelling."""
    if dialect not in ("postgresql", "mysql", "mssql"):
        return None
    uuids = tuple(filter(_is_uuid, map(str.lower, values)))
    if dialect == "mysql" and any(text[14] >= "8" and text[19:21] <= "80" for text in uuids):
        return None  # MariaDB rejects some of these versions and variants with a warning
    return Predicate(column, "in", uuids)


def check_uuid_spelling(condition: Condition, spelling: str, *, is_uppercase: bool) -> None:
    """Refuse a UUID that a database would find in a column of UUIDs, but the node would not.

    Its rows cannot be served, because receipts and consents name an identifier as it is written.

    Args:
        spelling: That of the source's resident numbers.
        is_uppercase: Whether the column's values arrive in capitals.
    """
    change_case = str.upper if is_uppercase else str.lower
    field = condition.field
    for operand in condition.without_null().operands if field.type == "text" else ():
        stored = [operand, *NumberFormat(field.patterns, spelling).list_spellings(operand)]
        is_found = any(_is_uuid(each.lower()) and each == change_case(each) for each in stored)
        if not is_found and re.match("[0-9a-fA-F]{32}", re.sub(r"[\s{}-]", "", operand)):
            raise QueryRefused(
                f"the source stores {field.name} as a UUID, so queries and row filters must write "
                f"it in {'capitals' if is_uppercase else 'lowercase'}, with hyphens and without "
                f"braces, as in {change_case('123e4567-e89b-42d3-a456-426614174000')}"
            )


def _is_uuid(text: str) -> bool:
    try:
        return str(UUID(text)) == text
    except ValueError:
        return False


def push_down_null(
    dialect: str,
    condition: Condition,
    column: str,
    kind: ColumnKind,
    charset: Charset,
    null_values: Collection[str],
    *,
    is_computed: bool = False,
) -> Predicate | None:
    """Translate a test for null. The predicate accepts every value that is read as null.

    It can use the same index as a comparison, and is None if no comparison can be pushed down.
    """
    field = condition.field
    if field.type == "text" and null_values:  # any whitespace may surround a placeholder
        return None
    valid = list(condition.without_null().operands)
    # Any column of SQLite can hold a blank string.
    invalid = [""] if dialect == "sqlite" and field.type != "text" else []
    for placeholder in filter(str.strip, null_values):
        try:
            valid.append(to_value(field, placeholder))
        except CoercionError:
            if _is_special_value(dialect, kind, placeholder):
                invalid.append(placeholder)
            elif _may_be_stored(dialect, kind, placeholder):
                return None
    listed = Condition(field, "in", tuple(valid))
    predicate = push_down(dialect, listed, column, kind, charset, is_computed=is_computed)
    if predicate is None:
        return None
    values = predicate.values
    for text in invalid:
        values += (text, text) if predicate.operator == "between" else (text,)
    # In PostgreSQL, IS NULL also accepts a composite value whose members are null.
    is_exact = not valid and not values and kind != "other"
    return Predicate(column, f"null or {predicate.operator}", values, is_exact=is_exact)


def _is_special_value(dialect: str, kind: ColumnKind, text: str) -> bool:
    """Return whether a database's date column takes this operand, although it is no date."""
    pattern = {"mysql": "0000-00-00( 00:00:00)?", "postgresql": "-?infinity"}.get(dialect)
    return kind in ("date", *TIMESTAMP_KINDS) and bool(pattern and re.fullmatch(pattern, text))


def _may_be_stored(dialect: str, kind: ColumnKind, text: str) -> bool:
    """Return whether a typed column may hold a placeholder that is invalid for its field."""
    if kind in ("date", *TIMESTAMP_KINDS):
        return re.match(r"\d{4,}-\d\d-\d\d", text) is not None
    if kind in INTEGER_KINDS and dialect != "sqlite":
        return text.isdecimal()
    return re.fullmatch(rf"{NUMBER_PATTERN}|nan|-?inf(inity)?", text.lower()) is not None


def _range_predicate(operator: str, column: str, ranges: Sequence[tuple[Any, Any]]) -> Predicate:
    """Build a predicate in which each value is widened to a (low, high) range."""
    if operator in ("<", "<="):
        return Predicate(column, "<=", tuple(high for _, high in ranges))
    if operator in (">", ">="):
        return Predicate(column, ">=", tuple(low for low, _ in ranges))
    return Predicate(column, "between", tuple(bound for pair in ranges for bound in pair))


def _timestamp_predicate(
    dialect: str, condition: Condition, column: str, kind: ColumnKind, *, is_computed: bool
) -> Predicate | None:
    timestamps = [datetime.fromisoformat(value) for value in condition.operands]
    zone = UTC if kind == "zoned" else None
    # MariaDB compares a TIMESTAMP in the session's time zone. Other databases may round the
    # operand.
    is_supported = dialect == "postgresql" or (dialect == "mysql" and kind == "naive")
    is_exact = (is_supported and condition.field.type == "timestamp") and all(
        (timestamp.tzinfo is None) == (zone is None) for timestamp in timestamps
    )
    if dialect == "mysql":
        zone = None
    timestamps = [timestamp.replace(tzinfo=zone) for timestamp in timestamps]
    if is_exact and not is_computed:
        return Predicate(column, condition.operator, tuple(timestamps), is_exact=True)
    try:
        ranges = [(timestamp - DAY, timestamp + DAY) for timestamp in timestamps]
    except OverflowError:
        return None
    if (dialect, kind) == ("mysql", "zoned"):
        # MySQL warns of an operand that is out of range, or in the hour that clocks skip in spring.
        if not all(1970 < timestamp.year < 2038 for timestamp in timestamps):
            return None
        ranges = [
            ((low - DAY / 2).replace(hour=11), (high + DAY / 2).replace(hour=12))
            for low, high in ranges
        ]
    return _range_predicate(condition.operator, column, ranges)


def bind_values(predicates: Iterable[Predicate]) -> dict[str, Any]:
    """Return the bind parameters for a statement with these predicates, unless it has literals."""
    return {
        f"value_{index}_{number}": value
        for index, predicate in enumerate(predicates)
        for number, value in enumerate(predicate.values)
    }


def build_select(
    dialect: str,
    table: sqlalchemy.TableClause,
    selected: Sequence[str],
    kinds: Mapping[str, ColumnKind],
    predicates: Sequence[Predicate],
) -> sqlalchemy.Select[Any]:
    """Build the SELECT statement for the given columns and predicates."""
    select = sqlalchemy.select(
        *(_select_expression(dialect, table.c[name], kinds[name]) for name in selected)
    )
    has_literals = needs_literals(dialect, predicates)
    for index, predicate in enumerate(predicates):
        column, kind = table.c[predicate.column], kinds[predicate.column]
        operands: list[sqlalchemy.ColumnElement[Any]] = [
            sqlalchemy.literal_column(_write_sql_server_literal(value))
            if has_literals
            else cast_operand(dialect, sqlalchemy.bindparam(f"value_{index}_{number}"), kind)
            for number, value in enumerate(predicate.values)
        ]
        select = select.where(_where_clause(dialect, column, kind, predicate.operator, operands))
    return select


def build_constant_test(dialect: str, column: Any, kind: ColumnKind, predicate: Predicate) -> Any:
    """Build the clause for a predicate whose values are the same in every query."""
    binds = [sqlalchemy.bindparam(None, each, type_=types.NullType()) for each in predicate.values]
    operands = [cast_operand(dialect, bind, kind) for bind in binds]
    return _where_clause(dialect, column, kind, predicate.operator, operands)


def limit_rows[Select: sqlalchemy.GenerativeSelect](
    dialect: str, select: Select, *, keeps_order: bool = False
) -> Select:
    """Limit a statement to the number of rows in the parameter `row_limit`.

    Args:
        keeps_order: Whether it will be a subquery, whose order decides which rows these are.
    """
    limit = sqlalchemy.bindparam("row_limit", type_=types.BigInteger())
    # SQL Server's FETCH requires an ORDER BY. SQLAlchemy drops that from a subquery without OFFSET.
    if dialect == "mssql" and keeps_order:
        return select.order_by(sqlalchemy.text("(SELECT NULL)")).offset(0).limit(limit)
    if dialect == "mssql" and isinstance(select, sqlalchemy.Select):
        return select.prefix_with(sqlalchemy.text("TOP (:row_limit)").bindparams(limit))
    return select.limit(limit)


def needs_literals(dialect: str, predicates: Iterable[Predicate]) -> bool:
    """Return whether the operands are too many for parameters, and so are part of the statement."""
    return dialect == "mssql" and sum(len(p.values) for p in predicates) > SQL_SERVER_OPERANDS_MAX


def _write_sql_server_literal(value: str | int | date) -> str:
    """Write an operand. A string, which is always ASCII, is hexadecimal unless it is plain."""
    match value:
        case str() if re.fullmatch("[0-9A-Za-z ./_-]*", value):
            return f"'{value}'"
        case str():
            return f"CAST(0x{value.encode('ascii').hex()} AS VARCHAR({CAST_CHARACTERS_MAX}))"
        case datetime():
            declared = "DATETIMEOFFSET" if value.tzinfo else "DATETIME2"
            return f"CAST('{value.isoformat()}' AS {declared})"
        case date():
            return f"CAST('{value.isoformat()}' AS DATE)"
    return f"{value:d}"


def build_shape_test(dialect: str, column: Any, kind: ColumnKind, shapes: Sequence[str]) -> Any:
    """Build a clause for the values that have one of the shapes (`Source.scan_column`).

    Returns:
        None if the database cannot test this column exactly.
    """
    func = sqlalchemy.func
    if not shapes or dialect not in _SUPPORTED_DIALECTS:
        return None
    if dialect == "sqlite":
        if not all(re.fullmatch(r"(\[[^]]+\])+", shape) for shape in shapes):
            return None  # Only a sequence of classes is also a glob.
        return sqlalchemy.and_(
            func.typeof(column).bool_op("IN")(sqlalchemy.literal_column("('text', 'integer')")),
            func.instr(column, func.char(0)) == 0,  # GLOB stops at a NUL
            sqlalchemy.or_(*(column.bool_op("GLOB")(shape) for shape in shapes)),
        )
    if kind not in (*STRING_KINDS, "integer", "decimal"):
        return None
    if dialect == "postgresql":
        text = sqlalchemy.cast(column, types.Text).collate("C")
        return text.bool_op("~")(f"^(?:{'|'.join(shapes)})$")
    # The collation would ignore case, and `$` would accept a final line break.
    return _utf8(column).bool_op("REGEXP")(rf"(?-i)\A(?:{'|'.join(shapes)})\z")


def _select_expression(dialect: str, column: Any, kind: ColumnKind) -> Any:
    """Return an expression that selects a column without loss.

    MariaDB would round a 32-bit float to six digits. MariaDB and PostgreSQL would return a
    timestamp in the session's time zone, where an hour can repeat and the end of 9999 can fall in
    the year 10000.
    """
    if kind == "zerofilled":  # the driver would drop the zeros
        return sqlalchemy.func.concat(column).label(None)
    if kind == "non_unicode":
        return _count_question_marks(column).label(None)
    if kind in ("bit", "bits_or_year"):
        return _as_number(column).label(None)
    if dialect == "mysql" and kind == "text":  # the driver would decode a computed ENUM as ASCII
        return _utf8(column).label(None)
    if dialect == "oracle" and kind == "decimal":  # the driver would read a REAL as a float
        return _as_number(column).label(None)
    if dialect == "mysql" and kind == "single":
        return (column + sqlalchemy.literal_column("0e0")).label(None)
    if dialect == "mysql" and kind == "zoned":
        return sqlalchemy.func.unix_timestamp(column).label(None)
    if dialect == "postgresql" and kind == "zoned":
        utc = sqlalchemy.func.timezone(sqlalchemy.literal_column("'UTC'"), column)
        finite = sqlalchemy.func.concat(utc, sqlalchemy.literal_column("'+00:00'"))
        as_text = sqlalchemy.cast(column, types.Text)
        return sqlalchemy.case((sqlalchemy.func.isfinite(column), finite), else_=as_text).label(
            None
        )
    if dialect == "postgresql" and kind == "padded":  # the cast removes the padding
        return sqlalchemy.cast(column, types.Text).label(None)
    return column


def _count_question_marks(column: Any) -> Any:
    """Prefix a string with the number of question marks in it and a colon.

    MariaDB and MySQL send `?` for a character that they cannot convert, and give no warning.
    """
    func = sqlalchemy.func
    doubled = func.replace(column, "?", "??")
    # In MariaDB's ORACLE mode, `replace` turns "" into NULL, and `concat` skips NULL.
    count = func.coalesce(func.char_length(doubled) - func.char_length(column), 0)
    return sqlalchemy.case((column.is_not(None), func.concat(count, ":", column)))


def _as_number(column: Any) -> Any:
    return column + sqlalchemy.literal_column("0")


class _OracleChar(types.UserDefinedType[str]):
    """CHAR in a cast, where SQLAlchemy would write VARCHAR2 for its own type."""

    cache_ok = True

    def get_col_spec(self, **_: object) -> str:
        return f"CHAR({CAST_CHARACTERS_MAX})"


def cast_operand(dialect: str, bind: Any, kind: ColumnKind) -> Any:
    """Give a parameter a type with which the database compares the column as it is stored.

    SQL Server's libraries send NVARCHAR, to which it would convert a VARCHAR column instead of
    using its index. Oracle ignores padding only if both sides are CHAR. Firebird would give the
    parameter the column's type, and fail unless it fits.
    """
    if dialect in ("mssql", "firebird") and kind in STRING_KINDS:
        return sqlalchemy.cast(bind, types.VARCHAR(CAST_CHARACTERS_MAX))
    if dialect == "oracle" and kind == "padded":
        return sqlalchemy.cast(bind, _OracleChar())
    if dialect != "firebird":
        return bind
    if kind in ("decimal", *FLOAT_KINDS):
        return sqlalchemy.cast(bind, types.DOUBLE_PRECISION)
    return sqlalchemy.cast(bind, types.BIGINT) if kind == "integer" else bind


def binary_collated(dialect: str, column: Any, kind: ColumnKind) -> Any:
    """Return the column as a string with binary collation."""
    if dialect == "postgresql":
        return sqlalchemy.func.concat(column).collate("C")
    if dialect == "sqlite":
        return column.collate("BINARY")
    text = column if kind == "other" else _utf8(column)
    return sqlalchemy.func.convert(text, sqlalchemy.literal_column("BINARY"))


def _where_clause(
    dialect: str, column: Any, kind: ColumnKind, predicate_operator: str, binds: Sequence[Any]
) -> Any:
    if predicate_operator.startswith("null or "):
        rest = predicate_operator.removeprefix("null or ")
        return sqlalchemy.or_(column.is_(None), _where_clause(dialect, column, kind, rest, binds))
    if predicate_operator == "lower in":
        lower = sqlalchemy.func.lower
        binds = [lower(sqlalchemy.cast(bind, types.Text)) for bind in binds]
        return _where_clause(dialect, lower(column), kind, "in", binds)
    if predicate_operator == "mixed in":
        return _where_clause(dialect, column, "text", "in", binds)
    if predicate_operator.startswith("date"):
        function, operator = predicate_operator.split()
        text = sqlalchemy.func.replace(column, "T", " ")
        rewritten = getattr(sqlalchemy.func, function)(column, "+0 days")  # also 30 February
        return text.bool_op(operator)(binds[0]) | text.is_distinct_from(rewritten)
    if not binds and predicate_operator.endswith("+"):
        return has_non_ascii(dialect, column)
    if not binds:
        return sqlalchemy.literal_column("0 = 1")  # not every database has FALSE
    left = column
    if dialect == "sqlite" and kind == "other":
        left = _without_index(column)
    elif kind in ("bit", "bits_or_year"):  # the year 24 would equal 2024
        left = _as_number(column)
    elif kind == "padded" and dialect not in ("postgresql", "firebird", "oracle", "mssql"):
        left = sqlalchemy.func.rtrim(column)  # an unknown database may compare the padding
    operator = predicate_operator.removeprefix("text ").removesuffix("+")
    if predicate_operator.startswith("text "):
        left = binary_collated(dialect, left, kind)
    if operator == "between":
        pairs = zip(binds[::2], binds[1::2], strict=True)
        clause = sqlalchemy.or_(*(left.between(low, high) for low, high in pairs))
    elif operator == "in":
        size = len(binds) if dialect in _SUPPORTED_DIALECTS else LIST_OPERANDS_MAX
        lists = [binds[start : start + size] for start in range(0, len(binds), size)]
        clause = sqlalchemy.or_(*map(left.in_, lists))
    else:
        clause = left.op(operator, is_comparison=True)(binds[0])
    if predicate_operator[-1] == "+":
        clause = sqlalchemy.or_(clause, has_non_ascii(dialect, column))
    if dialect == "sqlite" and (kind, operator[0]) != ("integer", ">"):  # strings are greater
        is_text = kind == "text" or predicate_operator.startswith("text ")
        clause = sqlalchemy.or_(clause, _has_wrong_type(column, kind, is_text=is_text))
    return clause


def _without_index(column: Any) -> Any:
    """Apply SQLite's unary plus, which disables the column's indexes and type affinity."""
    return expression.UnaryExpression(column, operator=operators.custom_op("+"))


def _has_wrong_type(column: Any, kind: ColumnKind, *, is_text: bool) -> Any:
    """Build a clause for SQLite values that are not stored as the expected string or number.

    SQLite sorts numbers before strings and strings before BLOBs. In a table, whose text columns
    cannot contain numbers, an index can therefore find such values.
    """
    if kind == "other":
        wrong_types = "('integer', 'real', 'blob')" if is_text else "('text', 'blob')"
        return sqlalchemy.func.typeof(column).op("IN")(sqlalchemy.literal_column(wrong_types))
    return column >= sqlalchemy.literal_column("x''" if is_text else "''")


def has_non_ascii(dialect: str, column: Any) -> Any:
    """Build a clause for values that contain non-ASCII characters."""
    if dialect == "postgresql":
        pattern: Any = sqlalchemy.literal_column(r"'[^\x01-\x7f]'")
        return binary_collated(dialect, column, "text").op("~")(pattern)
    if dialect == "sqlite":
        nul_offset = sqlalchemy.func.instr(column, sqlalchemy.literal_column("char(0)"))
        matches = column.op("GLOB")(sqlalchemy.literal_column("'*[^\x01-\x7f]*'"))
        return sqlalchemy.or_(matches, nul_offset)  # GLOB stops at a NUL
    return sqlalchemy.func.octet_length(_utf8(column)) != sqlalchemy.func.char_length(column)


def _utf8(column: Any) -> Any:
    """Convert a MariaDB string to the encoding of the operands, UTF-8."""
    return sqlalchemy.func.convert(column.op("USING")(sqlalchemy.literal_column("utf8mb4")))
