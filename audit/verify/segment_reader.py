"""Pipelined reading of a ledger's leaves in segments (`audit.verify.segments`).

While the caller executes one segment, workers verify the next `SEGMENTS_AHEAD`. Segments are
limited in both leaves and bytes, so memory use is bounded.
"""

from collections import deque
from collections.abc import Callable, Iterator

from audit.verify.segments import (
    Leaf,
    Segment,
    SegmentResult,
    SegmentSubmitter,
    audit_inline,
    parse_verified_leaves,
)
from ledger import store_keys
from ledger.store_keys import KeyValueReader
from ledger.types import LeafIndex

SEGMENT_LEAVES_MAX = 1_000
"""Maximum number of leaves in a segment."""

SEGMENT_BYTES_MAX = 4 * 1024 * 1024
"""A segment is closed as soon as it exceeds this size."""

SEGMENTS_AHEAD = 8
"""Maximum number of segments that are verified ahead of the caller."""

_LEAVES_END = store_keys.prefix_end(store_keys.LEAF)
_ATTACHED_END = store_keys.prefix_end(store_keys.ATTACHED)
_EXHAUSTED = (_ATTACHED_END, b"")


def audit_segments(
    source: KeyValueReader,
    submit: SegmentSubmitter,
    *,
    first: int = 0,
    stop: int | None = None,
    signatures: bool = True,
    attachments: bool = True,
    ahead: int = SEGMENTS_AHEAD,
) -> Iterator[tuple[Segment, SegmentResult]]:
    """Yield each segment with its verification result, in ledger order.

    Args:
        first: The index of the first leaf to read.
        stop: The index after the last leaf to read, or None to read all.
        signatures: Whether to verify the authors' signatures.
        attachments: Whether to read and verify attachments.

    Raises:
        SourceUnreadable: The source failed.
    """
    in_flight: deque[tuple[Segment, Callable[[], SegmentResult]]] = deque()
    segments = _read_segments(source, first, stop, signatures=signatures, attachments=attachments)
    for segment in segments:
        in_flight.append((segment, submit(segment)))
        if len(in_flight) > ahead:
            oldest, wait_for_result = in_flight.popleft()
            yield oldest, wait_for_result()
    while in_flight:
        oldest, wait_for_result = in_flight.popleft()
        yield oldest, wait_for_result()


def read_leaves(source: KeyValueReader) -> Iterator[Leaf]:
    """Yield all leaves with their attachments, without verifying signatures.

    Raises:
        SourceUnreadable: The source failed.
    """
    for segment, verification in audit_segments(source, audit_inline, signatures=False, ahead=0):
        yield from parse_verified_leaves(segment, verification)


def _read_segments(
    source: KeyValueReader, first: int, stop: int | None, *, signatures: bool, attachments: bool
) -> Iterator[Segment]:
    stored_attachments: Iterator[tuple[bytes, bytes]] = iter(())
    if attachments:
        stored_attachments = source.scan(store_keys.attached_key(LeafIndex(first)), _ATTACHED_END)
    attachment_key, attachment = next(stored_attachments, _EXHAUSTED)
    leaves: list[bytes] = []
    attached: list[bytes | None] = []
    size_bytes = 0
    start = first
    stop_key = _LEAVES_END if stop is None else store_keys.leaf_key(LeafIndex(stop))
    for index, (key, data) in enumerate(
        source.scan(store_keys.leaf_key(LeafIndex(first)), stop_key), start=first
    ):
        encoded_index = index.to_bytes(8, "big")
        if key != store_keys.LEAF + encoded_index:
            yield Segment(start, leaves, attached, signatures, ends_at_gap=True)
            return
        leaves.append(data)
        size_bytes += len(data)
        if attachments:
            expected_key = store_keys.ATTACHED + encoded_index
            while attachment_key < expected_key:
                attachment_key, attachment = next(stored_attachments, _EXHAUSTED)
            if attachment_key == expected_key:
                attached.append(attachment)
                size_bytes += len(attachment)
            else:
                attached.append(None)
        if len(leaves) >= SEGMENT_LEAVES_MAX or size_bytes > SEGMENT_BYTES_MAX:
            yield Segment(start, leaves, attached, signatures)
            start, leaves, attached, size_bytes = index + 1, [], [], 0
    if leaves:
        yield Segment(start, leaves, attached, signatures)
