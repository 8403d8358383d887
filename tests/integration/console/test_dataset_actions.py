"""What a dataset's pages and commands promise about its grants is what then happens."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from html import unescape
from pathlib import Path
from typing import Any

import httpx2
import pytest
from support import node_pair
from support.api_caller import Caller
from support.console_client import ConsoleClient, console_session, is_confirmation
from support.grants import grant_seen_by
from support.html_forms import read_form

from contracts.catalogue import get_dataset
from contracts.refusals import REFUSALS

DATASET = "/console/catalogue/registry/residents"
EDIT = "/console/publish/residents"

EMERGENCY = {
    "situation": "the river floods",
    "purpose": node_pair.PURPOSE,
    "basis": "dpv:LegalObligation",
    "field": "name",
}


def read_text(page: httpx2.Response) -> str:
    return " ".join(unescape(re.sub("<[^>]+>", "", page.text.partition("<main")[2])).split())


def run(
    folder: Path,
    scenario: Callable[[node_pair.Pair, ConsoleClient, ConsoleClient], Awaitable[None]],
) -> None:
    async def play(pair: node_pair.Pair) -> None:
        async with (
            console_session(pair.provider, "steward") as registry,
            console_session(pair.consumer, "steward") as desk,
        ):
            await scenario(pair, registry, desk)

    node_pair.run(folder, play)


@pytest.mark.slow
def test_grants_outlast_not_shared_and_end_with_the_withdrawal(tmp_path: Path) -> None:
    async def scenario(pair: node_pair.Pair, registry: ConsoleClient, desk: ConsoleClient) -> None:
        form = read_form(await registry(EDIT))
        cleared: dict[str, Any] = form | {"subject": "", "classification": "internal"}
        page = await registry(EDIT, stop_at_confirmation=True, **cleared)
        assert not is_confirmation(page) and 'id="subject-error"' in page.text
        assert "/grants/renew" in (await desk("/console/grants")).text
        assert "/grants/approve-renewals" not in (await registry("/console/grants")).text

        closed: dict[str, Any] = form | {"sharing": "closed"}
        page = await registry(EDIT, stop_at_confirmation=True, **closed)
        assert "can still release data: Service Desk (1)." in read_text(page)
        assert f'href="{DATASET}/withdraw"' in page.text
        assert "Existing grants go on" in read_text(await registry(EDIT, **closed))
        await pair.exchange({})
        await pair.consumer.node.read_barrier(timeout_s=20)
        page = await desk(DATASET)
        assert "/emergency" not in page.text and "/withdraw" not in page.text
        assert REFUSALS["not-shared"].meaning in read_text(page)
        assert "/grants/renew" not in (await desk("/console/grants")).text
        assert not is_confirmation(
            await desk(f"{DATASET}/withdraw", stop_at_confirmation=True, reason="not ours")
        )

        page = await registry(f"{DATASET}/withdraw", stop_at_confirmation=True, reason="closed")
        assert "Grants that endService Desk (1)Requests that closenone" in read_text(page)
        page = await registry(f"{DATASET}/withdraw", reason="closed")
        assert "/withdraw" not in page.text and EDIT not in page.text
        assert await pair.refused({}) == "dataset-withdrawn"
        page = await registry(f"{DATASET}/withdraw", stop_at_confirmation=True, reason="once more")
        assert REFUSALS["dataset-withdrawn"].meaning in read_text(page)
        assert "once more" in page.text and not is_confirmation(page)

    run(tmp_path, scenario)


@pytest.mark.slow
def test_steward_declares_an_emergency_and_reads_the_policy(tmp_path: Path) -> None:
    async def scenario(pair: node_pair.Pair, registry: ConsoleClient, desk: ConsoleClient) -> None:
        path = f"{DATASET}/emergency"
        assert path in (await desk(DATASET)).text and path not in (await registry(DATASET)).text
        form: dict[str, Any] = read_form(await desk(path)) | EMERGENCY
        for wrong in ({"duration": "73"}, {"exchanges_max": "0"}, {"basis": "dpv:Consent"}):
            page = await desk(path, stop_at_confirmation=True, **form | wrong)
            assert page.status_code == 422 and "the river floods" in page.text, wrong
        page = await desk(path, stop_at_confirmation=True, **form)
        assert "You get no data until Registry confirms" in read_text(page)
        [url] = {(await desk(path, **form)).url.path for _ in range(2)}
        grant_id = bytes.fromhex(url.rpartition("/")[2])
        await registry(url, **read_form(await registry(url), "confirm"))
        grant = grant_seen_by(pair.provider, grant_id)
        assert grant.emergency is not None and grant.emergency.situation == "the river floods"
        assert (grant.status, grant.request.fields) == ("approved", ("name",))

        assert "has no policy" in (await registry(DATASET)).text
        policy = "// <b>none</b>\nforbid (principal, action, resource);"
        api = Caller(pair.provider, "steward")
        await api.send("POST", "/v1/policies/residents", json={"policy": policy})
        assert "// <b>none</b> forbid" in read_text(await registry(DATASET))

    run(tmp_path, scenario)


@pytest.mark.slow
def test_withheld_field_is_said_to_stay_readable_under_another_grant(tmp_path: Path) -> None:
    async def scenario(pair: node_pair.Pair, registry: ConsoleClient, desk: ConsoleClient) -> None:
        dataset = get_dataset(pair.provider.node.view(), "registry", "residents")
        assert dataset is not None and dataset.subject_field is not None
        kept, other_id = dataset.subject_field, pair.grant_id.hex()[:8]
        request = {"description": "meals", "purpose": node_pair.PURPOSE, "field": [kept, "name"]}
        form: dict[str, Any] = read_form(await desk(DATASET)) | request
        url = (await desk(DATASET, **form | {"basis": "dpv:LegalObligation"})).url.path
        page = await registry(url)
        assert 'class="shut"><span class="due small hint">Still readable under' in page.text

        async def read_warning(visit: ConsoleClient, path: str, **fields: Any) -> list[str]:
            text = read_text(await visit(path, stop_at_confirmation=True, **fields))
            return re.findall(rf"Still readable under the grant [^:]*{other_id}\)?: ([^.]+)", text)

        approval: dict[str, Any] = read_form(page, "approve")
        assert await read_warning(registry, url, **approval) == []
        [withheld] = await read_warning(registry, url, **approval | {"field": kept})
        assert withheld.lower() == "name"
        await registry(url, **approval)
        amendment = read_form(await desk(f"{url}/amend")) | {"field": kept}
        assert await read_warning(desk, f"{url}/amend", **amendment) == [withheld]
        for action in ("suspend", "revoke"):
            [fields] = await read_warning(registry, url, decision=action, **{action: "misuse"})
            assert withheld in fields.split(", ")

        api, reason = Caller(pair.provider, "steward"), {"reason": "misuse"}
        paths = (f"/v1/grants/{pair.grant_id.hex()}", url.replace("console/requests", "v1/grants"))
        first, last = [await api.send("POST", f"{each}/suspend", json=reason) for each in paths]
        assert "Still readable under the grant “meals”" in first.json()["warnings"][0]
        assert last.is_success and "warnings" not in last.json()
        page = await registry(url, stop_at_confirmation=True, decision="revoke", revoke="misuse")
        assert "The grant gives no access at present." in page.text
        assert "has resumed it" in (await registry(url)).text
        await registry(f"{DATASET}/withdraw", reason="closed")
        assert "has resumed it" not in (await registry(url)).text

    run(tmp_path, scenario)


@pytest.mark.slow
def test_confirmation_is_shown_again_if_it_would_affect_other_grants(tmp_path: Path) -> None:
    async def scenario(pair: node_pair.Pair, registry: ConsoleClient, desk: ConsoleClient) -> None:
        closed: dict[str, Any] = read_form(await registry(EDIT)) | {"sharing": "closed"}
        withdrawal = read_form(await registry(f"{DATASET}/withdraw")) | {"reason": "closed"}
        forms = {EDIT: closed, f"{DATASET}/withdraw": withdrawal}
        stale = {
            url: read_form(await registry(url, stop_at_confirmation=True, **form))
            for url, form in forms.items()
        }
        await node_pair.create_grant(pair)
        await node_pair.catch_up(pair)
        for url, form in stale.items():
            page = await registry(url, stop_at_confirmation=True, **form | {"confirmed": "yes"})
            assert is_confirmation(page) and "Service Desk (2)" in read_text(page)
            assert "has changed since you last saw" in read_text(page)
        await pair.exchange({})
        for _ in range(2):  # a double click
            done = await registry(url, True, **read_form(page) | {"confirmed": "yes"})
            assert done.url.path == DATASET
        assert await pair.refused({}) == "dataset-withdrawn"

    run(tmp_path, scenario)


@pytest.mark.slow
def test_no_page_presents_a_withdrawn_datasets_grants_as_in_force(tmp_path: Path) -> None:
    async def scenario(pair: node_pair.Pair, registry: ConsoleClient, desk: ConsoleClient) -> None:
        form: dict[str, Any] = read_form(await desk(f"{DATASET}/emergency")) | EMERGENCY
        url = (await desk(f"{DATASET}/emergency", **form)).url.path
        await node_pair.catch_up(pair)
        await registry(url, **read_form(await registry(url), "confirm"))
        await node_pair.catch_up(pair)
        emergency_id = bytes.fromhex(url.rpartition("/")[2])
        await node_pair.exchange_for_case(pair, "SYN-0001", case="flood", by=emergency_id)
        await registry(EDIT, **read_form(await registry(EDIT)) | {"classification": "public"})
        ordinary = f"/console/requests/{pair.grant_id.hex()}"
        await registry(ordinary, decision="suspend", suspend="misuse")

        async def read_claims() -> list[bool]:
            processing = await officer("/console/data-protection/processing")
            return [
                "Residents" in read_text(processing),
                "One emergency grant is" in read_text(await registry("/console/overview")),
                "has resumed it" in read_text(await registry(ordinary)),
            ]

        async with console_session(pair.provider, "dpo", "dora") as officer:
            path, search = "/console/data-protection", {"identifiers": "SYN-0001", "reason": "hers"}
            report = await officer(path, **read_form(await officer(path)) | search)
            assert "Service Desk, in an emergency" in read_text(report)
            async with asyncio.timeout(30):
                while await read_claims() != [True] * 3:  # the statistics follow the ledger
                    await asyncio.sleep(0.1)
            await registry(f"{DATASET}/withdraw", reason="closed")
            assert await read_claims() == [False] * 3

        # The rules allow this verdict only once the grant itself has ended.
        page = await registry(url)
        assert REFUSALS["emergency-not-ended"].remedy in read_text(page)
        await registry(url, **read_form(page, "revoke") | {"revoke": "the register is closed"})
        verdict = read_form(await registry(url), "justified") | {"justified": "it was a flood"}
        assert "it was a flood" in read_text(await registry(url, **verdict))

    run(tmp_path, scenario)
