"""The steps of a service call that all of its routes share: parse, call, and deliver."""

import asyncio
import secrets
import time
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import closing
from urllib.parse import quote, unquote

import msgspec
from fastapi import Request, Response
from starlette.responses import StreamingResponse
from starlette.types import Receive, Scope, Send

from contracts.catalogue import Dataset
from contracts.grants import Grant
from contracts.resident_number import get_patterns
from contracts.text_formatting import is_printable
from contracts.vocabularies import TermName
from node.gateway.exchange.consumer.client import CallRequest, derive_owner
from node.gateway.exchange.consumer.data_response import DataResponse
from node.gateway.exchange.consumer.export_jobs import BARRIER_INTERVAL_S
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.protocols.calls import parse_request
from node.gateway.protocols.headers import is_digest, is_gzip, list_unforwarded_headers
from node.gateway.protocols.messages import CallRefused, HttpRequest, ParsedRequest
from node.gateway.protocols.rest import remove_base_path
from node.web.handlers.consent_url import exchange_problem
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grant_choice import GrantSelector, choose_grant, retry_if_amended
from node.web.handlers.officials import check_may_state_official
from node.web.handlers.problems import Problem, refusal_problem
from node.web.http.authorization import get_department
from node.web.http.downloads import stream_download
from node.web.tokens import Token

INLINE_PARSE_BYTES_MAX = 8 * 1024
"""A larger request body is parsed in a thread."""

INLINE_BODY_BYTES_MAX = 64 * 1024
"""A larger response body is read from the spool in a thread, one chunk at a time."""

HEADER_LENGTH_MAX = 200
"""Maximum length of a header that the node reads itself, such as the case, in characters."""

DESCRIPTION_LENGTH_MAX = 3_600
"""Enough for a grant's description of 300 characters, percent-encoded."""

_SANDBOX = (b"content-security-policy", b"sandbox; default-src 'none'; frame-ancestors 'none'")
"""Gives a service's HTML or SVG an origin of its own, without scripts or forms."""


def get_header(request: Request, name: str, length_max: int = HEADER_LENGTH_MAX) -> str:
    """Return a header that is meant for the node, or "". Raises Problem if it is invalid."""
    values = request.headers.getlist(name) or [""]
    value = values[0].encode("latin-1").decode(errors="surrogateescape")
    if len(values) > 1 or len(value) > length_max or not is_printable(value):
        detail = f"give {name} once, with at most {length_max} printable characters in UTF-8"
        raise Problem("invalid-call", detail)
    return value


async def read_request(request: Request, path: str) -> HttpRequest:
    """Return a request as it arrived, with `path` relative to the service's base URL."""
    query = request.scope["query_string"].decode("latin-1")
    headers = tuple(request.headers.items())
    if is_gzip(request.headers.getlist("content-encoding")):
        # `node.web.http.admission` has decompressed the body, so these no longer describe it.
        headers = tuple(h for h in headers if h[0] != "content-encoding" and not is_digest(h[0]))
    scope = request.scope
    base_path = quote(scope["raw_path"].removesuffix(path.encode("latin-1")), safe="/%").rstrip("/")
    host = request.headers.get("host") or request.url.netloc
    base_path = scope["root_path"] + base_path
    base_url = f"{scope['scheme']}://{host}{base_path}"
    # Some clients append a rewritten link that begins with a slash to their base URL.
    if path.startswith(f"{base_path}/"):
        path = path.removeprefix(base_path)
    return HttpRequest(request.method, path, query, headers, await request.body(), base_url)


async def parse_call(
    department: DepartmentContext, dataset: Dataset, request: HttpRequest
) -> ParsedRequest:
    """Match a request to an operation. Raises Problem if it must not reach the service."""
    assert dataset.service is not None
    patterns = get_patterns(department.node.executed_view())
    try:
        request = remove_base_path(dataset.service, request)
        if len(request.body) <= INLINE_PARSE_BYTES_MAX:
            return parse_request(dataset, request, patterns)
        return await asyncio.to_thread(parse_request, dataset, request, patterns)
    except CallRefused as error:
        raise refusal_problem(ExchangeRefused(error.code, error.detail)) from None


async def call_service(
    request: Request,
    token: Token,
    dataset: Dataset,
    parsed: ParsedRequest,
    *,
    case: str = "",
    headers: Mapping[str, str] | None = None,
) -> Response:
    """Select the grant, call the service, and return its verified response.

    Args:
        case: The default for `Concordat-Case`.
        headers: Additional response headers.

    Raises:
        Problem: The call was refused or failed.
    """
    official = get_header(request, "X-Road-UserId")
    if parsed.xroad:
        check_may_state_official(token, is_stated=bool(parsed.xroad.official), carrier="userId")
        case, official = parsed.xroad.case, parsed.xroad.official or official
    department = get_department(request)
    write_headers = {}
    if parsed.operation.effect == "write":
        write_headers["Idempotency-Key"] = _get_idempotency_key(request)
    key = write_headers.get("Idempotency-Key")
    selector = _build_selector(request, token, dataset, parsed.operation.name, key)
    grant = await choose_grant(department, token, selector)
    _check_operation(grant, parsed.operation.name)

    async def send(grant: Grant) -> DataResponse:
        call_request = CallRequest(
            grant_id=grant.grant_id,
            grant_version=grant.version,
            purpose=selector.purpose or grant.request.purpose,
            case=get_header(request, "Concordat-Case") or case,
            actor=token.name,
            official=get_header(request, "Concordat-Official") or official,
            application=token.application,
            parsed=parsed,
            traceparent=request.headers.get("traceparent", ""),
        )
        if write_headers:
            return await department.writes.send(call_request, write_headers["Idempotency-Key"])
        return await department.consumer.call(call_request)

    try:
        if parsed.operation.may_resend:
            received = await retry_if_amended(department, token, selector, grant, send)
        else:  # the grant may be amended after the service has executed the call
            received = await send(grant)
    except ExchangeRefused as error:
        problem = exchange_problem(department, grant.grant_id, error)
        problem.headers = {**problem.headers, **write_headers}
        raise problem from None
    if not department.tokens.is_still_valid(token, department.node.clock.now_ms()):
        received.close()
        detail = f"token {token.name} became invalid during exchange {received.exchange_id.hex()}"
        raise Problem("unknown-token", detail)
    response = _build_response(request, department, token, received)
    added = {**(headers or {}), **write_headers, **_report_changes(request, parsed, received)}
    response.raw_headers += [(name.lower().encode(), text.encode()) for name, text in added.items()]
    return response


def _build_selector(
    request: Request, token: Token, dataset: Dataset, operation: str, key: str | None
) -> GrantSelector:
    department, owner = get_department(request), derive_owner(token.application, token.name)
    return GrantSelector(
        dataset=f"{dataset.publisher}/{dataset.offer.name}",
        grant_id=get_header(request, "Concordat-Grant"),
        purpose=_get_purpose(request),
        description=get_description(request),
        fields=(operation,),
        earlier_id=department.writes.find_grant_id(owner, key) if key else None,
    )


def _check_operation(grant: Grant, operation: str) -> None:
    if grant.status == "approved" and operation not in grant.request.fields:
        command = f"concordat grant amend {grant.grant_id.hex()[:16]} --add-field {operation}"
        detail = f"the grant lacks this operation. Your steward can ask for it with: {command}"
        raise Problem("denied", detail, code="field-not-granted")


def get_description(request: Request) -> str | None:
    """Return the description by which a call names its grant. Raises Problem if it is invalid."""
    if "Concordat-Description" not in request.headers:
        return None
    encoded = get_header(request, "Concordat-Description", DESCRIPTION_LENGTH_MAX)
    try:
        return unquote(encoded, errors="strict")
    except UnicodeDecodeError:
        detail = "Concordat-Description must be percent-encoded UTF-8"
        raise Problem("invalid-call", detail) from None


def _get_purpose(request: Request) -> str | None:
    purpose = get_header(request, "Concordat-Purpose")
    try:
        return msgspec.convert(purpose, TermName) if purpose else None
    except msgspec.ValidationError:
        detail = "Concordat-Purpose must be a term, such as dpv:ServiceProvision"
        raise Problem("invalid-call", detail) from None


def _get_idempotency_key(request: Request) -> str:
    if "Idempotency-Key" not in request.headers:
        return secrets.token_hex(16)
    key = get_header(request, "Idempotency-Key")
    if not key or not key.isascii():
        raise Problem("invalid-call", "Idempotency-Key must have ASCII characters, and no others")
    return key


def _report_changes(
    request: Request, parsed: ParsedRequest, received: DataResponse
) -> dict[str, str]:
    """Return the headers that say how a call differed from a direct one."""
    assert received.content.head is not None, "the result of a call has a head"
    dropped = list_unforwarded_headers(request.headers.keys(), parsed.call)
    dropped.update(received.content.head.dropped)
    if parsed.operation.effect == "write":
        dropped.discard("idempotency-key")  # The nodes apply it themselves.
    changes = {
        "Concordat-Dropped-Headers": sorted(dropped),
        "Concordat-Withheld": list(dict.fromkeys(received.content.head.withheld)),
    }
    return {header: ", ".join(names) for header, names in changes.items() if names}


def _build_response(
    request: Request, department: DepartmentContext, token: Token, received: DataResponse
) -> Response:
    head, result = received.content.head, received.result
    assert head is not None, "the result of a call has a head"
    size_bytes = received.size_bytes - len(result.chunk(0))
    has_body = request.method != "HEAD" and head.status not in (204, 304)
    if has_body and size_bytes > INLINE_BODY_BYTES_MAX:
        chunks = _read_body(department, received)
        response: Response = _SpooledResponse(
            stream_download(request, department, token, chunks), received
        )
    else:
        with closing(received):
            response = Response(result.chunk(1) if has_body and size_bytes else b"")
    response.status_code = head.status
    response.raw_headers = [
        *((name.encode(), value.encode("latin-1")) for name, value in head.headers),
        *([(b"content-length", str(size_bytes).encode())] if has_body else []),
        (b"concordat-exchange", received.exchange_id.hex().encode()),
        (b"concordat-grant", received.authorization.grant_id.hex().encode()),
        (b"concordat-grant-version", b"%d" % received.authorization.version),
        (b"concordat-receipt", received.receipt.record_id.hex().encode()),
        (b"x-accel-buffering", b"no"),
        _SANDBOX,
    ]
    return response


async def _read_body(
    department: DepartmentContext, received: DataResponse
) -> AsyncGenerator[bytes]:
    """Yield the body for as long as the grant is valid, like the download of an export."""
    timeout_s = department.node.config.http.wait_timeout_ms / 1000
    barrier_due_s = time.monotonic() + BARRIER_INTERVAL_S
    for number in range(1, received.chunks):
        chunk = await asyncio.to_thread(received.result.chunk, number)
        if time.monotonic() >= barrier_due_s:
            barrier_due_s = time.monotonic() + BARRIER_INTERVAL_S
            await department.consumer.check_grant_valid(received.authorization, timeout_s=timeout_s)
        department.consumer.check_grant_locally(received.authorization)
        yield chunk


class _SpooledResponse(StreamingResponse):
    """Discards the spooled result however the response ends, even if it never starts."""

    def __init__(self, body: AsyncIterator[bytes], received: DataResponse) -> None:
        super().__init__(body)
        self._received = received

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        with closing(self._received):
            await super().__call__(scope, receive, send)
