"""Cursor pagination over a range of store keys."""

import base64
import binascii
from collections.abc import Callable
from typing import Any

from ledger import store_keys
from node.handlers.context import DepartmentContext
from node.handlers.problems import Problem
from node.storage.leveldb import StateView

PAGE_ROWS_MAX = 2_000
PAGE_BYTES_MAX = 4 * 1024 * 1024
"""Maximum rows and bytes that are scanned for one page of a list."""


def decode_cursor(cursor: str | None, *, prefix: bytes) -> bytes | None:
    """Return the key after which the page starts. Raises Problem if the cursor is invalid."""
    if cursor is None:
        return None
    try:
        key = base64.urlsafe_b64decode(cursor.encode("ascii"))
    except (binascii.Error, UnicodeEncodeError, ValueError):
        raise Problem("invalid-request", "the cursor is malformed") from None
    if not key.startswith(prefix):
        raise Problem("invalid-request", "the cursor belongs to another list")
    return key


def encode_cursor(key: bytes) -> str:
    """Return a cursor for the page that starts after `key`."""
    return base64.urlsafe_b64encode(key).decode("ascii")


def paginate(
    department: DepartmentContext,
    view: StateView,
    prefix: bytes,
    cursor: str | None,
    limit: int,
    parse: Callable[[bytes, bytes], Any],
) -> tuple[list[Any], str | None]:
    """Return one page of the items under a key prefix, and the next cursor.

    The scan is bounded, so a page may be short or even empty and still have a cursor.

    Args:
        parse: Converts a key and its value to an item, or returns None to skip it.
    """
    limit = min(limit, department.node.config.http.page_max)
    after = decode_cursor(cursor, prefix=prefix)
    start = prefix if after is None else after + b"\x00"
    items: list[Any] = []
    last = b""
    size = 0
    for scanned, (key, value) in enumerate(view.reader.scan(start, store_keys.prefix_end(prefix))):
        if len(items) >= limit or scanned >= PAGE_ROWS_MAX or size >= PAGE_BYTES_MAX:
            return items, encode_cursor(last)
        size += len(value)
        item = parse(key, value)
        if item is not None:
            items.append(item)
        last = key
    return items, None
