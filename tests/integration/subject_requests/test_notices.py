"""Notices of a correction between real nodes, and their proof in Python and in the browser."""

from collections.abc import Callable, Sequence
from dataclasses import replace as replace_fields
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from click.testing import CliRunner
from msgspec.structs import replace
from support import id_tokens
from support.browser_verifier import verify_in_browser
from support.corrections import correct_name, fetch_proof, record_root
from support.node_pair import (
    PURPOSE,
    Pair,
    catch_up,
    create_grant,
    exchange_for_case,
    pass_proposal,
    run,
)
from support.residents import ADA, BEN
from support.subject_portal import TOKEN, enable_portal
from support.usage_indexes import EVERY_SECOND, add_block, get_index, publish_index

from audit.notices import NoticeOpening, NoticeReport, NoticeSubject, compute_notices_root
from audit.proofs.format import InvalidProof, parse_proof
from audit.proofs.verify import check_proof
from cli.main import main
from contracts import subject_requests
from contracts.consortium import get_member
from contracts.grants import GrantDefer
from contracts.membership import Action, RetireDepartment, SuspendDepartment
from contracts.registry import CONTRACTS
from contracts.state import Context, subject_request_key
from contracts.subject_requests import NoticesState, SubjectRequestNotify
from ledger.genesis import Setting
from ledger.statements import notice_confirmation_statement
from node.admin.dev import YEAR_MS, _submit
from node.credentials.identity import load_genesis
from node.credentials.tokens import Token
from node.exchange.consumer.client import DataRequest
from node.handlers.notices import get_my_notices, prove_my_notices
from node.handlers.problems import Problem
from node.handlers.schemas.subject_requests import IdTokenBody
from node.http.routes import events, notices
from node.peers.rpc import RpcError
from node.privacy import notice_sender, portal_grants, usage_index
from node.privacy.notices import NoticeStatus

pytestmark = pytest.mark.slow

NOTICES_JS = (
    Path(__file__).resolve().parents[3] / "client" / "concordat_client" / "browser" / "notices.js"
)
STEWARD = Token("steward", "steward", "", 2**62)


@pytest.fixture(autouse=True)
def disable_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each node poll only at startup. Tests trigger further polls, which skip the backoff."""
    for module in (usage_index, portal_grants, notice_sender):
        monkeypatch.setattr(module, "POLL_INTERVAL_S", 3_600.0)
    monkeypatch.setattr(notice_sender, "RETRY_MS_MAX", 0)


async def change_desk(pair: Pair, action: Action, status: str) -> None:
    """Pass an action on the service desk, and wait until the holder sees its new status."""
    voter, *others = pair.others
    await pass_proposal(Pair(pair.provider, voter, pair.grant_id, *others), action)
    async for _ in pair.provider.node.events.heights(-1, certified=True):
        member = get_member(pair.provider.node.view(), "service-desk")
        if member is not None and member.status == status:
            return


async def fetch_status(pair: Pair, request_id: str, person: str = ADA) -> NoticeStatus:
    body = IdTokenBody(id_token=id_tokens.token(person))
    return await notices.get_my_notices(pair.consumer, TOKEN, request_id, body)


async def read_data(pair: Pair) -> dict[str, str]:
    """Read Ada's data in several ways, and return each one's grant."""
    later_ms = pair.provider.node.ledger_clock.now_ms() + YEAR_MS // 2
    names = ("export", "anonymous", "other field", "other person")
    grants = {name: await create_grant(pair) for name in names} | {"lookup": pair.grant_id}
    grants["deferred"] = await create_grant(pair, disclosure="deferred", deferred_until_ms=later_ms)
    await catch_up(pair)
    await exchange_for_case(pair, ADA, case="A-17")
    await exchange_for_case(pair, ADA, case="secret", by=grants["deferred"])
    await exchange_for_case(pair, BEN, case="B-1", by=grants["other person"])
    queries: list[tuple[str, dict[str, Any], str]] = [
        ("export", {"all": True}, "name"),
        ("anonymous", {"where": {"name": "Ada Example"}}, "name"),
        ("other field", {"where": {"id_number": ADA}}, "id_number"),
    ]
    for name, query, field in queries:
        request = DataRequest(grants[name], PURPOSE, name, query, (field,), "tester")
        (await pair.consumer.consumer.exchange(request, timeout_s=10.0)).close()
    return {name: grant_id.hex() for name, grant_id in grants.items()}


async def check_delivery(pair: Pair, request_id: str, grants: dict[str, str]) -> str:
    """Check what the recipient and the person learn, and return the id of the lookup's notice."""
    holder, desk = pair.provider.notice_sender, pair.consumer

    async def refuse(*_: object) -> list[bytes]:
        raise RpcError("disk-unavailable", "the recipient is down")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(notice_sender, "call_department", refuse)
        await holder.poll()
    undelivered = (await fetch_status(pair, request_id)).recipients or []
    assert [each.is_delivered for each in undelivered] == [False] * 3
    parts = holder._author, holder._vault, holder._requests, holder._history, holder._indexer
    restarted = notice_sender.NoticeSender(holder._node, *parts, holder._issuer_keys)
    assert restarted._seen_count == holder._seen_count > 0
    holder._unfinished = restarted._unfinished
    await holder.poll()
    received = {each.grant_id: each for each in (await notices.list_notices(desk, STEWARD)).items}
    first = await notices.list_notices(desk, STEWARD, limit=1)
    rest = await notices.list_notices(desk, STEWARD, cursor=first.next)
    assert first.items + rest.items == list(received.values()) and rest.next is None
    for grant_id, notice in received.items():
        assert (await notices.list_notices(desk, STEWARD, grant_id=grant_id)).items == [notice]
    assert {grant: (x.kind, x.identifiers, x.fields, x.cases) for grant, x in received.items()} == {
        grants["lookup"]: ("rectification", (ADA,), ("name",), ("A-17",)),
        grants["deferred"]: ("rectification", (ADA,), ("name",), ("secret",)),
        grants["export"]: (None, (), (), ()),
        grants["anonymous"]: (None, (), (), ()),
    }
    shown = (await fetch_status(pair, request_id)).recipients or []
    assert {x.grant_id for x in shown if x.is_delivered} == received.keys() - {grants["deferred"]}
    guardian = id_tokens.token(BEN, represents={"number": ADA, "until": 2**39})
    for other in (id_tokens.token(BEN), guardian):
        with pytest.raises(Problem, match="sent no such request"):
            await get_my_notices(desk, request_id, other)
        with pytest.raises(Problem, match="sent no such request"):
            await prove_my_notices(desk, TOKEN, request_id, other)
    state = desk.subject_requests.get_state(bytes.fromhex(request_id))
    assert state is not None and await desk.notices.fetch_report(state, guardian) is None
    return received[grants["lookup"]].notice_id


async def check_applications(pair: Pair, notice_id: str) -> None:
    """Only an application of the grant gets the event and may confirm."""
    desk = pair.consumer
    [name] = desk.notices._get_grant(
        desk.notices._get_stored(bytes.fromhex(notice_id)).notice  # type: ignore[union-attr]
    ).request.applications
    own, other = (Token("app", "app", "", 2**62, application=each) for each in (name, "other"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(desk.tokens, "is_still_valid", lambda *_: True)
        patch.setattr(events, "HEARTBEAT_S", 0.0)
        position, feed = events.Position(2**62, 0), events.EventFeed(desk)
        event = await anext(events._stream(desk, own, feed, position, None))
        assert "event: notice" in event and ADA not in event
        assert await anext(events._stream(desk, other, feed, position, None)) == events.HEARTBEAT
    assert (await notices.list_notices(desk, other)).items == []
    with pytest.raises(Problem, match="no notice"):
        await notices.confirm_notice(desk, other, notice_id)
    first = await notices.confirm_notice(desk, own, notice_id)
    assert await notices.confirm_notice(desk, own, notice_id) == first


async def forge_proof(
    pair: Pair, request_id: str, change: Callable[[NoticeOpening], NoticeOpening | None]
) -> bytes:
    """Return the proof that the person gets from a holder that changes or drops notices."""
    build_report = pair.provider.notice_sender.build_report

    async def forge(request: Any) -> NoticeReport:
        report = await build_report(request)
        assert report is not None
        return replace(report, openings=tuple(filter(None, map(change, report.openings))))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pair.provider.notice_sender, "build_report", forge)
        return await fetch_proof(pair, request_id)


async def forge_proofs(
    pair: Pair, request_id: str, grants: dict[str, str]
) -> list[tuple[bytes, str]]:
    """Return invalid proofs, each with the reason for which it must be rejected."""
    holder = pair.provider.signer.identity

    def omit(name: str) -> Callable[[NoticeOpening], NoticeOpening | None]:
        return lambda each: None if each.notice.grant_id.hex() == grants[name] else each

    def sign_as_holder(each: NoticeOpening) -> NoticeOpening:
        if each.confirmation is None:
            return each
        message = notice_confirmation_statement(
            pair.provider.node.ledger_id, each.notice.notice_id, each.confirmation.confirmed_ms
        )
        signed = {"key": holder.record_key, "signature": holder.sign_record(message)}
        return replace(each, confirmation=replace(each.confirmation, **signed))

    genuine = []

    def reuse_confirmation(each: NoticeOpening) -> NoticeOpening:
        genuine.extend(filter(None, [each.confirmation]))
        return replace(each, confirmation=genuine[0]) if genuine else each

    def rewrite(each: NoticeOpening) -> NoticeOpening:
        subject = NoticeSubject("rectification", (ADA,), ("name",))
        return replace(each, notice=replace(each.notice, subject=subject))

    await forge_proof(pair, request_id, reuse_confirmation)  # collects the genuine one
    changes = [
        *((omit(name), "is left out") for name in ("lookup", "export", "anonymous", "deferred")),
        (sign_as_holder, "did not sign"),
        (reuse_confirmation, "did not sign"),
        (rewrite, "is not one of them"),
    ]
    return [(await forge_proof(pair, request_id, change), why) for change, why in changes]


async def forge_early_index(pair: Pair) -> bytes:
    """Return the proof of a root that names an earlier index, as colluding voters could accept."""
    request_id = await correct_name(pair)
    await pair.provider.notice_sender.poll()
    body = SubjectRequestNotify(bytes.fromhex(request_id), 1_000, compute_notices_root(b""))

    def accept(context: Context, body: SubjectRequestNotify) -> None:
        request = subject_requests.get_subject_request(context.state, body.request_id)
        assert request is not None
        recorded = NoticesState(context.record_id, body.until_ms, body.root, request.event)
        context.state.put_value(
            subject_request_key(body.request_id), replace(request, notices=recorded)
        )

    with pytest.MonkeyPatch.context() as patch:
        kind = "subject-request.notify"
        patch.setitem(CONTRACTS, kind, replace_fields(CONTRACTS[kind], execute=accept))  # type: ignore[arg-type]
        await _submit(pair.provider, kind, body, None)
        await catch_up(pair)
    outboxes = pair.provider.notice_sender.outboxes
    await outboxes.update(body.request_id, lambda each: replace(each, until_ms=1_000, leaves=b""))
    return await fetch_proof(pair, request_id)


def check_both_verifiers(
    folder: Path, valid: Sequence[bytes], invalid: Sequence[tuple[bytes, str]]
) -> None:
    genesis, path = folder / "registry" / "genesis.json", folder / "proof.json"
    proofs = [*valid, *(proof for proof, _ in invalid)]
    files: list[dict[str, str | None]] = [
        {"proof": each.decode(), "genesis": genesis.read_text(), "voters": None} for each in proofs
    ]
    expected = [check_proof(each, load_genesis(genesis)).facts for each in valid]
    in_browser = [each and each["facts"] for each in verify_in_browser(NOTICES_JS, files)]
    assert in_browser == [*expected, *[None] * len(invalid)]
    for proof, why in invalid:
        with pytest.raises(InvalidProof, match=why):
            check_proof(proof, load_genesis(genesis))
    for proof, is_valid in ((valid[0], True), (invalid[0][0], False)):
        path.write_bytes(proof)
        command = ["audit", "check", str(path), "--genesis", str(genesis)]
        result = CliRunner().invoke(main, command)
        assert (result.exit_code == 0, "is left out" not in result.output) == (
            is_valid,
            is_valid,
        ), result.output


def test_every_recipient_is_notified_and_cheating_is_detected(tmp_path: Path) -> None:
    valid: list[bytes] = []
    invalid: list[tuple[bytes, str]] = []

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        grants = await read_data(pair)
        request_id = await correct_name(pair)
        notice_id = await check_delivery(pair, request_id, grants)
        await check_applications(pair, notice_id)
        status = await fetch_status(pair, request_id)
        assert (status.recorded_ms, status.is_late) == (None, False)
        await record_root(pair)
        hidden = await fetch_proof(pair, request_id)
        facts = check_proof(hidden, pair.consumer.node.genesis).facts
        assert {each["grant_id"]: each["state"] for each in facts["recipients"]} == {
            grants["lookup"]: "confirmed",
            grants["export"]: "pending",
            grants["anonymous"]: "pending",
        }
        assert facts["is_whole"] and facts["is_recounted"]
        leaves = parse_proof(hidden).statement.leaves  # type: ignore[union-attr]
        assert len(leaves) == 32 * len(grants) and grants["deferred"].encode() not in hidden

        end_ms = pair.provider.node.ledger_clock.now_ms() + 2_000
        ending = GrantDefer(bytes.fromhex(grants["deferred"]), end_ms, "the case is closed")
        await _submit(pair.provider, "grant.defer", ending, None)
        while (await publish_index(pair)).index.until_ms < end_ms + margin_ms:
            pass
        disclosed = await fetch_proof(pair, request_id)
        assert len(check_proof(disclosed, pair.consumer.node.genesis).facts["recipients"]) == 4
        valid.extend((hidden, disclosed))
        invalid.extend(await forge_proofs(pair, request_id, grants))
        invalid.append((await forge_early_index(pair), "from before the correction"))

    margin_ms = 500
    with mock.patch("contracts.periods.CLOCK_JUMP_MS_MAX", margin_ms):
        run(tmp_path, scenario, settings=EVERY_SECOND)
    check_both_verifiers(tmp_path, valid, invalid)


def test_lateness_suspension_and_retirement_are_visible(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        for grant_id in (pair.grant_id, await create_grant(pair)):
            await catch_up(pair)
            await exchange_for_case(pair, ADA, case="A-17", by=grant_id)
        request_id = await correct_name(pair)
        assert not (await fetch_status(pair, request_id)).is_late
        with monkeypatch.context() as patch:
            patch.setattr(
                "node.privacy.notices.get_notices_due_ms", lambda _, each: each.ended_ms - 1
            )
            status = await fetch_status(pair, request_id)
        assert (status.is_late, status.recorded_ms, status.recipients) == (True, None, None)

        await change_desk(pair, SuspendDepartment("service-desk"), "suspended")
        await pair.provider.notice_sender.poll()
        first, _ = pair.consumer.notices.iter_received(unconfirmed=True)
        await notices.confirm_notice(pair.consumer, STEWARD, first.notice_id)
        sent = await notices.get_sent_notices(pair.provider, STEWARD, request_id)
        assert sorted(each.state for each in sent.recipients or ()) == ["confirmed", "pending"]

        await change_desk(pair, RetireDepartment("service-desk"), "retired")
        sent = await notices.get_sent_notices(pair.provider, STEWARD, request_id)
        assert [x.state for x in sent.recipients or () if not x.confirmed_ms] == ["retired"]

    run(tmp_path, scenario, settings=EVERY_SECOND, others=("tax", "transport"))


@pytest.mark.parametrize("was_read", [False, True])
def test_notices_become_final_without_receipts_in_the_current_period(
    tmp_path: Path, was_read: bool
) -> None:
    async def scenario(pair: Pair) -> None:
        holder = pair.provider
        await enable_portal(pair)
        if was_read:
            await exchange_for_case(pair, ADA, case="A-17")
            while (index := get_index(holder)) is None or not index.is_closed:
                await add_block(holder)
                await holder.usage_indexer.poll()
        request_id = await correct_name(pair)
        while (status := await fetch_status(pair, request_id)).recorded_ms is None:
            await add_block(holder)
            await pair.consumer.usage_indexer.poll()
            await holder.notice_sender.poll()
        assert status.recipients is not None and len(status.recipients) == was_read
        index = get_index(holder)
        assert index is None or index.confirmed

    run(tmp_path, scenario, settings=(*EVERY_SECOND, Setting("retention-period-ms", 2_000)))
