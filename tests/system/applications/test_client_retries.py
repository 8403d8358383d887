"""What the client retries, and for how long, on a simulated clock."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, repeat
from pathlib import Path
from typing import Any

import httpx2
import pytest
from concordat_client import Client, ConcordatError, NodeUnreachable, Problem, retries, synchronous
from support.dev_consortium import build_problem_response

from common.error_codes import ERROR_CODES
from contracts.error_classes import Failure
from node.gateway.exchange.errors import ExchangeRefused
from node.web.handlers import problems

Reply = Callable[[], httpx2.Response]

RESULT = {"exchange_id": "00" * 32, "receipt_record": "11" * 32, "rows": []}


@dataclass
class FakeNode:
    """Records the requests of a client, and its pauses, which alone advance the clock."""

    requests: list[httpx2.Request] = field(default_factory=list)
    pauses_s: list[float] = field(default_factory=list)

    def connect(self, replies: Iterator[Reply], **options: Any) -> Client:
        def respond(request: httpx2.Request) -> httpx2.Response:
            self.requests.append(request)
            response = next(replies)()
            response.headers["X-Request-Id"] = request.headers["X-Request-Id"]
            return response

        http = httpx2.Client(transport=httpx2.MockTransport(respond))
        return Client("http://node", "cct_any", http_factory=lambda: http, **options)

    def look_up(self, replies: Iterator[Reply], **options: Any) -> None:
        with self.connect(replies, **options) as client:
            client.exchange("00" * 32, purpose="dpv:ServiceProvision", case="A-1")

    def fail_for(self, seconds: float, reply: Reply) -> Iterator[Reply]:
        while sum(self.pauses_s) < seconds:
            yield reply
        yield succeed


@pytest.fixture
def fake(monkeypatch: pytest.MonkeyPatch) -> FakeNode:
    fake = FakeNode()
    monkeypatch.setattr(synchronous, "sleep", fake.pauses_s.append)
    for module in (synchronous, retries):
        monkeypatch.setattr(module, "monotonic", lambda: sum(fake.pauses_s))
    return fake


def succeed() -> httpx2.Response:
    return httpx2.Response(200, json=RESULT)


def refuse_connection() -> httpx2.Response:
    raise httpx2.ConnectError("connection refused")


def lose_response() -> httpx2.Response:
    raise httpx2.ReadError("the response was lost")


def fail_at_proxy() -> httpx2.Response:
    return httpx2.Response(502, text="Bad Gateway")


def problem(code: str, retry_after: str = "") -> Reply:
    """Reply as a node does when an exchange ends with this code."""

    def reply() -> httpx2.Response:
        response = build_problem_response(problems.refusal_problem(ExchangeRefused(code, "failed")))
        response.headers["Retry-After"] = retry_after
        return response

    return reply


@pytest.mark.parametrize(
    "reply",
    [
        refuse_connection,
        lose_response,
        fail_at_proxy,
        problem("busy", "1"),
        problem("not-ready", "1"),
        problem("provider-unavailable"),
    ],
)
def test_lookup_outlasts_a_restart_without_a_key(fake: FakeNode, reply: Reply) -> None:
    fake.look_up(fake.fail_for(20, reply))
    assert not any("Idempotency-Key" in request.headers for request in fake.requests)


@pytest.mark.parametrize("period_s", [0, 3, retries.RETRY_PERIOD_S])
def test_retries_end_within_the_period(fake: FakeNode, period_s: float) -> None:
    with pytest.raises(NodeUnreachable, match="connection refused"):
        fake.look_up(repeat(refuse_connection), retry_period_s=period_s)
    assert period_s - retries.DELAY_S_MAX <= sum(fake.pauses_s) <= period_s


def test_failure_of_a_proxy_is_reported_as_unreachable_node(fake: FakeNode) -> None:
    with pytest.raises(Problem, match="the node is running") as caught:
        fake.look_up(repeat(fail_at_proxy))
    assert caught.value.code == "unreachable"


def test_delays_grow_and_differ_between_requests(fake: FakeNode) -> None:
    for _ in range(2):
        fake.look_up(chain(repeat(lose_response, 5), [succeed]))
    first, second = fake.pauses_s[:5], fake.pauses_s[5:]
    assert first == sorted(first) and second == sorted(second) and first != second


def test_shed_lookup_is_retried_twice_and_not_before_retry_after(fake: FakeNode) -> None:
    with pytest.raises(Problem, match="source-overloaded"):
        fake.look_up(repeat(problem("source-overloaded", "2")))
    assert len(fake.requests) == 3 and min(fake.pauses_s) > 2


@pytest.mark.parametrize(
    "reply",
    [
        problem("busy", "60"),
        problem("deadline-exceeded"),
        problem("source-timeout"),
        problem("purpose-mismatch"),
        problem("write-unknown"),
        lambda: httpx2.Response(404, text="Not a node"),
    ],
)
def test_other_errors_are_raised_at_once(fake: FakeNode, reply: Reply) -> None:
    with pytest.raises(ConcordatError):
        fake.look_up(repeat(reply))
    assert not fake.pauses_s


@pytest.mark.parametrize(
    ("reply", "may_have_run"),
    [
        (refuse_connection, False),
        (problem("not-ready"), False),
        (problem("source-overloaded"), False),
        (lose_response, True),
        (problem("provider-unavailable"), True),
    ],
)
def test_retry_is_marked_if_the_service_may_have_run(
    fake: FakeNode, reply: Reply, *, may_have_run: bool
) -> None:
    with fake.connect(iter([reply, succeed])) as client:
        client.call("registry/persons", "/queries", method="POST")
    assert ("Concordat-Retry" in fake.requests[1].headers) == may_have_run


def test_call_that_may_have_run_is_not_reported_as_shed(fake: FakeNode) -> None:
    replies = chain([lose_response], repeat(problem("source-overloaded")))
    with fake.connect(replies) as client, pytest.raises(NodeUnreachable):
        client.call("registry/persons", "/notices", method="POST")


def test_error_of_a_service_is_returned_without_a_retry(fake: FakeNode) -> None:
    replies = repeat(lambda: httpx2.Response(503, headers={"Concordat-Receipt": "00"}))
    with fake.connect(replies) as client:
        assert client.call("registry/persons").status_code == 503
    assert not fake.pauses_s


@pytest.mark.parametrize("lasting_s", [3_600.0, 1.0])
def test_stream_with_heartbeats_does_not_count_as_failed(fake: FakeNode, lasting_s: float) -> None:
    def stream(data: bytes) -> Reply:
        def send() -> Iterator[bytes]:
            fake.pauses_s.append(lasting_s)
            yield data

        headers = {"Content-Type": "text/event-stream"}
        return lambda: httpx2.Response(200, headers=headers, content=send())

    replies = chain(repeat(stream(b":\n\n"), 100), [stream(b"id: 7/0\ndata: {}\n\n")])
    with fake.connect(replies) as client:
        if lasting_s > synchronous.STREAM_HEALTHY_S:
            assert next(iter(client.stream_events())).id == "7/0"
        else:
            with pytest.raises(NodeUnreachable):
                next(iter(client.stream_events()))


@pytest.mark.slow
@pytest.mark.parametrize("code", ERROR_CODES)
def test_class_of_an_error_decides_the_retries(fake: FakeNode, code: str) -> None:
    with pytest.raises(Problem) as caught:
        fake.look_up(repeat(problem(code)))
    error = ERROR_CODES[code]
    assert (caught.value.code, caught.value.error_class) == (code, error.error_class)
    if error.is_transient:
        assert isinstance(error, Failure) and "source" not in code
        assert sum(fake.pauses_s) > retries.RETRY_PERIOD_S - retries.DELAY_S_MAX
    elif isinstance(error, Failure) and not error.may_have_run:
        assert len(fake.requests) == 3
    else:
        assert len(fake.requests) == 1


@pytest.mark.parametrize("stated_class", [None, "failure; transient", "failure; not-executed"])
def test_retries_after_replication_lag_do_not_multiply_other_retries(
    fake: FakeNode, project: Path, stated_class: str | None
) -> None:
    genesis = (project / "tests/conformance/vectors" / "proofs" / "genesis.json").read_bytes()

    def reply(kind: str) -> httpx2.Response:
        response = build_problem_response(problems.Problem(kind, "failed", retry_after_ms=10_000))
        if stated_class:
            response.headers[problems.CLASS_HEADER] = stated_class
        return response

    for kind in problems.PROBLEMS:
        fake.pauses_s.clear()
        client = fake.connect(repeat(partial(reply, kind)), genesis=genesis)
        with client, pytest.raises(Problem):
            client.get_checkpoint()
        assert sum(fake.pauses_s) <= retries.RETRY_PERIOD_S, kind


def test_error_without_problem_details_keeps_its_class(fake: FakeNode) -> None:
    response = problem("source-rate-limited")()
    replies = repeat(lambda: httpx2.Response(503, headers=response.headers))
    with fake.connect(replies) as client, pytest.raises(Problem, match="source-rate-limited"):
        client.call("registry/persons", method="HEAD")
    assert len(fake.requests) == 1


@pytest.mark.parametrize("method", ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"])
def test_only_calls_with_unsafe_methods_get_a_key(fake: FakeNode, method: str) -> None:
    with fake.connect(iter([lose_response, succeed])) as client:
        client.call("registry/persons", "/persons/7", method=method)
    [key] = {request.headers.get("Idempotency-Key") for request in fake.requests}
    assert (key is None) == (method in ("GET", "HEAD"))
