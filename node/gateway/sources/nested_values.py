"""Recognizes lists and objects in text fields, which can describe persons whom nobody tags.

APIs, JSON files, JSON and array columns, and plain text columns all deliver them as text. The value
is therefore examined, and not the type of its column.
"""

import re

_START = re.compile(
    r"""
    (?: \\[nrt] | [\s\ufeff"\\] )*+  # JSON may itself be encoded as a JSON string
    (?: \{ (?! [0-9A-Fa-f]{8} (?: -[0-9A-Fa-f]{4} ){4} [0-9A-Fa-f]{8} \} \Z )  # but not a GUID
      | \[ -?\d+ : -?\d+ \] [=\[]  # a PostgreSQL array with its bounds
      | \[ \s*+ ["'\\{\[\]]  # an empty list, or one of strings, objects or lists
      | \[ [^\],]*+ ,  # a list of several items
      # A list of one item, but not "[unknown]" or the reference "[2024] No. 12".
      | \[ \s*+ (?: -?\d[-+.\deE]*+ | null | true | false ) \s*+ \] [\s"\\nrt]*+ \Z
    )
    """,
    re.VERBOSE,
)

_EMBEDDED = re.compile(r'[\[{](?:\\[nrt]|[\s\\])*+"')
"""JSON inside other text, such as a PostgreSQL composite value."""


def is_nested(value: object) -> bool:
    """Return True if a value is text with a list or an object, even a truncated one."""
    return isinstance(value, str) and bool(_START.match(value) or _EMBEDDED.search(value))
