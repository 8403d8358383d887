"""Bulk routes: streams of receipts and acknowledgements for exchanges made outside the nodes.

A body is NDJSON (`application/x-ndjson`, one object per line) or a sequence of MessagePack maps
(`application/msgpack`), of any length. The node applies backpressure: it reads only as fast as its
records are certified. The software that performed the exchange knows the content, so it computes
the commitments with its own blindings.

Only a `reporter` may send them, and only for datasets that are published with external delivery.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from functools import partial
from itertools import chain, pairwise
from operator import attrgetter
from struct import Struct
from typing import Annotated, TypeAlias, TypeVar

import msgpack
import msgspec
from fastapi import APIRouter, Request
from msgspec import Meta
from pydantic import BaseModel

from contracts.catalogue import get_dataset
from contracts.exchanges import Acknowledgement, Receipt
from contracts.grants import get_grant
from contracts.limits import round_up_bytes, round_up_count
from contracts.state import View
from ledger.codec import encode
from node.credentials.tokens import Token
from node.exchange.bulk import (
    BulkImporter,
    ImportInterrupted,
    ImportResult,
    RefusedStreamEntry,
    StreamEntry,
)
from node.exchange.response_builder import NO_SUBJECTS
from node.http.authorization import DepartmentDep, Reporter
from node.http.openapi_bodies import BYTES_TYPE, consumes
from node.http.problems import Problem
from node.http.routing import StrictRoute
from node.http.scope import check_scope
from node.tasks.department import DepartmentContext

router = APIRouter(prefix="/bulk", tags=["exchanges"], route_class=StrictRoute)

ENTRY_BYTES_MAX = 4_096
"""Maximum size of one line or one MessagePack map."""

ENTRY_BYTES_MIN = 256
"""An entry has at least four 64-character digests, so shorter frames are malformed."""

BATCH_ENTRIES = 256
"""Maximum entries parsed in one batch before yielding to other requests."""

MALFORMED_MAX = 100
"""The node abandons a stream with more malformed entries, because each is slow to diagnose."""

_TOO_LONG = f"an entry exceeds {ENTRY_BYTES_MAX} bytes"
_TOO_MANY = f"more than {MALFORMED_MAX} entries are malformed; the rest of the stream was not read"

NDJSON = "application/x-ndjson"
MSGPACK = "application/msgpack"


_Digest: TypeAlias = Annotated[str, Meta(min_length=64, max_length=64)]
_Count: TypeAlias = Annotated[int, Meta(ge=0, lt=2**53)]


class BulkEntry(msgspec.Struct, forbid_unknown_fields=True, frozen=True, gc=False):
    """One exchange. `request` and `response` are commitments (`contracts.exchanges`)."""

    exchange_id: _Digest
    grant_id: _Digest
    request: _Digest
    response: _Digest


class ReceiptEntry(BulkEntry, forbid_unknown_fields=True, frozen=True, gc=False):
    """The provider's receipt for an exchange. Its counts are rounded up (`contracts.limits`).

    Attributes:
        rows, subjects: Omitted if unknown.
        subjects_root: Merkle root of the blinded subject tags, if any.
    """

    case: _Digest
    size_bytes: _Count
    rows: _Count | None = None
    subjects: _Count | None = None
    subjects_root: _Digest = NO_SUBJECTS.hex()


_Entry = TypeVar("_Entry", bound=BulkEntry)


class RefusedEntry(BaseModel):
    """An entry that was not recorded. `position` is its 1-based index in the stream."""

    position: int
    code: str
    detail: str


class BulkResult(BaseModel):
    """The outcome of a stream: received = accepted + duplicates + refused."""

    received: int
    accepted: int
    duplicates: int
    refused: int
    refusals: list[RefusedEntry]


_Parse: TypeAlias = Callable[[int, Sequence[bytes]], list[StreamEntry | RefusedStreamEntry]]
"""Parses frames into entries, given the stream position of the first frame. Blocks."""

_Frames: TypeAlias = AsyncIterator[tuple[list[bytes], str]]
"""Batches of frames, one frame per entry. Each batch comes with the error after it, or ""."""


@router.post("/receipts", openapi_extra=consumes(NDJSON, MSGPACK, BYTES_TYPE))
async def import_receipts(
    department: DepartmentDep, token: Reporter, request: Request
) -> BulkResult:
    """Record a stream of receipts for exchanges that this provider performed itself.

    If the stream is interrupted, send it again: immediately to this node, or after two minutes to
    another node of the department.
    """
    parse = partial(_parse_frames, decode=_decoder(request, ReceiptEntry), build=_build_receipts)
    return await _ingest(department, department.bulk_receipts, request, parse, token)


@router.post("/acknowledgements", openapi_extra=consumes(NDJSON, MSGPACK, BYTES_TYPE))
async def import_acknowledgements(
    department: DepartmentDep, token: Reporter, request: Request
) -> BulkResult:
    """Record this consumer's acknowledgements of exchanges that have a receipt on the ledger."""
    build = partial(_build_acknowledgements, department)
    parse = partial(_parse_frames, decode=_decoder(request, BulkEntry), build=build)
    return await _ingest(department, department.bulk_acknowledgements, request, parse, token)


async def _ingest(
    department: DepartmentContext,
    importer: BulkImporter,
    request: Request,
    parse: _Parse,
    token: Token,
) -> BulkResult:
    split = _split_lines if _media_type(request) == NDJSON else _split_msgpack

    async def entries() -> AsyncIterator[list[StreamEntry | RefusedStreamEntry]]:
        position, malformed = 1, 0
        async for frames, framing_error in split(request.stream()):
            if not department.tokens.is_still_valid(token, department.node.clock.now_ms()):
                raise Problem(
                    "unknown-token", f"token {token.name} became invalid during the stream"
                )
            for start in range(0, len(frames), BATCH_ENTRIES):
                batch = frames[start : start + BATCH_ENTRIES]
                parsed = await asyncio.to_thread(parse, position, batch)
                yield _enforce_scope(department, token, parsed)
                position += len(batch)
                codes = [entry.code for entry in parsed if type(entry) is RefusedStreamEntry]
                malformed += codes.count("malformed-entry")
                if malformed > MALFORMED_MAX:
                    yield [RefusedStreamEntry(position, "malformed-entry", _TOO_MANY)]
                    return
            if framing_error:
                yield [RefusedStreamEntry(position, "malformed-entry", framing_error)]
                position, malformed = position + 1, malformed + 1

    batches = entries()
    first_batch = await anext(batches, None)  # an idle stream must not lock out others
    if importer.is_busy(token.name):
        raise Problem("busy", "this token already has a stream in progress", retry_after_ms=5_000)

    async def all_batches() -> AsyncIterator[list[StreamEntry | RefusedStreamEntry]]:
        if first_batch is not None:
            yield first_batch
        async for batch in batches:
            yield batch

    try:
        outcome: ImportResult = await importer.import_stream(all_batches(), actor=token.name)
    except ImportInterrupted as error:
        raise Problem("unknown-outcome", str(error), retry_after_ms=1_000) from None
    return BulkResult(
        received=outcome.received,
        accepted=outcome.accepted,
        duplicates=outcome.known,
        refused=outcome.refused,
        refusals=[
            RefusedEntry(position=entry.position, code=entry.code, detail=entry.detail)
            for entry in outcome.listed_refusals
        ],
    )


# Parsing: frames to entries.


def _enforce_scope(
    department: DepartmentContext, token: Token, entries: list[StreamEntry | RefusedStreamEntry]
) -> list[StreamEntry | RefusedStreamEntry]:
    """Replace entries whose grant the token may not report under with refusals, in order."""
    view = department.node.view()
    grants = dict.fromkeys(entry.grant_id for entry in entries if isinstance(entry, StreamEntry))
    refusals = {grant_id: _scope_error(view, token, grant_id) for grant_id in grants}
    results: list[StreamEntry | RefusedStreamEntry] = []
    for entry in entries:
        refusal = refusals[entry.grant_id] if isinstance(entry, StreamEntry) else None
        results.append(entry if refusal is None else RefusedStreamEntry(entry.position, *refusal))
    return results


def _scope_error(view: View, token: Token, grant_id: bytes) -> tuple[str, str] | None:
    """Return the error code and detail if a token may not report under a grant, else None.

    An unknown grant is also refused, because it could appear before the record is built.
    """
    grant_state = get_grant(view, grant_id)
    if grant_state is None:
        return "unknown-grant", grant_id.hex()
    request = grant_state.request
    try:
        check_scope(token, request.dataset_name)
    except Problem as problem:
        return "outside-scope", problem.detail
    dataset = get_dataset(view, request.provider, request.dataset)
    if dataset is None or dataset.offer.delivery != "external":
        return "delivered-by-nodes", f"the nodes deliver {request.dataset_name}"
    return None


def _media_type(request: Request) -> str:
    """Return the stream's media type. Untyped bytes count as NDJSON."""
    media_type = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if media_type == BYTES_TYPE:
        return NDJSON
    if media_type not in (NDJSON, MSGPACK):
        raise Problem("invalid-request", f"the Content-Type must be {NDJSON} or {MSGPACK}")
    return media_type


def _decoder(
    request: Request, entry_type: type[_Entry]
) -> Callable[[Sequence[bytes]], list[_Entry]]:
    """Return a decoder for the stream's frames, which raises ValueError for an invalid frame."""
    if _media_type(request) == NDJSON:
        decode_line = msgspec.json.Decoder(entry_type).decode
        return lambda frames: [decode_line(frame) for frame in frames]
    decode_one = msgspec.msgpack.Decoder(entry_type).decode
    decode_many = msgspec.msgpack.Decoder(list[entry_type]).decode  # type: ignore[valid-type]

    def decode(frames: Sequence[bytes]) -> list[_Entry]:
        if len(frames) == 1:
            return [decode_one(frames[0])]
        return decode_many(b"".join([_ARRAY, len(frames).to_bytes(4, "big"), *frames]))

    return decode


_ARRAY = b"\xdd"
"""MessagePack's array 32 marker, which is followed by a four-byte length and the elements."""


def _parse_frames(
    position: int,
    frames: Sequence[bytes],
    decode: Callable[[Sequence[bytes]], list[_Entry]],
    build: Callable[[int, Sequence[_Entry]], list[StreamEntry | RefusedStreamEntry]],
) -> list[StreamEntry | RefusedStreamEntry]:
    """Parse frames into entries. `position` is the stream position of the first frame.

    If the batch fails, each frame is parsed separately to identify the malformed ones.
    """
    try:
        if max(map(len, frames)) > ENTRY_BYTES_MAX:
            raise ValueError(_TOO_LONG)
        return build(position, decode(frames))
    except (ValueError, RecursionError) as error:
        if len(frames) == 1:
            return [RefusedStreamEntry(position, "malformed-entry", str(error)[:300])]
    per_frame = [
        _parse_frames(position + offset, [frame], decode, build)
        for offset, frame in enumerate(frames)
    ]
    return [entry for entries in per_frame for entry in entries]


_COMMON_FIELDS = ("exchange_id", "grant_id", "request", "response")


def _build_receipts(
    position: int, entries: Sequence[ReceiptEntry]
) -> list[StreamEntry | RefusedStreamEntry]:
    results: list[StreamEntry | RefusedStreamEntry] = []
    for entry, (exchange_id, grant_id, request, response, case, subjects_root) in zip(
        entries, _digests(entries, *_COMMON_FIELDS, "case", "subjects_root"), strict=True
    ):
        item = Receipt(
            exchange_id,
            request,
            response,
            case,
            0 if entry.rows is None else round_up_count(entry.rows),
            round_up_bytes(entry.size_bytes),
            0 if entry.subjects is None else round_up_count(entry.subjects),
            subjects_root,
        )
        results.append(StreamEntry(position + len(results), grant_id, item, encode(item)))
    return results


def _build_acknowledgements(
    department: DepartmentContext, position: int, entries: Sequence[BulkEntry]
) -> list[StreamEntry | RefusedStreamEntry]:
    """Build acknowledgements. Blocks.

    The node only indexes receipts for grants whose consumer is its own department.
    """
    view, consumer = department.node.view(), department.name
    digests = list(_digests(entries, *_COMMON_FIELDS))
    grant_ids = {grant_id for _, grant_id, _, _ in digests}
    grants = {grant_id: get_grant(view, grant_id) for grant_id in grant_ids}
    results: list[StreamEntry | RefusedStreamEntry] = []
    for exchange_id, grant_id, request, response in digests:
        entry_position, grant_state = position + len(results), grants[grant_id]
        if grant_state is not None and grant_state.consumer != consumer:
            detail = f"the consumer of this grant is {grant_state.consumer}"
            results.append(RefusedStreamEntry(entry_position, "not-the-consumer", detail))
            continue
        receipt_record = department.bulk_acknowledgements.find_receipt_record(grant_id, exchange_id)
        if receipt_record is None:
            results.append(
                RefusedStreamEntry(entry_position, "no-receipt", "the exchange has no receipt")
            )
        else:
            item = Acknowledgement(exchange_id, receipt_record, request, response)
            results.append(StreamEntry(entry_position, grant_id, item, encode(item)))
    return results


def _digests(entries: Sequence[BulkEntry], *names: str) -> Iterator[tuple[bytes, ...]]:
    """Decode the named fields of each entry into 32 bytes each.

    Raises:
        ValueError: A field is not lower-case hexadecimal.
    """
    joined = "".join(chain.from_iterable(map(attrgetter(*names), entries)))
    value = bytes.fromhex(joined)
    if value.hex() != joined:
        raise ValueError("a digest must be 64 lower-case hexadecimal digits")
    return Struct("32s" * len(names)).iter_unpack(value)


# Framing: byte streams to frames.
#
# This runs on the event loop, so splitting stops once a chunk has more than `MALFORMED_MAX` frames
# that are too short to be entries. The rest of such a stream is never read.

_LINE = re.compile(rb"\S[^\n]*")
"""Matches a non-empty line."""


async def _split_lines(stream: AsyncIterator[bytes]) -> _Frames:
    """Split a stream into non-empty lines. Skips the rest of an overlong line."""
    remainder = b""
    skipping = False
    async for chunk in stream:
        data = remainder + chunk
        if skipping:
            _, end, data = data.partition(b"\n")
            skipping = not end
        lines_end = data.rfind(b"\n") + 1
        remainder, framing_error = data[lines_end:], ""
        if len(remainder) > ENTRY_BYTES_MAX:
            remainder, framing_error, skipping = b"", _TOO_LONG, True
        lines: list[bytes] = []
        short_count = 0
        for match in _LINE.finditer(data, 0, lines_end):
            lines.append(match[0])
            short_count += len(match[0]) < ENTRY_BYTES_MIN
            if short_count > MALFORMED_MAX:
                break
        yield lines, framing_error
    if remainder.strip():
        yield [remainder], ""


async def _split_msgpack(stream: AsyncIterator[bytes]) -> _Frames:
    """Split a stream into MessagePack values.

    Stops at a corrupt or oversized value, because the start of the next one is then unknown.
    """
    remainder = b""
    async for chunk in stream:
        data = remainder + chunk
        ends, framing_error = _find_boundaries(data)
        remainder = data[ends[-1] :]
        if not framing_error and len(remainder) > ENTRY_BYTES_MAX:
            framing_error = _TOO_LONG
        if framing_error:
            framing_error = f"invalid MessagePack from this position on: {framing_error}"
        yield [data[start:end] for start, end in pairwise(ends)], framing_error
        if framing_error:
            return
    if remainder:
        yield [remainder], ""


def _find_boundaries(data: bytes) -> tuple[list[int], str]:
    """Return the boundaries of the MessagePack values in `data`, from 0, and any later error."""
    unpacker = msgpack.Unpacker(max_buffer_size=len(data))
    unpacker.feed(data)
    ends, short_count = [0], 0
    try:
        while short_count <= MALFORMED_MAX:
            unpacker.skip()
            ends.append(unpacker.tell())
            short_count += ends[-1] - ends[-2] < ENTRY_BYTES_MIN
        return ends, ""
    except msgpack.OutOfData:
        return ends, ""
    except (ValueError, msgpack.UnpackException) as error:
        return ends, str(error) or type(error).__name__
