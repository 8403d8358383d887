"""Cursor pagination over the state and its lists."""

import base64
import binascii
from collections.abc import Callable

from node.replication.storage.ledger_view import KeyRange
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem

PAGE_ROWS_MAX = 2_000
PAGE_BYTES_MAX = 4 * 1024 * 1024
"""Maximum rows and bytes that are scanned for one page of a list."""


def decode_cursor(cursor: str | None, *, prefix: bytes) -> bytes | None:
    """Return the key after which the page starts. Raises Problem if the cursor is invalid."""
    if cursor is None:
        return None
    try:
        key = base64.urlsafe_b64decode(cursor.encode("ascii"))
    except binascii.Error, UnicodeEncodeError, ValueError:
        raise Problem("invalid-request", "the cursor is malformed") from None
    if not key.startswith(prefix):
        raise Problem("invalid-request", "the cursor belongs to another list")
    return key


def encode_cursor(key: bytes) -> str:
    """Return a cursor for the page that starts after `key`."""
    return base64.urlsafe_b64encode(key).decode("ascii")


def paginate[Item, Result](
    department: DepartmentContext,
    source: KeyRange[Item],
    cursor: str | None,
    limit: int,
    convert: Callable[[Item], Result | None],
    *,
    containing: str | None = None,
) -> tuple[list[Result], str | None]:
    """Return one page of a key range, and the next cursor.

    The scan is bounded, so a page may be short or even empty and still have a cursor.

    Args:
        convert: Converts an item for the response, or returns None to skip it.
        containing: A string that each wanted item has. Items without it are skipped unparsed.
    """
    limit = min(limit, department.node.config.http.page_max)
    after = decode_cursor(cursor, prefix=source.prefix)
    items: list[Result] = []
    last, needle = b"", (containing or "").encode()
    size = 0
    for scanned, (key, value) in enumerate(source.scan(after or b"")):
        if len(items) >= limit or scanned >= PAGE_ROWS_MAX or size >= PAGE_BYTES_MAX:
            return items, encode_cursor(last)
        size += len(value)
        item = convert(source.parse(value)) if needle in value else None
        if item is not None:
            items.append(item)
        last = key
    return items, None
