"""Routes for a department's own gateway, which reports exchanges made outside the nodes.

Only a `reporter` may use them, and only for datasets that are published with external delivery.
A stream is NDJSON of any length. The node applies backpressure: it reads only as fast as its
records are certified.
"""

import asyncio
import codecs
import re
import secrets
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Annotated, Any, TypeAlias

import msgspec
from fastapi import APIRouter, Header, Request, Response
from pydantic import BaseModel

from common.error_codes import is_failure
from common.identifiers import remove_prefix
from common.text_files import transcode_stream
from contracts.catalogue import Dataset
from contracts.external_exchanges import HexDigest, MessageId, Report, external_exchange_id
from contracts.grants import get_grant
from contracts.resident_number import get_patterns
from ledger.text_files import normalize_text
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.external.bulk import (
    BulkImporter,
    ImportInterrupted,
    RefusedStreamEntry,
    StreamEntry,
)
from node.gateway.protocols.bodies import get_media_type
from node.gateway.protocols.messages import CallRefused, HttpRequest
from node.gateway.protocols.subrequests import parse_subrequest
from node.web.handlers.catch_up import catch_up, catch_up_with_grant
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem, refusal_problem
from node.web.handlers.scope import get_external_grant
from node.web.http.authorization import DepartmentDep, Reporter
from node.web.http.openapi_bodies import BYTES_TYPE, consumes
from node.web.http.routing import StrictRoute
from node.web.tokens import Token

router = APIRouter(prefix="/reports", tags=["exchanges"], route_class=StrictRoute)

ENTRY_BYTES_MAX = 16 * 1024
"""Maximum size of one exchange or acknowledgement."""

ENTRY_BYTES_MIN = 64
"""An entry contains a grant id, so shorter lines are malformed."""

BATCH_ENTRIES = 256
"""Maximum entries parsed in one batch before yielding to other requests."""

MALFORMED_MAX = 100
"""The node abandons a stream with more malformed entries, because each is slow to diagnose."""

_TOO_LONG = f"an entry exceeds {ENTRY_BYTES_MAX} bytes"
_TOO_MANY = f"more than {MALFORMED_MAX} entries are malformed; the rest of the stream was not read"

JSON = "application/json"
NDJSON = "application/x-ndjson"


class ReportedDelivery(msgspec.Struct, forbid_unknown_fields=True, frozen=True):
    """A consumer's statement that it received a response.

    Attributes:
        id: The message id under which the provider reported the exchange.
        exchange_id: Instead of `id`, the exchange id that the provider's check returned.
    """

    grant_id: HexDigest
    id: MessageId | None = None
    exchange_id: HexDigest | None = None


class RefusedEntry(BaseModel):
    """An entry that was not recorded. `position` is its 1-based index in the stream."""

    position: int
    code: str
    detail: str


class ReportResult(BaseModel):
    """The outcome of a request: received = accepted + duplicates + refused."""

    received: int
    accepted: int
    duplicates: int
    refused: int
    refusals: list[RefusedEntry]


class CheckResult(BaseModel):
    """An allowed exchange, and the certified record that contains its receipt."""

    exchange_id: str
    receipt_record: str


_Entries: TypeAlias = list[StreamEntry | RefusedStreamEntry]

_Parse: TypeAlias = Callable[[int, bytes], StreamEntry]
"""Parses an entry, given its position. Raises ValueError or RecursionError if it is malformed."""

_Frames: TypeAlias = AsyncIterator[tuple[list[bytes], str]]
"""Batches of frames, one frame per entry. Each batch comes with the error after it, or ""."""


@router.post("", openapi_extra=consumes(JSON, NDJSON, BYTES_TYPE))
async def report_exchanges(
    department: DepartmentDep, token: Reporter, request: Request
) -> ReportResult:
    """Record exchanges that this provider's gateway has carried out: one as JSON, or a stream.

    An exchange has `grant_id`, and optionally `id`, `case`, `subjects`, `fields`, `mode`,
    `application`, `official`, `time_ms`, `rows`, `size_bytes`, `request_sha256` and
    `response_sha256`. The node makes a receipt with subject tags for each.

    Exchanges with an `id` are recorded once. If a request is interrupted, send it again:
    immediately to this node, or after two minutes to another node of the department.
    """
    return await _ingest(
        department, department.bulk_imports.receipts, request, _parse_exchange, token
    )


@router.post("/acknowledgements", openapi_extra=consumes(JSON, NDJSON, BYTES_TYPE))
async def acknowledge_reports(
    department: DepartmentDep, token: Reporter, request: Request
) -> ReportResult:
    """Confirm that this consumer received external exchanges: one as JSON, or a stream.

    An entry has `grant_id`, and either the gateway's `id` or the `exchange_id`.
    """
    importer = department.bulk_imports.acknowledgements
    return await _ingest(department, importer, request, _parse_delivery, token)


@router.post("/check", openapi_extra=consumes(JSON, BYTES_TYPE))
async def check_report(
    department: DepartmentDep, token: Reporter, request: Request, response: Response
) -> CheckResult:
    """Report one exchange before it takes place, and have its grant enforced.

    The response is 200 once the receipt is certified. After any other status the exchange must not
    take place. Each request counts as a new exchange.
    """
    body = await request.body()
    if len(body) > ENTRY_BYTES_MAX:
        raise Problem("body-too-large", _TOO_LONG)
    try:
        exchange = _EXCHANGE.decode(normalize_text(body))
    except (ValueError, RecursionError) as error:
        raise Problem("invalid-request", str(error)[:300]) from None
    return await _check(department, token, exchange.grant_id, lambda _: exchange, response)


@router.get("/check")
async def check_subrequest(
    department: DepartmentDep,
    token: Reporter,
    request: Request,
    response: Response,
    concordat_grant: Annotated[str, Header(pattern="^[0-9a-f]{64}$")],
    x_original_method: Annotated[str, Header(max_length=16)],
    x_original_uri: Annotated[
        str, Header(max_length=16_384, description="Relative to the service's base URL.")
    ],
    x_original_length: Annotated[str, Header(max_length=20, description="0 if there is no body.")],
    concordat_application: Annotated[str | None, Header(max_length=256)] = None,
    concordat_case: Annotated[str, Header(max_length=256)] = "",
    concordat_official: Annotated[str | None, Header(max_length=256)] = None,
) -> CheckResult:
    """Check a call of a REST service for nginx's `auth_request`, which sends no body.

    The node finds the operation and its data subjects from the original method, URI and headers.
    It refuses the call with 403 if that would need a body.
    """

    def build_exchange(dataset: Dataset) -> Report:
        path, _, query = x_original_uri.partition("?")
        original = HttpRequest(x_original_method, path, query, tuple(request.headers.items()), b"")
        patterns = get_patterns(department.node.executed_view())
        call = parse_subrequest(dataset, original, patterns, has_body=x_original_length != "0")
        values: dict[str, Any] = {
            "grant_id": concordat_grant,
            "case": concordat_case,
            "subjects": [remove_prefix(each) for each in call.subjects],
            "fields": [call.operation],
            "application": concordat_application,
            "official": concordat_official,
            "rows": 1,
        }
        try:
            return msgspec.convert(values, Report)
        except msgspec.ValidationError as error:
            raise CallRefused("invalid-report", str(error)) from None

    return await _check(department, token, concordat_grant, build_exchange, response)


async def _check(
    department: DepartmentContext,
    token: Token,
    grant_id: str,
    build_exchange: Callable[[Dataset], Report],
    response: Response,
) -> CheckResult:
    await catch_up_with_grant(department, bytes.fromhex(grant_id))
    try:
        grant, dataset = get_external_grant(department, token, bytes.fromhex(grant_id))
        ids = await department.provider.external_authorizer.check(grant, build_exchange(dataset))
    except (CallRefused, ExchangeRefused) as error:
        if is_failure(error.code):
            raise refusal_problem(ExchangeRefused(error.code, error.detail)) from None
        # nginx passes on only 401 and 403.
        raise Problem("denied", error.detail, code=error.code) from None
    exchange_id, record_id = (each.hex() for each in ids)
    response.headers["Concordat-Exchange"] = exchange_id
    response.headers["Concordat-Receipt"] = record_id
    response.headers["Cache-Control"] = "no-store"
    return CheckResult(exchange_id=exchange_id, receipt_record=record_id)


async def _ingest(
    department: DepartmentContext,
    importer: BulkImporter,
    request: Request,
    parse: _Parse,
    token: Token,
) -> ReportResult:
    """Import a request's entries. The refusal of a single JSON entry becomes the HTTP status."""
    media_type = get_media_type(request.headers.get("content-type", ""))
    if media_type not in (JSON, NDJSON, BYTES_TYPE):
        raise Problem("invalid-request", f"the Content-Type must be {JSON} or {NDJSON}")
    split = _read_whole if media_type == JSON else _split_lines

    async def entries() -> AsyncIterator[_Entries]:
        position, malformed = 1, 0
        async for frames, framing_error in split(transcode_stream(request.stream())):
            if not department.tokens.is_still_valid(token, department.node.clock.now_ms()):
                raise Problem(
                    "unknown-token", f"token {token.name} became invalid during the stream"
                )
            for start in range(0, len(frames), BATCH_ENTRIES):
                batch = frames[start : start + BATCH_ENTRIES]
                parsed = await asyncio.to_thread(_parse_frames, position, batch, parse)
                yield await _enforce_scope(department, token, parsed)
                position += len(batch)
                malformed += sum(isinstance(entry, RefusedStreamEntry) for entry in parsed)
                if malformed > MALFORMED_MAX:
                    yield [RefusedStreamEntry(position, "malformed-entry", _TOO_MANY)]
                    return
            if framing_error:
                yield [RefusedStreamEntry(position, "malformed-entry", framing_error)]
                position, malformed = position + 1, malformed + 1

    try:
        outcome = await importer.import_stream(entries(), actor=token.name)
    except ImportInterrupted as error:
        raise Problem("unknown-outcome", str(error), retry_after_ms=1_000) from None
    refusals = sorted(outcome.listed_refusals, key=lambda entry: entry.position)
    if media_type == JSON and refusals:
        raise refusal_problem(ExchangeRefused(refusals[0].code, refusals[0].detail))
    return ReportResult(
        received=outcome.received,
        accepted=outcome.accepted,
        duplicates=outcome.known,
        refused=outcome.refused,
        refusals=[
            RefusedEntry(position=entry.position, code=entry.code, detail=entry.detail)
            for entry in refusals
        ],
    )


async def _enforce_scope(
    department: DepartmentContext, token: Token, entries: _Entries
) -> _Entries:
    """Replace entries whose grant the token may not report under with refusals, in order."""
    refusals: dict[bytes, tuple[str, str]] = {}
    grant_ids = {entry.grant_id for entry in entries if isinstance(entry, StreamEntry)}
    if any(get_grant(department.node.view(), grant_id) is None for grant_id in grant_ids):
        await catch_up(department)
    for grant_id in grant_ids:
        try:
            get_external_grant(department, token, grant_id)
        except ExchangeRefused as error:
            refusals[grant_id] = error.code, error.detail
    return [
        RefusedStreamEntry(entry.position, *refusals[entry.grant_id])
        if isinstance(entry, StreamEntry) and entry.grant_id in refusals
        else entry
        for entry in entries
    ]


# Parsing: frames to entries.

_EXCHANGE = msgspec.json.Decoder(Report)
_DELIVERY = msgspec.json.Decoder(ReportedDelivery)


def _parse_frames(first_position: int, frames: Sequence[bytes], parse: _Parse) -> _Entries:
    entries: _Entries = []
    for position, frame in enumerate(frames, first_position):
        try:
            if len(frame) > ENTRY_BYTES_MAX:
                raise ValueError(_TOO_LONG)
            # Files that were joined have a byte order mark at the start of each.
            entries.append(parse(position, frame.removeprefix(codecs.BOM_UTF8)))
        except (ValueError, RecursionError) as error:
            entries.append(RefusedStreamEntry(position, "malformed-entry", str(error)[:300]))
    return entries


def _parse_exchange(position: int, frame: bytes) -> StreamEntry:
    exchange = _EXCHANGE.decode(frame)
    grant_id = bytes.fromhex(exchange.grant_id)
    exchange_id = external_exchange_id(grant_id, exchange.id or secrets.token_hex(32))
    return StreamEntry(position, grant_id, exchange_id, exchange)


def _parse_delivery(position: int, frame: bytes) -> StreamEntry:
    delivery = _DELIVERY.decode(frame)
    grant_id = bytes.fromhex(delivery.grant_id)
    if delivery.id is not None and delivery.exchange_id is None:
        return StreamEntry(position, grant_id, external_exchange_id(grant_id, delivery.id))
    if delivery.id is None and delivery.exchange_id is not None:
        return StreamEntry(position, grant_id, bytes.fromhex(delivery.exchange_id))
    raise ValueError("an acknowledgement needs either id or exchange_id")


# Framing: byte streams to frames.
#
# This runs on the event loop, so splitting stops once a chunk has more than `MALFORMED_MAX` frames
# that are too short to be entries. The rest of such a stream is never read.

_LINE = re.compile(rb"\S[^\n]*")
"""Matches a non-empty line."""


async def _read_whole(stream: AsyncIterator[bytes]) -> _Frames:
    """Yield the whole stream as one frame. Stops reading once that is too long."""
    frame = b""
    async for chunk in stream:
        frame += chunk
        if len(frame) > ENTRY_BYTES_MAX:
            break
    yield [frame], ""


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
