"""Stateless verification of ledger segments, which can run in parallel on any machine.

A segment is a run of consecutive leaves with their attachments. `audit_segment` checks canonical
encoding, authors' signatures, and attachments against their headers and receipt lines. It also
hashes the leaves and records. None of this needs the ledger's state; the contracts, which do, run
sequentially afterwards.

The result is small, because for a valid record it contains only hashes. The main process then
parses the leaves itself (`parse_verified_leaves`), skipping the encoding check.
"""

from collections.abc import Callable, Iterator
from hashlib import sha256

import msgspec

from audit.verify.findings import Finding
from contracts.state_machine import find_attachment_error
from ledger.blocks import BlockHeader, parse_any_leaf, reread_leaf
from ledger.errors import Malformed
from ledger.records import Record, record_of_leaf, reread_record
from ledger.signatures import is_valid_signature
from ledger.types import HASH_BYTES


class Segment(msgspec.Struct, frozen=True, array_like=True):
    """A run of consecutive leaves.

    Attributes:
        first: The index of the first leaf.
        attached: Each leaf's stored attachment, or an empty list if attachments are not verified.
        check_signatures: Whether to verify the authors' signatures.
        ends_at_gap: Whether the next leaf is missing although later ones exist.
    """

    first: int
    leaves: list[bytes]
    attached: list[bytes | None]
    check_signatures: bool
    ends_at_gap: bool = False


class SegmentResult(msgspec.Struct, frozen=True, array_like=True):
    """The result of verifying a segment. Offsets are relative to its first leaf.

    Attributes:
        leaf_hashes: 32 bytes per leaf, up to the first malformed leaf.
        record_ids: 32 bytes for each of the same leaves; all zeros for a block header.
        bad_signatures: The offsets of records with an invalid signature.
        findings: Tuples of offset, code and detail. The last one may be about the malformed leaf.
    """

    leaf_hashes: bytes
    record_ids: bytes
    bad_signatures: list[int]
    findings: list[tuple[int, str, str]]


SegmentSubmitter = Callable[[Segment], Callable[[], SegmentResult]]
"""Starts verifying a segment, and returns a function that waits for the result."""


class Leaf(msgspec.Struct, frozen=True, gc=False):
    """A leaf with the result of its stateless verification.

    Attributes:
        parsed: None if the leaf is malformed or missing, in which case no leaf follows.
        signature_valid: False if the author's signature was checked and is invalid.
        finding: Any other problem with the leaf or its attachment.
    """

    index: int
    data: bytes
    parsed: Record | BlockHeader | None
    leaf_hash: bytes = b""
    signature_valid: bool = True
    finding: Finding | None = None


_NO_RECORD = bytes(HASH_BYTES)
_ENCODER = msgspec.msgpack.Encoder()
_SEGMENT_DECODER = msgspec.msgpack.Decoder(Segment)
_RESULT_DECODER = msgspec.msgpack.Decoder(SegmentResult)


def audit_segment(segment: Segment) -> SegmentResult:
    """Run all checks on a segment that do not depend on the rest of the ledger."""
    hashes: list[bytes] = []
    record_ids: list[bytes] = []
    bad_signatures: list[int] = []
    findings: list[tuple[int, str, str]] = []
    for offset, data in enumerate(segment.leaves):
        try:
            parsed = parse_any_leaf(data)
            if isinstance(parsed, BlockHeader):
                record_ids.append(_NO_RECORD)
            else:
                record = record_of_leaf(parsed, data)
                record_ids.append(record.record_id)
                if segment.check_signatures and not is_valid_signature(
                    record.header.key, record.statement(), record.signature
                ):
                    bad_signatures.append(offset)
                attached = segment.attached[offset] if segment.attached else None
                problem = None if attached is None else find_attachment_error(record, attached)
                if problem is not None:
                    findings.append((offset, "attachment-mismatch", problem))
        except Malformed as error:
            findings.append((offset, "malformed-leaf", str(error)))
            break
        hashes.append(sha256(b"\x00" + data).digest())
    return SegmentResult(
        b"".join(hashes), b"".join(record_ids[: len(hashes)]), bad_signatures, findings
    )


def audit_inline(segment: Segment) -> Callable[[], SegmentResult]:
    """Verify a segment synchronously. This is the simplest `SegmentSubmitter`."""
    result = audit_segment(segment)
    return lambda: result


def audit_encoded_segment(data: bytes) -> bytes:
    """Run `audit_segment` in a worker, on the output of `encode_segment`."""
    return _ENCODER.encode(audit_segment(_SEGMENT_DECODER.decode(data)))


def encode_segment(segment: Segment) -> bytes:
    """Encode a segment for a worker."""
    return _ENCODER.encode(segment)


def decode_result(data: bytes) -> SegmentResult:
    """Decode the output of `audit_encoded_segment`."""
    return _RESULT_DECODER.decode(data)


def parse_verified_leaves(segment: Segment, result: SegmentResult) -> Iterator[Leaf]:
    """Parse a verified segment's leaves, and yield each with its result.

    Iteration ends with the first malformed or missing leaf, whose `parsed` is None.
    """
    hashes, record_ids = result.leaf_hashes, result.record_ids
    findings = {offset: (code, detail) for offset, code, detail in result.findings}
    bad_signatures = frozenset(result.bad_signatures)
    parsed_count = len(hashes) // HASH_BYTES
    for offset in range(parsed_count):
        index, data = segment.first + offset, segment.leaves[offset]
        start = offset * HASH_BYTES
        digest = hashes[start : start + HASH_BYTES]
        leaf = reread_leaf(data)
        if isinstance(leaf, BlockHeader):
            yield Leaf(index, data, leaf, digest)
            continue
        finding = None if offset not in findings else _leaf_finding(index, *findings[offset])
        attached = segment.attached[offset] if segment.attached and finding is None else None
        record = reread_record(leaf, data, record_ids[start : start + HASH_BYTES], attached)
        yield Leaf(index, data, record, digest, offset not in bad_signatures, finding)
    index = segment.first + parsed_count
    if parsed_count < len(segment.leaves):
        yield Leaf(
            index,
            segment.leaves[parsed_count],
            None,
            finding=_leaf_finding(index, *findings[parsed_count]),
        )
    elif segment.ends_at_gap:
        gap = _leaf_finding(index, "key-missing", "the leaves have a gap")
        yield Leaf(index, b"", None, finding=gap)


def _leaf_finding(index: int, code: str, detail: str) -> Finding:
    return Finding(code, f"leaf {index}", detail)
