"""Large results and many concurrent exchanges: resumption, paging and bounded memory."""

import asyncio
import os
import sqlite3
import subprocess
import sys
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import aclosing, closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx2
import pytest
from concordat_client import AsyncClient, InvalidProof
from support.node_pair import PURPOSE, Pair, run
from support.residents import insert_residents

from integration.exchanges.large_results import (
    LONG_WINDOW_MS,
    ONE,
    first_column,
    set_limits,
    wait_for_counters,
)
from ledger.codec import encode
from node.admin.server.app import make_app
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.messages import RESUME, Chunk, Row
from node.replication.peers.rpc import PeerUnavailable, ResponsePart
from node.web.health.runtime_checks import HEALTH_METHOD

pytestmark = pytest.mark.slow

ROWS = 9_500

ANSWER_S = 60.0
"""Time in which even a busy machine can read all rows."""


def test_release_resumes_after_disconnect_under_same_receipt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        network = pair.consumer.node.network
        assert network is not None
        honest = network.call
        calls: list[tuple[str, bytes]] = []

        async def breaking(peer: bytes, method: str, body: bytes, **how: Any) -> Any:
            if method != HEALTH_METHOD:
                calls.append((method, body))
            came = 0
            async with aclosing(honest(peer, method, body, **how)) as chunks:
                async for chunk in chunks:
                    yield chunk
                    came += 1
                    assert came == 1 or how["dedicated"], "only the header shares a connection"
                    if came == 3 and len(calls) <= 3:
                        raise PeerUnavailable("the connection was lost")

        monkeypatch.setattr(network, "call", breaking)
        received = await pair.exchange({"registered": True}, timeout_s=ANSWER_S)
        assert received.chunks >= 5
        inserted = [f"SYN-{number:06d}" for number in range(ROWS)]
        assert first_column(received) == sorted(["SYN-0001", "SYN-0003", *inserted])
        assert [method for method, _ in calls] == ["exchange", "resume", "resume", "resume"]
        assert [RESUME.decode(body).number for _, body in calls[1:]] == [0, 2, 4]
        await wait_for_counters(pair, 1)

    run(
        tmp_path,
        scenario,
        prepare=lambda folder: insert_residents(folder, rows=ROWS),
        window_ms=LONG_WINDOW_MS,
    )


def test_oversized_result_is_refused_and_cannot_be_read_by_offset(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        assert await pair.refused({"registered": True}) == "query-refused"
        assert pair.provider.provider.denied == 1, "the data decided, so the ledger has a denial"
        source = pair.provider.node.config.base / "residents.db"
        # refused reads left no lock on it
        with closing(sqlite3.connect(source)) as database, database:
            database.execute("UPDATE residents SET registered = registered")
        # A row would be lost if an earlier one were deleted between two requests.
        with pytest.raises(ExchangeRefused, match="request an export"):
            await pair.exchange({"registered": True}, offset=10)
        assert first_column(await pair.exchange(ONE)) == ["SYN-0001"]
        await wait_for_counters(pair, 1, voided=1)

    def prepare(folder: Path) -> None:
        insert_residents(folder, rows=25)
        set_limits(folder, result_rows_max=10)

    run(tmp_path, scenario, prepare=prepare, window_ms=LONG_WINDOW_MS)


def test_provider_stopping_mid_release_voids_remainder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        provider = pair.provider.provider
        honest = provider._release

        async def stopping(opened: Any, *, start: int) -> AsyncIterator[ResponsePart]:
            sent = 0
            async for part in honest(opened, start=start):
                yield part
                sent += 1
                if sent == 3:
                    stop = asyncio.ensure_future(provider.stop())
                    await asyncio.sleep(0)
                    stops.append(stop)

        stops: list[Any] = []
        monkeypatch.setattr(provider, "_release", stopping)
        assert await pair.refused({"registered": True}, timeout_s=ANSWER_S) == "out-of-service"
        void = await pair.wait_for_void()
        assert 256 * 1024 < void.delivered_bytes < 1024 * 1024
        assert void.reason == "out-of-service"
        await asyncio.gather(*stops)

    run(
        tmp_path,
        scenario,
        prepare=lambda folder: insert_residents(folder, rows=ROWS),
        window_ms=LONG_WINDOW_MS,
    )


def test_rows_without_values_are_rejected_despite_matching_receipt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def emptied(fields: Sequence[str], rows: Iterable[Row]) -> list[bytes]:
        return [encode(Chunk(tuple(fields), tuple(() for _ in rows)))]

    async def scenario(pair: Pair) -> None:
        monkeypatch.setattr("node.gateway.exchange.provider.query_adapter.encode_chunks", emptied)
        assert await pair.refused(ONE) == "malformed-response"

    run(tmp_path, scenario)


def test_exchange_beyond_concurrency_limit_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    many = 200
    # small results are never retained
    monkeypatch.setattr("node.gateway.exchange.consumer.client.RETAINED_MAX", 1)

    async def scenario(pair: Pair) -> None:
        department = pair.consumer
        expires_at_ms = department.node.clock.now_ms() + LONG_WINDOW_MS
        secret = department.tokens.add(
            name="many", role="app", application="developer-app", expires_at_ms=expires_at_ms
        )
        wanted = {"grant_id": pair.grant_id.hex(), "purpose": PURPOSE, "case": "case"}
        async with httpx2.AsyncClient(
            transport=httpx2.ASGITransport(app=make_app(department)),
            base_url="http://node",
            headers={"Authorization": f"Bearer {secret}"},
            timeout=60,
        ) as client:
            path, body = "/v1/exchanges?timeout_ms=50000", wanted | {"query": {"where": ONE}}
            answers = await asyncio.gather(*(client.post(path, json=body) for _ in range(many + 1)))
        [refused] = [each for each in answers if each.status_code != 200]
        assert refused.status_code == 503 and refused.headers["retry-after"] == "1"
        served = [each.json() for each in answers if each is not refused]
        assert len({each["exchange_id"] for each in served}) == many
        assert all(each["rows"][0][0] == "SYN-0001" for each in served)
        await wait_for_counters(pair, many)

    run(
        tmp_path,
        scenario,
        prepare=lambda folder: set_limits(folder, exchanges_in_flight_max=2 * many),
        window_ms=LONG_WINDOW_MS,
    )


MEMORY_SCRIPT = """
import asyncio, sys
from dataclasses import replace
from pathlib import Path
from integration.exchanges.large_results import LONG_WINDOW_MS, first_column, set_limits
from support.node_pair import run
from support.residents import insert_residents

def resident():
    return int(open("/proc/self/statm").read().split()[1]) * 4096

async def scenario(pair):
    for _ in range(2):
        first_column(await pair.exchange({"id_number": "SYN-0001"}))
    before, most = resident(), [0]
    async def watch():
        while True:
            most[0] = max(most[0], resident())
            await asyncio.sleep(0.02)
    watching = asyncio.ensure_future(watch())
    received = await pair.exchange({"registered": True}, timeout_s=60.0)
    rows = 0
    for number in range(received.chunks):
        rows += len(received.read_chunk(number).rows)
    size = received.result.size_bytes
    received.close()
    watching.cancel()
    print("RESULT", rows, size, most[0] - before)

def prepare(folder):
    insert_residents(folder, rows=ROWS, name_bytes=NAME)
    set_limits(
        folder, result_rows_max=1_000_000, result_bytes_max=1 << 30, source_timeout_ms=60_000
    )

run(Path(sys.argv[1]), scenario, prepare=prepare, window_ms=LONG_WINDOW_MS)
"""


def test_large_result_uses_only_few_chunks_of_memory(tmp_path: Path) -> None:
    rows, name_bytes = (int(os.environ.get("LARGE_MIB", "48")) * 64, 16_384)
    script = MEMORY_SCRIPT.replace("ROWS", str(rows)).replace("NAME", str(name_bytes))
    done = subprocess.run(
        [sys.executable, "-c", script, str(tmp_path)],
        capture_output=True,
        text=True,
        check=False,
        env=dict(os.environ, PYTHONPATH="tests:examples"),
    )
    lines = [line for line in done.stdout.splitlines() if line.startswith("RESULT")]
    assert len(lines) == 1, done.stderr
    _, found, size, grown = lines[0].split()
    assert int(found) == rows + 2, "two of the sample residents are registered too"
    assert int(size) > rows * name_bytes
    assert int(grown) < 36 * 1024 * 1024, f"{grown} bytes more in use"


def test_application_verifies_paged_rows_against_receipt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.web.handlers.exchanges.PAGE_CHUNKS", 3)

    async def scenario(pair: Pair) -> None:
        department = pair.consumer
        expires_at_ms = department.node.clock.now_ms() + LONG_WINDOW_MS
        secret = department.tokens.add(
            name="app", role="app", application="developer-app", expires_at_ms=expires_at_ms
        )
        genesis = tmp_path / "genesis.json"
        genesis.write_bytes(department.node.genesis.to_json())
        transport = httpx2.ASGITransport(app=make_app(department))
        http = httpx2.AsyncClient(transport=transport, timeout=60)
        async with AsyncClient(
            "http://node", secret, genesis=genesis, http_factory=lambda: http
        ) as client:
            result = await client.exchange(
                pair.grant_id.hex(), purpose=PURPOSE, case="all", query={"all": True}
            )
            assert result.receipt and len(result.rows) > 700
            with pytest.raises(InvalidProof, match="the rows do not match"):
                await client.verify_receipt(replace(result, rows=result.rows[::-1]))

    def prepare(folder: Path) -> None:
        insert_residents(folder, rows=700, name_bytes=2_000)

    run(tmp_path, scenario, prepare=prepare, window_ms=LONG_WINDOW_MS)


def test_last_page_of_rows_can_be_read_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.web.handlers.exchanges.PAGE_CHUNKS", 3)

    async def scenario(pair: Pair) -> None:
        department = pair.consumer
        expires_at_ms = department.node.clock.now_ms() + LONG_WINDOW_MS
        secret = department.tokens.add(
            name="app", role="app", application="developer-app", expires_at_ms=expires_at_ms
        )
        wanted = {"grant_id": pair.grant_id.hex(), "purpose": PURPOSE, "case": "A"}
        async with httpx2.AsyncClient(
            transport=httpx2.ASGITransport(app=make_app(department)),
            base_url="http://node",
            headers={"Authorization": f"Bearer {secret}"},
            timeout=60,
        ) as client:
            answer = await client.post("/v1/exchanges", json=wanted | {"query": {"all": True}})
            path = f"/v1/exchanges/{answer.json()['exchange_id']}/rows"
            while (start := answer.json()["next"]) is not None:
                answer = await client.get(path, params={"start": start})
                last = {"start": start}
            assert answer.json()["rows"]
            again = await client.get(path, params=last)
            assert again.json() == answer.json()
            wrong = await client.get(path, params={"start": 700})
            assert "`start` is `next` from the previous page" in wrong.json()["detail"]

    def prepare(folder: Path) -> None:
        insert_residents(folder, rows=700, name_bytes=2_000)

    run(tmp_path, scenario, prepare=prepare, window_ms=LONG_WINDOW_MS)
