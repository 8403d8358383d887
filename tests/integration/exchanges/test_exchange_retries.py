"""Exchanges with an Idempotency-Key between two real nodes: one response and one receipt."""

import asyncio
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx2
import pytest
from support.node_pair import PURPOSE, Pair, run
from support.residents import insert_residents

from contracts.exchanges import Void, verify_opening
from contracts.grants import GrantDecision, get_grant
from integration.exchanges.large_results import first_column
from ledger import store_keys
from node.credentials.record_signer import UnsignedRecord
from node.exchange.consumer import idempotency_store
from node.exchange.consumer.client import DataRequest, DataResponse
from node.exchange.consumer.idempotency import IdempotencyConflict, IdempotentExchanges
from node.exchange.consumer.idempotency_store import RETAINED_MS, IdempotencyStore
from node.exchange.errors import ExchangeRefused
from node.peers import rpc
from node.replica.ports import Accepted
from node.server.app import make_app

pytestmark = pytest.mark.slow

ONE = {"where": {"id_number": "SYN-0001"}}
ROW = ("SYN-0001", "Ada Example", True)


async def ask(
    pair: Pair, key: str = "k", query: dict[str, Any] = ONE, *, timeout_s: float = 10.0
) -> DataResponse:
    wanted = DataRequest(pair.grant_id, PURPOSE, "case", query, None, "tester")
    return await pair.consumer.idempotent_exchanges.exchange(wanted, key, timeout_s=timeout_s)


async def idempotent_exchange(pair: Pair, key: str = "k", **more: Any) -> bytes:
    """Run an exchange about one person under an idempotency key, and identify the exchange."""
    with closing(await ask(pair, key, **more)) as received:
        assert received.read_chunk().rows == (ROW,)
        return received.exchange_id


async def wait_for_acknowledgements(pair: Pair, count: int) -> None:
    """Wait until the ledger has this many receipts, each acknowledged once and none voided."""
    async for _ in pair.consumer.node.events.heights(-1, certified=True):
        known = get_grant(pair.consumer.node.view(), pair.grant_id)
        assert known is not None
        if known.acknowledged >= count:
            assert (known.exchanges, known.acknowledged, known.voided) == (count, count, 0)
            return


async def simulate_restart(pair: Pair, *, after_ms: int = 0) -> None:
    """Simulate a later restart of the consumer's node by dropping its in-memory state."""
    department = pair.consumer
    await department.idempotent_exchanges.close()
    path = department.idempotent_exchanges._store._store.path
    node = department.node
    kept = IdempotencyStore(
        path, node.identity, department.vault, node.alarms, lambda: node.clock.now_ms() + after_ms
    )
    department.idempotent_exchanges = IdempotentExchanges(node, department.consumer, kept)


def test_retry_returns_same_response_and_receipt(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        first = await idempotent_exchange(pair)
        assert await idempotent_exchange(pair) == first
        await simulate_restart(pair)
        assert await idempotent_exchange(pair) == first
        assert await idempotent_exchange(pair, "another key") != first
        with pytest.raises(IdempotencyConflict):
            await ask(pair, query={"where": {"id_number": "SYN-0002"}})
        await wait_for_acknowledgements(pair, 2)

    run(tmp_path, scenario)


def test_retry_after_voided_receipt_starts_new_exchange(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        with closing(await ask(pair)) as first:
            void = Void(first.exchange_id, first.receipt_record, 0, "provider-restarted")
        await pair.provider.provider._voids._submit(pair.grant_id, void)
        await pair.consumer.node.read_barrier(timeout_s=10)
        assert await idempotent_exchange(pair) != first.exchange_id

    run(tmp_path, scenario)


def test_application_finds_exchange_by_case_and_opens_actor_commitments(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        department = pair.consumer
        expires_at_ms = department.node.clock.now_ms() + RETAINED_MS
        secret = department.tokens.add(name="desk", role="steward", expires_at_ms=expires_at_ms)
        wanted = {"grant_id": pair.grant_id.hex()[:16], "purpose": PURPOSE, "query": ONE}
        async with httpx2.AsyncClient(
            transport=httpx2.ASGITransport(app=make_app(department)),
            base_url="http://node/v1",
            headers={"Authorization": f"Bearer {secret}"},
            timeout=60,
        ) as client:

            async def post(path: str, key: str, **more: str) -> httpx2.Response:
                headers = {"Idempotency-Key": key}
                return await client.post(path, json=wanted | more, headers=headers)

            first = await post("exchanges", "k 1", case="A-17", actor="clerk-7")
            again = await post("exchanges?timeout_ms=9000", "k 1", case="A-17", actor="clerk-7")
            assert first.status_code == 200 and first.json() == again.json(), first.text
            for path in ("exchanges", "exchanges?timeout_ms=9000"):
                other = await post(path, "k 1", case="A-17", actor="clerk-8")
                assert other.status_code == 409 and other.json()["type"].endswith(
                    "idempotency-key-reused"
                )
                for wrong in ("", "k" * 65, "\u00fc".encode()):
                    answer = await post(path, wrong, case="A-17")  # type: ignore[arg-type]
                    assert answer.status_code == 422 and "Idempotency-Key" in answer.text
            await post("exchanges", "k 2", case="A-18")

            async def found_by(case: str) -> Any:
                asked = {"case": case, "reason": "a complaint"}
                return (await client.get("exchanges", params=asked)).json()["items"]

            [found], [other] = await found_by("A-17"), await found_by("A-18")
            assert await found_by("A-1") == []
            asked = {"case": "A-17", "reason": "e\u0301"}
            refused = await client.get("exchanges", params=asked)
            assert refused.status_code == 422 and "Normalization Form C" in refused.text
            asked["reason"] = "a complaint about (a-17)"  # all members could read this
            assert (await client.get("exchanges", params=asked)).status_code == 200
            leaves = department.node.store.scan(store_keys.LEAF, b"m")
            assert not [leaf for _, leaf in leaves if b"a-17" in leaf.lower()]
        assert found["exchange_id"] == first.json()["exchange_id"]
        assert (found["actor"], other["actor"]) == ("clerk-7", "desk")
        receipts = {each.exchange_id.hex(): each for each in pair.receipts()}
        for shown in (found, other):
            for role in ("case", "actor"):
                assert verify_opening(
                    getattr(receipts[shown["exchange_id"]], role),
                    department.node.ledger_id,
                    role=role,  # type: ignore[arg-type]
                    blinding=bytes.fromhex(shown["blindings"][role]),
                    content=shown[role].encode(),
                )

    run(tmp_path, scenario)


def test_retries_join_exchange_in_progress(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        tries = [asyncio.ensure_future(idempotent_exchange(pair)) for _ in range(5)]
        await asyncio.sleep(0)
        with pytest.raises(IdempotencyConflict):
            await ask(pair, query={"where": {"id_number": "SYN-0002"}})
        assert len(set(await asyncio.gather(*tries))) == 1
        await wait_for_acknowledgements(pair, 1)

    run(tmp_path, scenario)


def test_retry_after_revocation_returns_no_data(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await idempotent_exchange(pair)
        body = GrantDecision(pair.grant_id, "over")
        record = pair.provider.signer.build(UnsignedRecord("grant.revoke", body, "a person"))
        await pair.provider.node.submit(record.to_bytes(), wait="committed", timeout_s=10)
        with pytest.raises(ExchangeRefused, match="grant-revoked"):
            await ask(pair)

    run(tmp_path, scenario)


def test_retry_during_suspension_does_not_break_later_retries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        async def decide(kind: str) -> None:
            record = pair.provider.signer.build(
                UnsignedRecord(kind, GrantDecision(pair.grant_id, "a test"), "x")
            )
            done = await pair.provider.node.submit(
                record.to_bytes(), wait="committed", timeout_s=10
            )
            assert isinstance(done, Accepted), done

        async def cutting(self: Any, number: int, part: Any) -> None:
            rpc.abort(self._writer)
            raise rpc._ConnectionLost

        with monkeypatch.context() as broken:
            broken.setattr(rpc.RpcServer, "_send_part", cutting)
            with pytest.raises(ExchangeRefused):
                await ask(pair, timeout_s=0.5)
        await decide("grant.suspend")
        with pytest.raises(ExchangeRefused, match="grant-suspended"):
            await ask(pair)
        await decide("grant.resume")
        await idempotent_exchange(pair)

    run(tmp_path, scenario, window_ms=1_000)


@pytest.mark.slow
def test_large_response_is_stored_encrypted_until_it_expires(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        names = first_column(await ask(pair, query={"where": {"registered": True}}))
        assert len(names) > 2_000
        await simulate_restart(pair)
        assert first_column(await ask(pair, query={"where": {"registered": True}})) == names
        await wait_for_acknowledgements(pair, 1)
        kept = pair.consumer.idempotent_exchanges._store
        on_disk = b"".join(file.read_bytes() for file in kept._store.path.iterdir())
        assert len(on_disk) > 400_000 and b"SYN-0001" not in on_disk and b"ROW-0000" not in on_disk
        await simulate_restart(pair, after_ms=RETAINED_MS)
        assert not list(pair.consumer.idempotent_exchanges._store._store.keys(b""))

    run(tmp_path, scenario, prepare=lambda folder: insert_residents(folder, rows=2_000))


def test_oldest_responses_of_application_are_evicted_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency_store, "RETAINED_MAX", 4)

    async def scenario(pair: Pair) -> None:
        first, second, third = [await idempotent_exchange(pair, key) for key in "abc"]
        assert [await idempotent_exchange(pair, key) for key in "bc"] == [second, third]
        assert await idempotent_exchange(pair, "a") != first

    run(tmp_path, scenario)
