"""Lookup keys, by which a database index finds every spelling of a normalized identifier.

Databases cannot reproduce `normalize_identifier`, so they compute a coarser key:

1. The key of an ASCII string is the string in lowercase and without whitespace.
2. The key of any other string is its digits 0 to 9, which normalization never changes.

A lookup asks for both keys of an identifier, and the node compares the rows that it receives.
Departments have indexes on these expressions, so changing one makes their lookups slow.
"""

import re
import zlib
from collections.abc import Sequence

from common.identifiers import BLANKS
from node.gateway.sources.coercion import ASCII_WHITESPACE, fold_identifiers

KEY_NAME = "concordat_key"
"""The start of the name of a generated column or an index that holds lookup keys."""

KEY_CHARACTERS_MAX = 255
"""Length at which PostgreSQL's keys are cut. An oversized index entry would fail the insert."""


def compute_keys(dialect: str, identifiers: Sequence[str]) -> tuple[str | int, ...]:
    """Return every key that a stored spelling of these normalized identifiers can have."""
    folded = fold_identifiers(identifiers) if any(map(str.isascii, identifiers)) else ()
    if dialect == "sqlite":
        trimmed = [text.rstrip(BLANKS) for text in identifiers]
        final_digits = [text.removeprefix(text.rstrip("0123456789")) for text in trimmed]
        return (*folded, *final_digits, "")
    keys = [*folded, *(re.sub("[^0-9]", "", text) for text in identifiers)]
    if dialect == "mysql":
        return tuple(zlib.crc32(key.encode()) for key in keys)
    return tuple(key[:KEY_CHARACTERS_MAX] for key in keys)


def build_key_expression(dialect: str, column: str, *, is_string: bool = True) -> str:
    """Return the SQL that computes a column's keys, for queries and index definitions alike.

    Args:
        is_string: Whether the column has a string type. PostgreSQL cannot index the keys of others.
    """
    quoted = quote_name(dialect, column)
    if dialect == "postgresql":
        return _build_postgresql_key(f"{quoted}::text" if is_string else f"concat({quoted})")
    return _build_mysql_key(quoted) if dialect == "mysql" else _build_sqlite_key(quoted)


def quote_name(dialect: str, name: str) -> str:
    """Quote a name. Unlike SQLAlchemy, this does not escape `%` for the driver."""
    mark = "`" if dialect == "mysql" else '"'
    return mark + name.replace(mark, 2 * mark) + mark


def _build_postgresql_key(value: str) -> str:
    text = f'{value} COLLATE "C"'
    whitespace = "".join(rf"\x{ord(character):02x}" for character in ASCII_WHITESPACE)
    return (
        rf"left(CASE WHEN {text} ~ E'[^\x01-\x7f]' THEN regexp_replace({text}, '[^0-9]', '', 'g')"
        f" ELSE lower(translate({text}, E'{whitespace}', '')) END, {KEY_CHARACTERS_MAX})"
    )


def _build_mysql_key(column: str) -> str:
    """Build the key's checksum, which has neither a length nor a collation.

    It is written as MariaDB's catalogue shows it. `rtrim` and `space(0)` make it independent of the
    SQL modes that pad CHAR columns and that read `''` as NULL.
    """
    text = stripped = f"convert(rtrim({column}) using utf8mb4)"
    for character in ASCII_WHITESPACE:
        stripped = f"replace({stripped},char({ord(character)} using utf8mb4),space(0))"
    is_ascii = f"octet_length({text}) = char_length({text})"
    digits = f"regexp_replace({text},_utf8mb4'[^0-9]',space(0))"
    return f"crc32(if({is_ascii},lcase({stripped}),{digits}))"


def _build_sqlite_key(column: str) -> str:
    """Build a key that uses only the final digits for rule 2, for lack of regular expressions.

    Values that SQLite's string functions would misread get the empty key, which every lookup reads.
    """
    stripped = column
    for character in ASCII_WHITESPACE:
        stripped = f"replace({stripped}, char({ord(character)}), '')"
    codes = ", ".join(str(ord(character)) for character in BLANKS)
    trimmed = f"rtrim({column}, char({codes}))"
    return (
        f"CASE WHEN typeof({column}) IN ('real', 'blob') OR instr({column}, char(0)) THEN ''"
        f" WHEN {column} GLOB '*[^' || char(1, 45, 127) || ']*'"
        f" THEN substr({trimmed}, length(rtrim({trimmed}, '0123456789')) + 1)"
        f" ELSE lower({stripped}) END"
    )
