"""A read that reached the source has a receipt, or a refusal that does not depend on the data."""

import asyncio
import threading
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support.json_api import Call, Reply, json_api
from support.node_pair import PURPOSE, Pair, catch_up, create_grant, run
from support.transfers import wait_for_voids

from contracts.exchanges import Denial, list_tags
from contracts.grants import Grant, GrantAmend, GrantApprove, GrantDecision, get_grant
from contracts.limits import Limits
from contracts.subjects import subject_tag
from integration.exchanges.large_results import set_limits
from node.admin.dev import _submit
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.vault.entries import ProviderEntry
from node.gateway.sources.base import Row, Source, SourceDataError, SourceUnavailable

pytestmark = pytest.mark.slow

ANNA, SAMPLE = "SYN-0001", "SYN-9999"
DECOYS = [f"SYN-9{number:03}" for number in range(19)]


def current_grant(pair: Pair) -> Grant:
    grant = get_grant(pair.provider.node.view(), pair.grant_id)
    assert grant is not None
    return grant


def get_source(pair: Pair) -> Source:
    source = pair.provider.provider._builder._sources.for_dataset("residents")
    assert source is not None
    return source


async def ask(pair: Pair, where: dict[str, Any], **query: int) -> str:
    """Return the code and the text of a query's refusal, or "served"."""
    fields = ("id_number", "name")
    request = DataRequest(pair.grant_id, PURPOSE, "case", {"where": where} | query, fields, "app")
    try:
        (await pair.consumer.consumer.exchange(request, timeout_s=40)).close()
    except ExchangeRefused as refused:
        return str(refused)
    return "served"


async def assert_one_timeout_tags(pair: Pair, persons: list[str]) -> None:
    [receipt] = pair.receipts()
    entry = pair.provider.vault.entries.get(receipt.exchange_id)
    key = await pair.provider.provider.tag_keys.get_or_create(current_grant(pair))
    assert isinstance(entry, ProviderEntry)
    tags = [subject_tag(key.prover, pair.grant_id, each) for each in persons]
    assert list_tags(entry.subjects) == sorted(tags)
    assert await wait_for_voids(pair, 1) == ["source-timeout"]
    assert (current_grant(pair).exchanges, pair.voids()[0].delivered_bytes) == (1, 0)
    assert (pair.provider.provider.served, pair.provider.provider.denied) == (0, 0)


def shorten_timeout(folder: Path) -> None:
    set_limits(folder, source_timeout_ms=1_000)


def test_decoys_that_turn_no_match_into_a_timeout_leave_a_receipt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    finished = threading.Event()

    def respond(call: Call) -> Reply:
        person = call.path.rpartition("/")[2]
        if person in (ANNA, SAMPLE):
            return Reply({"id_number": person, "name": "Anna", "born": None, "registered": True})
        if person in DECOYS:
            finished.wait(50)
        return Reply({}, 404)

    async def scenario(pair: Pair) -> None:
        sources = pair.provider.provider._builder._sources
        monkeypatch.setattr(sources, "for_dataset", lambda _: source)
        refusal = await ask(pair, {"id_number": {"in": [ANNA, *DECOYS]}, "name": "Eve"}, limit=1)
        finished.set()
        assert refusal.startswith("source-timeout")
        await assert_one_timeout_tags(pair, [ANNA, *DECOYS])

    with json_api() as api:
        api.respond = respond
        source = api.create_source(
            "/people/{id_number}", single=True, no_rows_statuses=[404], sample={"id_number": SAMPLE}
        )
        run(tmp_path, scenario, prepare=shorten_timeout)


def test_read_whose_thread_hangs_has_a_receipt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    finished = threading.Event()

    def hang(**_: Any) -> Generator[Row]:
        finished.wait(50)
        yield from ()

    async def scenario(pair: Pair) -> None:
        monkeypatch.setattr(get_source(pair), "stream", hang)
        refusal = await ask(pair, {"id_number": ANNA})
        finished.set()
        assert refusal.startswith("source-timeout")
        await assert_one_timeout_tags(pair, [ANNA])

    run(tmp_path, scenario, prepare=shorten_timeout)


FINDINGS: dict[str, list[Row] | Exception] = {
    "nobody": [],
    "one person": [("SYN-7", "one person")],
    "too many rows": [("SYN-8", "too many rows")] * 9,
    "too many persons": [(each, "too many persons") for each in DECOYS],
    "timeout": SourceUnavailable("slow", cause="timeout"),
    "invalid row": SourceDataError("invalid"),
    "bug": KeyError("unexpected"),
}


def stream_findings(barrier: threading.Barrier, real: Callable[..., Any]) -> Callable[..., Any]:
    """Let a search for a name in FINDINGS pass the barrier twice, and then end that way."""

    def stream(**options: Any) -> Generator[Row]:
        names = [each.value for each in options["query"].conditions if each.field.name == "name"]
        if not names:
            yield from real(**options)
            return
        barrier.wait()
        barrier.wait()
        finding = FINDINGS[names[0]]
        if isinstance(finding, Exception):
            raise finding
        yield from finding

    return stream


async def change_grant(pair: Pair, action: str) -> None:
    if action == "amend":
        terms = replace(current_grant(pair).request, description="amended")
        await _submit(pair.consumer, "grant.amend", GrantAmend(pair.grant_id, terms), None)
        await _submit(pair.provider, "grant.approve", GrantApprove(pair.grant_id, 2), None)
    else:
        author = pair.consumer if action == "withdraw" else pair.provider
        await _submit(author, f"grant.{action}", GrantDecision(pair.grant_id, "agreed"), None)
    await catch_up(pair)


@pytest.mark.parametrize(
    ("action", "code"),
    [
        ("withdraw", "grant-withdrawn"),
        ("revoke", "grant-revoked"),
        ("suspend", "grant-suspended"),
        ("amend", "version-mismatch"),
    ],
)
def test_refusal_without_a_receipt_is_the_same_whatever_the_read_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, action: str, code: str
) -> None:
    async def scenario(pair: Pair) -> None:
        limits = Limits(rows_max=2, subjects_max=2)
        pair.grant_id = await create_grant(pair, limits=limits, modes=("lookup", "search"))
        await catch_up(pair)
        source, barrier = get_source(pair), threading.Barrier(len(FINDINGS) + 1, timeout=40)
        monkeypatch.setattr(source, "stream", stream_findings(barrier, source.stream))
        monkeypatch.setattr(source, "concurrency_max", 2 * len(FINDINGS))
        searches = asyncio.gather(*(ask(pair, {"name": name}) for name in FINDINGS))
        await asyncio.to_thread(barrier.wait)
        await change_grant(pair, action)
        await asyncio.to_thread(barrier.wait)
        [refusal] = set(await searches)
        assert refusal.startswith(code) and not pair.receipts()
        if action == "suspend":
            await change_grant(pair, "resume")
        if action in ("suspend", "amend"):
            whole_quota = {"id_number": {"in": [ANNA, "SYN-0002"]}}
            assert await ask(pair, whole_quota) == "served"
        await pair.provider.provider.stop()
        denials = [each for each in pair.items("exchange.denials") if isinstance(each, Denial)]
        assert {each.code for each in denials} == {code}

    run(tmp_path, scenario, prepare=lambda folder: set_limits(folder, source_timeout_ms=40_000))


def test_concurrent_lookup_beyond_the_limit_on_persons_does_not_reach_the_source(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        pair.grant_id = await create_grant(pair, limits=Limits(subjects_max=1), modes=("lookup",))
        await catch_up(pair)
        source, barrier = get_source(pair), threading.Barrier(2, timeout=40)
        monkeypatch.setattr(source, "stream", stream_findings(barrier, source.stream))
        first = asyncio.create_task(ask(pair, {"id_number": ANNA, "name": "nobody"}))
        await asyncio.to_thread(barrier.wait)
        second = await ask(pair, {"id_number": "SYN-0002"})
        await asyncio.to_thread(barrier.wait)
        assert await first == "served" and second.startswith("subjects-exhausted")
        # That refusal depended on a read without a receipt, so it needed one. The next does not.
        assert len(pair.receipts()) == 2
        assert (await ask(pair, {"id_number": "SYN-0002"})).startswith("subjects-exhausted")
        assert len(pair.receipts()) == 2

    run(tmp_path, scenario)
