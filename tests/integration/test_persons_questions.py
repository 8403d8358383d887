"""People ask an office about their data through a portal. Nobody else gets question or answer."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
from support import id_tokens
from support.console_client import Visiting, visiting

from contracts.inquiries import InquiryOpen, InquiryReply, InquiryState, get_inquiry
from integration.test_gateway import Pair, run
from integration.test_people import opened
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
def only_when_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each node looks once as it begins. The tests say when it looks again."""
    monkeypatch.setattr(usage_index, "POLL_INTERVAL_S", 3_600.0)
    monkeypatch.setattr(portal_grants, "POLL_INTERVAL_S", 3_600.0)


async def asked_of(pair: Pair, about: SubjectInquiry) -> InquiryState:
    """Let Ada ask the office. Returns the question as the office's ledger has it."""
    said = await pair.consumer.inquiries.send_inquiry("registry", id_tokens.token(ADA), about)
    assert about.text not in said and ADA not in said
    body = InquiryOpen("registry", TOPIC, None, 0, said)
    question_id = await _submit(pair.consumer, "inquiry.open", body, None)
    async for _ in pair.provider.node.events.heights(-1, certified=True):
        known = get_inquiry(pair.provider.node.view(), question_id)
        if known is not None:
            return known
    raise AssertionError("the node stopped")


async def certify(pair: Pair, known: InquiryState, said: str) -> None:
    """Write what the office says of its answer onto the ledger."""
    await _submit(pair.provider, "inquiry.reply", InquiryReply(known.inquiry_id, said), None)


@asynccontextmanager
async def steward(pair: Pair, known: InquiryState) -> AsyncIterator[Visiting]:
    """Sign a steward of the office in, who answers a question or opens its page."""
    async with visiting(pair.provider, "steward") as visit:
        yield partial(visit, f"/console/inquiries/{known.inquiry_id.hex()}")


def test_only_the_person_who_asked_gets_the_answer(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        await opened(pair)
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
        known = await asked_of(pair, asked)
        held = office.get_stored(known)
        assert held is not None
        assert (held.identifiers, held.thread.inquiry, held.case) == ((ADA,), asked, None)

        async def told(sign_in: str) -> list[str | None]:
            return [each.reply for each in await portal.fetch_replies("registry", sign_in)]

        said = await office.store_reply(known, held, "You had moved.")
        await office.store_reply(known, held, "None of your business.")
        assert "moved" not in said
        assert await told(id_tokens.token(ADA)) == [None], "the ledger has no answer yet"
        await certify(pair, known, said)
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

    run(tmp_path, scene)


def test_a_person_may_ask_again_once_she_has_answers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inquiries, "INQUIRIES_MAX", 2)

    async def scene(pair: Pair) -> None:
        await opened(pair)
        portal, office = pair.consumer.inquiries, pair.provider.inquiries
        now_ms = pair.consumer.node.clock.now_ms()

        async def ask(number: int) -> InquiryState:
            about = (pair.grant_id, bytes(32), None, 5, now_ms + number, bytes([number]) * 32)
            return await asked_of(pair, SubjectInquiry("why", f"Question {number}", *about))

        first, _ = [await ask(number) for number in (1, 2)]
        with pytest.raises(RpcError, match="2 inquiries are already open"):
            await ask(3)
        held = office.get_stored(first)
        assert held is not None
        await certify(pair, first, await office.store_reply(first, held, "You had moved."))
        await ask(3)
        shown = await portal.fetch_replies("registry", id_tokens.token(ADA))
        assert [each.inquiry.text for each in shown] == ["Question 3", "Question 2"]

    run(tmp_path, scene)


def plain(pair: Pair) -> SubjectInquiry:
    """Make a question about a use."""
    about = (pair.grant_id, bytes(32), None, 5, pair.consumer.node.clock.now_ms(), bytes(32))
    return SubjectInquiry("why", "Why did you look?", *about)


def test_the_answer_on_the_ledger_is_the_one_that_the_person_keeps(tmp_path: Path) -> None:
    """Two stewards have the question open, and both answer."""

    async def scene(pair: Pair) -> None:
        await opened(pair)
        async with steward(pair, await asked_of(pair, plain(pair))) as send:
            assert "Why did you look?" in (await send()).text
            assert "a sign that cannot be sent" in (await send(reason="Sorry \U0001fae8")).text
            for answer in ("You moved to Cafe\u0301 Street.", "None of your business."):
                page = (await send(reason=answer)).text
                assert "You moved to Caf\xe9 Street." in page
            assert "Your answer was not sent." in page
            assert "None of your business.</textarea>" in page
        answers = await pair.consumer.inquiries.fetch_replies("registry", id_tokens.token(ADA))
        assert [each.reply for each in answers] == ["You moved to Caf\xe9 Street."]

    run(tmp_path, scene)


def test_an_answer_that_is_sent_twice_is_signed_once(tmp_path: Path) -> None:
    """A steward clicks twice, or sends the form again while the record is on its way."""

    async def scene(pair: Pair) -> None:
        await opened(pair)
        async with steward(pair, await asked_of(pair, plain(pair))) as send:
            twice = (send(reason="You had moved.", idempotency_key="k") for _ in range(2))
            for page in await asyncio.gather(*twice):
                assert page.status_code == 200
                assert "You had moved." in page.text and "was not sent" not in page.text
        answers = await pair.consumer.inquiries.fetch_replies("registry", id_tokens.token(ADA))
        assert [each.reply for each in answers] == ["You had moved."]

    run(tmp_path, scene)


def test_an_answer_to_a_person_is_never_written_in_the_clear(tmp_path: Path) -> None:
    """`concordat question answer` takes any question. All members read what it writes."""

    async def scene(pair: Pair) -> None:
        await opened(pair)
        known = await asked_of(pair, plain(pair))
        token = Token("ann", "steward", "", 2**50)
        options = WriteOptions(wait="certified", dry_run=False, key=None)
        said = Decision(reason="Ada had moved.")
        with pytest.raises(Problem, match="/console/inquiries/"):
            await reply_to_inquiry(pair.provider, token, known.inquiry_id.hex(), said, options)

    run(tmp_path, scene)


def test_a_node_without_the_answer_says_that_another_one_has_it(tmp_path: Path) -> None:
    async def scene(pair: Pair) -> None:
        await opened(pair)
        known = await asked_of(pair, plain(pair))
        await certify(pair, known, inquiries.REPLY_LEDGER_TEXT.format("07" * 32))
        async with steward(pair, known) as send:
            page = await send()
        assert page.status_code == 200
        assert "Another node of your department has the text of this answer." in page.text

    run(tmp_path, scene)


def test_an_office_that_answers_drop_by_drop_keeps_no_list_from_a_person(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(pair: Pair) -> None:
        async def drip(*_: object) -> AsyncIterator[bytes]:
            while True:
                await asyncio.sleep(0.01)
                yield b"."

        await opened(pair)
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

    run(tmp_path, scene)
