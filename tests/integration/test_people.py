"""People who look at the uses of their data, through a portal and between real nodes."""

import asyncio
import time
from pathlib import Path
from typing import Any

import httpx2
import msgspec
import pytest
from support import id_tokens

from audit.proofs.check import check_proof
from audit.usage_index import ShownUses
from contracts.catalogue import ACCESS_LOG_DATASET
from contracts.governance import Ballot, Propose, get_proposal
from contracts.grants import Grant, GrantApprove, GrantDecision, GrantRequest, get_grant
from contracts.membership import Action, AddIssuer, RetireDepartment
from contracts.state import View, consumer_grants_list
from integration.test_gateway import PURPOSE, Pair, run
from integration.test_indexing import EVERY_SECOND, published
from node.admin.dev import YEAR_MS, _submit
from node.credentials.tokens import Token
from node.exchange.consumer import DataRequest, DataResponse
from node.http.problems import Problem
from node.http.routes import my_data
from node.http.schemas.my_data import AccessLogRequest, AccessLogView, MissingView, ProviderView
from node.privacy import id_token, portal_grants, usage_index
from node.server.app import make_app

ADA, BEN, CLEO = "SYN-0001", "SYN-0104", "SYN-0003"
TOKEN = Token("my-data", "portal", "", 2**62)


@pytest.fixture(autouse=True)
def only_when_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each node looks once as it begins. The tests say when it looks again."""
    monkeypatch.setattr(usage_index, "POLL_INTERVAL_S", 3_600.0)
    monkeypatch.setattr(portal_grants, "POLL_INTERVAL_S", 3_600.0)


async def decided(pair: Pair, action: Action) -> None:
    """All departments vote for an action until it is decided."""
    proposal_id = await _submit(
        pair.provider, "consortium.propose", Propose(action, "as agreed"), None
    )
    for each in (pair.consumer, *pair.others):
        async for _ in each.node.events.heights(-1, certified=True):
            if get_proposal(each.node.view(), proposal_id) is not None:
                break
        await _submit(each, "consortium.ballot", Ballot(proposal_id, True), None)
        known = get_proposal(each.node.view(), proposal_id)
        if known is not None and known.status == "decided":
            return


async def opened(pair: Pair, *providers: str) -> None:
    """Name the issuer, and let the nodes open their lists to the portal."""
    await decided(pair, AddIssuer(id_tokens.issuer()))
    for provider in providers or ("registry",):
        while True:
            for each in (pair.provider, pair.consumer, *pair.others):
                await each.portals.reconcile()
            known = portal_grants.latest_portal_grant(pair.consumer.node, "service-desk", provider)
            if known is not None and known.status == "approved":
                break
            await asyncio.sleep(0)  # the nodes share this event loop, and a look may do nothing


async def granted(pair: Pair, **changes: Any) -> bytes:
    """Let the service desk read residents under another grant."""
    now_ms = pair.consumer.node.ledger_clock.now_ms()
    known = get_grant(pair.consumer.node.view(), pair.grant_id)
    assert known is not None
    terms = {"description": "another task", "valid_from_ms": now_ms} | changes
    asked_for = [getattr(known.request, name) for name in GrantRequest.__struct_fields__]
    values = dict(zip(GrantRequest.__struct_fields__, asked_for, strict=True)) | terms
    grant_id = await _submit(pair.consumer, "grant.request", GrantRequest(**values), None)
    await _submit(pair.provider, "grant.approve", GrantApprove(grant_id), None)
    return grant_id


async def use(pair: Pair, person: str, *, case: str, official: str = "", by: bytes = b"") -> None:
    """An exchange about a person."""
    query = {"where": {"id_number": person}}
    wanted = DataRequest(by or pair.grant_id, PURPOSE, case, query, ("name",), "tester", official)
    (await pair.consumer.consumer.exchange(wanted, timeout_s=10.0)).close()


async def look(pair: Pair, sign_in: str, **period: int) -> AccessLogView:
    """Return the list that the portal shows to a person."""
    return await my_data.get_access_log(
        pair.consumer, TOKEN, AccessLogRequest(sign_in=sign_in, **period)
    )


async def refused(pair: Pair, sign_in: str) -> str | None:
    """The code with which the portal refuses a sign-in."""
    with pytest.raises(Problem) as problem:
        await look(pair, sign_in)
    return problem.value.code


def test_a_person_sees_who_used_her_data_and_then_that_she_has_looked(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        await opened(pair)
        await use(pair, ADA, case="A-17", official="official-7")
        await published(pair)
        shown = await look(pair, id_tokens.token(ADA))
        [seen] = shown.entries
        assert (seen.consumer_title, seen.dataset_title) == ("Service Desk", "Residents")
        assert (seen.fields, seen.description) == (["name"], "trying out Concordat")
        assert (seen.case, seen.by, seen.outcome) == ("A-17", "official", "received")
        [receipt] = seen.receipts
        assert receipt.exchange_id == pair.receipts()[0].exchange_id.hex()
        assert (await look(pair, id_tokens.token(ADA), until_ms=seen.time_ms)).entries == []
        await published(pair)
        again = await look(pair, id_tokens.token(ADA))
        assert [(each.kind, each.count) for each in again.entries] == [
            ("lookup", 2),
            ("exchange", 1),
        ]
        assert again.entries[0].description == "people’s access to their data"
        await pair.consumer.portals.reconcile()
        held = consumer_grants_list("service-desk", "registry", ACCESS_LOG_DATASET)
        assert len(list(portal_grants._iter_grants(pair.consumer.node, held))) == 1

    run(tmp_path, scene, settings=EVERY_SECOND)


def test_a_look_reads_no_grant_that_another_member_requested(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    read = []

    def reading(view: View, grant_id: bytes) -> Grant | None:
        read.append(grant_id)
        return get_grant(view, grant_id)

    async def scene(pair: Pair) -> None:
        await opened(pair)
        access = portal_grants.latest_portal_grant(pair.provider.node, "service-desk", "registry")
        assert access is not None
        await _submit(pair.provider, "grant.request", access.request, None)
        monkeypatch.setattr(portal_grants, "get_grant", reading)
        await pair.provider.portals.reconcile()
        assert read == [access.grant_id]

    run(tmp_path, scene)


@pytest.mark.slow
def test_the_department_with_the_portal_shows_the_uses_of_its_own_data_too(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        portal = [{"department": "registry", "client_id": id_tokens.CLIENT_ID}]
        await decided(pair, AddIssuer(id_tokens.issuer(portals=portal)))
        for _ in ("publish and request", "approve"):
            await pair.provider.portals.reconcile()
        await use(pair, ADA, case="A-17")
        await published(pair)
        wanted = AccessLogRequest(sign_in=id_tokens.token(ADA))
        shown = await my_data.get_access_log(pair.provider, TOKEN, wanted)
        assert [each.case for each in shown.entries] == ["A-17"]
        await published(pair)
        again = await my_data.get_access_log(pair.provider, TOKEN, wanted)
        assert [each.kind for each in again.entries] == ["lookup", "exchange"]

    run(tmp_path, scene, settings=EVERY_SECOND)


def test_what_a_person_brings_along_decides_whose_list_she_sees(tmp_path: Path) -> None:
    """Her number has changed, somebody has her name, and an official mistook her for him."""

    async def scene(pair: Pair) -> None:
        await opened(pair)
        await use(pair, ADA, case="under the old number")
        await use(pair, BEN, case="under the new one")
        await use(pair, CLEO, case="meant for Ada")
        await published(pair)

        async def cases(number: Any, **claims: Any) -> list[str | None]:
            shown = await look(pair, id_tokens.token(number, name="Ada Example", **claims))
            return [each.case for each in shown.entries if each.kind == "exchange"]

        assert await cases([BEN, ADA]) == ["under the new one", "under the old number"]
        assert await cases(ADA) == ["under the old number"]
        assert await cases(CLEO) == ["meant for Ada"], "it is his data that was read"
        now = time.time()
        child = {"number": CLEO, "until": now + 86_400}
        assert await cases(ADA, represents=child) == ["meant for Ada"]
        ended = id_tokens.token(ADA, represents={"number": CLEO, "until": now - 86_400})
        assert await refused(pair, ended) == "representation-expired"
        endless = id_tokens.token(ADA, represents={"number": CLEO})
        assert await refused(pair, endless) == "sign-in-refused"

    run(tmp_path, scene, settings=EVERY_SECOND)


@pytest.mark.slow
def test_comparisons_are_folded_and_deferred_uses_leave_no_trace(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        await opened(pair)
        folded = await granted(pair, disclosure="folded")
        later_ms = pair.provider.node.ledger_clock.now_ms() + YEAR_MS // 2
        deferred = await granted(pair, disclosure="deferred", deferred_until_ms=later_ms)
        for number in range(3):
            await use(pair, ADA, case=f"night {number}", by=folded)
        await published(pair)
        before = await look(pair, id_tokens.token(ADA))
        [nightly] = before.entries
        assert (nightly.count, len(nightly.receipts), nightly.case) == (3, 3, None)
        await use(pair, ADA, case="an investigation", by=deferred)
        await published(pair)
        after = await look(pair, id_tokens.token(ADA))
        assert [each.kind for each in after.entries] == ["lookup", "exchange"]
        assert deferred.hex() not in after.model_dump_json()
        secret = pair.receipts()[-2].exchange_id
        ids = [each.exchange_id for each in pair.receipts()]
        told = await my_data._fetch_consumer_details(
            pair.consumer, id_tokens.token(ADA), "service-desk", ids
        )
        assert secret not in told and {each.case for each in told.values()} >= {"night 0"}

    run(tmp_path, scene, settings=EVERY_SECOND)


@pytest.mark.slow
def test_a_register_that_does_not_answer_refuses_or_has_left_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        await opened(pair)
        await use(pair, ADA, case="A-17")
        await published(pair)
        network = pair.provider.node.network
        assert network is not None

        async def missing() -> str:
            [office] = (await look(pair, id_tokens.token(ADA))).providers
            assert office.department == "registry" and office.index is None
            assert office.missing is not None and office.missing.remedy
            return office.missing.code

        with monkeypatch.context() as broken:
            broken.setattr(my_data, "PROVIDER_TIMEOUT_S", 0.5)
            broken.setitem(network._handlers, "exchange", _silent)  # type: ignore[index]
            assert await missing() == "provider-unavailable"
        access = portal_grants.latest_portal_grant(pair.consumer.node, "service-desk", "registry")
        assert access is not None
        revoked = GrantDecision(access.grant_id, "no time for people")
        await _submit(pair.provider, "grant.revoke", revoked, None)
        assert await missing() == "grant-revoked"
        await pair.consumer.portals.reconcile()
        assert await missing() == "grant-revoked", "no node asks again against a decision"
        await decided(pair, RetireDepartment("registry"))
        assert await missing() == "department-retired"

    run(tmp_path, scene, settings=EVERY_SECOND, others=("tax-office", "trade"))


def test_an_answer_that_is_too_long_is_refused_before_it_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        await opened(pair)
        await use(pair, ADA, case="A-17")
        await published(pair)
        monkeypatch.setattr(my_data, "RESPONSE_BYTES_MAX", 1_000)
        monkeypatch.setattr(DataResponse, "read_chunk", None)
        [office] = (await look(pair, id_tokens.token(ADA))).providers
        assert office.missing is not None and office.missing.code == "malformed-response"
        assert "the limit is 1000" in office.missing.detail

    run(tmp_path, scene, settings=EVERY_SECOND)


def test_a_register_that_leaves_out_a_grant_is_named_and_no_list_of_it_is_shown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        await opened(pair)
        await use(pair, ADA, case="A-17")
        await use(pair, ADA, case="hushed up", by=await granted(pair))
        await published(pair)
        showing = pair.provider.access_log
        honest = showing.build_access_log

        def lying(*asked: Any) -> ShownUses:
            shown = honest(*asked)
            kept = tuple(each for each in shown.uses[0] if each.proven.grant_id == pair.grant_id)
            return msgspec.structs.replace(shown, uses=(kept,))

        monkeypatch.setattr(showing, "build_access_log", lying)
        found = await look(pair, id_tokens.token(ADA))
        [office] = found.providers
        assert office.missing is not None and office.missing.code == "malformed-response"
        assert found.entries == []

    run(tmp_path, scene, settings=EVERY_SECOND)


@pytest.mark.slow
def test_a_register_that_shows_an_old_list_or_nonsense_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        await opened(pair)
        await published(pair)
        showing = pair.provider.access_log
        old = showing.build_access_log((ADA,), asyncio.get_running_loop())
        monkeypatch.setattr(my_data, "INDEX_GRACE_MS", 0)
        await use(pair, ADA, case="hushed up")
        while (await published(pair)).index.until_ms <= old.until_ms + 1_000:
            pass

        async def missing() -> MissingView | None:
            [office] = (await look(pair, id_tokens.token(ADA))).providers
            return office.missing

        assert await missing() is None
        with monkeypatch.context() as lying:
            lying.setattr(showing, "build_access_log", lambda *_: old)
            said = await missing()
            assert said is not None and "old" in said.detail
        now = showing.build_access_log((ADA,), asyncio.get_running_loop())
        items = tuple(each[:40] + bytes(32) for each in now.covered.uses)
        covered = msgspec.structs.replace(now.covered, uses=items)
        false_keys = msgspec.structs.replace(now, covered=covered)
        no_such_epoch = {(pair.grant_id, 2**64 - 1)}
        for answer, lost, why in ((false_keys, set(), "tag key"), (now, no_such_epoch, "int")):
            monkeypatch.setattr(showing, "build_access_log", lambda *_, it=answer: it)
            monkeypatch.setattr(ShownUses, "check", lambda *_, it=lost: it)  # as its index says
            said = await missing()
            assert said is not None and said.code == "malformed-response" and why in said.detail

    run(tmp_path, scene, settings=EVERY_SECOND)


@pytest.mark.slow
def test_a_register_that_hides_uses_by_publishing_nothing_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(my_data, "INDEX_GRACE_MS", 0)

    async def scene(pair: Pair) -> None:
        async def three_seconds_later() -> ProviderView:
            since_ms = pair.consumer.node.ledger_clock.now_ms()
            while pair.consumer.usage_indexer.settled_ms() < since_ms + 3_000:
                await use(pair, CLEO, case="")
            [office] = (await look(pair, id_tokens.token(ADA))).providers
            assert office.missing is not None and office.missing.code == "index-late"
            return office

        await opened(pair)
        await use(pair, ADA, case="A-17")
        assert (await three_seconds_later()).index is None
        await published(pair)
        assert (await look(pair, id_tokens.token(ADA))).providers[0].missing is None
        assert (await three_seconds_later()).index is not None

    run(tmp_path, scene, settings=EVERY_SECOND)


@pytest.mark.slow
def test_a_person_with_many_uses_finds_the_earliest_by_a_shorter_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(my_data, "ACCESSES_READ_MAX", 2)

    async def scene(pair: Pair) -> None:
        await opened(pair)
        for number in range(4):
            await use(pair, ADA, case=str(number))
        await published(pair)
        newest = await look(pair, id_tokens.token(ADA))
        assert newest.has_more and [each.case for each in newest.entries] == ["3", "2"]
        earlier = await look(pair, id_tokens.token(ADA), until_ms=newest.entries[-1].time_ms)
        assert not earlier.has_more and [each.case for each in earlier.entries] == ["1", "0"]

    run(tmp_path, scene, settings=EVERY_SECOND)


async def _silent(*_: object) -> Any:
    await asyncio.sleep(3_600)
    yield b""


def test_a_person_who_asks_a_hundred_times_waits_and_others_do_not(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        await opened(pair)
        for _ in range(id_token.LOOKUPS_MAX):
            await look(pair, id_tokens.token(ADA))
        with pytest.raises(Problem, match="again in 60 min") as problem:
            await look(pair, id_tokens.token(ADA, represents={"number": CLEO, "until": 2**33}))
        assert problem.value.retry_after_ms is not None
        assert (await look(pair, id_tokens.token(CLEO))).entries == [], "a guardian uses up her own"

    run(tmp_path, scene, settings=EVERY_SECOND)


def test_portals_that_speak_data_tracker_get_the_same_and_no_log_names_anybody(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        await opened(pair)
        await use(pair, ADA, case="A-17")
        await published(pair)
        tokens = pair.consumer.tokens
        secret = tokens.add(name="my-data", role="portal", expires_at_ms=2**50)
        headers = {"Authorization": f"Bearer {secret}", "X-Road-UserId": f"EE{ADA}"}
        transport = httpx2.ASGITransport(app=make_app(pair.consumer))
        async with httpx2.AsyncClient(
            transport=transport, base_url="http://node", headers=headers
        ) as client:
            signed = {"Concordat-Sign-In": id_tokens.token(ADA)}
            asked_for = {"userCode": ADA, "periodStart": "2021-01-31T10:20:30Z", "limit": 5}
            answer = await client.get("/v2/findUsage", params=asked_for, headers=signed)
            assert answer.status_code == 200, answer.text
            [usage] = answer.json()["usages"]
            assert answer.json()["missing"] == []
            assert (usage["action"], usage["receiverName"]) == (
                "trying out Concordat",
                "Service Desk",
            )
            looks = pair.consumer.access_log.portal_rate_limiter
            with monkeypatch.context() as counted:
                counted.setattr(looks, "acquire", lambda *_: pytest.fail("nobody has looked"))
                other = await client.get("/v2/findUsage", params={"userCode": CLEO}, headers=signed)
            assert (other.status_code, other.json()["code"]) == (403, "sign-in-refused")
            network = pair.provider.node.network
            assert network is not None
            with monkeypatch.context() as broken:
                broken.setattr(my_data, "PROVIDER_TIMEOUT_S", 0.5)
                broken.setitem(network._handlers, "exchange", _silent)  # type: ignore[index]
                answer = await client.get("/v2/findUsage", params=asked_for, headers=signed)
            assert answer.json() == {"totalUsages": 0, "usages": [], "missing": ["registry"]}
            period = (await client.get("/v2/usagePeriod")).json()
            assert period["periodStart"] < usage["logtime"]
            assert (await client.get("/v2/heartbeat")).json()["status"] == "OK"
            body = {"sign_in": id_tokens.token(ADA)}
            shown = (await client.post("/v1/my-data/access-log", json=body)).json()
            [receipt] = shown["entries"][-1]["receipts"]
            path = f"/v1/records/{receipt['record_id']}/proof"
            proof = await client.get(path, params={"exchange_id": receipt["exchange_id"]})
            assert check_proof(proof.content, pair.consumer.node.genesis).kind == "receipt"
            proved = check_proof(shown["proof"].encode(), pair.consumer.node.genesis)
            assert [each["provider"] for each in proved.facts["indexes"]] == ["registry"]
            assert (await client.get("/v1/grants")).status_code == 403

    run(tmp_path, scene, settings=EVERY_SECOND)
    said = "".join(capfd.readouterr())
    assert "node" in said and ADA not in said
