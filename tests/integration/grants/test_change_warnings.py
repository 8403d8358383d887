"""Stewards and approvers learn what a second grant or a new row filter does to applications."""

from contextlib import nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock, patch

import click
import pytest
from support.api_caller import Caller
from support.console_client import console_session, is_confirmation
from support.html_forms import read_form
from support.node_pair import PURPOSE, Pair, catch_up, run

from cli.grant_submit import submit_grant_record
from common.terms.grant_warnings import CONFLICT_WARNING_SUFFIX
from integration.grants.helpers import extract_terms, read_everywhere

APPLICATION = "developer-app"
REQUEST = {
    "provider": "registry",
    "dataset": "residents",
    "fields": ["id_number", "name"],
    "purpose": PURPOSE,
    "description": "moving house",
    "legal_basis": "dpv:PublicInterest",
    "modes": ["lookup"],
    "applications": [APPLICATION],
}
FILTER = {"row_filter": [{"field": "registered", "operator": "=", "values": ["true"]}]}
CHANGED, NARROWER = "The row filter changes", "The row filter is narrower than requested"


async def preview(caller: Caller, path: str, body: Any, **query: Any) -> str:
    response = await caller.send("POST", path, json=body, params=query | {"dry_run": True})
    assert response.json()["allowed"], response.text
    return " ".join(response.json().get("warnings", ()))


async def post(pair: Pair, caller: Caller, path: str, body: Any, **query: Any) -> tuple[str, str]:
    """Write a record, and return its ID and its warnings, which a dry run must have given too."""
    expected = await preview(caller, path, body, **query)
    result = (await caller.send("POST", path, json=body, params=query)).json()
    assert " ".join(result.get("warnings", ())) == expected
    await catch_up(pair)
    return result["record_id"], expected


async def second_grant_is_announced(pair: Pair, consumer: Caller, provider: Caller) -> None:
    same = {"description": "trying out Concordat"}
    for changes, expected in (
        ({}, "unless they name the description"),
        ({"purpose": "dpv:ServiceProvision"}, "unless they name the purpose"),
        (same | FILTER, "unless they name the grant’s ID"),
    ):
        warning = await preview(consumer, "/v1/grants", REQUEST | changes)
        assert expected in warning and warning.endswith(CONFLICT_WARNING_SUFFIX)
    for changes in (same, {"applications": ["another"]}):
        assert not await preview(consumer, "/v1/grants", REQUEST | changes)
    emergency = {"situation": "a flood", "valid_for_ms": 60_000, "limits": {"exchanges_max": 1}}
    warning = await preview(consumer, "/v1/emergencies", REQUEST | emergency)
    assert "uses the emergency only if it names the description" in warning
    warning = await preview(consumer, "/v1/emergencies", REQUEST | emergency | {"description": ""})
    assert "uses the emergency only if it names the grant’s ID" in warning
    rescue = REQUEST | {"applications": ["rescue"]}
    emergency_id, _ = await post(pair, consumer, "/v1/emergencies", rescue | emergency)
    await post(pair, provider, f"/v1/emergencies/{emergency_id}/confirm", None)
    warning = await preview(consumer, "/v1/grants", rescue)
    assert "use this grant instead" in warning and warning.endswith(CONFLICT_WARNING_SUFFIX)

    grant_id, warning = await post(pair, consumer, "/v1/grants", REQUEST | {"applications": ["a"]})
    assert not warning
    other = REQUEST | {"applications": ["a"], "description": "heating"}
    assert "“moving house”" in await preview(consumer, "/v1/grants", other), "it is only pending"
    url = f"/v1/grants/{grant_id}"
    await post(pair, provider, f"{url}/approve", None, version=1)
    assert "ambiguous-grant" in (await post(pair, consumer, f"{url}/amend", REQUEST))[1]
    await post(pair, provider, f"{url}/approve", None, version=2)
    assert not await preview(consumer, f"{url}/amend", REQUEST), "a renewal changes nothing"
    renamed = await preview(consumer, f"{url}/amend", REQUEST | {"description": "moving"})
    assert "must then send the new one" in renamed and "ambiguous-grant" not in renamed
    await post(pair, consumer, f"{url}/withdraw", {"reason": "a mistake"})
    assert not await preview(consumer, "/v1/grants", REQUEST | same)


async def console_asks_first(pair: Pair, consumer: Caller, provider: Caller) -> None:
    Caller(pair.consumer, "app", application=APPLICATION)  # the form offers those with a token
    async with console_session(pair.consumer, "steward", "asked") as visit:
        url = "/console/catalogue/registry/residents"
        form = read_form(await visit(url)) | {"field": "name", "description": "school places"}
        form |= {"purpose": PURPOSE, "basis": "dpv:PublicInterest", "applications": APPLICATION}
        count = len((await consumer.get("/v1/grants"))["items"])
        page = await visit(url, stop_at_confirmation=True, **form)
        assert is_confirmation(page) and "use another application" in extract_terms(page.text)
        assert len((await consumer.get("/v1/grants"))["items"]) == count
        assert "/console/requests/" in (await visit(url, **form)).url.path

        grant_id, _ = await post(pair, consumer, "/v1/grants", REQUEST | {"applications": []})
        await post(pair, provider, f"/v1/grants/{grant_id}/approve", None, version=1)
        url = f"/console/requests/{grant_id}/amend"
        form = read_form(await visit(url)) | {"applications": APPLICATION}
        page = await visit(url, stop_at_confirmation=True, **form)
        assert "use another application" in extract_terms(page.text)


async def new_row_filter_is_announced(pair: Pair, consumer: Caller, provider: Caller) -> None:
    request = REQUEST | {"applications": ["filtered"]}
    grant_id, _ = await post(pair, consumer, "/v1/grants", request)
    url = f"/v1/grants/{grant_id}"
    assert NARROWER in (await post(pair, provider, f"{url}/approve", FILTER, version=1))[1]
    grant = await consumer.get(url)
    assert NARROWER in grant["warnings"][0]
    assert not await preview(consumer, f"{url}/amend", request | FILTER)
    widened = request | {"row_filter": []}
    assert CHANGED in (await post(pair, consumer, f"{url}/amend", widened))[1]
    assert CHANGED in (await provider.get(url))["pending"]["warnings"][0]
    async with console_session(pair.provider, "steward", "approver") as visit:
        for text in await read_everywhere(pair.provider, visit, bytes.fromhex(grant_id)):
            assert CHANGED in text
    assert CHANGED in (await post(pair, provider, f"{url}/approve", None, version=2))[1]
    assert (await consumer.get(url))["row_filter_digest"] != grant["row_filter_digest"]
    await post(pair, consumer, f"{url}/amend", widened)
    assert not (await post(pair, provider, f"{url}/approve", None, version=3))[1]
    async with console_session(pair.consumer, "steward", "told") as visit:
        assert (await visit("/console/inbox")).text.count("A changed row filter changes") == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    "step", [second_grant_is_announced, console_asks_first, new_row_filter_is_announced]
)
def test_warnings(tmp_path: Path, step: Any) -> None:
    async def scenario(pair: Pair) -> None:
        await step(pair, Caller(pair.consumer, "steward"), Caller(pair.provider, "steward"))

    run(tmp_path, scenario, timeout_s=120)


@pytest.mark.parametrize(
    ("is_terminal", "warning", "is_asked"),
    [
        (True, f"… or {CONFLICT_WARNING_SUFFIX}", True),
        (True, "other", False),
        (False, CONFLICT_WARNING_SUFFIX, False),
    ],
)
def test_command_asks_on_a_terminal(is_terminal: bool, warning: str, is_asked: bool) -> None:
    writer = MagicMock(dry_run=False)
    writer.client.write.return_value = {"allowed": True, "warnings": [warning]}
    writer.post.return_value = None
    with (
        patch("sys.stdin.isatty", return_value=is_terminal),
        patch("sys.stdout.isatty", return_value=is_terminal),
        patch("click.confirm", side_effect=click.Abort),
        pytest.raises(click.Abort) if is_asked else nullcontext(),
    ):
        submit_grant_record(writer, "/v1/grants", REQUEST)
    assert writer.post.called != is_asked
