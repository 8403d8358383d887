"""Retries between two real nodes: a read is a new exchange, and a write gets its response."""

from contextlib import closing
from pathlib import Path
from typing import Any

import httpx2
import pytest
from support.node_pair import PURPOSE, Pair, run
from support.service_application import Application, run_application
from support.services import Reply

from contracts.exchanges import Void, encode_actor, is_valid_opening
from contracts.grants import GrantDecision
from ledger import store_keys
from node.admin.server.app import make_app
from node.gateway.exchange.consumer import idempotency_store
from node.gateway.exchange.consumer.idempotency_store import RETAINED_MS, IdempotencyStore
from node.gateway.exchange.errors import ExchangeRefused
from node.replication.credentials.record_signer import UnsignedRecord
from node.replication.peers import rpc
from node.replication.replica.ports import Accepted
from node.replication.storage.kv_store import VERSION_KEY

pytestmark = pytest.mark.slow

ONE = {"where": {"id_number": "SYN-0001"}}
ROW = ("SYN-0001", "Ada Example", True)


async def write(app: Application, key: str = "k") -> httpx2.Response:
    return await app.call("PUT", ("Idempotency-Key", key))


def list_stored_keys(pair: Pair) -> list[bytes]:
    return list(pair.consumer.writes._store._store.keys(b"", after=VERSION_KEY))


async def simulate_restart(pair: Pair, *, after_ms: int = 0) -> None:
    """Simulate a later restart of the consumer's node by reopening its stored responses."""
    node, writes = pair.consumer.node, pair.consumer.writes
    await writes._store.close()
    writes._store = IdempotencyStore(
        writes._store._store.path,
        pair.consumer.vault.scopes,
        node.alarms,
        lambda: node.clock.now_ms() + after_ms,
    )


def test_repeated_read_of_a_service_is_a_new_exchange(tmp_path: Path) -> None:
    async def scenario(app: Application) -> None:
        for name in ("Ada", "Ada Example"):
            app.set_reply(Reply({"name": name}))
            assert (await app.call("GET", ("Idempotency-Key", "k"))).json() == {"name": name}
        assert (len(app.pair.receipts()), list_stored_keys(app.pair)) == (2, [])

    run_application(tmp_path, scenario)


def test_retry_of_a_write_without_a_key_is_refused(tmp_path: Path) -> None:
    async def scenario(app: Application) -> None:
        response = await app.call("PUT", ("Concordat-Retry", "true"))
        assert "call-not-repeated" in response.text and not app.service.received

    run_application(tmp_path, scenario)


def test_response_of_a_voided_write_is_not_replayed(tmp_path: Path) -> None:
    async def scenario(app: Application) -> None:
        app.set_reply(Reply({}))
        headers = (await write(app)).headers
        exchange_id = bytes.fromhex(headers["Concordat-Exchange"])
        record_id = bytes.fromhex(headers["Concordat-Receipt"])
        void = Void(exchange_id, record_id, 0, "provider-restarted")
        await app.pair.provider.provider._voids._submit(app.grant_id, void)
        assert "write-completed" in (await write(app)).text

    run_application(tmp_path, scenario)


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

            first = await post("exchanges", "k 1", case="A-17")
            again = await post("exchanges", "k 1", case="A-18")
            assert first.json()["exchange_id"] != again.json()["exchange_id"]
            assert list_stored_keys(pair) == []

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
        assert (found["actor"], other["actor"]) == ("desk", "desk")
        receipts = {each.exchange_id.hex(): each for each in pair.receipts()}
        for shown in (found, other):
            actor = encode_actor(shown["actor_kind"], shown["actor"])
            for role, content in (("case", shown["case"].encode()), ("actor", actor)):
                assert is_valid_opening(
                    getattr(receipts[shown["exchange_id"]], role),
                    department.node.ledger_id,
                    role=role,  # type: ignore[arg-type]
                    blinding=bytes.fromhex(shown["blindings"][role]),
                    content=content,
                )

    run(tmp_path, scenario)


def test_retry_after_revocation_returns_no_data(tmp_path: Path) -> None:
    async def scenario(app: Application) -> None:
        app.set_reply(Reply({"name": "Ada"}))
        assert (await write(app)).is_success
        provider, body = app.pair.provider, GrantDecision(app.grant_id, "over")
        record = provider.signer.build(UnsignedRecord("grant.revoke", body, "a person"))
        await provider.node.submit(record.to_bytes(), wait="committed", timeout_s=10)
        retried = await write(app)
        assert retried.is_error and "Ada" not in retried.text

    run_application(tmp_path, scenario)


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
                await pair.exchange(ONE["where"], timeout_s=0.5)
        await decide("grant.suspend")
        with pytest.raises(ExchangeRefused, match="grant-suspended"):
            await pair.exchange(ONE["where"])
        await decide("grant.resume")
        with closing(await pair.exchange(ONE["where"])) as received:
            assert received.read_chunk().rows == (ROW,)

    run(tmp_path, scenario, window_ms=1_000)


def test_large_response_is_stored_encrypted_until_it_expires(tmp_path: Path) -> None:
    async def scenario(app: Application) -> None:
        content = {"names": 50_000 * ["Ada Example"]}
        app.set_reply(Reply(content))
        assert (await write(app)).json() == content
        await simulate_restart(app.pair)
        assert (await write(app)).json() == content and len(app.service.received) == 1
        directory = app.pair.consumer.writes._store._store.path
        on_disk = b"".join(file.read_bytes() for file in directory.iterdir())
        assert len(on_disk) > 400_000 and b"Ada Example" not in on_disk
        await simulate_restart(app.pair, after_ms=RETAINED_MS)
        assert list_stored_keys(app.pair) == []

    run_application(tmp_path, scenario)


def test_oldest_responses_of_application_are_evicted_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency_store, "RETAINED_MAX", 4)

    async def scenario(app: Application) -> None:
        app.set_reply(Reply({}))
        for key in "abcbc":
            assert (await write(app, key)).is_success
        assert "write-completed" in (await write(app, "a")).text

    run_application(tmp_path, scenario)
