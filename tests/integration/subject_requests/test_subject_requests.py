"""Data subjects' requests between real nodes, through the HTTP API."""

import asyncio
import dataclasses
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from concordat_client import AsyncClient
from msgspec.structs import replace
from support import id_tokens
from support.node_pair import Pair, catch_up, exchange_for_case, run
from support.pair_servers import serve_node
from support.residents import ADA
from support.subject_portal import enable_portal, fetch_access_log
from support.subject_requests import REQUESTS, Caller, list_replies, submit
from support.usage_indexes import EVERY_SECOND, publish_index

from audit.proofs.verify import check_proof
from cli.subject_request import subject_request
from contracts.subject_requests import RequestDraft, get_subject_request
from ledger import store_keys
from ledger.blocks import parse_any_leaf
from ledger.codec import encode
from ledger.genesis import Setting, parse_genesis_file
from ledger.records import RecordLeaf, parse_leaf
from node.credentials.tokens import Token
from node.handlers import my_data
from node.handlers.context import DepartmentContext
from node.handlers.scope import may_see_record
from node.peers.rpc import RpcError
from node.privacy import department_rpc, subject_requests
from node.privacy.access_log import DETAILS_METHOD
from node.privacy.request_documents import Reply, RequestDocuments
from node.privacy.request_store import SYNC_METHOD
from node.roles import Role

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling")]

BEN = "SYN-0002"


def list_leaves(department: DepartmentContext, kind: str) -> list[bytes]:
    leaves = [leaf for _, leaf in department.node.store.scan(store_keys.LEAF, b"m")]
    records = [leaf for leaf in leaves if isinstance(parse_any_leaf(leaf), RecordLeaf)]
    return [leaf for leaf in records if parse_leaf(leaf).header.kind.startswith(kind)]


async def wait_for_request(department: DepartmentContext, request_id: str) -> None:
    async for _ in department.node.events.heights(-1, certified=True):
        if get_subject_request(department.node.view(), bytes.fromhex(request_id)) is not None:
            return


def test_request_is_one_request_and_private(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subject_requests, "REQUESTS_MAX", 2)

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        portal, steward = Caller(pair.consumer, "portal"), Caller(pair.provider, "steward")
        first, second = await asyncio.gather(submit(portal), submit(portal))
        assert first["request_id"] == second["request_id"] == (await submit(portal))["request_id"]
        [listed] = (await steward(REQUESTS))["items"]
        path = f"{REQUESTS}/{listed['request_id'][:16]}"
        shown = await steward(path)
        assert (shown["content"]["identifiers"], shown["is_verified"]) == ([ADA], True)
        assert b"request-shown" in list_leaves(pair.provider, "node.admin-event")[-1]
        assert (await Caller(pair.consumer, "steward")(path))["code"] == "not-the-addressee"

        assert "has no field" in (await submit(portal, fields=["shoe_size"]))["detail"]
        assert (await submit(portal, id_tokens.token(ADA, auth_time=5)))["status"] == 403
        assert (await submit(portal, kind="erasure"))["status"] == "open"
        assert "2 are already open" in (await submit(portal, kind="objection"))["detail"]

        async def decide(reply: str) -> Any:
            return await steward(f"{path}/decision", outcome="fulfilled", reply=reply)

        assert (await decide("Sorry \U0001fae8"))["status"] in (400, 422)
        twice = await asyncio.gather(decide("It is Rene\u0301."), decide("It is Rene\u0301."))
        assert [each["status"] for each in twice] == ["fulfilled"] * 2
        assert (await decide("None of your business."))["code"] == "subject-request-decided"
        assert await list_replies(portal, id_tokens.token(ADA)) == [None, "It is Ren\xe9."]
        assert len(await list_replies(portal, id_tokens.token(["SYN-0099", ADA]))) == 2
        assert await list_replies(portal, id_tokens.token(BEN)) == []
        assert (await submit(portal, kind="objection"))["status"] == "open", "a slot is free"

        as_guardian = id_tokens.token(ADA, represents={"number": BEN, "until": 2**33})
        assert await list_replies(portal, as_guardian) == []
        leaves = list_leaves(pair.provider, "subject-request.")
        for secret in (ADA, "misspelled", "residents", "It is"):
            assert secret.encode() not in b"".join(leaves)
        app, view = Token("app", "app", "", 2**50, application="app"), pair.provider.node.view()
        assert all(may_see_record(app, "registry", view, leaf) for leaf in leaves)
        assert not any(may_see_record(app, "bystander", view, leaf) for leaf in leaves)

    run(tmp_path, scenario)


def test_guardian_letter_and_doubt_use_the_same_workflow(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        portal, dpo = Caller(pair.consumer, "portal"), Caller(pair.provider, "dpo")
        clerk = Caller(pair.consumer, "steward")

        async def read(submitted: Any) -> Any:
            shown = await dpo(f"{REQUESTS}/{submitted['request_id']}")
            assert shown["is_verified"]
            return shown["content"]

        as_guardian = id_tokens.token(ADA, represents={"number": BEN, "until": 2**33})
        content = await read(await submit(portal, as_guardian))
        assert content["identifiers"] == [BEN] and content["represented_by"].endswith(ADA)
        assert await list_replies(portal, as_guardian) == [None]
        assert await list_replies(portal, id_tokens.token(ADA)) == []

        letter = await dpo(REQUESTS, kind="access", identifiers=[BEN], text="Letter of 3 May")
        assert (await read(letter))["origin"] == "letter"

        await exchange_for_case(pair, ADA, case="7")
        exchange_id = pair.receipts()[-1].exchange_id.hex()
        path = f"/v1/exchanges/{exchange_id}/rectification-requests"
        assert "identifier" in (await clerk(path, text="Her passport differs."))["detail"]
        doubt = await clerk(path, text="Her passport differs.", identifier=ADA, fields=["name"])
        content = await read(doubt)
        assert (content["origin"], content["access"]["exchange_id"]) == ("department", exchange_id)
        decision = f"{REQUESTS}/{doubt['request_id']}/decision"
        await dpo(decision, outcome="rejected", reply="The passport is old.")
        assert (await clerk(f"{REQUESTS}/{doubt['request_id']}"))["reply"] == "The passport is old."
        await check_cli_and_client(pair, exchange_id, tmp_path / "proof.json")

    run(tmp_path, scenario)


def test_request_cites_only_accesses_in_own_log(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        for person in (ADA, BEN):
            await exchange_for_case(pair, person, case="7")
        await publish_index(pair)
        await catch_up(pair)
        portal = Caller(pair.consumer, "portal")

        async def get_reference(person: str) -> dict[str, Any]:
            entry = (await fetch_access_log(pair, id_tokens.token(person))).entries[0]
            [receipt] = entry.receipts
            return {"grant_id": entry.grant_id, "time_ms": entry.time_ms, **receipt.model_dump()}

        async def ask_about(access: dict[str, Any]) -> Any:
            terms = {"kind": "explanation", "addressee": "service-desk", "dataset": None}
            return await submit(portal, "", fields=[], access=access, **terms)

        own, other = await get_reference(ADA), await get_reference(BEN)
        for foreign in (
            other,
            other | {"exchange_id": None},
            own | {"exchange_id": other["exchange_id"]},
            own | {"record_id": other["record_id"]},
            own | {"grant_id": "0" * 64},
            own | {"time_ms": 1},
        ):
            assert "not in this person's access log" in str(await ask_about(foreign))
        assert list_leaves(pair.consumer, "subject-request.") == []
        assert (await ask_about(own))["content"]["access"] == own

    run(tmp_path, scenario, settings=EVERY_SECOND)


async def check_cli_and_client(pair: Pair, exchange_id: str, proof: Path) -> None:
    """Send requests with the Python client, and handle them on the command line."""
    roles: tuple[Role, ...] = ("portal", "steward")
    portal, steward = (
        pair.consumer.tokens.add(name=f"client-{role}", role=role, expires_at_ms=2**42)
        for role in roles
    )
    dpo = pair.provider.tokens.add(name="officer", role="dpo", expires_at_ms=2**42)
    reversed_pair = Pair(pair.consumer, pair.provider, pair.grant_id)
    async with serve_node(pair) as port, serve_node(reversed_pair) as consumer_port:

        async def command(*words: str) -> str:
            options = ["--url", f"http://127.0.0.1:{port}", "--token", dpo]
            result = await asyncio.to_thread(
                CliRunner().invoke, subject_request, [*words, *options]
            )
            assert result.exit_code == 0, result.output
            return result.output

        url, id_token = f"http://127.0.0.1:{consumer_port}", id_tokens.token(BEN)
        async with AsyncClient(url, steward) as client:
            doubt = await client.request_rectification(exchange_id, text="Typo?", identifier=ADA)
        await wait_for_request(pair.provider, doubt["request_id"])
        assert "Typo?" in await command("show", doubt["request_id"][:16])
        async with AsyncClient(url, portal) as client:
            sent = await client.submit_subject_request(
                id_token, kind="access", addressee="registry", text="What do you have?"
            )
            assert sent["request_id"][:8] in await command("list")
            await command("fulfil", sent["request_id"], "--reply", "Your name.")
            [listed] = await client.list_subject_requests(id_token)
            assert listed["reply"] == "Your name."
        await command("prove", sent["request_id"], "-o", str(proof))
        assert b"subject-request" in proof.read_bytes()
        entered = await command("enter", "--kind", "access", "--identifier", ADA, "--text", "Hello")
        assert "open" in entered


def test_unreachable_holder_gets_request_late_and_is_provably_overdue(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def drip(*_: object) -> AsyncIterator[bytes]:
        while True:
            await asyncio.sleep(0.01)
            yield b"."

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        portal, steward = Caller(pair.consumer, "portal"), Caller(pair.provider, "steward")
        network = pair.provider.node.network
        assert network is not None
        with monkeypatch.context() as patch:
            patch.setattr(department_rpc, "RPC_TIMEOUT_S", 0.2)
            for method in (SYNC_METHOD, DETAILS_METHOD):
                patch.setitem(network._handlers, method, drip)  # type: ignore[index]
            submitted = await submit(portal)
            details = my_data._fetch_consumer_details
            assert await details(pair.consumer, id_tokens.token(ADA), "registry", [bytes(32)]) == {}
        path = f"{REQUESTS}/{submitted['request_id']}"
        await wait_for_request(pair.provider, submitted["request_id"])
        while pair.consumer.node.tip().time_ms <= submitted["deadline_ms"]:
            await steward(path)  # each access is logged in a new block
        [own] = (await portal("/v1/my-data/requests/list", id_token=id_tokens.token(ADA)))["items"]
        assert own["status"] == "overdue"
        assert (await steward(path))["content"]["text"] == "My name is misspelled."
        genesis = parse_genesis_file((tmp_path / "registry" / "genesis.json").read_bytes())
        proof = (await portal.client.get(f"{path}/proof")).content
        facts = check_proof(proof, genesis).facts
        assert (facts["outcome"], facts["is_late"]) == (None, True)

        # A portal that names Ben but has only Ada's token cannot get his data changed.
        id_token = id_tokens.token(ADA)
        ada = await my_data.authenticate_person(pair.consumer, id_token)
        forged = await pair.consumer.subject_requests.submit(
            RequestDraft("erasure", "registry", "Erase him.", "residents"),
            origin="portal",
            actor="my-data",
            person=dataclasses.replace(ada, identifiers=(BEN,)),
            id_token=id_token,
        )
        path = f"{REQUESTS}/{forged.state.request_id.hex()}/decision"
        refused = await steward(path, outcome="fulfilled", reply="Erased.")
        assert refused["type"].endswith("request-not-verified")

        # The token is validated as of the request's block, not as of its delivery.
        store = pair.provider.subject_requests.store
        state = get_subject_request(pair.provider.node.view(), bytes.fromhex(own["request_id"]))
        assert state is not None
        documents, next_day_ms = store.load(state), state.event.time_ms + 86_400_000
        with monkeypatch.context() as patch:
            patch.setattr(type(pair.provider.node.clock), "now_ms", lambda _: next_day_ms)
            assert await store._verify(state, documents)
            replayed = replace(state, event=replace(state.event, time_ms=next_day_ms))
            assert not await store._verify(replayed, documents)

        invented = RequestDocuments(state.request_id, 0, None, None, Reply("Done.", bytes(32)))
        await steward(f"{REQUESTS}/{own['request_id']}/decision", outcome="rejected", reply="No.")
        with pytest.raises(RpcError, match="one of its parties"):
            await anext(store.serve(bytes(32), encode(invented)))
        await anext(store.serve(pair.consumer.node.identity.node_id, encode(invented)))
        assert "No." in await list_replies(portal, id_token)

    run(tmp_path, scenario, settings=(Setting("request-deadline-ms", 1_000),))
