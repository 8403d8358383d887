"""Console pages for grant requests show what the contracts currently allow."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import httpx2
import pytest
from support.console_client import console_session
from support.grant_harness import Harness, emergency, make_query, run

from contracts.catalogue import DatasetOffer, DatasetWithdraw
from node.admin.dev import _PEOPLE
from node.admin.server.app import make_app
from node.web.console.grant_cache import GrantCache
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.schemas.exchanges import ExchangeRequestBody

pytestmark = pytest.mark.slow


def test_page_shows_current_access_and_effect_of_approval(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        grant_id = await harness.write(harness.consumer, "emergency.start", emergency(harness))
        async with console_session(harness.provider, "steward") as visit:
            page = (await visit(f"/console/requests/{grant_id.hex()}")).text
            assert ">Awaiting a decision</span>" in page and "<dt>Fields</dt><dd>born</dd>" in page
            assert "“a flood”" in page
            path, form = f"/console/requests/{grant_id.hex()}", {"decision": "confirm"}
            asked = (await visit(path, stop_at_confirmation=True, **form)).text
            assert "Give <b>Service Desk</b> emergency access to <b>Residents</b>?" in asked
            assert "If approved" in page

            grant, dataset = (
                f"requests/{harness.sample_grant_id.hex()}",
                "catalogue/registry/residents",
            )
            assert ">In force</span>" in (await visit(f"/console/{grant}")).text
            assert (
                "No department currently has access."
                not in (await visit(f"/console/{dataset}")).text
            )
            assert "Retention: 1,096 days." in (await visit(f"/console/{dataset}")).text
            hold = {"decision": "hold", "hold": "a lawsuit"}
            page = (await visit(f"/console/{grant}", stop_at_confirmation=True, **hold)).text
            assert "No receipt of this grant expires" in page
            assert "placed a legal hold" not in (await visit(f"/console/{grant}")).text
            page = (await visit(f"/console/{grant}", **hold)).text
            assert "Registry placed a legal hold on" in page and "Release the legal hold" in page
            ended = DatasetWithdraw("residents", "as agreed")
            await harness.write(harness.provider, "dataset.withdraw", ended)
            page = (await visit(f"/console/{grant}")).text
            assert ">Ended</span>" in page and "Revoke the grant" not in page
            assert (
                "No department currently has access." in (await visit(f"/console/{dataset}")).text
            )

    run(tmp_path, scenario)


def test_request_page_lists_required_approvers(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        paths = "catalogue/registry/residents", f"requests/{harness.sample_grant_id.hex()}"
        shared = DatasetOffer("residents", "personal", "conditional", True, ("service-desk",))
        async with console_session(harness.consumer, "steward") as visit:
            for path in (paths[0], f"{paths[1]}/amend"):
                assert "Requires approval by Registry." in (await visit(f"/console/{path}")).text
            await harness.publish(shared, "dataset.change")
            await harness.consumer.node.read_barrier(timeout_s=5.0)
            page = (await visit(f"/console/{paths[0]}")).text
            # A consumer that has become a co-approver would approve its own request or amendment.
            assert "cannot request access" in page and "Submit request" not in page
            assert "Amend or renew" not in (await visit(f"/console/{paths[1]}")).text

    run(tmp_path, scenario)


def test_ended_grants_do_not_hide_pending_request(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        await harness.write(harness.consumer, "emergency.start", emergency(harness))
        asked = await harness.write(harness.consumer, "grant.request", harness.sample_request)
        over_ms = harness.sample_request.valid_until_ms
        with open_snapshot(harness.provider) as view:
            times = {"now_ms": over_ms, "until_ms": over_ms + 1}
            [found] = GrantCache().for_department(view, "registry", **times)
            assert found.grant_id == asked

    run(tmp_path, scenario)


def test_row_filter_and_modes_from_request_form_to_exchange(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        form = {
            "field": "name",
            "description": "statistics",
            "purpose": harness.sample_request.purpose,
            "basis": harness.sample_request.legal_basis,
            "until": str(datetime.now(UTC).date() + timedelta(days=30)),
            "mode": ["export", "search"],
        }
        async with console_session(harness.consumer, "steward") as visit:
            path = "/console/catalogue/registry/residents"
            page = await visit(path, **form, where="id_number = SYN-1")
            assert "id_number identifies people" in page.text
            assert '<a href="#where">Row filter: ' in page.text
            page = await visit(path, **form, where="name < M")
            assert "name is text, which has no order" in page.text
            found = (await visit("/console/catalogue?q=Date+of+Birth")).text
            assert "Residents" in found and "Matches: <em>born</em>" in found
            page = await visit(path, **form, where="")
            assert "to download everybody in this dataset" in page.text
        path, grant_id = page.url.path, bytes.fromhex(page.url.path.rpartition("/")[2])
        await harness.provider.node.read_barrier(timeout_s=5.0)
        async with console_session(harness.provider, "steward") as visit:
            form = {"decision": "approve", "version": "1", "field": "name"}
            page = await visit(path, **form, where="registered = perhaps")
            assert "registered needs a valid value" in page.text
            for where, words in (
                ("= null", "has no value"),
                ("in (false, null)", "is false or has no value"),
            ):
                page = await visit(
                    path, stop_at_confirmation=True, **form, where=f"registered {where}"
                )
                assert f"registered {words}" in page.text
            form |= {"where": "registered = false", "withheld_mode": "export"}
            page = await visit(path, stop_at_confirmation=True, **form)
            assert '<dd class="changed">registered is false ' in page.text
            assert "Originally requested: none: all rows" in page.text
            page = await visit(path, **form)
            assert "to search everybody whose row matches: registered is false" in page.text
            assert "The row filter uses withheld fields: <em>registered</em>" in page.text
            assert "download everybody" not in page.text
        await harness.consumer.node.read_barrier(timeout_s=5.0)
        secret = harness.consumer.tokens.add(name="bo", role="steward", expires_at_ms=2**50)
        headers = {"Authorization": f"Bearer {secret}"}
        transport = httpx2.ASGITransport(app=make_app(harness.consumer))

        async def read(where: dict[str, Any]) -> Any:
            body = ExchangeRequestBody(
                grant_id=grant_id.hex(),
                purpose=harness.sample_request.purpose,
                case="case",
                query=make_query(where),
            )
            async with httpx2.AsyncClient(transport=transport, headers=headers) as client:
                response = await client.post("http://node/v1/exchanges", json=body.model_dump())
                return response.json()

        unregistered = [[name] for _, name, _, registered in _PEOPLE if not registered]
        assert 0 < len(unregistered) < len(_PEOPLE)
        names = [name for _, name, *_ in _PEOPLE]
        assert sorted((await read({"name": {"in": names}}))["rows"]) == sorted(unregistered)
        assert (await read({}))["code"] == "mode-not-granted"
        assert (await read({"id_number": _PEOPLE[0][0]}))["code"] == "mode-not-granted"

    run(tmp_path, scenario)
