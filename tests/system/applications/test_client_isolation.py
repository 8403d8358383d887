"""Callers of the client only receive responses to their own requests, even after a fork."""

import asyncio
import fcntl
import multiprocessing
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import islice
from pathlib import Path

import httpx2
import pytest
from concordat_client import (
    AsyncClient,
    Client,
    InvalidProof,
    Problem,
    ResponseMismatch,
)
from concordat_client.checkpoint_store import _locked
from support.dev_consortium import PURPOSE, DevConsortium, TamperingTransport

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning"),
]

FORK = multiprocessing.get_context("fork")
TIMEOUT_S = 120


@contextmanager
def forked(*targets: Callable[[], object]) -> Iterator[None]:
    """Run each target in a child process during the block, and assert that all succeed."""
    children = [FORK.Process(target=target) for target in targets]
    for child in children:
        child.start()
    try:
        yield
        for child in children:
            child.join(TIMEOUT_S)
        assert [child.exitcode for child in children] == [0] * len(children)
    finally:
        for child in children:
            child.kill()
            child.join()


def recording_ports(ports: list[int]) -> Callable[[], httpx2.Client]:
    """Return an HTTP client factory that records the local port of each response."""

    def record(response: httpx2.Response) -> None:
        ports.append(response.extensions["network_stream"].get_extra_info("client_addr")[1])

    return lambda: httpx2.Client(trust_env=False, timeout=60, event_hooks={"response": [record]})


def test_forked_workers_get_own_rows_on_own_connections(node: DevConsortium) -> None:
    ports: list[int] = []
    with Client(node.url, node.token, http_factory=recording_ports(ports)) as client:

        def fetch(person: str) -> None:
            query = {"where": {"id_number": person}}
            answer = client.exchange(node.grant_id, purpose=PURPOSE, case=person, query=query)
            assert [row["id_number"] for row in answer] == [person]

        def worker() -> None:
            for number in (1, 2, 3, 1):
                fetch(f"SYN-{number:04}")
            assert ports[0] not in ports[1:]
            client.close()

        fetch("SYN-0001")  # leaves an open connection in the pool
        with forked(worker, worker, worker, client.close):
            fetch("SYN-0002")
        fetch("SYN-0003")


def test_forked_child_does_not_close_parent_async_connection(node: DevConsortium) -> None:
    streams = []

    async def record(response: httpx2.Response) -> None:
        streams.append(response.extensions["network_stream"])

    def http_factory() -> httpx2.AsyncClient:
        limits = httpx2.Limits(keepalive_expiry=None)
        hooks = {"response": [record]}
        return httpx2.AsyncClient(trust_env=False, timeout=60, limits=limits, event_hooks=hooks)

    client = AsyncClient(node.url, node.token, http_factory=http_factory)

    async def worker() -> None:
        async with client:
            await client.get_voter_chain()
        assert streams[-1] is not streams[0]

    with asyncio.Runner() as runner:
        runner.run(client.get_voter_chain())
        with forked(lambda: asyncio.run(worker()), lambda: asyncio.run(client.aclose())):
            pass
        runner.run(client.get_voter_chain())
        runner.run(client.aclose())
    assert streams[1] is streams[0]


def test_event_stream_resumes_in_both_processes(node: DevConsortium) -> None:
    ports: list[int] = []
    with Client(node.url, node.token, http_factory=recording_ports(ports)) as client:
        expected = [event.id for event in islice(client.stream_events(), 3)]
        events = client.stream_events()
        next(events)

        def read_on() -> None:
            assert [event.id for event in islice(events, 2)] == expected[1:]

        def worker() -> None:
            read_on()
            assert ports[-1] != ports[-2] and len(ports) == 3

        with forked(worker):
            read_on()


def test_fork_during_call_in_another_thread_does_not_deadlock(
    node: DevConsortium, tmp_path: Path
) -> None:
    parent, in_call, resume = os.getpid(), threading.Event(), threading.Event()

    def pause_in_parent(note: bytes) -> bytes:
        if os.getpid() == parent:
            in_call.set()
            resume.wait()
        return note

    client = Client(
        node.url,
        node.token,
        genesis=node.genesis,
        checkpoint_file=tmp_path / "seen",
        http_factory=lambda: httpx2.Client(
            transport=TamperingTransport("/checkpoint", pause_in_parent)
        ),
    )
    with client, ThreadPoolExecutor(1) as pool:
        call = pool.submit(client.get_checkpoint)
        try:
            assert in_call.wait(TIMEOUT_S)
            with forked(client.get_checkpoint):
                pass
        finally:
            resume.set()
        assert call.result().height > 0


def test_child_does_not_retain_checkpoint_file_lock(tmp_path: Path) -> None:
    done = FORK.Event()
    child = FORK.Process(target=done.wait)
    with _locked(tmp_path):
        child.start()
    folder = os.open(tmp_path, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)
    finally:
        os.close(folder)
        done.set()
        child.join()


@pytest.mark.parametrize("status", [200, 403])
def test_response_to_another_request_is_discarded(status: int) -> None:
    request_ids = ["earlier"]

    def respond_to_previous(request: httpx2.Request) -> httpx2.Response:
        request_ids.append(request.headers["X-Request-Id"])
        return httpx2.Response(status, json={}, headers={"X-Request-Id": request_ids[-2]})

    http = httpx2.Client(transport=httpx2.MockTransport(respond_to_previous))
    with Client("http://node", "cct_any", http_factory=lambda: http, retry_period_s=0.3) as client:
        with pytest.raises(ResponseMismatch):
            client.get_grant("00" * 32)
        with pytest.raises(ResponseMismatch):
            client.exchange("00" * 32, purpose=PURPOSE, case="A-1")


def test_successful_response_without_request_id_is_rejected() -> None:
    http = httpx2.Client(transport=httpx2.MockTransport(lambda _: httpx2.Response(200, json={})))
    with Client("http://node", "cct_any", http_factory=lambda: http) as client:
        with pytest.raises(Problem, match="X-Request-Id"):
            client.get_grant("00" * 32)
        with pytest.raises(Problem, match="X-Request-Id"):
            next(client.stream_events())


def test_valid_proof_of_different_statement_is_rejected(node: DevConsortium) -> None:
    with Client(node.url, node.token, genesis=node.genesis.read_bytes()) as client:
        proof = client.prove_record(node.grant_id)
        assert client.prove_grant(node.grant_id)
        other = next(client.stream_events(kind="grant.approve")).record["record_id"]
    http = httpx2.Client(transport=TamperingTransport("/proof", lambda _: proof))
    genesis = node.genesis.read_bytes()
    with Client(node.url, node.token, genesis=genesis, http_factory=lambda: http) as client:
        with pytest.raises(InvalidProof, match="requested record"):
            client.prove_record(other)
        with pytest.raises(InvalidProof, match="requested grant"):
            client.prove_grant(node.grant_id)


@pytest.mark.parametrize(("sent", "echoed"), [("a-1", True), ("a 1", False), ("a" * 65, False)])
def test_node_echoes_valid_request_ids_even_in_errors(
    node: DevConsortium, sent: str, echoed: bool
) -> None:
    response = httpx2.get(f"{node.url}/v1/grants", headers={"X-Request-Id": sent}, trust_env=False)
    assert (response.status_code, response.headers["X-Request-Id"] == sent) == (401, echoed)
