"""Data subjects' inquiries through a portal. No third party can read an inquiry or its reply."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
from support import id_tokens
from support.console_client import ConsoleClient, console_session

from contracts.inquiries import InquiryOpen, InquiryReply, InquiryState, get_inquiry
from integration.test_access_log import enable_portal
from integration.test_gateway import Pair, run
from node.admin.dev import _submit
from node.credentials.tokens import Token
from node.http.problems import Problem
from node.http.routes import my_data
from node.http.routes.oversight import reply_to_inquiry
from node.http.schemas.sharing import Decision
from node.http.submit import WriteOptions
from node.peers.rpc import RpcError
from node.privacy import inquiries, portal_grants, usage_index
from node.privacy.access_log import DETAILS_METHOD
from node.privacy.inquiries import TOPIC, SubjectInquiry

pytestmark = pytest.mark.slow

ADA, BEN = "SYN-0001", "SYN-0002"


@pytest.fixture(autouse=True)
def disable_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each node poll only at startup. Tests trigger further polls explicitly."""
    monkeypatch.setattr(usage_index, "POLL_INTERVAL_S", 3_600.0)
    monkeypatch.setattr(portal_grants, "POLL_INTERVAL_S", 3_600.0)


async def send_inquiry(pair: Pair, about: SubjectInquiry) -> InquiryState:
    """Send an inquiry as Ada, and return it as it appears on the department's ledger."""
    said = await pair.consumer.inquiries.send_inquiry("registry", id_tokens.token(ADA), about)
    assert about.text not in said and ADA not in said
    body = InquiryOpen("registry", TOPIC, None, 0, said)
    question_id = await _submit(pair.consumer, "inquiry.open", body, None)
    async for _ in pair.provider.node.events.heights(-1, certified=True):
        known = get_inquiry(pair.provider.node.view(), question_id)
        if known is not None:
            return known
    raise AssertionError("the node stopped")


async def record_reply(pair: Pair, known: InquiryState, said: str) -> None:
    """Write the department's record of its reply to the ledger."""
    await _submit(pair.provider, "inquiry.reply", InquiryReply(known.inquiry_id, said), None)


@asynccontextmanager
async def steward(pair: Pair, known: InquiryState) -> AsyncIterator[ConsoleClient]:
    """Sign in a steward of the department, to open or reply to an inquiry."""
    async with console_session(pair.provider, "steward") as visit:
        yield partial(visit, f"/console/inquiries/{known.inquiry_id.hex()}")


def test_only_author_of_inquiry_gets_reply(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        portal, office = pair.consumer.inquiries, pair.provider.inquiries
        asked = SubjectInquiry(
            why="why",
            text="Why did you look?",
            grant_id=pair.grant_id,
            record_id=bytes(32),
            exchange_id=None,
            used_ms=5,
            asked_ms=pair.consumer.node.clock.now_ms(),
            blinding=bytes(range(32)),
        )
        known = await send_inquiry(pair, asked)
        held = office.get_stored(known)
        assert held is not None
        assert (held.identifiers, held.thread.inquiry, held.case) == ((ADA,), asked, None)

        async def told(sign_in: str) -> list[str | None]:
            return [each.reply for each in await portal.fetch_replies("registry", sign_in)]

        said = await office.store_reply(known, held, "You had moved.")
        await office.store_reply(known, held, "None of your business.")
        assert "moved" not in said
        assert await told(id_tokens.token(ADA)) == [None], "the ledger has no answer yet"
        await record_reply(pair, known, said)
        assert await told(id_tokens.token(ADA)) == ["You had moved."]
        moved = id_tokens.token(["SYN-0099", ADA])
        assert await told(moved) == ["You had moved."], "she has another number now"
        assert await told(id_tokens.token(BEN)) == []
        child = {"number": BEN, "until": 2**33}
        assert await told(id_tokens.token(ADA, represents=child)) == []
        parent = {"number": ADA, "until": 2**33}
        assert await told(id_tokens.token(BEN, represents=parent)) == []
        assert await told(id_tokens.token(ADA, aud="another portal")) == []
        with pytest.raises(RpcError, match="sign-in"):
            await portal.send_inquiry("registry", id_tokens.token(ADA, auth_time=5), asked)

    run(tmp_path, scenario)


def test_replies_free_up_inquiry_quota(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inquiries, "INQUIRIES_MAX", 2)

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        portal, office = pair.consumer.inquiries, pair.provider.inquiries
        now_ms = pair.consumer.node.clock.now_ms()

        async def ask(number: int) -> InquiryState:
            about = (pair.grant_id, bytes(32), None, 5, now_ms + number, bytes([number]) * 32)
            return await send_inquiry(pair, SubjectInquiry("why", f"Question {number}", *about))

        first, _ = [await ask(number) for number in (1, 2)]
        with pytest.raises(RpcError, match="2 inquiries are already open"):
            await ask(3)
        held = office.get_stored(first)
        assert held is not None
        await record_reply(pair, first, await office.store_reply(first, held, "You had moved."))
        await ask(3)
        shown = await portal.fetch_replies("registry", id_tokens.token(ADA))
        assert [each.inquiry.text for each in shown] == ["Question 3", "Question 2"]

    run(tmp_path, scenario)


def make_inquiry(pair: Pair) -> SubjectInquiry:
    """Build an inquiry about an access."""
    about = (pair.grant_id, bytes(32), None, 5, pair.consumer.node.clock.now_ms(), bytes(32))
    return SubjectInquiry("why", "Why did you look?", *about)


def test_reply_on_ledger_matches_reply_delivered_to_person(tmp_path: Path) -> None:
    """Two stewards have the inquiry open, and both reply."""

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        async with steward(pair, await send_inquiry(pair, make_inquiry(pair))) as send:
            assert "Why did you look?" in (await send()).text
            assert "an unsupported character" in (await send(reason="Sorry \U0001fae8")).text
            for answer in ("You moved to Cafe\u0301 Street.", "None of your business."):
                page = (await send(reason=answer)).text
                assert "You moved to Caf\xe9 Street." in page
            assert "Your reply was not sent." in page
            assert "None of your business.</textarea>" in page
        answers = await pair.consumer.inquiries.fetch_replies("registry", id_tokens.token(ADA))
        assert [each.reply for each in answers] == ["You moved to Caf\xe9 Street."]

    run(tmp_path, scenario)


def test_reply_submitted_twice_is_signed_once(tmp_path: Path) -> None:
    """A steward double-clicks, or resubmits the form while the record is pending."""

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        async with steward(pair, await send_inquiry(pair, make_inquiry(pair))) as send:
            twice = (send(reason="You had moved.", idempotency_key="k") for _ in range(2))
            for page in await asyncio.gather(*twice):
                assert page.status_code == 200
                assert "You had moved." in page.text and "was not sent" not in page.text
        answers = await pair.consumer.inquiries.fetch_replies("registry", id_tokens.token(ADA))
        assert [each.reply for each in answers] == ["You had moved."]

    run(tmp_path, scenario)


def test_reply_to_person_is_never_written_in_plaintext(tmp_path: Path) -> None:
    """`concordat inquiry reply` accepts any inquiry, and all members can read what it writes."""

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        known = await send_inquiry(pair, make_inquiry(pair))
        token = Token("ann", "steward", "", 2**50)
        options = WriteOptions(wait="certified", dry_run=False, key=None)
        said = Decision(reason="Ada had moved.")
        with pytest.raises(Problem, match="/console/inquiries/"):
            await reply_to_inquiry(pair.provider, token, known.inquiry_id.hex(), said, options)

    run(tmp_path, scenario)


def test_node_without_reply_reports_that_another_node_has_it(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        known = await send_inquiry(pair, make_inquiry(pair))
        await record_reply(pair, known, inquiries.REPLY_LEDGER_TEXT.format("07" * 32))
        async with steward(pair, known) as send:
            page = await send()
        assert page.status_code == 200
        assert "The text of this reply is stored on another node" in page.text

    run(tmp_path, scenario)


def test_slow_reply_does_not_block_access_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        async def drip(*_: object) -> AsyncIterator[bytes]:
            while True:
                await asyncio.sleep(0.01)
                yield b"."

        await enable_portal(pair)
        monkeypatch.setattr(inquiries, "RPC_TIMEOUT_S", 0.2)
        network = pair.provider.node.network
        assert network is not None
        for method in (inquiries.REPLIES_METHOD, DETAILS_METHOD):
            monkeypatch.setitem(network._handlers, method, drip)  # type: ignore[index]
        async with asyncio.timeout(30):
            assert (
                await pair.consumer.inquiries.fetch_replies("registry", id_tokens.token(ADA)) == []
            )
            assert (
                await my_data._fetch_consumer_details(
                    pair.consumer, id_tokens.token(ADA), "registry", [bytes(32)]
                )
                == {}
            )

    run(tmp_path, scenario)
