"""A lookup is verified from the proof in its response, however its caller races with others."""

import asyncio
import json
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx2
import pytest
from concordat_client import (
    AsyncClient,
    Client,
    ExchangeResult,
    InvalidProof,
    LedgerForked,
    NodeBehind,
    synchronous,
    trust,
)
from support.dev_consortium import ADA, DevConsortium

pytestmark = pytest.mark.slow

CALLERS = 16
EXCHANGES, CONSISTENCY = "/v1/exchanges", "/v1/ledger/consistency"


class WatchingTransport(httpx2.HTTPTransport):
    """Records the requests' paths. `intercept` gets the next lookup's page, and may change it."""

    def __init__(self, *, is_old_node: bool = False) -> None:
        super().__init__()
        self._is_old_node = is_old_node
        self.paths: list[str] = []
        self.intercept: Callable[[Any], object] | None = None

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        self.paths.append(request.url.path)
        if self._is_old_node:
            request.headers.pop(synchronous.PROOF_HEADER, None)
        response = super().handle_request(request)
        if request.url.path != EXCHANGES or self.intercept is None:
            return response
        intercept, self.intercept = self.intercept, None
        page = json.loads(response.read())
        intercept(page)
        headers = {"X-Request-Id": response.headers["X-Request-Id"]}
        return httpx2.Response(200, headers=headers, json=page)


def look_up(client: Client) -> ExchangeResult:
    result = client.exchange("registry/residents", case="A-1", query=ADA)
    assert result.receipt and result.receipt["exchange_id"] == result.exchange_id
    return result


def connect(node: DevConsortium, seen: Path | None, transport: WatchingTransport) -> Client:
    """Return a client that has made the requests that only its first lookup needs."""
    client = Client(
        node.url,
        node.token,
        genesis=node.genesis.read_bytes(),
        checkpoint_file=seen,
        http_factory=lambda: httpx2.Client(transport=transport, timeout=60),
    )
    look_up(client)
    transport.paths.clear()
    return client


def change_stored(seen: Path, **members: object) -> None:
    seen.write_text(json.dumps(json.loads(seen.read_text()) | members))


def test_lookup_needs_one_request_and_advances_the_checkpoint(
    node: DevConsortium, tmp_path: Path
) -> None:
    transport, seen = WatchingTransport(), tmp_path / "seen"
    with connect(node, seen, transport) as client:
        for _ in range(3):
            assert look_up(client).leaf_index < json.loads(seen.read_text())["tree_size"]
    assert transport.paths == [EXCHANGES] * 3


def test_response_has_no_proof_unless_asked(node: DevConsortium) -> None:
    transport, pages = WatchingTransport(), list[Any]()
    transport.intercept = pages.append
    http = httpx2.Client(transport=transport)
    with Client(node.url, node.token, http_factory=lambda: http) as client:
        client.exchange("registry/residents", case="A-1", query=ADA)
    assert "proof" not in pages[0]


@pytest.mark.parametrize("is_old_node", [False, True])
@pytest.mark.parametrize("file", ["seen", None])
def test_threads_share_a_client(
    node: DevConsortium, tmp_path: Path, file: str | None, is_old_node: bool
) -> None:
    transport = WatchingTransport(is_old_node=is_old_node)
    with (
        connect(node, tmp_path / file if file else None, transport) as client,
        ThreadPoolExecutor(CALLERS) as pool,
    ):
        list(pool.map(look_up, [client] * 2 * CALLERS))
    assert transport.paths.count(EXCHANGES) == 2 * CALLERS
    assert is_old_node or len(transport.paths) <= 3 * CALLERS


def test_tasks_share_the_voter_chain_and_the_signature_checks(
    node: DevConsortium, monkeypatch: pytest.MonkeyPatch
) -> None:
    paths, checked = [], []

    async def record(request: httpx2.Request) -> None:
        paths.append(request.url.path)

    async def run() -> None:
        http = httpx2.AsyncClient(timeout=60, trust_env=False, event_hooks={"request": [record]})
        genesis = node.genesis.read_bytes()
        async with AsyncClient(
            node.url, node.token, genesis=genesis, http_factory=lambda: http
        ) as client:
            await asyncio.gather(*(client.get_checkpoint() for _ in range(CALLERS)))
            assert paths.count("/v1/ledger/voters") == 1
            await client.exchange("registry/residents", case="A-1", query=ADA)
            paths.clear()
            verify = trust.is_valid_signature
            monkeypatch.setattr(
                trust, "is_valid_signature", lambda *job: checked.append(job) or verify(*job)
            )
            await asyncio.gather(
                *(
                    client.exchange("registry/residents", case="A-1", query=ADA)
                    for _ in range(CALLERS)
                )
            )

    asyncio.run(run())
    assert paths == [EXCHANGES] * CALLERS
    assert 0 < len(checked) == len(set(checked))


def test_overtaken_lookup_needs_no_request_and_keeps_the_newer_checkpoint(
    node: DevConsortium, tmp_path: Path
) -> None:
    transport, seen, newer = WatchingTransport(), tmp_path / "seen", list[ExchangeResult]()
    with connect(node, seen, transport) as client:
        transport.intercept = lambda _: newer.append(look_up(client))
        look_up(client)
    assert transport.paths == [EXCHANGES] * 2
    assert json.loads(seen.read_text())["tree_size"] > newer[0].leaf_index


def test_lookup_overtaken_by_another_process_needs_one_further_request(
    node: DevConsortium, tmp_path: Path
) -> None:
    transport, seen = WatchingTransport(), tmp_path / "seen"
    with connect(node, seen, transport) as one, connect(node, seen, WatchingTransport()) as other:
        transport.intercept = lambda _: look_up(other)
        look_up(one)
    assert transport.paths == [EXCHANGES, CONSISTENCY]


@pytest.mark.parametrize("stored", ["before the request", "smaller", "equal", "larger"])
def test_fork_is_detected_whenever_the_other_branch_was_stored(
    node: DevConsortium, tmp_path: Path, stored: str
) -> None:
    transport, seen = WatchingTransport(), tmp_path / "seen"

    def store_other_branch(page: Any) -> None:
        size = page["proof"]["inclusion"]["tree_size"]
        if stored == "larger":
            look_up(client)
        else:
            change_stored(seen, tree_size=size - (stored == "smaller"))
        change_stored(seen, root="00" * 32)

    with connect(node, seen, transport) as client:
        if stored == "before the request":
            change_stored(seen, root="00" * 32)
        else:
            transport.intercept = store_other_branch
        with pytest.raises(LedgerForked):
            look_up(client)
    assert transport.paths.count(CONSISTENCY) == (stored == "larger")
    assert json.loads(seen.read_text())["root"] == "00" * 32


def test_rollback_is_detected(
    node: DevConsortium, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(synchronous, "LAG_DELAY_S", 0)
    with connect(node, tmp_path / "seen", WatchingTransport()) as client:
        change_stored(tmp_path / "seen", tree_size=10**9)
        with pytest.raises(NodeBehind):
            look_up(client)


@pytest.mark.parametrize("member", ["raw", "inclusion", "checkpoint", "subtrees"])
def test_part_of_another_proof_is_rejected(
    node: DevConsortium, tmp_path: Path, member: str
) -> None:
    transport, pages = WatchingTransport(), list[Any]()

    def take_from_later_lookup(page: Any) -> None:
        transport.intercept = pages.append
        look_up(client)
        page["proof"][member] = pages[0]["proof"][member]

    with connect(node, tmp_path / "seen", transport) as client:
        transport.intercept = take_from_later_lookup
        with pytest.raises(InvalidProof):
            look_up(client)
