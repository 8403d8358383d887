"""Converts the Python values in a query to the JSON values that a node expects."""

from collections.abc import Mapping, Set
from datetime import date, datetime
from decimal import Decimal
from typing import Any

from .errors import InvalidArgument

EXPONENT_MAX = 10_000
"""Far more digits than a node accepts. Without a limit, 1E+300000000 would expand to 300 MB."""


def encode_query(value: object, name: str = "query") -> Any:
    """Return a copy of a query, or of a part of it, that has only JSON values.

    A receipt commits to the result, so send and verify the same copy.

    Args:
        name: The field that the value belongs to, for errors. They never quote a value.

    Raises:
        InvalidArgument: A value has no exact meaning.
    """
    match value:
        case None | str() | int():
            return value
        case Mapping():
            return {
                key: encode_query(each, key if name in ("query", "where") else name)
                for key, each in value.items()
            }
        case list() | tuple() | Set():
            return [encode_query(each, name) for each in value]
        case datetime() if value.tzinfo is None or value.utcoffset() is None:
            raise InvalidArgument(
                f"{name}: the datetime has no time zone.",
                'Set its tzinfo. If the source has local times, pass "2027-01-31T09:30:00".',
            )
        case date():
            return value.isoformat()
        case Decimal() if value.is_finite() and abs(value.adjusted()) <= EXPONENT_MAX:
            return f"{value:f}"
        case Decimal():
            raise InvalidArgument(
                f"{name}: the Decimal is NaN, infinite or has too many digits.",
                "Pass a finite number, or None to match a missing value.",
            )
        case float():
            raise InvalidArgument(
                f"{name}: a float is not exact.",
                'Pass a Decimal such as Decimal("19.99") for a decimal field, an int for an '
                "integer field, or None instead of NaN.",
            )
    raise InvalidArgument(
        f"{name}: a query cannot contain a value of type {type(value).__name__}.",
        "Pass a str, int, bool, Decimal, date, datetime or None, or a list of them.",
    )
