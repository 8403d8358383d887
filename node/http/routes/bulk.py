"""Bulk routes: streams of receipts and acknowledgements for exchanges that took place elsewhere.

A body is NDJSON (`application/x-ndjson`, one object a line) or a sequence of MessagePack maps
(`application/msgpack`), of any length. The node reads it as fast as its records are certified. The
software that carries out the exchange knows the content. It makes the commitments, with its own
blindings.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from itertools import chain, pairwise
from operator import attrgetter
from struct import Struct
from typing import Annotated, TypeAlias, TypeVar

import msgpack
import msgspec
from fastapi import APIRouter, Request
from msgspec import Meta
from pydantic import BaseModel

from contracts.exchanges import Acknowledgement, Receipt
from contracts.grants import grant
from contracts.limits import stepped, stepped_bytes
from contracts.state import View
from ledger.codec import encode
from node.credentials.tokens import Token
from node.exchange.bulk import Bulk, Interrupted, Outcome, RefusedInStream, StreamEntry
from node.exchange.response_builder import NO_SUBJECTS
from node.http.authorization import App, ServiceDep
from node.http.media import BYTES_TYPE, taking
from node.http.problems import Problem
from node.http.routes.exchanges import check_scope
from node.http.routing import StrictRoute
from node.tasks.department import Department

router = APIRouter(prefix="/bulk", tags=["exchanges"], route_class=StrictRoute)

ENTRY_BYTES_MAX = 4_096
"""Limit of one line, and of one MessagePack map."""

ENTRY_BYTES_MIN = 256
"""An entry has at least four digests of 64 characters. Shorter pieces are malformed."""

PART_ENTRIES = 256
"""Limit of the entries that are parsed at once, before other requests continue."""

MALFORMED_MAX = 100
"""Malformed entries after which the node stops reading a stream: each takes long to explain."""

_TOO_LONG = f"an entry has more than {ENTRY_BYTES_MAX} bytes"
_TOO_MANY = f"more than {MALFORMED_MAX} entries are malformed; nothing is read from here on"

NDJSON = "application/x-ndjson"
MSGPACK = "application/msgpack"


_Digest: TypeAlias = Annotated[str, Meta(min_length=64, max_length=64)]
_Count: TypeAlias = Annotated[int, Meta(ge=0, lt=2**53)]


class BulkEntry(msgspec.Struct, forbid_unknown_fields=True, frozen=True, gc=False):
    """One exchange. Its digests are commitments (`contracts.exchanges`)."""

    exchange_id: _Digest
    grant_id: _Digest
    request: _Digest
    response: _Digest


class ReceiptEntry(BulkEntry, forbid_unknown_fields=True, frozen=True, gc=False):
    """The provider's half of an exchange. Its receipt rounds the numbers up (`contracts.limits`).

    rows, subjects: left out if not known. subjects_root: Merkle root of the blinded tags, if any.
    """

    case: _Digest
    size_bytes: _Count
    rows: _Count | None = None
    subjects: _Count | None = None
    subjects_root: _Digest = NO_SUBJECTS.hex()


_Form = TypeVar("_Form", bound=BulkEntry)


class RefusedEntry(BaseModel):
    """An entry that is not on the ledger. place: its number in the stream, from 1."""

    place: int
    code: str
    detail: str


class BulkResult(BaseModel):
    """The outcome of a stream. received = accepted + known + refused."""

    received: int
    accepted: int
    known: int
    refused: int
    refusals: list[RefusedEntry]


_Parse: TypeAlias = Callable[[int, Sequence[bytes]], list[StreamEntry | RefusedInStream]]
"""Parses pieces into entries. Takes the number of the first piece in the stream. Blocks."""

_Cut: TypeAlias = AsyncIterator[tuple[list[bytes], str]]
"""A stream, cut into pieces of one entry each. Each part comes with the fault after it, if any."""


@router.post("/receipts", openapi_extra=taking(NDJSON, MSGPACK, BYTES_TYPE))
async def bulk_receipts(service: ServiceDep, token: App, request: Request) -> BulkResult:
    """Record receipts of exchanges that this provider carried out itself, from a stream.

    If the stream is interrupted, send it again: to this node at once, or to another node of the
    department after two minutes.
    """
    decode = _decoder(request, ReceiptEntry)

    def parse(place: int, pieces: Sequence[bytes]) -> list[StreamEntry | RefusedInStream]:
        return _parsed(place, pieces, decode, _receipts)

    return await _take(service, service.bulk_receipts, request, parse, token)


@router.post("/acknowledgements", openapi_extra=taking(NDJSON, MSGPACK, BYTES_TYPE))
async def bulk_acknowledgements(service: ServiceDep, token: App, request: Request) -> BulkResult:
    """Record this consumer's acknowledgements of exchanges that have a receipt on the ledger."""
    decode = _decoder(request, BulkEntry)

    def made(place: int, entries: Sequence[BulkEntry]) -> list[StreamEntry | RefusedInStream]:
        return _acknowledgements(service, place, entries)

    def parse(place: int, pieces: Sequence[bytes]) -> list[StreamEntry | RefusedInStream]:
        return _parsed(place, pieces, decode, made)

    return await _take(service, service.bulk_acknowledgements, request, parse, token)


async def _take(
    service: Department, bulk: Bulk, request: Request, parse: _Parse, token: Token
) -> BulkResult:
    cut = _lines if _form(request) == NDJSON else _messages

    async def entries() -> AsyncIterator[list[StreamEntry | RefusedInStream]]:
        place, malformed = 1, 0
        async for pieces, fault in cut(request.stream()):
            if not service.tokens.still_count(token, service.node.clock.now_ms()):
                raise Problem("unknown-token", f"{token.name} has ended during the stream")
            for start in range(0, len(pieces), PART_ENTRIES):
                part = pieces[start : start + PART_ENTRIES]
                parsed = await asyncio.to_thread(parse, place, part)
                yield _in_scope(service, token, parsed)
                place += len(part)
                codes = [each.code for each in parsed if type(each) is RefusedInStream]
                malformed += codes.count("malformed-entry")
                if malformed > MALFORMED_MAX:
                    yield [RefusedInStream(place, "malformed-entry", _TOO_MANY)]
                    return
            if fault:
                yield [RefusedInStream(place, "malformed-entry", fault)]
                place, malformed = place + 1, malformed + 1

    parts = entries()
    begun = await anext(parts, None)  # a stream that sends nothing keeps no other out
    if bulk.is_busy(token.name):
        raise Problem("busy", "another stream of this app is under way", retry_after_ms=5_000)

    async def whole() -> AsyncIterator[list[StreamEntry | RefusedInStream]]:
        if begun is not None:
            yield begun
        async for part in parts:
            yield part

    try:
        outcome: Outcome = await bulk.take(whole(), actor=token.name)
    except Interrupted as error:
        raise Problem("unknown-outcome", str(error), retry_after_ms=1_000) from None
    return BulkResult(
        received=outcome.received,
        accepted=outcome.accepted,
        known=outcome.known,
        refused=outcome.refused,
        refusals=[
            RefusedEntry(place=each.place, code=each.code, detail=each.detail)
            for each in outcome.shown
        ],
    )


# Conversion of pieces to entries.


def _in_scope(
    service: Department, token: Token, entries: list[StreamEntry | RefusedInStream]
) -> list[StreamEntry | RefusedInStream]:
    """Refuse the entries whose grants the token may not use. Returns all entries in their order."""
    if not token.datasets:
        return entries
    view = service.node.view()
    grants = dict.fromkeys(entry.grant_id for entry in entries if isinstance(entry, StreamEntry))
    refusals = {grant_id: _outside(view, token, grant_id) for grant_id in grants}
    made: list[StreamEntry | RefusedInStream] = []
    for entry in entries:
        refusal = refusals[entry.grant_id] if isinstance(entry, StreamEntry) else None
        made.append(entry if refusal is None else RefusedInStream(entry.place, *refusal))
    return made


def _outside(view: View, token: Token, grant_id: bytes) -> tuple[str, str] | None:
    """Return code and detail if a limited token may not use a grant, else None.

    An unknown grant is refused too: it may become known before the record is made.
    """
    known = grant(view, grant_id)
    if known is None:
        return "unknown-grant", grant_id.hex()
    try:
        check_scope(token, f"{known.request.provider}/{known.request.dataset}")
    except Problem as problem:
        return "outside-scope", problem.detail
    return None


def _form(request: Request) -> str:
    """Return the stream's media type, NDJSON for bytes of no named type. Raises Problem."""
    form = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if form == BYTES_TYPE:
        return NDJSON
    if form not in (NDJSON, MSGPACK):
        raise Problem("invalid-request", f"the body is {NDJSON} or {MSGPACK}")
    return form


def _decoder(request: Request, form: type[_Form]) -> Callable[[Sequence[bytes]], list[_Form]]:
    """Make the decoder of a stream's pieces. It raises ValueError for a piece of another form."""
    if _form(request) == NDJSON:
        line = msgspec.json.Decoder(form).decode
        return lambda pieces: [line(piece) for piece in pieces]
    alone = msgspec.msgpack.Decoder(form).decode
    together = msgspec.msgpack.Decoder(list[form]).decode  # type: ignore[valid-type]

    def decode(pieces: Sequence[bytes]) -> list[_Form]:
        if len(pieces) == 1:
            return [alone(pieces[0])]
        return together(b"".join([_ARRAY, len(pieces).to_bytes(4, "big"), *pieces]))

    return decode


_ARRAY = b"\xdd"
"""The first byte of a MessagePack array. Its length in four bytes and its values follow."""


def _parsed(
    place: int,
    pieces: Sequence[bytes],
    decode: Callable[[Sequence[bytes]], list[_Form]],
    made: Callable[[int, Sequence[_Form]], list[StreamEntry | RefusedInStream]],
) -> list[StreamEntry | RefusedInStream]:
    """Parse pieces into entries. place: number of the first piece in the stream.

    If a piece is malformed, each piece is parsed by itself, to name the malformed ones.
    """
    try:
        if max(map(len, pieces)) > ENTRY_BYTES_MAX:
            raise ValueError(_TOO_LONG)
        return made(place, decode(pieces))
    except (ValueError, RecursionError) as error:
        if len(pieces) == 1:
            return [RefusedInStream(place, "malformed-entry", str(error)[:300])]
    alone = [_parsed(place + at, [piece], decode, made) for at, piece in enumerate(pieces)]
    return [entry for entries in alone for entry in entries]


_HALF = ("exchange_id", "grant_id", "request", "response")


def _receipts(place: int, entries: Sequence[ReceiptEntry]) -> list[StreamEntry | RefusedInStream]:
    made: list[StreamEntry | RefusedInStream] = []
    for entry, (exchange_id, grant_id, request, response, case, subjects_root) in zip(
        entries, _digests(entries, *_HALF, "case", "subjects_root"), strict=True
    ):
        item = Receipt(
            exchange_id,
            request,
            response,
            case,
            0 if entry.rows is None else stepped(entry.rows),
            stepped_bytes(entry.size_bytes),
            0 if entry.subjects is None else stepped(entry.subjects),
            subjects_root,
        )
        made.append(StreamEntry(place + len(made), grant_id, item, encode(item)))
    return made


def _acknowledgements(
    service: Department, place: int, entries: Sequence[BulkEntry]
) -> list[StreamEntry | RefusedInStream]:
    """Make acknowledgements. Blocks.

    The node indexes receipts only of grants that its department holds.
    """
    view, own = service.node.view(), service.author.department
    digests = list(_digests(entries, *_HALF))
    grants = {grant_id: grant(view, grant_id) for grant_id in {each[1] for each in digests}}
    made: list[StreamEntry | RefusedInStream] = []
    for exchange_id, grant_id, request, response in digests:
        number, known = place + len(made), grants[grant_id]
        if known is not None and known.consumer != own:
            detail = f"{known.consumer} holds this grant"
            made.append(RefusedInStream(number, "not-the-consumer", detail))
            continue
        receipt_record = service.bulk_acknowledgements.receipt_record(grant_id, exchange_id)
        if receipt_record is None:
            made.append(RefusedInStream(number, "no-receipt", "the provider has not receipted it"))
        else:
            item = Acknowledgement(exchange_id, receipt_record, request, response)
            made.append(StreamEntry(number, grant_id, item, encode(item)))
    return made


def _digests(entries: Sequence[BulkEntry], *names: str) -> Iterator[tuple[bytes, ...]]:
    """Return these fields of each entry, as 32 bytes each. Raises ValueError if a field is not
    hexadecimal in lower case."""
    joined = "".join(chain.from_iterable(map(attrgetter(*names), entries)))
    value = bytes.fromhex(joined)
    if value.hex() != joined:
        raise ValueError("a digest is 64 hexadecimal digits in lower case")
    return Struct("32s" * len(names)).iter_unpack(value)


# Cutting of streams into pieces.
#
# This runs on the event loop. So a chunk is cut no further once more than `MALFORMED_MAX` of its
# pieces are too short for an entry. Nobody reads the rest of such a stream.

_LINE = re.compile(rb"\S[^\n]*")
"""A line that is not empty."""


async def _lines(stream: AsyncIterator[bytes]) -> _Cut:
    """Cut a stream into lines, without empty ones. Skips the rest of a line that is too long."""
    rest = b""
    skipping = False
    async for chunk in stream:
        data = rest + chunk
        if skipping:
            _, end, data = data.partition(b"\n")
            skipping = not end
        whole = data.rfind(b"\n") + 1
        rest, fault = data[whole:], ""
        if len(rest) > ENTRY_BYTES_MAX:
            rest, fault, skipping = b"", _TOO_LONG, True
        lines: list[bytes] = []
        short = 0
        for found in _LINE.finditer(data, 0, whole):
            lines.append(found[0])
            short += len(found[0]) < ENTRY_BYTES_MIN
            if short > MALFORMED_MAX:
                break
        yield lines, fault
    if rest.strip():
        yield [rest], ""


async def _messages(stream: AsyncIterator[bytes]) -> _Cut:
    """Cut a stream into MessagePack values. Stops at damage and at a value that is too long to
    keep, because the next value's start is unknown then."""
    rest = b""
    async for chunk in stream:
        data = rest + chunk
        ends, fault = _ends(data)
        rest = data[ends[-1] :]
        if not fault and len(rest) > ENTRY_BYTES_MAX:
            fault = _TOO_LONG
        if fault:
            fault = f"the stream is not MessagePack from here on: {fault}"
        yield [data[start:end] for start, end in pairwise(ends)], fault
        if fault:
            return
    if rest:
        yield [rest], ""


def _ends(data: bytes) -> tuple[list[int], str]:
    """Return where the MessagePack values in `data` end, after 0, and the fault of the next one."""
    unpacker = msgpack.Unpacker(max_buffer_size=len(data))
    unpacker.feed(data)
    ends, short = [0], 0
    try:
        while short <= MALFORMED_MAX:
            unpacker.skip()
            ends.append(unpacker.tell())
            short += ends[-1] - ends[-2] < ENTRY_BYTES_MIN
        return ends, ""
    except msgpack.OutOfData:
        return ends, ""
    except (ValueError, msgpack.UnpackException) as error:
        return ends, str(error) or type(error).__name__
