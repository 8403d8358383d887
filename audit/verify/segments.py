"""Checks of a part of the ledger that need no other part. They can run on any machine.

A segment is leaves in order, with their attachments. `judge_segment` checks canonical bytes,
authors' signatures, and attachments against headers and lines. It also hashes leaves and records.
It knows no state, so all cores of this or other machines can check segments. The contracts need the
state and follow in order.

The result is small: it has only the hashes of correct records. The process with the leaves reads
them again (`reread`) without a second check of their encoding.
"""

from collections.abc import Callable, Iterator
from hashlib import sha256

import msgspec

from audit.verify.findings import Finding
from contracts.state_machine import attachment_fault
from ledger.blocks import BlockHeader, parse_any_leaf, reread_leaf
from ledger.errors import Malformed
from ledger.records import Record, record_of_leaf, reread_record
from ledger.signatures import verify
from ledger.types import HASH_BYTES


class Segment(msgspec.Struct, frozen=True, array_like=True):
    """Consecutive leaves.

    attached: the attachment held for each leaf, in the same order, or empty if attachments are not
    checked. first: index of the first leaf. signatures: whether to check authors' signatures. gap:
    True if the next leaf is missing although later ones exist.
    """

    first: int
    leaves: list[bytes]
    attached: list[bytes | None]
    signatures: bool
    gap: bool = False


class JudgedSegment(msgspec.Struct, frozen=True, array_like=True):
    """The result for a segment. Places count from its first leaf.

    leaf_hashes, record_ids: 32 bytes for each leaf up to the first unreadable one; a block header's
    record id is zero. unsigned: places of records with an invalid signature. findings: (place,
    code, detail); the last one's place may be the unreadable leaf's.
    """

    leaf_hashes: bytes
    record_ids: bytes
    unsigned: list[int]
    findings: list[tuple[int, str, str]]


Judge = Callable[[Segment], Callable[[], JudgedSegment]]
"""Function that starts the check of a segment, and returns a function that waits for the result."""


class Leaf(msgspec.Struct, frozen=True, gc=False):
    """One leaf. parsed: None if the leaf is unreadable or missing; then no leaf follows.

    leaf_hash: its hash. signed: False if its author's signature was checked and is invalid.
    finding: an error in it or its attachment, other than its signature.
    """

    index: int
    data: bytes
    parsed: Record | BlockHeader | None
    leaf_hash: bytes = b""
    signed: bool = True
    finding: Finding | None = None


_NO_RECORD = bytes(HASH_BYTES)
_ENCODER = msgspec.msgpack.Encoder()
_SEGMENT = msgspec.msgpack.Decoder(Segment)
_JUDGED = msgspec.msgpack.Decoder(JudgedSegment)


def judge_segment(segment: Segment) -> JudgedSegment:
    """Check everything in a segment that needs no other part of the ledger."""
    hashes: list[bytes] = []
    record_ids: list[bytes] = []
    unsigned: list[int] = []
    findings: list[tuple[int, str, str]] = []
    for place, data in enumerate(segment.leaves):
        try:
            parsed = parse_any_leaf(data)
            if isinstance(parsed, BlockHeader):
                record_ids.append(_NO_RECORD)
            else:
                record = record_of_leaf(parsed, data)
                record_ids.append(record.record_id)
                if segment.signatures and not verify(
                    record.header.key, record.statement(), record.signature
                ):
                    unsigned.append(place)
                attached = segment.attached[place] if segment.attached else None
                fault = None if attached is None else attachment_fault(record, attached)
                if fault is not None:
                    findings.append((place, "attachment-mismatch", fault))
        except Malformed as error:
            findings.append((place, "malformed-leaf", str(error)))
            break
        hashes.append(sha256(b"\x00" + data).digest())
    return JudgedSegment(b"".join(hashes), b"".join(record_ids[: len(hashes)]), unsigned, findings)


def judge_at_once(segment: Segment) -> Callable[[], JudgedSegment]:
    """Check a segment before returning. This is a `Judge`."""
    judged = judge_segment(segment)
    return lambda: judged


def judge_bytes(data: bytes) -> bytes:
    """Run `judge_segment` for another process, from `segment_bytes` to `parse_judged`."""
    return _ENCODER.encode(judge_segment(_SEGMENT.decode(data)))


def segment_bytes(segment: Segment) -> bytes:
    """Encode a segment for another process."""
    return _ENCODER.encode(segment)


def parse_judged(data: bytes) -> JudgedSegment:
    """Decode another process's result."""
    return _JUDGED.decode(data)


def reread(segment: Segment, judged: JudgedSegment) -> Iterator[Leaf]:
    """Yield the segment's leaves with their results.

    If a leaf is unreadable or missing, it is the last one, and its `parsed` is None.
    """
    hashes, record_ids = judged.leaf_hashes, judged.record_ids
    found = {place: (code, detail) for place, code, detail in judged.findings}
    unsigned = frozenset(judged.unsigned)
    readable = len(hashes) // HASH_BYTES
    for place in range(readable):
        index, data = segment.first + place, segment.leaves[place]
        at = place * HASH_BYTES
        digest = hashes[at : at + HASH_BYTES]
        leaf = reread_leaf(data)
        if isinstance(leaf, BlockHeader):
            yield Leaf(index, data, leaf, digest)
            continue
        finding = None if place not in found else _finding(index, *found[place])
        attached = segment.attached[place] if segment.attached and finding is None else None
        record = reread_record(leaf, data, record_ids[at : at + HASH_BYTES], attached)
        yield Leaf(index, data, record, digest, place not in unsigned, finding)
    index = segment.first + readable
    if readable < len(segment.leaves):
        yield Leaf(index, segment.leaves[readable], None, finding=_finding(index, *found[readable]))
    elif segment.gap:
        gap = _finding(index, "key-missing", "the leaves have a gap")
        yield Leaf(index, b"", None, finding=gap)


def _finding(index: int, code: str, detail: str) -> Finding:
    return Finding(code, f"leaf {index}", detail)
