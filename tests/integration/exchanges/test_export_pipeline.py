"""Exports between two nodes: receipts, long transfers, cancellation, and failures on both sides."""

import asyncio
import csv
import errno
import io
import shutil
import sqlite3
import tempfile
import threading
from collections.abc import Callable
from contextlib import aclosing, closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from support.node_pair import PURPOSE, Pair, run
from support.residents import insert_residents
from support.transfers import SkippingClock, after_each_chunk, wait_for_voids, wait_until_clean

from contracts.exchanges import response_commitment
from contracts.grants import GrantDecision, get_grant
from contracts.limits import Limits, round_up_count
from integration.exchanges.large_results import set_limits, wait_for_counters
from ledger.tree import leaf_hashes
from node.admin.dev import _submit
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.consumer.data_response import DataResponse
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.messages import FILE_CHUNK_BYTES, RESUME
from node.gateway.sources.base import SourceDataError, SourceNotReached, SourceUnavailable
from node.replication.peers.rpc import PeerUnavailable

pytestmark = pytest.mark.slow

ROWS = 2_000
CHUNKS = 4
ONE = {"id_number": "SYN-0001"}
WRITE_EXPORT = "node.gateway.exchange.provider.export_adapter.write_export"


def fill_table(folder: Path) -> None:
    """Add rows for `CHUNKS` chunks of CSV, which is far more than a query may return."""
    insert_residents(folder, rows=ROWS, name_bytes=1_900)
    set_limits(folder, result_rows_max=10, result_bytes_max=10_000)


async def export(pair: Pair, file_format: str = "csv", **options: Any) -> DataResponse:
    query = {"all": True, "format": file_format}
    request = DataRequest(pair.grant_id, PURPOSE, "case", query, None, "tester")
    return await pair.consumer.consumer.export(request, **options)


def read_file(response: DataResponse) -> bytes:
    with closing(response):
        return b"".join(response.result.chunk(number) for number in range(response.chunks))


async def refusal_of(pair: Pair) -> ExchangeRefused:
    """Run an export that fails, and wait until neither node has anything left of it."""
    with pytest.raises(ExchangeRefused) as refused:
        await export(pair)
    await wait_until_clean(pair)
    return refused.value


class EndlessSource:
    """Stands in for `write_export`: writes some data, and then waits to be cancelled."""

    def __init__(self) -> None:
        self.started, self.stopped = threading.Event(), threading.Event()

    def __call__(self, _source: Any, *, write: Any, cancelled: threading.Event, **_: Any) -> int:
        write(bytes(3 * FILE_CHUNK_BYTES))
        self.started.set()
        if cancelled.wait(50):
            self.stopped.set()
        raise SourceUnavailable("cancelled")


def test_export_is_one_file_under_one_receipt_and_survives_broken_connection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        network = pair.consumer.node.network
        assert network is not None
        call, resumed_at = network.call, []

        async def breaking(peer: bytes, method: str, body: bytes, **how: Any) -> Any:
            if method == "resume":
                resumed_at.append(RESUME.decode(body).number)
            async with aclosing(call(peer, method, body, **how)) as chunks:
                async for chunk in chunks:
                    yield chunk
                    if resumed_at == [0] and len(chunk) == FILE_CHUNK_BYTES:
                        is_lost.set()
                        raise PeerUnavailable("the connection was lost")

        async def hold_back(_sent: int) -> None:
            await is_lost.wait()

        is_lost, progress = asyncio.Event(), []
        monkeypatch.setattr(network, "call", breaking)
        with after_each_chunk(pair, hold_back):
            response = await export(pair, progress=lambda *sizes: progress.append(sizes))
        content = read_file(response)
        assert resumed_at == [0, 1]
        header, *rows = csv.reader(io.StringIO(content.decode("utf-8-sig")))
        assert header[0] == "id_number" and len({row[0] for row in rows}) == len(rows) == ROWS + 3
        assert (progress[0], progress[-1]) == ((0, len(content)), (len(content), len(content)))
        starts = range(0, len(content), FILE_CHUNK_BYTES)
        hashes = leaf_hashes([content[start : start + FILE_CHUNK_BYTES] for start in starts])
        [receipt] = pair.receipts()
        assert len(hashes) == CHUNKS and receipt.rows == round_up_count(len(rows))
        assert receipt.response == response_commitment(
            pair.consumer.node.ledger_id,
            blinding=response.receipt.response_blinding,
            media_type="text/csv",
            hashes=hashes,
        )
        response = await export(pair, "parquet")
        assert response.content.media_type == "application/vnd.apache.parquet"
        assert read_file(response).startswith(b"PAR1")
        await wait_for_counters(pair, 2)
        await wait_until_clean(pair)

    run(tmp_path, scenario, prepare=fill_table)


def test_export_gets_new_release_window_only_through_read_barrier(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        node, clock = pair.provider.node, SkippingClock(pair, monkeypatch)
        read_barrier, events = node.read_barrier, []

        async def failing_twice(*, timeout_s: float) -> int | None:
            height = await read_barrier(timeout_s=30) if events.count("failed") == 2 else None
            events.append("failed" if height is None else "confirmed")
            return height

        async def expire(sent: int) -> None:
            events.append(str(sent))
            await clock.expire_window()

        (await pair.exchange(ONE)).close()  # creates the tag key
        monkeypatch.setattr(node, "read_barrier", failing_twice)
        with after_each_chunk(pair, expire):
            (await export(pair)).close()
        assert " ".join(events) == "1 failed failed confirmed 2 confirmed 3 confirmed 4"
        await wait_for_counters(pair, 2)

        async def isolated(*, timeout_s: float) -> None:
            return None

        async def isolate(sent: int) -> None:
            monkeypatch.setattr("node.gateway.exchange.provider.exchange_table.RESUMABLE_S", 0.3)
            if sent == 2:
                monkeypatch.setattr(node, "read_barrier", isolated)
                await clock.expire_window()

        with after_each_chunk(pair, isolate):
            assert (await refusal_of(pair)).code == "release-window-expired"
        assert (await pair.wait_for_void()).delivered_bytes == 5_000_000, "two chunks, rounded up"

    run(tmp_path, scenario, prepare=fill_table)


@pytest.mark.parametrize("expires", [False, True])
def test_revocation_stops_export_between_chunks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, expires: bool
) -> None:
    async def scenario(pair: Pair) -> None:
        clock = SkippingClock(pair, monkeypatch)

        async def revoke(_sent: int) -> None:
            await _submit(pair.provider, "grant.revoke", GrantDecision(pair.grant_id, "over"), None)
            if expires:
                await clock.expire_window()

        with after_each_chunk(pair, revoke):
            assert (await refusal_of(pair)).code == "grant-revoked"
        void = await pair.wait_for_void()
        assert (void.reason, void.delivered_bytes) == ("grant-revoked", 2_000_000)

    run(tmp_path, scenario, prepare=fill_table)


@pytest.mark.parametrize("code", ["grant-revoked", "out-of-service"])
def test_long_read_blocks_no_lookup_and_is_cancelled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: str
) -> None:
    async def scenario(pair: Pair) -> None:
        monkeypatch.setattr(WRITE_EXPORT, abandoned := EndlessSource())
        given_up = asyncio.create_task(export(pair))
        assert await asyncio.to_thread(abandoned.started.wait, 50)
        given_up.cancel()
        assert await asyncio.to_thread(abandoned.stopped.wait, 50)
        assert await wait_for_voids(pair, 1) == ["cancelled"]

        monkeypatch.setattr(WRITE_EXPORT, source := EndlessSource())
        refusal = asyncio.create_task(refusal_of(pair))
        assert await asyncio.to_thread(source.started.wait, 50)
        (await pair.exchange(ONE)).close()
        if code == "grant-revoked":
            await _submit(pair.provider, "grant.revoke", GrantDecision(pair.grant_id, "over"), None)
        else:
            await pair.provider.provider.stop()
        assert (await refusal).code == code and source.stopped.is_set()
        if code == "grant-revoked":
            assert len(pair.receipts()) == 2, "the ledger accepts none after a revocation"
        else:
            assert await wait_for_voids(pair, 2) == ["cancelled", "out-of-service"]
            assert not pair.items("exchange.denials"), "reports would count each failure twice"

    run(tmp_path, scenario)


def test_failure_after_reaching_the_source_has_voided_receipt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_with(error: Exception, data: bytes) -> Callable[..., int]:
        def write_export(_source: Any, *, write: Any, **_: Any) -> int:
            if data:
                write(data)
            raise error

        return write_export

    async def scenario(pair: Pair) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(WRITE_EXPORT, fail_with(SourceNotReached("down"), b""))
            assert (await refusal_of(pair)).code == "source-unavailable"
            assert not pair.receipts()
            midway = bytes(3 * FILE_CHUNK_BYTES)
            patch.setattr(WRITE_EXPORT, fail_with(SourceUnavailable("died"), midway))
            assert (await refusal_of(pair)).code == "source-interrupted"
            patch.setattr(WRITE_EXPORT, fail_with(SourceDataError("in row 7"), b""))
            assert "row 7" not in (await refusal_of(pair)).detail
        for limits, code in [
            (Limits(rows_max=ROWS + 2), "rows-exhausted"),
            (Limits(size_bytes_max=3 * FILE_CHUNK_BYTES), "bytes-exhausted"),
        ]:
            grant = get_grant(pair.provider.node.view(), pair.grant_id)
            assert grant is not None
            terms = msgspec.structs.replace(grant.request, limits=limits)
            limited = msgspec.structs.replace(grant, request=terms)
            with monkeypatch.context() as patch:
                patch.setattr(
                    "node.gateway.exchange.provider.authorizer.get_grant", lambda *_, it=limited: it
                )
                patch.setattr(
                    "node.gateway.exchange.provider.authorizer.find_request_refusal",
                    lambda *_, **__: None,
                )
                assert (await refusal_of(pair)).code == code
        with closing(sqlite3.connect(tmp_path / "registry" / "residents.db")) as db, db:
            db.execute("UPDATE residents SET registered = 'maybe' WHERE id_number = 'SYN-001999'")
        assert (await refusal_of(pair)).code == "source-invalid-data"
        assert len(await wait_for_voids(pair, 5)) == len(pair.receipts()) == 5
        assert {void.delivered_bytes for void in pair.voids()} == {0}

    run(tmp_path, scenario, prepare=fill_table)


def test_full_spool_on_either_side_leaves_nothing_behind(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_space(*_: Any) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    async def wait_for_consumer(sent: int) -> None:
        if sent == CHUNKS - 1:
            await asyncio.Event().wait()

    async def scenario(pair: Pair) -> None:
        spools = (
            pair.provider.provider._builder._export_spool,
            pair.consumer.consumer._export_spool,
        )
        with after_each_chunk(pair, wait_for_consumer):
            for spool in spools:
                with monkeypatch.context() as patch:
                    patch.setattr(spool._owner_quota, "total", FILE_CHUNK_BYTES)
                    assert "export_spool_bytes_max" in (await refusal_of(pair)).detail
                with monkeypatch.context() as patch:
                    patch.setattr(spool, "_directory", tmp_path / "missing")
                    assert (await refusal_of(pair)).code == "disk-unavailable"
        with monkeypatch.context() as patch:
            patch.setattr(tempfile.SpooledTemporaryFile, "flush", no_space)
            assert (await refusal_of(pair)).code == "disk-unavailable"
        nearly_full = SimpleNamespace(total=2**40, free=2**29)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: nearly_full)
        assert (await refusal_of(pair)).code == "disk-unavailable"
        (await pair.exchange(ONE)).close()
        reasons = await wait_for_voids(pair, 6)
        assert sorted(reasons) == ["busy", *["cancelled"] * 2, *["disk-unavailable"] * 3]

    run(tmp_path, scenario, prepare=fill_table)


def test_file_that_is_not_what_was_requested_is_rejected_despite_matching_receipt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(
                "node.gateway.exchange.provider.export_adapter.FILE_MEDIA_TYPES",
                {"csv": "text/html"},
            )
            assert "media type" in (await refusal_of(pair)).detail
        monkeypatch.setattr("node.gateway.exchange.spool.FILE_CHUNK_BYTES", 16)
        assert "wrong size" in (await refusal_of(pair)).detail
        query = {"all": True, "format": "csv"}
        request = DataRequest(pair.grant_id, PURPOSE, "case", query, None, "tester")
        with pytest.raises(ExchangeRefused, match="/v1/exports"):
            await pair.consumer.consumer.exchange(request, timeout_s=10)

    run(tmp_path, scenario)
