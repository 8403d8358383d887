"""Sealed exchanges between two real nodes: the whole course, and what happens when a side stops."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Any

import httpx2
import pytest
from concordat_client import Answer, AsyncClient, ProofRefused
from test_gateway import PURPOSE, Pair, run
from test_large import LONG_MS, fill

from audit.gaps import reconcile
from audit.questions import ALWAYS, QUESTIONS, Database
from audit.tables import make_tables
from contracts.catalog import DatasetOffer, dataset
from contracts.consortium import setting
from contracts.grants import Grant, GrantDecision, grant
from contracts.machine import candidate
from ledger import store_keys
from ledger.records import parse_leaf
from ledger.types import LeafIndex
from node.exchange.consumer import ExchangeRefused
from node.http.app import make_app
from node.operator.dev import _put
from node.peers.rpc import RpcError, RpcServer

pytestmark = pytest.mark.slow

ONE = {"id_number": "SYN-0001"}
SHORT_MS = 4_000


async def seal(pair: Pair) -> None:
    """The registry's dataset is sensitive from now on."""
    service = pair.provider
    offered = dataset(service.node.view(), service.node.department, "residents")
    assert offered is not None
    place = service.node.store.get(store_keys.document_key(offered.document))
    assert place is not None
    index = LeafIndex(store_keys.read_number(place))
    document = service.node.store.get(store_keys.attached_key(index))
    offer = DatasetOffer("residents", "sensitive", "conditional", True)
    await _put(service, "dataset.change", offer, "sealed", document=document)
    async for _ in pair.consumer.node.events.heights(-1, certified=True):
        known = dataset(pair.consumer.node.view(), service.node.department, "residents")
        if known is not None and known.sealed:
            return


async def until(pair: Pair, holds: Callable[[Grant], bool]) -> Grant:
    """The grant at the provider's node, once something holds of it."""
    async for _ in pair.provider.node.events.heights(-1, certified=True):
        known = grant(pair.provider.node.view(), pair.grant_id)
        assert known is not None
        if holds(known):
            return known
    raise AssertionError("the node stopped")


def ended(pair: Pair) -> list[str]:
    """How each exchange under the grant ended, as an auditor is told."""
    asked = QUESTIONS["exchanges"]
    parameters = {"grant": pair.grant_id.hex(), "from_ms": ALWAYS[0], "to_ms": ALWAYS[1]}
    node = pair.provider.node
    with Database(make_tables(node.store, node.genesis)) as database:
        answer = database.ask(asked.sql, parameters)
    place = answer.columns.index("ended")
    return [row[place] for row in answer.rows]


def gaps(pair: Pair, *, grace_ms: int = 0) -> list[str]:
    """What an auditor finds on the provider's ledger."""
    found = reconcile(pair.provider.node.store, grace_ms=grace_ms)
    return [gap.code for gap in found.gaps]


def play(folder: Path, scene: Callable[[Pair], Awaitable[None]], **options: Any) -> None:
    async def sealed(pair: Pair) -> None:
        await seal(pair)
        await scene(pair)

    run(folder, sealed, **options)


def test_sealed_content_is_acknowledged_before_its_key_is_handed_over(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        received = await pair.exchange(ONE)
        with closing(received):
            assert received.answer().rows == (("SYN-0001", "Ada Example", True),)
        known = await until(pair, lambda known: known.opened == 1)
        assert (known.exchanges, known.sealed, known.acknowledged, known.voided) == (1, 1, 1, 0)
        assert (gaps(pair), ended(pair)) == ([], ["complete"])
        leaves = (leaf for _, leaf in pair.provider.node.store.scan(store_keys.LEAF, b"m"))
        [header] = (parse_leaf(leaf).header for leaf in leaves if b"exchange.keys" in leaf)
        window_ms = setting(pair.provider.node.view(), "release-window-ms")
        assert header.valid_until_ms - header.created_ms == window_ms

    play(tmp_path, scene)


def test_an_app_compares_many_pages_of_rows_with_the_receipt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Chunks in the clear, and sealed ones."""
    monkeypatch.setattr("node.http.exchanges.PAGE_CHUNKS", 3)

    async def read(client: AsyncClient, answer: Answer) -> int:
        return len([row async for row in client.rows(answer)])

    async def scene(pair: Pair) -> None:
        service = pair.consumer
        expires_at_ms = service.node.clock.now_ms() + LONG_MS
        secret = service.tokens.add(name="app", role="app", expires_at_ms=expires_at_ms)
        genesis = tmp_path / "genesis.json"
        genesis.write_bytes(service.node.genesis.to_json())
        transport = httpx2.ASGITransport(app=make_app(service))
        http = httpx2.AsyncClient(transport=transport, timeout=60)
        async with AsyncClient(
            "http://node", secret, genesis=genesis, http_factory=lambda: http
        ) as client:
            for sealed, changed in product((False, True), (False, True)):
                if (sealed, changed) == (True, False):
                    await seal(pair)
                answer = await client.exchange(
                    pair.grant_id.hex(), purpose=PURPOSE, case="all", query={"all": True}
                )
                assert answer.next and answer.receipt
                assert (answer.receipt["key_commitment"] is not None) == sealed
                if changed:
                    with pytest.raises(ProofRefused, match="the rows are not those"):
                        await read(client, replace(answer, rows=answer.rows[::-1]))
                else:
                    assert await read(client, answer) > 700

    def prepare(folder: Path) -> None:
        fill(folder, rows=700, name_bytes=2_000)

    run(tmp_path, scene, prepare=prepare, window_ms=LONG_MS)


def test_the_last_page_of_rows_can_be_read_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.http.exchanges.PAGE_CHUNKS", 3)

    async def scene(pair: Pair) -> None:
        service = pair.consumer
        expires_at_ms = service.node.clock.now_ms() + LONG_MS
        secret = service.tokens.add(name="app", role="app", expires_at_ms=expires_at_ms)
        wanted = {"grant_id": pair.grant_id.hex(), "purpose": PURPOSE, "case": "A"}
        async with httpx2.AsyncClient(
            transport=httpx2.ASGITransport(app=make_app(service)),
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
            assert "`start` is `next` of the page before" in wrong.json()["detail"]

    def prepare(folder: Path) -> None:
        fill(folder, rows=700, name_bytes=2_000)

    run(tmp_path, scene, prepare=prepare, window_ms=LONG_MS)


def test_a_provider_that_keeps_the_key_is_seen_by_the_auditor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        async def silent(opened: Any, placed: Any) -> bytes:
            assert "key-missing" in gaps(pair, grace_ms=-1)
            assert ended(pair) == ["no key"]
            raise RpcError("busy", "another time")

        monkeypatch.setattr(pair.provider.provider, "_hand_over_key", silent)
        assert await pair.refused(ONE) == "busy"
        known = await until(pair, lambda known: known.voided == 1)
        assert (known.acknowledged, known.opened) == (1, 0)
        assert (await pair.until_void()).delivered_bytes == 0
        assert (gaps(pair), ended(pair)) == (["key-withheld"], ["voided, key withheld"])

    play(tmp_path, scene, window_ms=SHORT_MS)


def test_a_consumer_that_does_not_acknowledge_gets_no_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        async def silent(*_: Any, **__: Any) -> Any:
            raise ExchangeRefused("not-acknowledged", "it goes away")

        monkeypatch.setattr(pair.consumer.consumer, "_acknowledge", silent)
        assert await pair.refused(ONE) == "not-acknowledged"
        known = await until(pair, lambda known: known.voided == 1)
        assert (known.acknowledged, known.opened) == (0, 0)
        assert (await pair.until_void()).delivered_bytes == 0
        assert (gaps(pair), ended(pair)) == ([], ["voided"])

    play(tmp_path, scene, window_ms=SHORT_MS)


def test_a_line_that_breaks_while_a_key_is_recorded_costs_no_second_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The key gets to the ledger only after its consumer's node has gone."""

    async def scene(pair: Pair) -> None:
        keys, gone = pair.provider.provider._keys, asyncio.Event()
        answer, send = RpcServer._answer, keys._send

        async def answering(self: RpcServer, number: int, parts: Any) -> None:
            try:
                await answer(self, number, parts)
            finally:
                gone.set()

        async def sending(items: Any) -> None:
            gone.clear()
            network = pair.consumer.node.network
            assert network is not None
            line = await network.reach(pair.provider.node.identity.node_id, timeout_s=10)
            line._writer.transport.abort()
            await gone.wait()
            monkeypatch.setattr(keys, "_send", send)
            await send(items)

        monkeypatch.setattr(RpcServer, "_answer", answering)
        monkeypatch.setattr(keys, "_send", sending)
        (await pair.exchange(ONE)).close()
        known = await until(pair, lambda known: known.opened == 1)
        assert (known.exchanges, known.voided) == (1, 0)
        assert (gaps(pair), ended(pair)) == ([], ["complete"])

    play(tmp_path, scene)


def test_a_provider_that_is_silent_about_a_key_is_asked_once(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        asked = []

        async def silent(_: bytes, body: bytes) -> AsyncIterator[bytes]:
            asked.append(body)
            await asyncio.Event().wait()
            yield b""

        network = pair.provider.node.network
        assert network is not None
        network._handlers = {**network._handlers, "key": silent}
        line = await pair.consumer.node.network.reach(  # type: ignore[union-attr]
            pair.provider.node.identity.node_id, timeout_s=10
        )
        await line.close()  # the next one has the new handlers
        assert await pair.refused(ONE, timeout_s=3.0) == "key-missing"
        assert len(asked) == 1

    play(tmp_path, scene)


def test_a_window_that_ends_while_a_key_is_recorded_voids_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        node, provider = pair.provider.node, pair.provider.provider
        submit = node.submit

        async def submitting(raw: bytes, **options: Any) -> Any:
            record = candidate(raw).record
            assert record is not None
            if record.header.kind == "exchange.keys":
                for exchange in list(provider._exchanges.values()):
                    provider._close(exchange)  # as at the window's end
            return await submit(raw, **options)

        monkeypatch.setattr(node, "submit", submitting)
        (await pair.exchange(ONE)).close()
        await provider.stop()
        known = await until(pair, lambda known: known.opened == 1)
        assert (known.exchanges, known.voided) == (1, 0)
        assert (gaps(pair), ended(pair)) == ([], ["complete"])

    play(tmp_path, scene)


def test_a_key_that_is_not_the_one_committed_to_is_refused_and_stays_as_evidence(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from node.exchange import provider as module

    honest = module.wrap
    monkeypatch.setattr(module, "wrap", lambda key, to, **names: honest(bytes(32), to, **names))

    async def scene(pair: Pair) -> None:
        assert await pair.refused(ONE) == "key-mismatch"
        known = await until(pair, lambda known: known.opened == 1)
        assert known.acknowledged == 1

    play(tmp_path, scene)


def test_what_is_revoked_between_acknowledgement_and_key_is_never_opened(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        provider = pair.provider.provider
        honest = provider._hand_over_key

        async def late(opened: Any, placed: Any) -> bytes:
            body = GrantDecision(pair.grant_id, "it is over")
            await _put(pair.provider, "grant.revoke", body, "revoked")
            return await honest(opened, placed)

        monkeypatch.setattr(provider, "_hand_over_key", late)
        assert await pair.refused(ONE) == "grant-revoked"
        known = await until(pair, lambda known: known.voided == 1)
        assert (known.acknowledged, known.opened) == (1, 0)
        void = await pair.until_void()
        assert (void.delivered_bytes, void.reason) == (0, "grant-revoked")

    play(tmp_path, scene)
