"""`node.http.server`: every phase of a request ends in time, whoever the client is."""

import asyncio
import gc
import re
import weakref
from collections.abc import Awaitable, Callable
from typing import Any

import node_loop
import pytest
import uvicorn
from starlette.requests import ClientDisconnect
from test_server_joined import Connection, hello
from uvicorn.server import ServerState

from node.http.edge import Turns
from node.http.server import (
    ADDRESS_BYTES_MAX,
    ANSWER_S,
    BODY_BYTES_PER_S_MIN,
    BODY_S,
    HEAD_BYTES_MAX,
    HEAD_S,
    HEADERS_MAX,
    IDLE_S,
    PART_BYTES_MIN,
    PIPELINED_MAX,
    SMALL_PARTS_MAX,
    AppConnection,
)
from node.system.listener import ConnectionTable

ONE_MORE_S = 0.5

Scene = Callable[["Client"], Awaitable[None]]


class Client:
    """One client; `after` lets time pass for its connection alone."""

    def __init__(self, app: Any) -> None:
        config = uvicorn.Config(app, lifespan="off", log_config=None, ws="none")
        place = ConnectionTable().take(None, "here", places_max=1)  # type: ignore[arg-type]
        assert place is not None
        self.transport = Connection()
        self._state = ServerState()
        self.connection = AppConnection(config, self._state, place)
        self.connection.connection_made(self.transport)
        self._now_s = asyncio.get_running_loop().time()

    async def say(self, text: str) -> None:
        """Sends bytes, and lets the node work on them."""
        self.connection.data_received(text.encode())
        await self.wait()

    async def wait(self) -> None:
        """Lets the node work."""
        for _ in range(5):
            await asyncio.sleep(0)

    def after(self, seconds: float) -> bool:
        """Whether the connection is over after so long."""
        self.connection.end_if_late(self._now_s + seconds)
        return self.transport.is_closing()

    @property
    def answers(self) -> bytes:
        return b"".join(each for each in self.transport.done if isinstance(each, bytes))

    @property
    def requests(self) -> int:
        """The number of requests that the application works on."""
        return len(self._state.tasks)

    async def end(self) -> None:
        """Ends the application's tasks, as a server does that stops."""
        for task in self._state.tasks:
            task.cancel()
        await asyncio.gather(*self._state.tasks)


async def deaf(scope: Any, receive: Any, send: Any) -> None:
    """An application that reads its request and answers nothing."""
    while (await receive()).get("more_body"):
        pass
    await asyncio.Event().wait()


def play(scene: Scene, app: Any = hello) -> None:
    async def whole() -> None:
        client = Client(app)
        await scene(client)
        await client.end()

    node_loop.run(whole())


GET = "GET / HTTP/1.1\r\nHost: x\r\n\r\n"
POST = "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n\r\n"
CHUNKED = "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"


@pytest.mark.parametrize("said", ["", "GET / HT", "GET / HTTP/1.1\r\nHost: x\r\nA: b\r\n"])
def test_a_request_whose_head_does_not_come_is_ended(said: str) -> None:
    async def scene(client: Client) -> None:
        if said:
            await client.say(said)
        assert not client.after(HEAD_S - ONE_MORE_S)
        assert client.after(HEAD_S + ONE_MORE_S)
        assert client.answers.startswith(b"HTTP/1.1 408 ") == bool(said)

    play(scene)


def test_an_idle_connection_is_ended_however_many_empty_lines_it_sends() -> None:
    async def scene(client: Client) -> None:
        await client.say(GET)
        assert not client.after(IDLE_S - ONE_MORE_S)
        await client.say("\r\n")
        assert client.after(IDLE_S + ONE_MORE_S)

    play(scene)


def test_a_body_that_dribbles_is_ended_and_one_that_flows_is_not() -> None:
    async def scene(client: Client) -> None:
        await client.say(POST + "x" * BODY_BYTES_PER_S_MIN)
        assert not client.after(BODY_S - ONE_MORE_S)
        client.connection._due_s = client._now_s  # the time that was given is used up
        await client.say("x" * 3 * BODY_BYTES_PER_S_MIN)
        assert not client.after(3 - ONE_MORE_S)
        await client.say("x")
        assert client.after(3 + ONE_MORE_S)
        assert client.answers.startswith(b"HTTP/1.1 408 ")

    play(scene, deaf)


def test_a_body_that_this_node_does_not_read_may_wait() -> None:
    async def never(scope: Any, receive: Any, send: Any) -> None:
        await asyncio.Event().wait()

    async def scene(client: Client) -> None:
        await client.say(POST.replace("Host", "Expect: 100-continue\r\nHost"))
        assert not client.after(BODY_S + ONE_MORE_S)

    play(scene, never)


def test_an_answer_may_take_as_long_as_the_node_likes() -> None:
    async def scene(client: Client) -> None:
        await client.say(GET)
        assert not client.after(3_600)

    play(scene, deaf)


def test_a_pipelined_request_has_as_long_after_the_answer_to_the_one_before() -> None:
    begun = 0

    async def deaf_from_the_second_on(scope: Any, receive: Any, send: Any) -> None:
        nonlocal begun
        begun += 1
        await (hello if begun == 1 else deaf)(scope, receive, send)

    async def scene(client: Client) -> None:
        await client.say(GET * 2)
        assert begun == 2 and client.answers.count(b"HTTP/1.1 200 ") == 1
        assert not client.after(3_600)

    play(scene, deaf_from_the_second_on)


@pytest.mark.parametrize("second", ["GET / HT", "no HTTP\r\n\r\n", CHUNKED + "no size\r\n"])
def test_a_refusal_of_a_request_is_no_answer_to_the_one_before(second: str) -> None:
    async def scene(client: Client) -> None:
        await client.say(GET)
        await client.say(second)
        assert client.after(BODY_S + ONE_MORE_S)
        assert client.answers == b""

    play(scene, deaf)


def test_a_client_that_does_not_read_is_cut_off() -> None:
    async def scene(client: Client) -> None:
        await client.say(GET)
        client.connection.pause_writing()
        assert not client.after(ANSWER_S - ONE_MORE_S)
        client.connection.resume_writing()
        assert not client.after(ANSWER_S - ONE_MORE_S)
        client.connection.pause_writing()
        assert client.after(ANSWER_S + ONE_MORE_S)
        assert client.transport.done[-1] == "aborted"
        client.connection.connection_lost(None)

    play(scene, deaf)


@pytest.mark.parametrize(("more", "status"), [(0, b"200"), (1, b"431")])
def test_an_address_has_a_limit_of_its_own(more: int, status: bytes) -> None:
    async def scene(client: Client) -> None:
        address = "/?".ljust(ADDRESS_BYTES_MAX + more, "&")
        await client.say(f"GET {address} HTTP/1.1\r\nHost: x\r\n\r\n")
        assert client.answers.startswith(b"HTTP/1.1 " + status)

    play(scene)


def test_heads_and_pipelines_without_end_are_refused() -> None:
    async def long(client: Client) -> None:
        await client.say("GET / HTTP/1.1\r\nHost: ")
        for _ in range(HEAD_BYTES_MAX // 1_000 + 1):
            await client.say("x" * 1_000)
        assert client.transport.is_closing()
        assert client.answers.startswith(b"HTTP/1.1 431 ")

    async def many(client: Client) -> None:
        await client.say(GET * (PIPELINED_MAX + 1))
        assert not client.transport.is_closing()
        await client.say(GET)
        assert client.transport.is_closing()

    play(long)
    play(many, deaf)


async def echo(scope: Any, receive: Any, send: Any) -> None:
    """An application that answers with the method and the body."""
    said = f"<{scope['method']} ".encode()
    while (message := await receive())["type"] == "http.request":
        said += message["body"]
        if not message["more_body"]:
            break
    said += b">"
    headers = [(b"content-length", str(len(said)).encode())]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": said})


OFFER = "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAEAAEAAAAI\r\n\r\n"
OFFERED = GET[:-2] + OFFER
SHORT = "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n"


@pytest.mark.parametrize(
    ("said", "answers"),
    [
        ([SHORT + OFFER + "body"], ["POST body"]),
        ([SHORT + OFFER, "bo", "dy"], ["POST body"]),
        ([CHUNKED[:-2] + OFFER, "4\r\nbody\r\n", "0\r\n\r\n"], ["POST body"]),
        ([OFFERED, SHORT + "\r\nbody"], ["GET ", "POST body"]),
        ([SHORT + OFFER, "body", GET], ["POST body", "GET "]),
        (
            [SHORT + OFFER + "body" + OFFERED + SHORT + OFFER + "more"],
            ["POST body", "GET ", "POST more"],
        ),
        ([GET.replace("Host", "Connection: upgrade\r\nUpgrade: websocket\r\nHost")], ["GET "]),
    ],
)
def test_a_request_that_offers_another_protocol_is_served_with_its_body(
    said: list[str], answers: list[str]
) -> None:
    async def scene(client: Client) -> None:
        for part in said:
            await client.say(part)
        await client.wait()
        found = re.findall(rb"<(.*?)>", client.answers)
        assert [each.decode() for each in found] == answers
        assert not client.transport.is_closing()

    play(scene, echo)


def test_a_node_is_no_proxy() -> None:
    async def scene(client: Client) -> None:
        await client.say("CONNECT x:80 HTTP/1.1\r\nHost: x\r\n\r\nabc")
        assert client.answers.startswith(b"HTTP/1.1 400 ")
        assert client.transport.is_closing()

    play(scene, echo)


def test_each_request_under_way_learns_that_its_client_has_left() -> None:
    async def scene(client: Client) -> None:
        await client.say(GET)
        await client.say(GET)
        client.connection.connection_lost(None)
        await client.wait()
        assert client.requests == 0

    async def until_the_client_leaves(scope: Any, receive: Any, send: Any) -> None:
        await receive()
        await receive()

    play(scene, until_the_client_leaves)


def test_a_request_waits_for_its_turn_only_while_its_connection_lasts() -> None:
    async def in_turn(scope: Any, receive: Any, send: Any) -> None:
        with pytest.raises(ClientDisconnect):
            await Turns().wait("here", scope["state"]["place"])
        ended.append(True)

    async def scene(client: Client) -> None:
        client.connection.data_received(GET.encode())
        await asyncio.sleep(0)
        client.connection.connection_lost(None)
        await client.wait()
        assert ended and client.requests == 0

    ended: list[bool] = []
    play(scene, in_turn)


def test_the_end_of_a_body_that_was_answered_early_is_no_part_of_the_next_head() -> None:
    async def asks_again(client: Client) -> None:
        await client.say(POST + "x" * 1_000)
        await client.say("x" * 999_000)
        await client.say(GET)
        assert client.answers.count(b"HTTP/1.1 200 ") == 2

    async def says_no_more(client: Client) -> None:
        await client.say(POST + "x" * 999_000)
        await client.say("x" * 1_000)
        assert client.after(IDLE_S + ONE_MORE_S)
        assert b"HTTP/1.1 408 " not in client.answers

    play(asks_again)
    play(says_no_more)


def test_a_head_that_began_behind_a_body_is_missed() -> None:
    async def scene(client: Client) -> None:
        await client.say(SHORT + "\r\n")
        await client.say("bodyGET / HT")
        assert client.after(IDLE_S + ONE_MORE_S)
        assert b"HTTP/1.1 408 " in client.answers

    play(scene)


def test_an_idle_connection_is_ended_by_our_limit_alone() -> None:
    async def scene(client: Client) -> None:
        assert client.connection.timeout_keep_alive > IDLE_S + BODY_S

    play(scene)


@pytest.mark.parametrize("app", [hello, deaf], ids=["answered", "unanswered"])
@pytest.mark.parametrize("more", ["a: b\r\n", "aaaaaa"], ids=["lines", "one line"])
def test_trailers_without_end_are_refused(app: Any, more: str) -> None:
    async def scene(client: Client) -> None:
        await client.say(CHUNKED + "0\r\n")
        half = more * (HEAD_BYTES_MAX // 2 // len(more))
        for _ in range(2):
            await client.say(half)
        assert not client.transport.is_closing()
        await client.say(half)
        assert client.transport.is_closing()

    play(scene, app)


def test_a_trailer_is_no_header_and_a_long_body_is_no_trailer() -> None:
    heard: list[Any] = []

    async def app(scope: Any, receive: Any, send: Any) -> None:
        while (await receive()).get("more_body"):
            pass
        heard.append(scope["headers"])
        await hello(scope, receive, send)

    async def scene(client: Client) -> None:
        await client.say(CHUNKED)
        for _ in range(3):
            await client.say(f"{HEAD_BYTES_MAX:x}\r\n")
            await client.say("a" * HEAD_BYTES_MAX + "\r\n")
        await client.say("0\r\nAuthorization: Bearer hidden\r\n\r\n")
        await client.say("GET / HTTP/1.1\r\nHost: x \t\r\n\r\n")
        assert heard == [[(b"host", b"x"), (b"transfer-encoding", b"chunked")], [(b"host", b"x")]]

    play(scene, app)


@pytest.mark.parametrize(("count", "status"), [(HEADERS_MAX, b"200"), (HEADERS_MAX + 1, b"431")])
def test_a_request_has_few_headers(count: int, status: bytes) -> None:
    async def scene(client: Client) -> None:
        await client.say("GET / HTTP/1.1\r\n" + "a:\r\n" * count + "\r\n")
        assert client.answers.split()[1] == status

    play(scene)


@pytest.mark.parametrize("app", [hello, deaf], ids=["answered", "unanswered"])
@pytest.mark.parametrize("size", [PART_BYTES_MIN, PART_BYTES_MIN - 1])
def test_chunks_without_end_have_to_be_worth_their_time(app: Any, size: int) -> None:
    async def scene(client: Client) -> None:
        chunk = f"{size:x}\r\n{'a' * size}\r\n"
        await client.say(CHUNKED)
        await client.say(chunk * SMALL_PARTS_MAX)
        assert not client.transport.is_closing()
        await client.say(chunk)
        assert client.transport.is_closing() == (size < PART_BYTES_MIN)
        assert client.answers.count(b"HTTP/1.1 ") <= 1

    play(scene, app)


@pytest.mark.parametrize("address", ["http://x", "/\u00e9", "http://[/"])
def test_an_address_that_is_none_is_refused(address: str) -> None:
    async def scene(client: Client) -> None:
        await client.say(f"GET {address} HTTP/1.1\r\n\r\n")
        assert client.answers.startswith(b"HTTP/1.1 400 ")
        assert client.transport.done[-1] == "closed"

    play(scene)


def test_a_request_that_waits_for_its_turn_to_be_read_has_more_time() -> None:
    async def scene(client: Client) -> None:
        client.connection._place.is_behind = True
        assert not client.after(HEAD_S + ONE_MORE_S)
        assert client.after(HEAD_S + BODY_S + ONE_MORE_S)

    play(scene)


def test_a_connection_that_is_reset_needs_no_collector_to_free_its_requests() -> None:
    async def scene() -> None:
        client = Client(deaf)
        await client.say(PIPELINED_MAX * GET)
        connection = weakref.ref(client.connection)
        client.connection.connection_lost(ConnectionResetError())
        await client.end()
        await client.wait()
        del client
        assert connection() is None

    gc.disable()
    try:
        node_loop.run(scene())
    finally:
        gc.enable()
