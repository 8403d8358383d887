"""Admission control: what a request must pass before it reaches a route or a console page.

1. A connection cap reserves file descriptors for the store (`connection_limit`).
2. The bearer token or the session is authenticated before the body is read.
3. The request takes one of its principal's concurrency slots (`ConcurrencyLimiter`).
4. The body is read up to a size limit, and the credentials are checked again. The gzip body of a
   service call is decompressed within the same limit.
5. A lookup is shed if the node has no CPU time for it (`node.gateway.exchange.admission`).

Rate limiting by address and timeouts for slow clients are the job of a reverse proxy: see
`docker/nginx.conf` and `docs/guides/reverse-proxy.md`.
"""

import asyncio
import base64
import re
import zlib
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Protocol

from starlette.datastructures import Headers
from starlette.requests import ClientDisconnect
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ledger.quotas import FairQuota
from node.config import HttpSection
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.protocols.headers import is_gzip
from node.system.disconnects import watch_client
from node.system.futures import shield
from node.system.listener import ConnectionSlot
from node.system.rlimits import descriptors_max
from node.web.handlers.client_address import client_address
from node.web.handlers.context import DepartmentContext
from node.web.handlers.officials import check_official_headers
from node.web.handlers.problems import Problem, refusal_problem
from node.web.http.availability import check_caught_up, check_in_service
from node.web.http.json_limits import check_json
from node.web.tokens import Token, principal_key

RETRY_AFTER_MS = 1_000

GUNZIP_PIECE_BYTES = 256 * 1024
"""A compressed body is checked against the limits after each piece of this size."""

HEALTH_PATHS = ("/healthz", "/readyz")
"""Routes that need neither a token nor a concurrency slot."""

ANONYMOUS_PATHS = re.compile(r"/catalogue|/docs(/[^/]+)?|/v1/openapi\.json")
"""Routes that also serve anonymous clients. Authenticated clients see more of the catalogue."""

STREAM_PATHS = re.compile("/v1/(events|openings|exports/[^/]+/content)")
"""Routes whose responses last as long as the client keeps reading."""

XROAD_SOAP_PATH = "/cgi-bin/consumer_proxy"
"""Where X-Road's SOAP clients post, if not to the root."""

CALL_PATHS = re.compile(f"/(v1/services|r1)/.*|{XROAD_SOAP_PATH}", re.DOTALL)
"""Routes of service calls. They accept HTTP Basic, and only `protocols` reads their bodies."""

UPLOAD_PATHS = ("/v1/reports", "/v1/reports/acknowledgements")
"""Routes that read their bodies incrementally, so the body limit does not apply."""

CONSOLE_PATHS = re.compile("/((console|my-data|redoc|ui|verify)(/.*)?)?")
"""Paths that the console serves."""

SESSION_API_PATHS = re.compile(r"/v1/(grants|records)/[0-9a-f]+/proof")
"""Routes that accept a console session in place of a token, for the console's scripts."""

ANONYMOUS_REQUESTS_MAX = 512
"""Concurrent requests without credentials. Each client address counts as one principal."""

LARGE_BODY_BYTES = 64 * 1024
LARGE_BODIES_MAX = 32
"""Concurrent requests with a body above `LARGE_BODY_BYTES`. This bounds the memory for bodies."""

ANONYMOUS_FORM_BYTES_MAX = 64 * 1024
SESSION_FORM_BYTES_MAX = 1024 * 1024
"""Body limits of console forms. A form may describe a whole dataset, percent-encoded."""


def connection_limit(http: HttpSection) -> int:
    """Return how many HTTP connections may be open, including idle ones and TLS handshakes.

    Half of the process's file descriptors are reserved for the store, the peers and the sources.
    `node.system.listener` enforces the limit when it accepts a socket. Uvicorn's own
    `limit_concurrency` would not do: it responds with 503, but keeps accepting sockets.
    """
    return min(http.connections_max, descriptors_max() // 2)


class ConcurrencyLimiter:
    """Limits concurrent requests of one kind, fairly among principals.

    A principal may hold at most as many slots as remain free, so the first gets half of them, the
    next a quarter, and so on. Requests beyond that are rejected, never queued.

    Args:
        kind: Plural name of the requests, for error messages.
        limit: Returns the current total number of slots.
    """

    def __init__(self, kind: str, limit: Callable[[], int]) -> None:
        self._kind = kind
        self._limit = limit
        self._quota: FairQuota[str] = FairQuota(0)

    @contextmanager
    def slot(self, principal: str) -> Iterator[None]:
        """Hold one slot for the duration of the context.

        Raises:
            Problem: `too-many-requests` if the principal has used up its quota, or `busy` if other
                principals hold all slots.
        """
        quota = self._quota
        quota.total = self._limit()
        if not quota.acquire(principal):
            held = quota.usage(principal)
            kind = "too-many-requests" if held else "busy"
            detail = f"too many concurrent {self._kind}; {principal} has {held} in progress"
            raise Problem(kind, detail, retry_after_ms=RETRY_AFTER_MS)
        try:
            yield
        finally:
            quota.release(principal)


class ConsoleUser(Protocol):
    """A user who is signed in to the console."""

    @property
    def department(self) -> DepartmentContext:
        """The user's department."""

    @property
    def token(self) -> Token:
        """The user's token, or one with the same permissions."""


class ConsoleApp(Protocol):
    """The console's ASGI application (`node.web.console.app`)."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve a page."""

    async def send_error_page(
        self, problem: Problem, scope: Scope, receive: Receive, send: Send
    ) -> None:
        """Respond with an error page."""

    async def send_plain_error(
        self, problem: Problem, scope: Scope, receive: Receive, send: Send
    ) -> None:
        """Respond with a plain-text error, which needs no worker thread."""

    def get_session(self, cookies: str) -> ConsoleUser | None:
        """Return the user whose session is in a Cookie header, or None."""


class AdmissionMiddleware:
    """Admits requests to the API and to the console.

    It stores `department` and `token` in the ASGI state of an authenticated API request, and
    `session` in that of a console request. An anonymous API request gets the node's department.

    Args:
        api: The application with the API routes.
        department: The department that runs the node.
        make_console: Builds the console on first use. None if the console is disabled.
    """

    def __init__(
        self,
        api: ASGIApp,
        department: DepartmentContext,
        make_console: Callable[[DepartmentContext], Awaitable[ConsoleApp]] | None = None,
    ) -> None:
        self._api = api
        self._department = department
        self._node = node = department.node
        self._make_console = make_console
        self._console: asyncio.Future[ConsoleApp] | None = None
        self._writes = ConcurrencyLimiter("requests", lambda: node.config.http.requests_max)
        self._reads = ConcurrencyLimiter("reads", lambda: node.config.http.reads_max)
        self._streams = ConcurrencyLimiter("streams", lambda: node.config.http.streams_max)
        self._large_bodies = ConcurrencyLimiter("large bodies", lambda: LARGE_BODIES_MAX)
        self._anonymous = ConcurrencyLimiter("anonymous requests", lambda: ANONYMOUS_REQUESTS_MAX)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request."""
        scope.setdefault("state", {})
        if self._make_console is not None and CONSOLE_PATHS.fullmatch(scope["path"]):
            await self._admit_to_console(scope, receive, send)
            return
        try:
            await self._admit_to_api(scope, receive, send)
        except Problem as problem:
            await problem.response()(scope, receive, send)

    async def _admit_to_api(self, scope: Scope, receive: Receive, send: Send) -> None:
        path, headers = scope["path"], Headers(scope=scope)
        check_in_service(self._node, path)
        await check_caught_up(self._node, path)
        if path in HEALTH_PATHS:
            scope["state"]["department"] = self._department
            await self._api(scope, receive, send)
            return
        if ANONYMOUS_PATHS.fullmatch(path) and not headers.get("authorization"):
            scope["state"]["department"] = self._department
            with self._slot(scope, None):
                await self._api(scope, receive, send)
            return
        department, token = await self._authenticate(path, headers)
        scope["state"].update(department=department, token=token)
        check_official_headers(token, headers)
        with self._slot(scope, principal_key(department.name, token.name)) as principal:
            if path in UPLOAD_PATHS:
                await self._api(scope, receive, send)
                return
            config, is_call = self._node.config, CALL_PATHS.fullmatch(path)
            bytes_max = config.limits.call_body_bytes_max if is_call else config.http.body_bytes_max
            with ExitStack() as slots:
                body = await self._read_body(headers, receive, bytes_max, principal, slots)
                if body and is_call and is_gzip(headers.getlist("content-encoding")):
                    slots.close()
                    body = await self._read_body(
                        headers, _gunzip(body), bytes_max, principal, slots
                    )
                _check_load(scope, department, token)
                # The token may have been revoked while the body was arriving.
                _, current_token = await self._authenticate(path, headers)
                if not current_token.is_same_as(token):
                    raise Problem("unknown-token", f"token {token.name} changed during the request")
                if body and not is_call and "json" in headers.get("content-type", "").lower():
                    check_json(body)
                await self._api(scope, _replay(body, receive), send)

    async def _admit_to_console(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._console is None:
            assert self._make_console is not None
            self._console = asyncio.ensure_future(self._make_console(self._department))
        console = await shield(self._console)
        headers = Headers(scope=scope)
        cookies = headers.get("cookie", "")
        user = console.get_session(cookies)
        name = None if user is None else principal_key(user.department.name, user.token.name)
        bytes_max = ANONYMOUS_FORM_BYTES_MAX if user is None else SESSION_FORM_BYTES_MAX
        with ExitStack() as slots:
            try:
                principal = slots.enter_context(self._slot(scope, name))
            except Problem as problem:
                await console.send_plain_error(problem, scope, receive, send)
                return
            try:
                check_in_service(self._node, scope["path"])
                scope["state"]["session"] = user
                if user is not None or scope["path"] != "/console":  # otherwise the sign-in form
                    await check_caught_up(self._node, scope["path"])
                body = await self._read_body(headers, receive, bytes_max, principal, slots)
                if user is not None:  # the session may have ended while the body was arriving
                    scope["state"]["session"] = console.get_session(cookies)
                await console(scope, _replay(body, receive), send)
            except Problem as problem:
                await console.send_error_page(problem, scope, receive, send)

    async def _authenticate(self, path: str, headers: Headers) -> tuple[DepartmentContext, Token]:
        """Return the request's department and token. Raises Problem if it has no valid token."""
        authorization = headers.get("authorization", "")
        if not authorization and self._console is not None and SESSION_API_PATHS.fullmatch(path):
            console = await shield(self._console)
            user = console.get_session(headers.get("cookie", ""))
            # Only a page can ask the identity provider to renew a session's token.
            if user is not None and user.token.expires_at_ms > self._node.clock.now_ms():
                return user.department, user.token
        scheme, _, secret = authorization.partition(" ")
        if scheme.lower() == "basic" and CALL_PATHS.fullmatch(path):
            scheme, secret = "bearer", _read_password(secret, headers)
        elif scheme.lower() == "token" and CALL_PATHS.fullmatch(path):
            scheme = "bearer"  # Clients of Gitea and of Django REST framework send this.
        if scheme.lower() != "bearer" or not secret:
            raise Problem("no-token", "the request has no bearer token")
        for department in self._department.departments:
            token = department.tokens.find(secret.strip())
            if token is None:
                continue
            if token.expires_at_ms <= self._node.clock.now_ms():
                reason = "has been replaced" if token.is_replaced else "has expired"
                raise Problem("expired-token", f"the token {token.name} {reason}")
            return department, token
        raise Problem("unknown-token", "it may be mistyped, revoked or meant for another node")

    @contextmanager
    def _slot(self, scope: Scope, principal: str | None) -> Iterator[str]:
        """Hold a concurrency slot, and yield the principal that it is charged to.

        The connection cap does not evict a connection while it serves an authenticated principal.
        """
        if principal is None:
            client = f"the client at {client_address(scope)}"
            with self._anonymous.slot(client):
                yield client
            return
        if STREAM_PATHS.fullmatch(scope["path"]):
            limiter = self._streams
        elif CALL_PATHS.fullmatch(scope["path"]):
            limiter = self._writes  # Whatever its method, a call is an exchange.
        else:
            limiter = self._reads if scope["method"] in ("GET", "HEAD") else self._writes
        connection: ConnectionSlot | None = scope["state"].get("connection")
        with limiter.slot(principal), ExitStack() as stack:
            if connection is not None:
                stack.enter_context(connection.serving())
                stack.enter_context(watch_client(connection.transport))
            yield principal

    async def _read_body(
        self, headers: Headers, receive: Receive, bytes_max: int, principal: str, slots: ExitStack
    ) -> bytes:
        """Read the whole body. A large one takes a further slot, which `slots` releases.

        Raises:
            Problem: The body is too large, no slot is free, or the node is shutting down.
            ClientDisconnect: The client disconnected first.
        """
        declared = headers.get("content-length", "0").strip()
        if not declared.isdecimal() or len(declared) > 20 or int(declared) > bytes_max:
            raise _body_too_large(bytes_max)
        body = bytearray()
        while True:
            try:
                message = await receive()
            except asyncio.CancelledError:
                # Uvicorn's shutdown timeout has expired. Nothing was done, so a retry is safe.
                raise Problem(
                    "busy", "this node is shutting down", retry_after_ms=RETRY_AFTER_MS
                ) from None
            if message["type"] == "http.disconnect":
                raise ClientDisconnect
            chunk = message.get("body", b"")
            size = len(body) + len(chunk)
            if size > bytes_max:
                raise _body_too_large(bytes_max)
            if len(body) <= LARGE_BODY_BYTES < size:
                slots.enter_context(self._large_bodies.slot(principal))
            body += chunk
            if not message.get("more_body", False):
                return bytes(body)


def _check_load(scope: Scope, department: DepartmentContext, token: Token) -> None:
    """Shed a lookup before it is routed and parsed, which would be most of a refusal's cost."""
    if (scope["method"], scope["path"]) != ("POST", "/v1/exchanges"):
        return
    query = re.fullmatch(rb"(?:timeout_ms=(\d{1,6}))?", scope["query_string"])
    if query is None:  # such as a dry run
        return
    timeout_ms = int(query[1] or department.node.config.http.wait_timeout_ms)
    try:
        department.consumer.check_load(token.name, timeout_s=timeout_ms / 1000)
    except ExchangeRefused as error:
        raise refusal_problem(error) from None


def _read_password(credentials: str, headers: Headers) -> str:
    """Return the password of HTTP Basic (RFC 7617), or "" if it is malformed.

    A browser remembers a password and sends it on behalf of any site, which would allow CSRF.
    """
    if "origin" in headers or headers.get("sec-fetch-site", "none") != "none":
        raise Problem("no-token", "a web page must send a bearer token, not a password")
    try:
        return base64.b64decode(credentials.strip(), validate=True).decode().partition(":")[2]
    except ValueError:
        return ""


def _body_too_large(bytes_max: int) -> Problem:
    return Problem("body-too-large", f"the request body exceeds {bytes_max} bytes")


def _gunzip(body: bytes) -> Receive:
    """Return a `receive` that yields a gzip stream (RFC 1952) in pieces. It raises Problem."""
    stream = zlib.decompressobj(wbits=16 + zlib.MAX_WBITS)
    invalid = Problem("invalid-call", "the body is not one complete gzip stream")

    async def receive_piece() -> Message:
        nonlocal body
        try:
            piece = await asyncio.to_thread(stream.decompress, body, GUNZIP_PIECE_BYTES)
        except zlib.error:
            raise invalid from None
        body = stream.unconsumed_tail
        if stream.unused_data or not (piece or stream.eof):
            raise invalid
        return {"type": "http.request", "body": piece, "more_body": not stream.eof}

    return receive_piece


def _replay(body: bytes, receive: Receive) -> Receive:
    """Return a `receive` that first yields a body that was already read."""
    pending: list[Message] = [{"type": "http.request", "body": body, "more_body": False}]

    async def replay() -> Message:
        return pending.pop() if pending else await receive()

    return replay
