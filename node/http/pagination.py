"""Helpers for read routes: snapshots, consistent reads and cursor pagination."""

import base64
import binascii
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Annotated, Any

from fastapi import Depends, Query, Request

from contracts.catalogue import Dataset, parse_dataset
from contracts.state_machine import parse_tip
from ledger import store_keys
from ledger.store_keys import find_header
from node.handlers.context import DepartmentContext
from node.http.authorization import AnyRole, get_department
from node.http.problems import Problem, blocks_missing
from node.replica.ports import StoreReader
from node.storage.leveldb import StateView

CursorQuery = Annotated[
    str | None, Query(max_length=600, description="`next` from the previous page")
]
PAGE_ROWS_MAX = 2_000
PAGE_BYTES_MAX = 4 * 1024 * 1024
"""Maximum rows and bytes that are scanned for one page of a list."""

LimitQuery = Annotated[int, Query(ge=1, le=10_000, description="maximum items per page")]
ConsistentQuery = Annotated[
    bool, Query(description="linearizable read: include everything committed before this request")
]


@contextmanager
def open_snapshot(department: DepartmentContext) -> Iterator[StateView]:
    """Open a snapshot of the state."""
    snapshot = department.node.store.snapshot()
    try:
        yield StateView(snapshot)
    finally:
        snapshot.close()


def check_leaf_backfilled(department: DepartmentContext, view: StateView, index: int) -> None:
    """Raise the Problem `blocks-missing` if `index` lies in blocks that are not backfilled yet.

    Args:
        index: A leaf index or a tree size.
    """
    sync_tip = view.reader.get(store_keys.BACKFILL_MARK)
    if sync_tip is not None and index < parse_tip(sync_tip).tree_size:
        raise blocks_missing(department.node.replica.blocks_missing)


def iter_offered_datasets(view: StateView, *, after: str = "") -> Iterator[Dataset]:
    """Yield the offered datasets in order, starting after the "publisher/name" `after`."""
    prefix = store_keys.STATE_VALUE + b"dataset/"
    start = prefix + after.encode() + b"\x00" if after else prefix
    for _, value in view.reader.scan(start, store_keys.prefix_end(prefix)):
        dataset = parse_dataset(value)
        if dataset.status == "offered":
            yield dataset


def iter_latest_items(reader: StoreReader, list_key: bytes, count: int) -> Iterator[bytes]:
    """Iterate over the last `count` items of an append-only list, newest first."""
    prefix = store_keys.LIST_ITEM + store_keys.hash_key(list_key)
    rows = reader.scan(prefix, prefix + b"\xff" * 8, reverse=True)
    return (item for _, item in islice(rows, count))


async def consistent_read(
    request: Request, _: AnyRole, consistent: ConsistentQuery = False
) -> None:
    """Wait for a read barrier if the request has `consistent=true`.

    Raises:
        Problem: No leader confirmed the read in time.
    """
    if consistent:
        department = get_department(request)
        timeout_s = department.node.config.http.wait_timeout_ms / 1000
        if await department.node.read_barrier(timeout_s=timeout_s) is None:
            raise Problem("no-leader", "no leader confirmed the read", retry_after_ms=1_000)


Consistent = Depends(consistent_read)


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


def height_of_leaf(reader: StoreReader, leaf_index: int) -> int:
    """Find a leaf's block by binary search: the first whose header is not before the leaf."""
    blocks = reader.scan(store_keys.BLOCK, store_keys.prefix_end(store_keys.BLOCK), reverse=True)
    last_key, _ = next(iter(blocks))
    low, high = 1, store_keys.read_number(last_key[1:])
    while low < high:
        middle = (low + high) // 2
        header = find_header(reader.get, middle)
        assert header is not None, "every block up to the last has a header"
        if header >= leaf_index:
            high = middle
        else:
            low = middle + 1
    return low
