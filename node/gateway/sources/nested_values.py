"""Recognizes lists and objects in text fields, which can describe persons whom nobody tags.

APIs, JSON files, JSON and array columns, and plain text columns all deliver them as text. The value
is therefore examined, and not the type of its column.
"""

import re

_START = re.compile(
    r"""
    [\s\ufeff"\\]*+  # JSON may itself be encoded as a JSON string
    (?: \{  # an object, or a PostgreSQL array
      | \[ -?\d+ : -?\d+ \] [=\[]  # a PostgreSQL array with its bounds
      | \[ \s*+ ["'\\{\[\]]  # an empty list, or one of strings, objects or lists
      # Any other list, but not "[unknown]" or the reference "[2024] No. 12".
      | \[ \s*+ (?: -?\d[-+.\deE]*+ | null | true | false ) \s*+ (?: , | \] [\s"\\]*+ \Z )
    )
    """,
    re.VERBOSE,
)


def is_nested(value: object) -> bool:
    """Return True if a value is text that starts like a list or an object, even a truncated one."""
    return isinstance(value, str) and _START.match(value) is not None
