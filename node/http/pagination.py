"""Tools of the routes that read: snapshots, pages with cursors, and JSON views."""

import base64
import binascii
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Annotated, Any

import msgspec
from fastapi import Depends, Query, Request

from contracts.catalogue import Dataset, parse_dataset
from contracts.grants import (
    Emergency,
    Grant,
    GrantEvent,
    PendingVersion,
    due_ms,
    exhausted,
    standing,
    turn,
)
from contracts.limits import SMALLEST
from contracts.registry import CONTRACTS
from contracts.state_machine import parse_tip
from ledger import store_keys
from ledger.records import parse_leaf
from ledger.store_keys import find_header
from node.http.authorization import Reader, service_of
from node.http.problems import Problem, blocks_missing
from node.http.schemas.sharing import (
    ActView,
    DatasetView,
    EmergencyView,
    GrantView,
    NextActionView,
    PendingView,
    RecordView,
)
from node.replica.ports import StoreReader
from node.storage.leveldb import StateView
from node.tasks.department import Department

CursorQuery = Annotated[str | None, Query(max_length=600, description="`next` of the page before")]
PAGE_ROWS_MAX = 2_000
PAGE_BYTES_MAX = 4 * 1024 * 1024
"""Limits of the rows and bytes that a node reads for one page of a list."""

LimitQuery = Annotated[int, Query(ge=1, le=10_000, description="items in the page")]
ConsistentQuery = Annotated[
    bool, Query(description="see everything that was committed before this request")
]


@contextmanager
def snapshot_of(service: Department) -> Iterator[StateView]:
    """Open a snapshot of the state."""
    snapshot = service.node.store.snapshot()
    try:
        yield StateView(snapshot)
    finally:
        snapshot.close()


def check_reaches(service: Department, view: StateView, place: int) -> None:
    """Raise Problem if this node still lacks older blocks, and these may hold what is wanted.

    place: the leaf that is wanted, or the size of a tree.
    """
    joined = view.reader.get(store_keys.JOINED_MARK)
    if joined is not None and place < parse_tip(joined).tree_size:
        raise blocks_missing(service.node.replica.blocks_missing)


def offered(view: StateView, *, after: str = "") -> Iterator[Dataset]:
    """Yield the datasets that are offered, in order. after: "publisher/name" of the last known."""
    prefix = store_keys.STATE_VALUE + b"dataset/"
    start = prefix + after.encode() + b"\x00" if after else prefix
    for _, value in view.reader.scan(start, prefix[:-1] + b"0"):
        known = parse_dataset(value)
        if known.status == "offered":
            yield known


async def consistent_read(request: Request, _: Reader, consistent: ConsistentQuery = False) -> None:
    """Wait for everything that was committed before, if the query asks for it. Raises Problem."""
    if consistent:
        service = service_of(request)
        timeout_s = service.node.config.http.wait_timeout_ms / 1000
        if await service.node.read_barrier(timeout_s=timeout_s) is None:
            raise Problem("no-leader", "nobody could confirm the read", retry_after_ms=1_000)


Consistent = Depends(consistent_read)


def read_cursor(cursor: str | None, *, prefix: bytes) -> bytes | None:
    """Return the key after which the page starts. Raises Problem."""
    if cursor is None:
        return None
    try:
        key = base64.urlsafe_b64decode(cursor.encode("ascii"))
    except (binascii.Error, UnicodeEncodeError, ValueError):
        raise Problem("invalid-request", "the cursor is damaged") from None
    if not key.startswith(prefix):
        raise Problem("invalid-request", "the cursor is another list's")
    return key


def make_cursor(key: bytes) -> str:
    """Make a cursor that starts after `key`."""
    return base64.urlsafe_b64encode(key).decode("ascii")


def page(
    service: Department,
    view: StateView,
    prefix: bytes,
    cursor: str | None,
    limit: int,
    parse: Callable[[bytes, bytes], Any],
) -> tuple[list[Any], str | None]:
    """Return a page's items and the next cursor. Leaves out items for which `parse` returns None.

    A page reads a limited number of rows. So it may be short, or empty, and still have a cursor.
    """
    limit = min(limit, service.node.config.http.page_max)
    after = read_cursor(cursor, prefix=prefix)
    start = prefix if after is None else after + b"\x00"
    items: list[Any] = []
    last = b""
    size = 0
    for looked_at, (key, value) in enumerate(view.reader.scan(start, store_keys.after(prefix))):
        if len(items) >= limit or looked_at >= PAGE_ROWS_MAX or size >= PAGE_BYTES_MAX:
            return items, make_cursor(last)
        size += len(value)
        item = parse(key, value)
        if item is not None:
            items.append(item)
        last = key
    return items, None


def dataset_view(value: Dataset) -> DatasetView:
    """Convert a dataset to JSON."""
    return DatasetView(
        publisher=value.publisher,
        name=value.offer.name,
        title=value.title,
        fields=[{"name": name, "type": kind} for name, kind in value.fields],
        subject_field=value.subject_field,
        classification=value.offer.classification,
        sharing=value.offer.sharing,
        authoritative=value.offer.authoritative,
        version=value.version,
        status=value.status,
        document=value.document.hex(),
        changed_height=value.changed_height,
        co_approvers=list(value.offer.co_approvers),
        derived_from=[grant_id.hex() for grant_id in value.offer.derived_from],
        carried=value.offer.carried,
    )


def grant_view(view: StateView, value: Grant, *, time_ms: int) -> GrantView:
    """Convert a grant to JSON."""
    asked = value.request
    refusal = standing(view, value, time_ms=time_ms) or exhausted(value, SMALLEST, time_ms=time_ms)
    pending = None
    if value.pending is not None:
        pending = _pending_view(view, value, value.pending, time_ms=time_ms)
    return GrantView(
        grant_id=value.grant_id.hex(),
        consumer=value.consumer,
        provider=asked.provider,
        dataset=asked.dataset,
        version=value.version,
        fields=list(asked.fields),
        purpose=asked.purpose,
        description=asked.description,
        legal_basis=asked.legal_basis,
        legal_reference=asked.legal_reference,
        valid_from_ms=asked.valid_from_ms,
        valid_until_ms=asked.valid_until_ms,
        limits=plain(asked.limits),
        onward=asked.onward,
        disclosure=asked.disclosure,
        deferred_until_ms=value.disclosed_from_ms,
        wanted=plain(value.wanted),
        co_approvers=list(value.co_approvers),
        status=value.status,
        reason=value.reason,
        lets_through=refusal is None,
        why_not=None if refusal is None else refusal.code,
        requested=_act_view(value.requested),
        decided=_act_view(value.decided),
        suspended_by=list(value.suspended_by),
        pending=pending,
        turn=_turn_view(view, value, time_ms=time_ms),
        overdue=pending is not None and pending.overdue,
        emergency=None if value.emergency is None else _emergency_view(value.emergency),
        exchanges=value.exchanges,
        rows=value.rows,
        size_bytes=value.size_bytes,
        acknowledged=value.acknowledged,
        voided=value.voided,
        denied=value.denied,
    )


def _act_view(act: GrantEvent) -> ActView:
    return ActView(
        height=act.height, time_ms=act.time_ms, department=act.department, actor=act.actor
    )


def _pending_view(
    view: StateView, value: Grant, pending: PendingVersion, *, time_ms: int
) -> PendingView:
    due = due_ms(view, pending)
    return PendingView(
        version=pending.version,
        request=plain(value.asked),
        allowed=plain(pending.allowed),
        stage=pending.stage,
        sharing=pending.sharing,
        deciders=list(pending.deciders(value.request.provider)),
        approved_by=list(pending.approved_by),
        asked=_act_view(pending.asked),
        due_ms=due,
        overdue=due is not None and time_ms >= due,
    )


def _turn_view(view: StateView, value: Grant, *, time_ms: int) -> NextActionView | None:
    found = turn(view, value, time_ms=time_ms)
    if found is None:
        return None
    late = found.due_ms is not None and time_ms >= found.due_ms
    return NextActionView(
        departments=list(found.departments), action=found.action, due_ms=found.due_ms, overdue=late
    )


def _emergency_view(value: Emergency) -> EmergencyView:
    review = value.review
    return EmergencyView(
        situation=value.situation,
        confirmed=None if value.confirmed is None else _act_view(value.confirmed),
        review_due_ms=value.review_due_ms,
        verdict=None if review is None else review.verdict,
        findings=None if review is None else review.findings,
        reviewed=None if review is None else _act_view(review.act),
    )


def height_of_leaf(reader: StoreReader, leaf_index: int) -> int:
    """Find the height of the block that holds a leaf: the first whose header is not before it."""
    low, high = (
        1,
        store_keys.read_number(
            next(iter(reader.scan(store_keys.BLOCK, b"c", reverse=True)))[0][1:]
        ),
    )
    while low < high:
        middle = (low + high) // 2
        header = find_header(reader.get, middle)
        assert header is not None, "every block up to the last has its place"
        if header >= leaf_index:
            high = middle
        else:
            low = middle + 1
    return low


def record_view(leaf: bytes, *, leaf_index: int, height: int, raw: bytes | None) -> RecordView:
    """Convert a record to JSON, with its body as plain values."""
    record = parse_leaf(leaf)
    header = record.header
    attached = None
    if header.attached is not None:
        attached = {
            "form": header.attached.form,
            "digest": header.attached.digest.hex(),
            "count": header.attached.count,
            "size_bytes": header.attached.size_bytes,
        }
    return RecordView(
        record_id=record.record_id.hex(),
        leaf_index=leaf_index,
        height=height,
        kind=header.kind,
        department=header.department,
        actor=header.actor,
        key=header.key.hex(),
        created_ms=header.created_ms,
        valid_until_ms=header.valid_until_ms,
        body=plain(CONTRACTS[header.kind].body.decode(bytes(header.body))),
        attached=attached,
        raw=None if raw is None else base64.b64encode(raw).decode("ascii"),
    )


def plain(value: Any) -> Any:
    """Convert a format's value to JSON: fields by name, bytes in hexadecimal."""
    if value is None or isinstance(value, str | int):
        return value  # like most
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, msgspec.Struct):
        return {name: plain(getattr(value, name)) for name in value.__struct_fields__}
    if isinstance(value, list | tuple):
        return [plain(part) for part in value]
    return value
