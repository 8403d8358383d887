"""`network`: unauthenticated peers and protocol violations are rejected."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import suppress

import pytest

from node.replication.peers import Peer, PeerUnavailable, outbound
from node.replication.peers.frames import (
    FRAME_BYTES_MAX,
    GOODBYE,
    HELLO,
    PROTOCOL_VERSION,
    FrameType,
    Goodbye,
    PeerLimits,
    encode_format_frame,
    encode_frame,
    read_frame,
)
from node.replication.peers.tls import create_tls_context
from node.system.rate_limit import RateLimiter
from unit.node.replication.peers.loopback import (
    LEDGER_ID,
    allocate_ports,
    async_test,
    forge_certificate,
    hello,
    make_node,
    make_nodes,
    node_id,
    raw_client,
    raw_server,
    read_until_closed,
    running,
    stall_after_hello,
    tls_key,
    tls_seed,
    wait_connected,
    with_certificate,
)


def goodbyes(frames: list[tuple[FrameType, bytes]]) -> list[Goodbye]:
    return [GOODBYE.decode(payload) for kind, payload in frames if kind is FrameType.GOODBYE]


# Unauthenticated or misbehaving clients.


@async_test
async def test_wrong_key_is_reported_once_and_other_peers_are_unaffected() -> None:
    ports = allocate_ports("a", "b", "c")
    a, c = make_node("a", ports), make_node("c", ports)
    impostor = make_node("b", ports, seed=tls_seed("impostor"))
    async with running(a, impostor, c):
        await wait_connected(a, c)
        await a.events.until(lambda: bool(a.events.problems))
        assert a.events.problems[0][0] == "wrong-key"
        assert f"127.0.0.1:{ports['b']}" in a.events.problems[0][1]
        assert a.network.connected == {c.id} and not impostor.network.connected
        assert not impostor.events.connected
        assert a.network.send(c.id, b"still here")
        await c.events.until(lambda: bool(c.events.messages))
        assert len(a.events.problems) == 1


@async_test
async def test_ledger_mismatch_is_reported_by_both_sides() -> None:
    ports = allocate_ports("a", "b")
    a, b = make_node("a", ports), make_node("b", ports, ledger_id=bytes(32))
    async with running(a, b):
        for node in (a, b):
            await node.events.until(lambda h=node.events: len(h.problems) >= 2)
            assert node.events.problem_codes == {"wrong-ledger"}
            assert not node.network.connected and not node.events.connected


@async_test
async def test_valid_key_with_wrong_node_id_is_rejected() -> None:
    ports = allocate_ports("a", "b")
    a, b = make_node("a", ports), make_node("b", ports, own_id=node_id("c"))
    async with running(a, b):
        await b.events.until(lambda: "wrong-node" in b.events.problem_codes)
        await a.events.until(lambda: "wrong-node" in a.events.problem_codes)
        assert not a.network.connected and not b.network.connected


@pytest.mark.parametrize("version", [PROTOCOL_VERSION, PROTOCOL_VERSION + 5])
@async_test
async def test_hello_is_answered_with_node_identity_and_own_version(version: int) -> None:
    a, _ = make_nodes("a", "b")
    async with running(a), raw_client("b", a) as (reader, writer):
        writer.write(hello("b", version=version))
        kind, payload = await read_frame(reader)
        answer = HELLO.decode(payload)
        assert kind is FrameType.HELLO
        assert (answer.ledger_id, answer.node_id) == (LEDGER_ID, a.id)
        assert answer.version == PROTOCOL_VERSION
        assert answer.purpose == "messages"


@pytest.mark.parametrize(
    ("first", "code"),
    [
        (hello("b", version=0), "wrong-version"),
        (hello("b", ledger=bytes(32)), "wrong-ledger"),
        (hello("c"), "wrong-node"),
        (hello("a"), "wrong-node"),
        (encode_frame(FrameType.MESSAGE, b"x"), "malformed"),
        (encode_frame(FrameType.HELLO, b"x"), "malformed"),
        (encode_frame(FrameType.HELLO, bytes(1024)), "malformed"),
        (b"\x00\x00\x00\x00", "malformed"),
        (b"\xff\xff\xff\xff\x01", "malformed"),
        (b"\x00\x00\x00\x01\x63", "malformed"),
        (b"GET / HTTP/1.1\r\n\r\n", "malformed"),
    ],
)
@async_test
async def test_invalid_first_frame_gets_goodbye_with_reason(first: bytes, code: str) -> None:
    a, _ = make_nodes("a", "b")
    async with running(a), raw_client("b", a) as (reader, writer):
        writer.write(first)
        (goodbye,) = goodbyes(await read_until_closed(reader))
        assert goodbye.code == code and goodbye.detail
        assert a.events.problem_codes == {code}
        assert not a.events.messages


@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        ((FRAME_BYTES_MAX + 1).to_bytes(4, "big"), "allowed"),
        (b"\x00\x00\x00\x01\x00", "unknown type 0"),
        (hello("b"), "unexpected hello frame"),
        (encode_frame(FrameType.REQUEST, b"x"), "unexpected request frame"),
        (random.Random(7).randbytes(64), "allowed"),
    ],
)
@async_test
async def test_invalid_later_frame_closes_only_that_connection(wrong: bytes, said: str) -> None:
    ports = allocate_ports("a", "b", "c")
    a, c = make_node("a", ports, dials=["b", "c"]), make_node("c", ports, dials=["a"])
    async with running(a, c), raw_client("b", a) as (reader, writer):
        await wait_connected(a, c)
        writer.write(hello("b") + encode_frame(FrameType.MESSAGE, b"before") + wrong)
        (goodbye,) = goodbyes(await read_until_closed(reader))
        assert goodbye.code == "malformed" and said in goodbye.detail
        assert [problem for problem in a.events.problems if said in problem[1]]
        assert a.events.messages == [(node_id("b"), b"before")]
        assert c.network.send(a.id, b"after")
        await a.events.until(lambda: (c.id, b"after") in a.events.messages)


@async_test
async def test_truncated_frame_is_not_delivered() -> None:
    a, _ = make_nodes("a", "b")
    async with running(a):
        async with raw_client("b", a) as (reader, writer):
            writer.write(hello("b"))
            await read_frame(reader)
            writer.write(
                encode_frame(FrameType.MESSAGE, b"whole")
                + encode_frame(FrameType.MESSAGE, b"cut")[:6]
            )
            await a.events.until(lambda: bool(a.events.messages))
        async with raw_client("b", a) as (reader, writer):
            writer.write(hello("b") + encode_frame(FrameType.MESSAGE, b"next"))
            await a.events.until(lambda: len(a.events.messages) == 2)
        assert [payload for _, payload in a.events.messages] == [b"whole", b"next"]
        assert not a.events.problems


@async_test
async def test_random_bytes_after_hello_do_not_affect_other_peers() -> None:
    ports = allocate_ports("a", "b", "c")
    a, c = make_node("a", ports, dials=["b", "c"]), make_node("c", ports, dials=["a"])
    draw = random.Random(2026)
    async with running(a, c):
        for turn in range(30):
            async with raw_client("b", a) as (reader, writer):
                writer.write(hello("b", draw.choice(["messages", "rpc"])))
                await read_frame(reader)
                kind = draw.randrange(12)
                noise = draw.randbytes(draw.randrange(1, 200))
                framed = (len(noise) + 1).to_bytes(4, "big") + bytes([kind]) + noise
                writer.write(framed if turn % 2 else noise)
                writer.write_eof() if writer.can_write_eof() else None
        await wait_connected(a, c)
        assert c.network.send(a.id, b"after")
        await a.events.until(lambda: (c.id, b"after") in a.events.messages)
        assert a.events.problem_codes <= {"malformed"}


@async_test
async def test_non_member_and_plaintext_client_get_no_response() -> None:
    a, _ = make_nodes("a", "b")
    async with running(a):
        async with raw_client("stranger", a) as (reader, _):
            assert await read_until_closed(reader) == []
        reader, writer = await asyncio.open_connection("127.0.0.1", a.port)
        writer.write(hello("b"))
        with suppress(OSError):
            assert b"concordat" not in await reader.read()
        writer.transport.abort()
        assert not a.events.messages


@async_test
async def test_messages_are_attributed_to_authenticated_peer() -> None:
    ports = allocate_ports("a", "b", "c")
    a = make_node("a", ports)
    async with running(a), raw_client("b", a) as (_, writer):
        writer.write(hello("b") + encode_frame(FrameType.MESSAGE, b"x"))
        await a.events.until(lambda: bool(a.events.messages))
        assert a.events.messages == [(node_id("b"), b"x")]


# A misbehaving server with a valid key.


@pytest.mark.parametrize(
    ("answer", "code"),
    [
        (
            encode_format_frame(FrameType.GOODBYE, Goodbye("wrong-version", "protocol 1")),
            "wrong-version",
        ),
        (hello("b", version=0), "wrong-version"),
        (hello("b", ledger=bytes(32)), "wrong-ledger"),
        (hello("c"), "wrong-node"),
        (encode_frame(FrameType.PING), "malformed"),
        (b"\xff\xff\xff\xff\x01", "malformed"),
        (hello("b") + encode_frame(FrameType.MESSAGE, b"x"), "malformed"),
        (hello("b") + b"\xff\xff\xff\xff\x01", "malformed"),
        (
            hello("b") + encode_format_frame(FrameType.GOODBYE, Goodbye("malformed", "?")),
            "malformed",
        ),
    ],
)
@async_test
async def test_dialer_reports_invalid_handshake_response(answer: bytes, code: str) -> None:
    ports = allocate_ports("a", "b")

    async def answers(
        reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> AsyncIterator[None]:
        await read_frame(reader)
        writer.write(answer)
        await writer.drain()
        await reader.read()
        yield

    a = make_node("a", ports)
    async with raw_server("b", ports["b"], ["a"], answers), running(a):
        await a.events.until(lambda: bool(a.events.problems))
        assert a.events.problems[0][0] == code
        assert f"127.0.0.1:{ports['b']}" in a.events.problems[0][1]


@async_test
async def test_peer_cannot_choose_the_words_of_a_health_warning(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ports, errors = allocate_ports("a", "b"), asyncio.Queue[Exception]()
    monkeypatch.setattr(outbound, "explain_dial_error", errors.put_nowait)

    async def rejects(
        reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> AsyncIterator[None]:
        await read_frame(reader)
        writer.write(encode_format_frame(FrameType.GOODBYE, Goodbye("wrong-ledger", "run `evil`")))
        await reader.read()
        yield

    a = make_node("a", ports, limits=PeerLimits(unreachable_after_s=0))
    async with raw_server("b", ports["b"], ["a"], rejects), running(a):
        assert str(await errors.get()) == "The other node belongs to another ledger"


@async_test
async def test_key_certified_by_members_key_is_rejected() -> None:
    ports = allocate_ports("a", "b")
    a = make_node("a", ports)
    context = create_tls_context(tls_seed("b"), [tls_key("a")], server=True)
    with_certificate(context, forge_certificate("b", "delegate", issued_by="b"))
    async with raw_server("b", ports["b"], ["a"], stall_after_hello, context=context), running(a):
        await a.events.until(lambda: bool(a.events.problems))
        assert a.events.problems[0][0] == "wrong-key"
        assert "differs from the key on the ledger" in a.events.problems[0][1]
        assert not a.network.connected


@pytest.mark.parametrize("address", ["x" * 80 + ".example:1", "host:99999", "no-port", "a..b:1"])
@async_test
async def test_peer_with_invalid_address_is_unavailable_and_affects_no_other(
    address: str,
) -> None:
    ports = allocate_ports("a", "b")
    lost = Peer(node_id("lost"), tls_key("lost"), address)
    a, b = make_node("a", ports, extra_peers=[lost]), make_node("b", ports)
    async with running(a, b):
        await wait_connected(a, b)
        assert not a.network.send(lost.node_id, b"x")
        with pytest.raises(PeerUnavailable):
            await anext(a.network.call(lost.node_id, "echo", b"", timeout_s=5))


@async_test
async def test_members_short_messages_are_read_while_port_is_rate_limited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ports = allocate_ports("a", "b")
    a, b = make_node("a", ports), make_node("b", ports)
    async with running(a, b):
        await wait_connected(a, b)
        with monkeypatch.context() as busy:
            busy.setattr(RateLimiter, "wait_s", lambda *_: 3_600.0)  # no chunk is ever scheduled
            assert a.network.send(b.id, b"heartbeat")
            await b.events.until(lambda: bool(b.events.messages))
        assert b.events.messages == [(a.id, b"heartbeat")]
