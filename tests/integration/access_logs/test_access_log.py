"""Data subjects read their access log through a portal, with real nodes."""

import asyncio
import threading
import time
from datetime import datetime
from pathlib import Path
from typing import Any, get_args
from unittest.mock import Mock

import httpx2
import msgspec
import pytest
from starlette.requests import ClientDisconnect, Request
from support import id_tokens
from support.node_pair import PURPOSE, Pair, create_grant, exchange_for_case, pass_proposal, run
from support.pair_servers import serve
from support.requirements import needs_tool
from support.residents import ADA, BEN, CLEO
from support.runbook_commands import code_blocks, page_section
from support.shown_output import assert_shows
from support.subject_portal import TOKEN, Browsers, enable_portal, fetch_access_log
from support.terminal import Terminal
from support.usage_indexes import EVERY_SECOND, publish_index

from audit.proofs.verify import check_proof
from common.error_codes import ERROR_CODES
from contracts.catalogue import ACCESS_LOG_DATASET
from contracts.grants import Grant, GrantDecision, get_grant
from contracts.membership import AddIssuer, RetireDepartment
from contracts.state import View, consumer_grants_list
from contracts.usage_index_proofs import VerifiableAccessLog
from node.admin.dev import YEAR_MS, _submit
from node.admin.server.app import make_app
from node.errors import Unavailable
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.consumer.data_response import DataResponse
from node.gateway.exchange.errors import ExchangeRefused
from node.privacy.access_logs import portal_grants
from node.system import lookup_rate_limiter
from node.system.threads import Abandoned
from node.web.handlers import my_data
from node.web.handlers.disconnects import cancel_on_disconnect
from node.web.handlers.my_data_failures import EXPLANATIONS, explain_failure
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.my_data import (
    AccessLogRequest,
    FailureCause,
    MissingView,
    ProviderView,
)

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling")]


async def rejection_code(pair: Pair, id_token: str) -> str | None:
    """Return the error code with which the portal rejects an ID token."""
    with pytest.raises(Problem) as problem:
        await fetch_access_log(pair, id_token)
    return problem.value.code


def test_access_log_shows_exchanges_and_subjects_own_lookups(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="A-17", official="official-7")
        await publish_index(pair)
        shown = await fetch_access_log(pair, id_tokens.token(ADA))
        [seen] = shown.entries
        assert (seen.consumer_title, seen.dataset_title) == ("Service Desk", "Residents")
        assert (seen.fields, seen.description) == (["id_number", "name"], "trying out Concordat")
        assert (seen.case, seen.by, seen.outcome) == ("A-17", "named", "received")
        [receipt] = seen.receipts
        assert receipt.exchange_id == pair.receipts()[0].exchange_id.hex()
        assert (
            await fetch_access_log(pair, id_tokens.token(ADA), until_ms=seen.time_ms)
        ).entries == []
        await publish_index(pair)
        again = await fetch_access_log(pair, id_tokens.token(ADA))
        assert [(each.kind, each.count) for each in again.entries] == [
            ("lookup", 2),
            ("exchange", 1),
        ]
        assert again.entries[0].purpose == "dpv:RightsFulfilment"
        await pair.consumer.access_logs.portal_grants.reconcile()
        held = consumer_grants_list("service-desk", "registry", ACCESS_LOG_DATASET)
        assert len(list(portal_grants.iter_grants(pair.consumer.node, held))) == 1

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_steward_decides_portals_request_after_revocation(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        access = portal_grants.latest_portal_grant(pair.provider.node, "service-desk", "registry")
        assert access is not None
        await _submit(pair.provider, "grant.revoke", GrantDecision(access.grant_id, "misuse"), None)
        again = await _submit(pair.consumer, "grant.request", access.request, None)
        await pair.provider.node.read_barrier(timeout_s=5.0)
        await pair.provider.access_logs.portal_grants.reconcile()
        requested = get_grant(pair.provider.node.view(), again)
        assert requested is not None and requested.status == "requested"

    run(tmp_path, scenario)


def test_reconcile_ignores_grants_requested_by_other_members(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    read = []

    def reading(view: View, grant_id: bytes) -> Grant | None:
        read.append(grant_id)
        return get_grant(view, grant_id)

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        access = portal_grants.latest_portal_grant(pair.provider.node, "service-desk", "registry")
        assert access is not None
        await _submit(pair.provider, "grant.request", access.request, None)
        monkeypatch.setattr(portal_grants, "get_grant", reading)
        await pair.provider.access_logs.portal_grants.reconcile()
        assert read == [access.grant_id]

    run(tmp_path, scenario)


def test_portal_department_also_shows_accesses_to_its_own_data(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await pass_proposal(pair, AddIssuer("registry", id_tokens.issuer()))
        for _ in ("publish and request", "approve"):
            await pair.provider.access_logs.portal_grants.reconcile()
        await exchange_for_case(pair, ADA, case="A-17")
        await publish_index(pair)
        request = AccessLogRequest(id_token=id_tokens.token(ADA))
        shown = await my_data.get_access_log(pair.provider, TOKEN, request)
        assert [each.case for each in shown.entries] == ["A-17"]
        await publish_index(pair)
        again = await my_data.get_access_log(pair.provider, TOKEN, request)
        assert [each.kind for each in again.entries] == ["lookup", "exchange"]

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_id_token_claims_determine_whose_access_log_is_shown(tmp_path: Path) -> None:
    """Covers a changed ID number, a namesake, a case of mistaken identity, and representation."""

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="under the old number")
        await exchange_for_case(pair, BEN, case="under the new one")
        await exchange_for_case(pair, CLEO, case="meant for Ada")
        await publish_index(pair)

        async def cases(number: Any, **claims: Any) -> list[str | None]:
            shown = await fetch_access_log(
                pair, id_tokens.token(number, name="Ada Example", **claims)
            )
            return [each.case for each in shown.entries if each.kind == "exchange"]

        assert await cases([BEN, ADA]) == ["under the new one", "under the old number"]
        assert await cases(ADA) == ["under the old number"]
        assert await cases(CLEO) == ["meant for Ada"], "it is his data that was read"
        now = time.time()
        child = {"number": CLEO, "until": now + 86_400}
        assert await cases(ADA, represents=child) == ["meant for Ada"]
        ended = id_tokens.token(ADA, represents={"number": CLEO, "until": now - 86_400})
        assert await rejection_code(pair, ended) == "representation-expired"
        endless = id_tokens.token(ADA, represents={"number": CLEO})
        assert await rejection_code(pair, endless) == "sign-in-refused"

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_folded_accesses_are_aggregated_and_deferred_ones_hidden(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        folded = await create_grant(pair, disclosure="folded")
        later_ms = pair.provider.node.ledger_clock.now_ms() + YEAR_MS // 2
        deferred = await create_grant(pair, disclosure="deferred", deferred_until_ms=later_ms)
        for number in range(3):
            await exchange_for_case(pair, ADA, case=f"night {number}", by=folded)
        await publish_index(pair)
        before = await fetch_access_log(pair, id_tokens.token(ADA))
        [nightly] = before.entries
        assert (nightly.count, len(nightly.receipts), nightly.case) == (3, 3, None)
        await exchange_for_case(pair, ADA, case="an investigation", by=deferred)
        await publish_index(pair)
        after = await fetch_access_log(pair, id_tokens.token(ADA))
        assert [each.kind for each in after.entries] == ["lookup", "exchange"]
        assert deferred.hex() not in after.model_dump_json()
        secret = pair.receipts()[-2].exchange_id
        ids = [each.exchange_id for each in pair.receipts()]
        details = await my_data._fetch_consumer_details(
            pair.consumer, id_tokens.token(ADA), "service-desk", ids
        )
        assert secret not in details and {each.case for each in details.values()} >= {"night 0"}

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_unavailable_refusing_or_retired_provider_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="A-17")
        await publish_index(pair)
        network = pair.provider.node.network
        assert network is not None

        async def missing() -> str:
            [provider] = (await fetch_access_log(pair, id_tokens.token(ADA))).providers
            assert provider.department == "registry" and provider.index is None
            assert provider.missing is not None and provider.missing.remedy
            return provider.missing.code

        with monkeypatch.context() as broken:
            broken.setattr(my_data, "PROVIDER_TIMEOUT_S", 0.5)
            broken.setitem(network._handlers, "exchange", _never_respond)  # type: ignore[index]
            assert await missing() == "deadline-exceeded"
        access = portal_grants.latest_portal_grant(pair.consumer.node, "service-desk", "registry")
        assert access is not None
        revoked = GrantDecision(access.grant_id, "no time for people")
        await _submit(pair.provider, "grant.revoke", revoked, None)
        assert await missing() == "grant-revoked"
        await pair.consumer.access_logs.portal_grants.reconcile()
        assert await missing() == "grant-revoked", "no node asks again against a decision"
        await pass_proposal(pair, RetireDepartment("registry"))
        assert await missing() == "department-retired"

    run(tmp_path, scenario, settings=EVERY_SECOND, others=("tax-office", "trade"))


def test_only_unreachable_provider_is_said_not_to_respond(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    codes = [code for each in EXPLANATIONS.values() for code in each.codes]
    assert len(codes) == len(set(codes)) and set(codes) <= set(ERROR_CODES)
    silent = [code for code in ERROR_CODES if explain_failure(code, "").cause == "unreachable"]
    assert silent == ["provider-unavailable"]

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="A-17")
        await publish_index(pair)
        browsers = Browsers(pair, monkeypatch)

        async def read_notice() -> str:
            async with browsers.sign_in(ADA) as browser:
                page = (await browser.get("/my-data")).text
            return page.split('id="incomplete">')[1].split('<p id="unopened"')[0]

        with monkeypatch.context() as patch:
            patch.setattr(my_data, "latest_portal_grant", lambda *_: None)
            assert "no permission" in await read_notice()
        with monkeypatch.context() as patch:
            rebuilding = Mock(side_effect=Unavailable("this node is building its usage index"))
            for name in ("open_published", "open_searchable"):
                patch.setattr(pair.provider.usage_indexer.publisher, name, rebuilding)
            assert "is not ready" in await read_notice()
            [provider] = (await fetch_access_log(pair, id_tokens.token(ADA))).providers
            assert provider.missing is not None and "is running" in provider.missing.detail
        notices = set()
        for cause in get_args(FailureCause):
            code = next(iter(EXPLANATIONS[cause].codes), "invented")
            monkeypatch.setattr(
                pair.consumer.consumer, "exchange", Mock(side_effect=ExchangeRefused(code, ""))
            )
            notice = await read_notice()
            assert ("did not respond" in notice) == (cause == "unreachable")
            notices.add(notice)
        assert len(notices) == len(EXPLANATIONS)

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_oversized_response_is_rejected_before_reading(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="A-17")
        await publish_index(pair)
        monkeypatch.setattr(my_data, "RESPONSE_BYTES_MAX", 1_000)
        monkeypatch.setattr(DataResponse, "read_chunk", None)
        [provider] = (await fetch_access_log(pair, id_tokens.token(ADA))).providers
        assert provider.missing is not None and provider.missing.code == "malformed-response"
        assert "the limit is 1000" in provider.missing.detail

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_provider_that_omits_grant_is_reported_and_its_entries_withheld(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="A-17")
        await exchange_for_case(pair, ADA, case="hushed up", by=await create_grant(pair))
        await publish_index(pair)
        access_log = pair.provider.access_logs.service
        honest = access_log.build_access_log

        def lying(*asked: Any) -> VerifiableAccessLog:
            shown = honest(*asked)
            kept = tuple(each for each in shown.accesses[0] if each.grant_id == pair.grant_id)
            return msgspec.structs.replace(shown, accesses=(kept,))

        monkeypatch.setattr(access_log, "build_access_log", lying)
        found = await fetch_access_log(pair, id_tokens.token(ADA))
        [provider] = found.providers
        assert provider.missing is not None and provider.missing.code == "malformed-response"
        assert found.entries == []

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_provider_with_stale_or_invalid_access_log_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        period = (await publish_index(pair)).index.period
        access_log = pair.provider.access_logs.service
        old = access_log.build_access_log((ADA,), period, asyncio.get_running_loop())
        monkeypatch.setattr(my_data, "INDEX_GRACE_MS", 0)
        await exchange_for_case(pair, ADA, case="hushed up")
        while (await publish_index(pair)).index.until_ms <= old.until_ms + 1_000:
            pass

        async def missing() -> MissingView | None:
            [provider] = (await fetch_access_log(pair, id_tokens.token(ADA))).providers
            return provider.missing

        assert await missing() is None
        with monkeypatch.context() as lying:
            lying.setattr(access_log, "build_access_log", lambda *_: old)
            error = await missing()
            assert error is not None and "out of date" in error.detail
            other = msgspec.structs.replace(old, period=period - 1)
            lying.setattr(access_log, "build_access_log", lambda *_: other)
            error = await missing()
            assert error is not None and f"instead of {period}" in error.detail
        with monkeypatch.context() as key_omitted:
            key_omitted.setattr(VerifiableAccessLog, "evaluate", lambda *_: False)
            error = await missing()
            assert error is not None and error.code == "log-incomplete"
        now = access_log.build_access_log((ADA,), period, asyncio.get_running_loop())
        items = tuple(each[:40] + bytes(40) for each in now.covered.accesses)
        covered = msgspec.structs.replace(now.covered, accesses=items)
        false_keys = msgspec.structs.replace(now, covered=covered)
        monkeypatch.setattr(access_log, "build_access_log", lambda *_: false_keys)
        # As if its index stated these keys.
        monkeypatch.setattr(VerifiableAccessLog, "evaluate", lambda *_: True)
        error = await missing()
        assert error is not None and error.code == "malformed-response"
        assert "tag key" in error.detail

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_provider_that_publishes_no_index_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(my_data, "INDEX_GRACE_MS", 0)

    async def scenario(pair: Pair) -> None:
        async def three_seconds_later() -> ProviderView:
            since_ms = pair.consumer.node.ledger_clock.now_ms()
            while pair.consumer.usage_indexer.settled_ms() < since_ms + 3_000:
                await exchange_for_case(pair, CLEO, case="")
            [provider] = (await fetch_access_log(pair, id_tokens.token(ADA))).providers
            assert provider.missing is not None and provider.missing.code == "index-late"
            return provider

        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="A-17")
        assert (await three_seconds_later()).index is None
        await publish_index(pair)
        assert (await fetch_access_log(pair, id_tokens.token(ADA))).providers[0].missing is None
        assert (await three_seconds_later()).index is not None

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_earlier_accesses_are_reached_by_narrowing_period_or_by_offset(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(my_data, "ACCESSES_READ_MAX", 2)

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        for number in range(4):
            await exchange_for_case(pair, ADA, case=str(number))
        await publish_index(pair)
        newest = await fetch_access_log(pair, id_tokens.token(ADA))
        assert newest.has_more and [each.case for each in newest.entries] == ["3", "2"]
        earlier = await fetch_access_log(
            pair, id_tokens.token(ADA), until_ms=newest.entries[-1].time_ms
        )
        assert not earlier.has_more and [each.case for each in earlier.entries] == ["1", "0"]

        secret = pair.consumer.tokens.add(name="tracker", role="portal", expires_at_ms=2**50)
        headers = {"Authorization": f"Bearer {secret}", "X-Road-UserId": ADA}
        headers["Concordat-ID-Token"] = id_tokens.token(ADA)
        transport = httpx2.ASGITransport(app=make_app(pair.consumer))
        async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
            query = {"userCode": ADA, "offset": "3"}
            last = (await client.get("/v2/findUsage", params=query, headers=headers)).json()
        assert (last["totalUsages"], len(last["usages"])) == (4, 1)

    run(tmp_path, scenario, settings=EVERY_SECOND)


@pytest.mark.parametrize("side", ["provider", "portal"])
def test_work_stops_when_the_client_disconnects(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, side: str
) -> None:
    started, stopped = threading.Event(), threading.Event()

    def work(*arguments: Any) -> None:
        started.set()
        check_cancelled = arguments[-1]
        try:
            while not stopped.wait(0.01):
                check_cancelled()
        except Abandoned:
            stopped.set()
            raise

    async def disconnect() -> dict[str, str]:
        await asyncio.to_thread(started.wait)
        return {"type": "http.disconnect"}

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await publish_index(pair)
        monkeypatch.setattr(
            "node.gateway.exchange.provider.query_adapter.ACCESS_LOG_TIMEOUT_S", 3_600
        )
        if side == "provider":
            monkeypatch.setattr(pair.provider.access_logs.service, "build_access_log", work)
        else:
            monkeypatch.setattr(VerifiableAccessLog, "evaluate", work)
        request = Request({"type": "http"}, disconnect)
        with pytest.raises(ClientDisconnect):
            await cancel_on_disconnect(request, fetch_access_log(pair, id_tokens.token(ADA)))
        assert await asyncio.to_thread(stopped.wait, 30)

    try:
        run(tmp_path, scenario, settings=EVERY_SECOND)
    finally:
        stopped.set()


def test_other_datasets_cannot_be_requested_as_a_cancellable_access_log(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        query = {"where": {"id_number": ADA}}
        request = DataRequest(pair.grant_id, PURPOSE, "", query, None, "", access_log_period=1)
        with pytest.raises(ExchangeRefused, match="not an access log"):
            await pair.consumer.consumer.exchange(request, timeout_s=10.0)

    run(tmp_path, scenario)


async def _never_respond(*_: object) -> Any:
    await asyncio.sleep(3_600)
    yield b""


def test_lookups_are_rate_limited_per_person(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        for _ in range(lookup_rate_limiter.LOOKUPS_MAX):
            await fetch_access_log(pair, id_tokens.token(ADA))
        with pytest.raises(Problem, match="again in 60 min") as problem:
            await fetch_access_log(
                pair, id_tokens.token(ADA, represents={"number": CLEO, "until": 2**33})
            )
        assert problem.value.retry_after_ms is not None
        assert (await fetch_access_log(pair, id_tokens.token(CLEO))).entries == [], (
            "a guardian uses up her own"
        )

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_guide_lists_accesses_with_the_data_tracker_api(tmp_path: Path) -> None:
    needs_tool("curl")
    heading, guide = "Show access logs with the Data Tracker API", "consent-and-access-logs.md"
    [shown] = code_blocks(heading, "json", guide=guide)

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="A-17")
        await publish_index(pair)
        secret = pair.consumer.tokens.add(name="portal", role="portal", expires_at_ms=2**50)
        async with serve(pair, secret) as http:
            terminal = Terminal(tmp_path, {"SYN-0001": ADA}, TOKEN=secret)
            terminal.variables["URL"] = str(http.base_url).rstrip("/")
            terminal.variables["ID_TOKEN"] = id_tokens.token(ADA)
            response = await asyncio.to_thread(terminal.run, page_section(heading, guide=guide))
        assert_shows(shown, response)

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_data_tracker_api_returns_same_entries_and_logs_no_identifiers(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="A-17")
        await publish_index(pair)
        tokens = pair.consumer.tokens
        secret = tokens.add(name="my-data", role="portal", expires_at_ms=2**50)
        headers = {"Authorization": f"Bearer {secret}", "X-Road-UserId": f"EE{ADA}"}
        transport = httpx2.ASGITransport(app=make_app(pair.consumer))
        async with httpx2.AsyncClient(
            transport=transport, base_url="http://node", headers=headers
        ) as client:
            signed = {"Concordat-ID-Token": id_tokens.token(ADA)}
            asked_for = {"userCode": ADA, "periodStart": "2021-01-31T10:20:30Z", "limit": 5}
            answer = await client.get("/v2/findUsage", params=asked_for, headers=signed)
            assert answer.status_code == 200, answer.text
            [usage] = answer.json()["usages"]
            assert answer.json()["missing"] == []
            assert (usage["action"], usage["receiverName"]) == (
                "Research and development (trying out Concordat)",
                "Service Desk",
            )
            looks = pair.consumer.access_logs.service.portal_rate_limiter
            with monkeypatch.context() as counted:
                counted.setattr(looks, "acquire", lambda *_: pytest.fail("nobody has looked"))
                other = await client.get("/v2/findUsage", params={"userCode": CLEO}, headers=signed)
            assert (other.status_code, other.json()["code"]) == (403, "sign-in-refused")
            network = pair.provider.node.network
            assert network is not None
            with monkeypatch.context() as broken:
                broken.setattr(my_data, "PROVIDER_TIMEOUT_S", 0.5)
                broken.setitem(network._handlers, "exchange", _never_respond)  # type: ignore[index]
                answer = await client.get("/v2/findUsage", params=asked_for, headers=signed)
            content = answer.json()
            assert content.pop("person")["identifiers"] == [ADA]
            assert content == {
                "totalUsages": 0,
                "usages": [],
                "missing": ["registry"],
                "uncovered": [],
                "interrupted": [],
            }
            period = (await client.get("/v2/usagePeriod")).json()
            start = datetime.fromisoformat(period["periodStart"])
            assert start < datetime.fromisoformat(usage["logtime"])
            assert (await client.get("/v2/heartbeat")).json()["status"] == "OK"
            body = {"id_token": id_tokens.token(ADA)}
            shown = (await client.post("/v1/my-data/access-log", json=body)).json()
            [receipt] = shown["entries"][-1]["receipts"]
            path = f"/v1/records/{receipt['record_id']}/proof"
            proof = await client.get(path, params={"exchange_id": receipt["exchange_id"]})
            assert check_proof(proof.content, pair.consumer.node.genesis).kind == "receipt"
            proved = check_proof(shown["proof"].encode(), pair.consumer.node.genesis)
            assert [each["provider"] for each in proved.facts["providers"]] == ["registry"]
            assert (await client.get("/v1/grants")).status_code == 403

    run(tmp_path, scenario, settings=EVERY_SECOND)
    error = "".join(capfd.readouterr())
    assert "node" in error and ADA not in error
