"""Token, limits and headers of every request, and the way into the busiest routes.

The node reads or parses nothing of a request with a token before the token has a place for it
(`Share`). The routes in `OPEN`, `CATALOGUE` and some pages need no token.
"""

import asyncio
import json
import re
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from functools import cached_property, partial
from typing import Any, Protocol, TypeVar

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi.dependencies.utils import request_params_to_args
from fastapi.exceptions import RequestValidationError
from fastapi.routing import APIRoute
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ledger.bounded import Shares
from node.errors import Unavailable
from node.http.access import APP_ROLES
from node.http.parameters import check_names, declared_names
from node.http.problems import (
    SAFE_HEADERS,
    Problem,
    answer_unavailable,
    answer_validation,
    blocks_missing,
)
from node.http.service import Service
from node.http.tokens import Token, holder
from node.system.listener import ConnectionSlot

# A token may hold at most as many places as are still free.
#
# A request gives its place back once its answer was sent. Requests without a token take turns.

Result = TypeVar("Result")

RETRY_MS = 1_000

STRANGERS_AT_ONCE = 8
"""Requests without a token that begin in one iteration of the event loop."""

BEGINNING_S = 0.04
"""Seconds of one iteration of the loop in which requests with a token may go on."""

HOLDERS_AT_ONCE = 32
"""The queue of requests with a token calls this many at once."""


class Share:
    """The places of one kind of request."""

    def __init__(self, what: str) -> None:
        """Make the places. what: their name in error messages."""
        self._what = what
        self._places: Shares[str] = Shares(0)
        self._waiting: list[asyncio.Future[None]] = []

    def __len__(self) -> int:
        """Return the number of tokens that have a place."""
        return len(self._places)

    @contextmanager
    def place(self, token: str, *, places_max: int, count: int = 1) -> Iterator[None]:
        """Hold `count` of `places_max` places for this token. Raises Problem if it may not."""
        places = self._places
        places.total = places_max
        if not places.take(token, count):
            held = places.held(token)
            if held == 0:
                raise Problem("busy", f"too many {self._what} are open", retry_after_ms=RETRY_MS)
            free = max(0, places_max - places.used)
            detail = f"{token} has {held} {self._what} open; {free} more are for others"
            raise Problem("too-many-requests", detail, retry_after_ms=RETRY_MS)
        try:
            yield
        finally:
            places.give_back(token, count)
            waiting, self._waiting = self._waiting, []
            for each in waiting:
                if not each.done():
                    each.set_result(None)

    async def wait(self, token: str, *, places_max: int, count: int) -> None:
        """Wait until this token may hold `count` places, count ≤ places_max. Then take them at
        once with `place`."""
        self._places.total = places_max
        while not self._places.has_room(token, count):
            given_back = asyncio.get_running_loop().create_future()
            self._waiting.append(given_back)
            await given_back


class TurnQueue:
    """Requests that wait, each kind of sender in turn.

    The turn of a request whose connection has ended is False. Others then pass it.
    """

    def __init__(self) -> None:
        self._turns: dict[Hashable, deque[asyncio.Future[bool]]] = {}

    def __len__(self) -> int:
        """Return the number of senders whose requests wait."""
        return len(self._turns)

    def join(
        self, sender: Hashable, connection: ConnectionSlot | None, *, has_place: bool = False
    ) -> asyncio.Future[bool]:
        """Let a request wait. Returns its turn, which becomes True once it may go on.

        has_place: True if it holds a place. Then it goes first among its sender's requests, so that
        it frees its place before others take more.
        """
        turn: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        if connection is not None:
            if connection.is_over:
                turn.set_result(False)
                return turn
            connection.turn = turn
        turns = self._turns.setdefault(sender, deque())
        if has_place:
            turns.appendleft(turn)
        else:
            turns.append(turn)
        return turn

    def call(self) -> bool:
        """Let the next request go on. Returns False if none waits."""
        while self._turns:
            sender = next(iter(self._turns))
            turns = self._turns.pop(sender)
            turn = turns.popleft()
            if turns:
                self._turns[sender] = turns
            if not turn.done():
                turn.set_result(True)
                return True
        return False


class Turns:
    """The turns in which requests without a token begin.

    After every few it pauses for as long as they took. So they take at most half of the event
    loop's time.
    """

    def __init__(self) -> None:
        self._queue = TurnQueue()
        self._is_busy = False

    async def wait(self, sender: Hashable, connection: ConnectionSlot | None = None) -> None:
        """Wait until a request of this kind of sender may begin.

        Raises ClientDisconnect if its connection ends before.
        """
        turn = self._queue.join(sender, connection)
        if not self._is_busy:
            self._is_busy = True
            asyncio.get_running_loop().call_soon(self._begin)
        if not await turn:
            raise ClientDisconnect

    def _begin(self) -> None:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        for _ in range(STRANGERS_AT_ONCE):
            if not self._queue.call():
                break
        loop.call_soon(self._rest, began_s)

    def _rest(self, began_s: float) -> None:
        """Pause once the requests that began have had their iteration."""
        loop = asyncio.get_running_loop()
        if self._queue:
            loop.call_later(loop.time() - began_s, self._begin)
        else:
            self._is_busy = False


class TokenTurns:
    """The turns of requests with a token, if so many come that they would fill an iteration.

    Places alone do not limit the work of one iteration: a quick request gives its place back before
    the next one begins. A request takes another turn once its body is read, because a client can
    end hundreds of bodies at the same moment.

    _began_s: when the first request of this iteration went on. _called: requests that have left
    the queue. They look in each iteration whether it has time for them.
    Invariant: while a request waits or `_began_s` is set, `_is_due` is True: `_go_on` is scheduled.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._queue = TurnQueue()
        self._began_s: float | None = None
        self._called = 0
        self._is_due = False

    async def wait(
        self, holder: str, connection: ConnectionSlot | None = None, *, has_place: bool = False
    ) -> None:
        """Wait until a holder's request may go on. Raises ClientDisconnect.

        has_place: True if it has had a turn, and holds a place. Then it passes the queue if this
        iteration has time.
        """
        if (has_place or not (self._queue or self._called)) and self._has_time():
            return
        if not await self._queue.join(holder, connection, has_place=has_place):
            raise ClientDisconnect
        self._called += 1
        try:
            while not self._has_time():
                await asyncio.sleep(0)
        finally:
            self._called -= 1

    def _has_time(self) -> bool:
        """Return True if one more request may go on in this iteration. The first always may."""
        if self._began_s is not None:
            return self._clock() - self._began_s <= BEGINNING_S
        self._began_s = self._clock()
        self._plan()
        return True

    def _plan(self) -> None:
        if not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._go_on)

    def _go_on(self) -> None:
        self._began_s, self._is_due = None, False
        if self._queue or self._called:
            for _ in range(0 if self._called else HOLDERS_AT_ONCE):
                self._queue.call()
            self._plan()


class Threads:
    """Threads that work for the pages: for each token, or each stranger's address, in turn."""

    def __init__(self, count: int, *, shared: bool = False) -> None:
        """shared: True to use the threads of the apps' reads, `count` at a time."""
        self._free = count
        self._limiter = None if shared else CapacityLimiter(count)
        self._queue = TurnQueue()

    async def run(self, scope: Scope, work: Callable[..., Result], *arguments: Any) -> Result:
        """Call a function in a thread once one is free.

        Raises ClientDisconnect if a stranger's connection ends before. A session's work is done in
        any case, because the person may have sent a form and left.
        """
        state = scope.get("state", {})
        sender = state.get("holder") or _stranger(scope)
        turn = self._queue.join(sender, None if "holder" in state else _connection(scope))
        self._call()
        try:
            if not await turn:
                raise ClientDisconnect
            return await run_sync(work, *arguments, limiter=self._limiter)
        finally:
            if not turn.cancelled() and turn.result():
                self._free += 1
                self._call()

    def _call(self) -> None:
        while self._free and self._queue.call():
            self._free -= 1


ALWAYS_SERVED = ("/healthz", "/readyz", "/v1/status", "/v1/metrics", "/v1/openapi.json")
"""Routes that a node still answers after its key is spent."""

OLDER = re.compile(
    r"/v1/(records|blocks|ledger|exchanges|bulk|audit|openings)(/.*)?|/tile/.*"
    r"|/v1/grants/[^/]+/(receipts|history|proof)|/v1/policies/[^/]+/[^/]+"
    r"|/v1/datasets/[^/]+/[^/]+/description|/catalogue"
    r"|/verify(/.*)?|/my-data(/.*)?|/console/(?!node|role|sign|static/).+"
)
"""Routes and pages that read records, documents or lists of all times.

A node that lacks older blocks answers none of them. It would say that things do not exist.
"""

NEWER = re.compile(
    r"/v1/(exchanges/[^/]+/rows|records/[0-9a-f]{64}(/inclusion)?|ledger/consistency)"
)
"""Routes among them that such a node answers, as far as its blocks reach. Apps need them to get
and check what they have just asked for."""

OPEN = ("/healthz", "/readyz")
"""Routes that need no token."""

CATALOGUE = "/catalogue"
"""A route that needs no token, and shows more with one."""

STREAMS = ("/v1/events", "/v1/openings")
"""Routes whose answers last as long as their readers want."""


LARGE_BYTES = 64 * 1024
LARGE_MAX = 32
LARGE_BYTES_PER_S = 16 * 1024 * 1024
"""Larger bodies: how many a node holds at a time, and how many bytes it parses in a second."""

JSON_TYPE = re.compile(rb"application/([^/;]*\+)?json[ \t]*(;.*)?", re.IGNORECASE)
"""Content types of a JSON body (RFC 8259 §11, RFC 6839 §3.1)."""

JSON_VALUES_MAX = 100_000
"""Limit of the values in a body, counted by commas and by brackets. Each value takes time."""

JSON_DEPTH_MAX = 32
"""Limit of the nesting in a body, because later steps read it recursively."""

REFUSAL_S = 1.0
"""Delay before a token hears that it has taken its share. A client that repeats at once would
otherwise keep the node busy with refusals."""

PART_BYTES = 64 * 1024
"""Limit of the bytes of an answer that are written before the client has read the earlier ones."""

UNREAD_BYTES_MAX = 256 * 1024 * 1024
UNREAD_BY_STRANGERS_MAX = 64 * 1024 * 1024
"""Limits of the bytes of answers longer than `PART_BYTES` that wait for their readers. Further ones
are refused. Only answers to a token's POST wait for room: the request has had its effect already.
"""

EXCHANGE_BYTES = 4 * 1024 * 1024
"""Room for unread answers that has to be free before an exchange begins. A page of rows takes about
as much. The rows stay on disk until there is room for them."""

STREAMED = "/v1/bulk/"
"""Bodies below this path may have any length: the node reads them piece by piece."""

EXCHANGES = "/v1/exchanges"

PAGES = re.compile("/((console|docs|my-data|redoc|ui|verify)(/.*)?)?")
"""Addresses that people open in a browser."""

PROOF = re.compile(r"/v1/(grants|records)/[0-9a-f]+/proof")
"""Addresses that the scripts of a page read with the session of the person instead of a token."""

FORM_BYTES_MAX = 64 * 1024
"""Limit of a form that somebody without a session sends."""

LONG_FORM_BYTES_MAX = 1024 * 1024
"""Limit of a form of a person with a session. It may describe a dataset. Each byte of a Chinese
text takes three in a form."""

FORMS_MAX = 64
"""Limit of the forms that people without a session send at the same time.

One address may hold as many as are still free. So nobody keeps others from signing in by sending
slowly.
"""


class Visitor(Protocol):
    """A person with a session."""

    @property
    def service(self) -> Service:
        """The parts of the node for the person's department."""

    @property
    def token(self) -> Token:
        """The token that the person has, or one with the same rights."""


class WebPages(Protocol):
    """The application of the pages for people (`node.console.frame`)."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve a request for a page."""

    async def refuse(self, problem: Problem, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a problem as a page. A thread writes it."""

    async def refuse_briefly(
        self, problem: Problem, scope: Scope, receive: Receive, send: Send
    ) -> None:
        """Answer a problem by a short text, without a thread."""

    def visitor(self, cookies: str) -> Visitor | None:
        """Return the person whose session is in a Cookie header, or None."""


class DirectRoute(APIRoute):
    """One of the busiest routes. It bypasses FastAPI, for speed: a request takes 100 µs less.

    `Edge` passes every request of the route to `answer`. That reads the same declaration
    from which FastAPI describes the route. The address has no parameters. Query parameters and
    headers have defaults. Each dependency is a coroutine that takes only the request. The function
    returns a model.
    """

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        """Return the handler of the route's requests."""
        return self.answer

    async def answer(self, request: Request) -> Response:
        """Check a request, and call the route's function. Raises Problem."""
        try:
            result = await self.endpoint(**await self._arguments(request))
        except RequestValidationError as error:
            return await answer_validation(request, error)
        except Unavailable as error:
            return await answer_unavailable(request, error)
        return Response(result.model_dump_json(), self.status_code or 200, None, "application/json")

    async def _arguments(self, request: Request) -> dict[str, Any]:
        """Return the function's arguments. Raises Problem, RequestValidationError."""
        declared, has_query = self.dependant, bool(request.scope["query_string"])
        if has_query:
            check_names(request, declared_names(declared))
        values: dict[Any, Any] = {}
        for each in declared.dependencies:
            assert each.call is not None, "a dependency has a function"
            values[each.name] = await each.call(request)
        if declared.request_param_name is not None:
            values[declared.request_param_name] = request
        faults: list[Any] = []
        if has_query:  # without a query or a header, the function's defaults hold
            found, faults = request_params_to_args(declared.query_params, request.query_params)
            values |= found
        if any(name in self._header_names for name, _ in request.scope["headers"]):
            found, more = request_params_to_args(declared.header_params, request.headers)
            values |= found
            faults += more
        for field in declared.body_params:
            values[field.name], more = field.validate(await _body(request), loc=("body",))
            faults += more
        if faults:
            raise RequestValidationError(faults)
        return values

    @cached_property
    def _header_names(self) -> set[bytes]:
        return {field.alias.lower().encode() for field in self.dependant.header_params}


class _ReadRequest(Request):
    """A request whose body has been read."""

    def __init__(self, scope: Scope, raw: bytes) -> None:
        super().__init__(scope)
        self._raw = raw

    async def body(self) -> bytes:
        return self._raw


async def _body(request: Request) -> object:
    """Return a request's JSON, or its bytes if it has another content type."""
    raw = await request.body()
    if not raw:
        return {}  # the model then names each missing member
    if JSON_TYPE.fullmatch(_header(request.scope, b"content-type")) is None:
        return raw
    try:
        return _parse_json(raw)
    except json.JSONDecodeError as error:
        fault = {"type": "json_invalid", "loc": ("body", error.pos), "ctx": {"error": error.msg}}
        raise RequestValidationError([fault]) from None


def _parse_json(raw: bytes) -> object:
    """Parse a body of JSON. Raises JSONDecodeError if it is malformed.

    Raises Problem if it has too many values or levels, or an object that names a member twice.
    Parsers keep only the last of these (RFC 8259 §4). Then an answer would not be what its request
    seems to say.
    """
    brackets = raw.count(b"[") + raw.count(b"{")
    if max(brackets, raw.count(b",")) >= JSON_VALUES_MAX:
        raise Problem("body-too-large", f"a body of JSON has at most {JSON_VALUES_MAX} values")
    try:
        value = _JSON.decode(raw.decode(json.detect_encoding(raw), "surrogatepass"))
        if brackets > JSON_DEPTH_MAX and _is_deep(value):
            raise RecursionError
        return value
    except json.JSONDecodeError:
        raise
    except UnicodeDecodeError:
        raise Problem("invalid-request", "the body is not UTF-8") from None
    except RecursionError:
        raise Problem("invalid-request", "the body is nested too deeply") from None
    except ValueError:
        raise Problem("invalid-request", "a number in the body has too many digits") from None


def _is_deep(value: object) -> bool:
    """Return True if a value lies within more than JSON_DEPTH_MAX arrays and objects."""
    level = [value]
    for _ in range(JSON_DEPTH_MAX + 1):
        holders = (
            each.values() if isinstance(each, dict) else each
            for each in level
            if isinstance(each, dict | list)
        )
        level = [inner for each in holders for inner in each]
    return bool(level)


def _members(pairs: list[tuple[str, object]]) -> dict[str, object]:
    """Return an object's members. Raises Problem if two have one name."""
    members: dict[str, object] = {}
    for name, value in pairs:
        if name in members:
            raise Problem("invalid-request", f"an object in the body names {name[:100]!r} twice")
        members[name] = value
    return members


_JSON = json.JSONDecoder(object_pairs_hook=_members)


class Edge:
    """The outermost ASGI application. It limits bodies, adds the ledger's headers, answers
    failures."""

    def __init__(
        self,
        app: ASGIApp,
        direct: Mapping[str, DirectRoute],
        service: Service,
        pages: Callable[[Service], Awaitable[WebPages]] | None = None,
    ) -> None:
        """Join the parts.

        direct: the routes that take a POST without `app`, by address. pages: makes the application
        of the pages, if the node has any.
        """
        self._app = app
        self._direct = direct
        self._make_pages = pages
        self._pages: asyncio.Future[WebPages] | None = None
        self._service = service
        self._departments = service.departments
        self._requests = Share("requests")
        self._reads = Share("reads")
        self._streams = Share("streams")
        self._large = Share("large bodies")
        self._forms = Share("forms")
        self._unread = Share("bytes of unread answers")
        self._unread_by_strangers = Share("bytes of unread answers")
        self._next_large_s: dict[str, float] = {}
        self._strangers = Turns()
        self._holders = TokenTurns()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request."""
        is_page = self._make_pages is not None and PAGES.fullmatch(scope["path"]) is not None
        await self._serve(self._visited if is_page else self._admitted, scope, receive, send)

    async def _visited(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve a page. People without a session take turns, as requests without a token do."""
        if self._pages is None:  # the first page: a node that nobody looks at needs none
            assert self._make_pages is not None, "else there are no pages"
            self._pages = asyncio.ensure_future(self._make_pages(self._service))
        pages = await asyncio.shield(self._pages)
        cookies = _header(scope, b"cookie").decode("latin-1")
        visitor = pages.visitor(cookies)
        sender = ""
        if visitor is not None:
            sender = holder(visitor.service.author.department, visitor.token.name)
        try:
            if visitor is None:
                await self._turn(scope)
            else:
                await self._holders.wait(sender, _connection(scope))
            reason = self._service.node.out_of_service
            if reason is not None:
                raise Problem("out-of-service", reason)
            scope.setdefault("state", {})["session"] = visitor
            self._check_whole(scope["path"])
            if visitor is None:
                if scope["method"] != "POST":
                    await pages(scope, _again(b"", receive), send)
                    return
                source = _stranger(scope)
                with self._forms.place(source, places_max=FORMS_MAX), ExitStack() as places:
                    raw = await self._body(receive, FORM_BYTES_MAX, source, places)
                if raw is not None:
                    await self._turn(scope)
                    await pages(scope, _again(raw, receive), send)
                return
            with self._place(scope, sender), ExitStack() as places:
                raw = await self._body(receive, LONG_FORM_BYTES_MAX, sender, places)
                if raw:
                    await self._holders.wait(sender, _connection(scope), has_place=True)
                if raw is not None:
                    scope["state"]["session"] = pages.visitor(cookies)  # it may have ended since
                    await pages(scope, _again(raw, receive), send)
        except Problem as problem:
            await (self._holders.wait(sender, _connection(scope)) if sender else self._turn(scope))
            try:
                with self._place(scope, sender) if sender else nullcontext():
                    await pages.refuse(problem, scope, receive, send)
            except Problem as no_place:
                await asyncio.sleep(REFUSAL_S)
                await pages.refuse_briefly(no_place, scope, receive, send)

    async def _admitted(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Check token and place, and serve the request."""
        path = scope["path"]
        reason = self._service.node.out_of_service
        token = None
        try:
            if reason is not None and path not in ALWAYS_SERVED:
                raise Problem("out-of-service", reason)
            if scope["method"] == "GET":
                self._check_whole(path)
            if path in OPEN or (path == CATALOGUE and not _header(scope, b"authorization")):
                await self._turn(scope)
                await self._app(scope, receive, send)
                return
            service, token = await self._asker(scope)
            scope.setdefault("state", {}).update(service=service, token=token)
            sender = holder(service.author.department, token.name)
            await self._holders.wait(sender, _connection(scope))
            with self._place(scope, sender):
                await self._route(scope, receive, send, service, token)
        except Problem as problem:
            if token is None:
                await self._turn(scope)
            elif problem.kind == "too-many-requests":
                await asyncio.sleep(REFUSAL_S)
            await problem.response()(scope, receive, send)

    async def _turn(self, scope: Scope) -> None:
        """Wait until a request without a token may begin. Raises ClientDisconnect.

        Many repeated requests do not delay the first request of another connection.
        """
        connection = _connection(scope)
        if connection is None:
            await self._strangers.wait("")
            return
        again = scope["state"].setdefault("again", connection.has_asked)  # for each of its turns
        connection.has_asked = True
        await self._strangers.wait((connection.source, again), connection)

    def _check_whole(self, path: str) -> None:
        """Raise Problem if this node still lacks older blocks that an address needs."""
        missing = self._service.node.replica.blocks_missing
        if missing and OLDER.fullmatch(path) and not NEWER.fullmatch(path):
            raise blocks_missing(missing)

    async def _asker(self, scope: Scope) -> tuple[Service, Token]:
        """Return the token of a request, and the parts of its department. Raises Problem."""
        authorization = _header(scope, b"authorization").decode("latin-1")
        if not authorization and self._pages is not None and PROOF.fullmatch(scope["path"]):
            pages = await asyncio.shield(self._pages)
            visitor = pages.visitor(_header(scope, b"cookie").decode("latin-1"))
            if visitor is not None:
                return visitor.service, visitor.token
        return self._token(authorization)

    def _token(self, authorization: str) -> tuple[Service, Token]:
        """Return the token of an Authorization header, and the parts of its department.

        Raises Problem if there is no valid one.
        """
        scheme, _, secret = authorization.partition(" ")
        if scheme.lower() != "bearer" or not secret:
            raise Problem("no-token", "there is no bearer token")
        for service in self._departments:
            token = service.tokens.find(secret.strip())
            if token is None:
                continue
            if token.expires_at_ms <= service.node.clock.now_ms():
                raise Problem("expired-token", f"the token {token.name} has expired")
            return service, token
        raise Problem("unknown-token", "the token is not one of this node's")

    @contextmanager
    def _place(self, scope: Scope, holder: str) -> Iterator[None]:
        """Hold a place for a token's request. Meanwhile its connection stays open."""
        http = self._service.node.config.http
        if scope["path"] in STREAMS:
            share, places_max = self._streams, http.streams_max
        elif scope["method"] in ("GET", "HEAD"):
            share, places_max = self._reads, http.reads_max
        else:
            share, places_max = self._requests, http.requests_max
        state = scope.setdefault("state", {})
        state["holder"] = holder
        connection = _connection(scope)
        with share.place(holder, places_max=places_max):
            if connection is None:
                yield
            else:
                with connection.serving():
                    yield

    async def _route(
        self, scope: Scope, receive: Receive, send: Send, service: Service, token: Token
    ) -> None:
        """Limit the body and pass the request to its route. Raises Problem."""
        path, is_post = scope["path"], scope["method"] == "POST"
        if path.startswith(STREAMED):
            await self._app(scope, receive, send)
            return
        limit = self._service.node.config.http.body_bytes_max
        announced = _header(scope, b"content-length") or b"0"
        if not announced.isdigit() or len(announced) > 20 or int(announced) > limit:
            raise _too_large(limit)
        with ExitStack() as places:
            sender = holder(service.author.department, token.name)
            raw = await self._body(receive, limit, sender, places)
            if raw is None:
                return
            if raw:
                await self._holders.wait(sender, _connection(scope), has_place=True)
            if (await self._asker(scope))[1] != token:  # it may have ended since the head came
                raise Problem("unknown-token", f"{token.name} has changed during the request")
            if is_post and path == EXCHANGES and token.role in APP_ROLES:
                with self._room(scope, EXCHANGE_BYTES):
                    pass
                scope["state"]["room"] = partial(self._hold_room, places, sender)
            if is_post and path in self._direct:
                response = await self._direct[path].answer(_ReadRequest(scope, raw))
                await response(scope, receive, send)
                return
            if raw and b"json" in _header(scope, b"content-type").lower():
                with suppress(json.JSONDecodeError):  # FastAPI says where the fault is
                    _parse_json(raw)
            await self._app(scope, _again(raw, receive), send)

    async def _body(
        self, receive: Receive, limit: int, holder: str, places: ExitStack
    ) -> bytes | None:
        """Read the whole body. Returns None if the client has disconnected. Raises Problem.

        A large body takes a place, which `places` gives back. Parsing it blocks the event loop. So
        the token's next large body waits, and longer if more tokens send large ones.
        """
        parts: list[bytes] = []
        size = 0
        while True:
            message = await receive()
            if message["type"] == "http.disconnect":
                return None
            part = message.get("body", b"")
            if size <= LARGE_BYTES < size + len(part):
                places.enter_context(self._large.place(holder, places_max=LARGE_MAX))
            size += len(part)
            if size > limit:
                raise _too_large(limit)
            parts.append(part)
            if not message.get("more_body", False):
                break
        if size > LARGE_BYTES:
            now_s = asyncio.get_running_loop().time()
            turn_s = max(now_s, self._next_large_s.get(holder, 0.0))
            rest_s = len(self._large) * size / LARGE_BYTES_PER_S
            self._next_large_s[holder] = turn_s + rest_s
            await asyncio.sleep(turn_s - now_s)
        return b"".join(parts)

    def _room(self, scope: Scope, size: int) -> AbstractContextManager[None]:
        """Hold room for an answer of `size` bytes until it was read. Raises Problem."""
        state = scope.get("state", {})
        if "holder" in state:
            return self._unread.place(state["holder"], places_max=UNREAD_BYTES_MAX, count=size)
        share = self._unread_by_strangers
        return share.place(_stranger(scope), places_max=UNREAD_BY_STRANGERS_MAX, count=size)

    async def _hold_room(self, places: ExitStack, holder: str, size: int) -> None:
        """Wait for room for an answer of `size` bytes to a token. `places` gives it back."""
        size = min(size, UNREAD_BYTES_MAX)
        await self._unread.wait(holder, places_max=UNREAD_BYTES_MAX, count=size)
        places.enter_context(self._unread.place(holder, places_max=UNREAD_BYTES_MAX, count=size))

    async def _room_for_answer(self, scope: Scope, places: ExitStack, size: int) -> None:
        """Hold room for a whole answer until `places` end. Raises Problem if the client may simply
        repeat the request."""
        state = scope.get("state", {})
        if "room" in state:
            return  # an exchange holds it since before its rows were read
        if scope["method"] == "POST" and "holder" in state:
            await self._hold_room(places, state["holder"], size)
        else:
            places.enter_context(self._room(scope, size))

    async def _serve(self, app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve the request, and measure it. Adds our headers, and sends no faster than the client
        reads. A large answer needs room until it is sent."""
        status = 0  # until the answer begins
        began_s = time.monotonic()
        head: Message | None = None  # of an answer that may need room
        places = ExitStack()

        async def at_once(message: Message) -> None:
            nonlocal status
            status = message.get("status", status)
            await _send_in_parts(send, message)

        # A function that calls itself is a reference cycle, and would keep the request in memory.
        async def headed(message: Message) -> None:
            nonlocal head
            if message["type"] == "http.response.start":
                own = dict(message["headers"])
                message["headers"] = self._with_ours(message["headers"])
                if int(own.get(b"content-length", b"0")) > PART_BYTES:
                    head = message
                    return
            elif head is not None:
                begun, head = head, None
                size = len(message["body"])
                if size > PART_BYTES and not message.get("more_body"):
                    try:
                        await self._room_for_answer(scope, places, size)
                    except Problem as problem:
                        refusal = problem.response()
                        refusal.raw_headers = self._with_ours(refusal.raw_headers)
                        await refusal(scope, receive, at_once)
                        return
                await at_once(begun)
            await at_once(message)

        try:
            with places:
                await app(scope, receive, headed)
        except ClientDisconnect:
            return  # in the middle of its body
        except Exception:
            if not status:
                head = None
                problem = Problem("internal-error", "see the node's log").response()
                await problem(scope, receive, headed)
            raise
        finally:
            if status and scope["path"] not in STREAMS:
                seconds = time.monotonic() - began_s
                measures = self._service.node.measures
                measures.answered(_kind(scope), f"{status // 100}xx", seconds)

    def _with_ours(self, own: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        """Return an answer's headers with the node's standard headers. Its own take precedence."""
        node, names = self._service.node, dict(own)
        headers = [
            (b"cache-control", b"no-store"),  # unless the route allows it
            *SAFE_HEADERS,
            (b"concordat-height", str(node.events.height).encode()),
            (b"concordat-certified-height", str(node.events.certified_height).encode()),
        ]
        certificate = node.certificate
        if certificate is not None:
            value = f"{certificate.tree_size}:{certificate.root.hex()}"
            headers.append((b"concordat-checkpoint", value.encode()))
        return [*own, *(each for each in headers if each[0] not in names)]


def _connection(scope: Scope) -> ConnectionSlot | None:
    """Return the place of a request's connection, None in tests."""
    place: ConnectionSlot | None = scope.get("state", {}).get("place")
    return place


def _stranger(scope: Scope) -> str:
    """Return the name of a sender without a token, for its shares."""
    connection = _connection(scope)
    return "a stranger" if connection is None else f"a stranger at {connection.source}"


def _kind(scope: Scope) -> str:
    """Return the kind of a request, for measurements."""
    if scope["method"] in ("GET", "HEAD"):
        return "read"
    return "exchange" if scope["path"] == EXCHANGES else "write"


def _header(scope: Scope, wanted: bytes) -> bytes:
    """Return a header's value, or empty bytes if it is missing."""
    for name, value in scope["headers"]:
        if name == wanted:
            found: bytes = value
            return found
    return b""


def _too_large(limit: int) -> Problem:
    return Problem("body-too-large", f"a body has at most {limit} bytes")


async def _send_in_parts(send: Send, message: Message) -> None:
    """Send a part of an answer. Waits for the client after each `PART_BYTES`."""
    if len(message.get("body", b"")) > PART_BYTES:
        rest = memoryview(message["body"])
        while len(rest) > PART_BYTES:
            part, rest = rest[:PART_BYTES], rest[PART_BYTES:]
            await send({"type": "http.response.body", "body": part, "more_body": True})
        message["body"] = rest
    await send(message)


def _again(body: bytes, receive: Receive) -> Receive:
    """Return a `receive` that gives the body again."""
    given = False

    async def first_the_body() -> Message:
        nonlocal given
        if given:
            return await receive()
        given = True
        return {"type": "http.request", "body": body, "more_body": False}

    return first_the_body
