"""The pages show what a grant allows at that moment by its contracts."""

from pathlib import Path

import msgspec
import pytest
from support.console_client import visiting

from contracts.calendars import DAY_MS
from contracts.catalogue import DatasetOffer, DatasetWithdraw
from contracts.emergencies import EmergencyStart
from contracts.inquiries import InquiryOpen
from contracts.limits import Limits
from integration.test_refused_exchanges import Bench, run
from node.console import grant_cache
from node.console.grant_cache import GrantCache
from node.http.pagination import open_snapshot


def emergency(bench: Bench) -> EmergencyStart:
    """An emergency of the consumer, as narrow as it has to be."""
    narrow = {"limits": Limits(exchanges_max=5, subjects_named=True), "fields": ("born",)}
    until_ms = bench.provider.node.clock.now_ms() + 2 * DAY_MS
    return EmergencyStart(
        msgspec.structs.replace(bench.plain, valid_until_ms=until_ms, **narrow), "a flood"
    )


def test_a_page_says_who_reads_and_what_a_yes_would_open(tmp_path: Path) -> None:
    async def scene(bench: Bench) -> None:
        grant_id = await bench.write(bench.consumer, "emergency.start", emergency(bench))
        async with visiting(bench.provider, "steward") as visit:
            page = (await visit(f"/console/requests/{grant_id.hex()}")).text
            assert "<b>Service Desk</b> wants to read <b>born</b>" in page
            assert "“a flood”" in page
            assert "With a yes" in page and "under other grants" not in page

            grant, dataset = f"requests/{bench.plain_id.hex()}", "catalogue/registry/residents"
            assert "<b>Service Desk</b> reads" in (await visit(f"/console/{grant}")).text
            assert "Nobody reads it now." not in (await visit(f"/console/{dataset}")).text
            ended = DatasetWithdraw("residents", "as agreed")
            await bench.write(bench.provider, "dataset.withdraw", ended)
            page = (await visit(f"/console/{grant}")).text
            assert "does not read" in page and "End the grant now" in page
            assert "Nobody reads it now." in (await visit(f"/console/{dataset}")).text

    run(tmp_path, scene)


def test_a_request_names_the_departments_that_have_to_approve(tmp_path: Path) -> None:
    async def scene(bench: Bench) -> None:
        paths = "catalogue/registry/residents", f"requests/{bench.plain_id.hex()}"
        shared = DatasetOffer("residents", "personal", "conditional", True, ("service-desk",))
        async with visiting(bench.consumer, "steward") as visit:
            for path in paths:
                assert "Registry decides." in (await visit(f"/console/{path}")).text
            await bench.publish(shared, "dataset.change")
            await bench.consumer.node.read_barrier(timeout_s=5.0)
            for path in paths:
                page = (await visit(f"/console/{path}")).text
                assert "All of these have to approve: Registry, Service Desk." in page

    run(tmp_path, scene)


def test_grants_that_are_over_hide_no_request(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(grant_cache, "READ_MAX", 1)

    async def scene(bench: Bench) -> None:
        await bench.write(bench.consumer, "emergency.start", emergency(bench))
        asked = await bench.write(bench.consumer, "grant.request", bench.plain)
        over_ms = bench.plain.valid_until_ms
        with open_snapshot(bench.provider) as view:
            times = {"now_ms": over_ms, "until_ms": over_ms + 1}
            [found] = GrantCache().for_department(view, "registry", **times)
            assert found.grant_id == asked

    run(tmp_path, scene)


def test_the_second_answer_to_a_question_stays_with_its_author(tmp_path: Path) -> None:
    async def scene(bench: Bench) -> None:
        why = InquiryOpen("registry", "rate", None, 0, "Why so many?")
        asked = await bench.write(bench.consumer, "inquiry.open", why)
        async with visiting(bench.provider, "steward") as visit:
            path = f"/console/inquiries/{asked.hex()}"
            assert "<textarea" not in (await visit(path, reason="A census.")).text
            page = (await visit(path, reason="An error.")).text
            assert "A census." in page and "An error.</textarea>" in page

    run(tmp_path, scene)
