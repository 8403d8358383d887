"""The console's drill-down pages and CSV downloads, with real nodes and without a browser."""

import asyncio
from pathlib import Path

import pytest
from support.console_client import ConsoleClient, console_session, download_table
from support.node_pair import PURPOSE, Pair, create_grant, run

from contracts.catalogue import DatasetOffer, Description, Field
from ledger.codec import encode
from node.admin.dev import _submit
from node.gateway.exchange.consumer.client import DataRequest
from node.web.console.views import catalogue

pytestmark = pytest.mark.slow

RESIDENTS = "/console/catalogue/registry/residents"

DEPARTMENTS, DATASETS = "/console/overview/departments", "/console/overview/datasets"
APPLICATIONS = "/console/overview/applications"

FORMULA = "=HYPERLINK(1)"


async def check_catalogue(visit: ConsoleClient, monkeypatch: pytest.MonkeyPatch) -> None:
    """A download covers all pages of a search, or says that it does not."""
    everything = await download_table(visit, "/console/catalogue", "datasets")
    assert {"Residents", "Tenancies"} <= {row["Dataset"] for row in everything}
    monkeypatch.setattr(catalogue, "PAGE_SIZE", 1)
    assert await download_table(visit, "/console/catalogue", "datasets") == everything
    [row] = await download_table(visit, "/console/catalogue?q=tenancies", "datasets")
    assert (row["Dataset"], row["Provider"], row["Fields"]) == ("Tenancies", "Registry", "1")
    monkeypatch.setattr(catalogue, "DOWNLOADED_MAX", 1)
    _, note = await download_table(visit, "/console/catalogue", "datasets")
    assert "incomplete" in note["Dataset"]
    fields = await download_table(visit, RESIDENTS, "fields")
    assert [row["Field"] for row in fields] == ["id_number", "name", "born", "registered"]
    [row] = await download_table(visit, "/console/catalogue/registry/tenancies", "fields")
    assert row["Meaning"] == f"'{FORMULA}"
    consumers = await download_table(visit, RESIDENTS, "consumers")
    assert {row["Department"] for row in consumers} == {"Service Desk"}


async def check_other_tables(pair: Pair, visit: ConsoleClient) -> None:
    members = await download_table(visit, "/console/consortium", "members")
    assert [row["Department"] for row in members] == ["Registry", "Service Desk"]
    [peer] = await download_table(visit, "/console/node", "nodes")
    assert peer["Department"] == "Service Desk"
    grant_page = f"/console/requests/{pair.grant_id.hex()}"
    history = await download_table(visit, grant_page, "history")
    assert (history[-1]["Action"], history[-1]["Record"]) == ("request", pair.grant_id.hex())
    assert (await visit("/console/consortium?download=history")).status_code == 404
    async with console_session(pair.provider, "delegate", "dan") as delegate:
        for url in (f"{grant_page}?download=history", "/console/access-log?download=access-log"):
            assert (await delegate(url)).status_code == 403


async def use_data(pair: Pair, visit: ConsoleClient) -> None:
    """Make two requests as an application and one as a steward, and wait until they are counted."""
    grant_id = await create_grant(
        pair, description="rent allowance", fields=("id_number", "name"), applications=("rent",)
    )
    query = {"where": {"id_number": "SYN-0001"}}
    for application in ("rent", "rent", None):
        request = DataRequest(
            grant_id, PURPOSE, "case", query, ("name",), "tester", application=application
        )
        (await pair.consumer.consumer.exchange(request, timeout_s=10.0)).close()
    while "Requests served: 3." not in (page := await visit("/console/access-log")).text:
        assert page.status_code in (200, 503)
        await asyncio.sleep(0.1)


async def check_departments(visit: ConsoleClient) -> None:
    used = await download_table(visit, f"{DEPARTMENTS}/service-desk", "used")
    assert used[0] == {
        "Dataset": "Residents",
        "Provider": "Registry",
        "Fields under the grant": "id number, name",
        "Purpose": "Research and development: “rent allowance”",
        "Application": "rent",
        "Requests served": "2",
        "Denied": "0",
        "Reported failures": "0",
    }
    assert [(row["Application"], row["Requests served"]) for row in used[1:]] == [
        ("not named", "1")
    ]
    url = f"{DEPARTMENTS}/service-desk"
    assert "download=used" not in (await visit(f"{url}?period=last-week&table=used")).text
    page = (await visit(f"{url}?period=hour&table=used")).text
    assert f'href="{APPLICATIONS}/service-desk/rent?period=hour"' in page
    assert "No grant for its data is in force" in (await visit(f"{url}?table=source-outage")).text
    page = (await visit(f"{url}?table=node-outage")).text
    assert "Left without a node: <b>Service Desk</b>" in page
    assert "loses its quorum" in page and "Voters left: 1. Voters needed: 2." in page
    provided = await download_table(visit, f"{DEPARTMENTS}/registry", "provided")
    assert [row["Requests served"] for row in provided] == ["2", "1"]
    assert await download_table(visit, "/console/access-log", "access-log") == provided
    for table in ("source-outage", "node-outage"):
        stopped = await download_table(visit, f"{DEPARTMENTS}/registry", table)
        assert [row["Requests served"] for row in stopped] == ["3", "0"]


async def check_application_and_dataset(visit: ConsoleClient) -> None:
    [row] = await download_table(visit, f"{APPLICATIONS}/service-desk/rent", "used")
    assert (row["Dataset"], row["Requests served"]) == ("Residents", "2")
    [row] = await download_table(visit, f"{APPLICATIONS}/service-desk/rent", "grants")
    assert row["Provider"] == "Registry"
    dependents = await download_table(visit, f"{DATASETS}/registry/residents", "dependents")
    assert (dependents[0]["Consumer"], dependents[0]["Applications"]) == ("Service Desk", "rent")
    page = await visit(f"{DATASETS}/registry/residents?table=used")
    assert "<p>born, registered</p>" in page.text
    page = await visit(f"{DATASETS}/registry/tenancies?table=dependents")
    assert "No department currently" in page.text


async def check_invalid_urls(visit: ConsoleClient) -> None:
    for url in (
        *(f"{DEPARTMENTS}/nobody", f"{DEPARTMENTS}/住建局", f"{DATASETS}/registry/住建局"),
        *(f"{APPLICATIONS}/registry/rent", f"{APPLICATIONS}/住建局/rent"),
        *(f"{DEPARTMENTS}/registry?download=unknown", "/console/catalogue/registry/住建局"),
        *(f"{DEPARTMENTS}/registry?table=unknown", "/console/overview?table="),
    ):
        assert (await visit(url)).status_code == 404, url
    for url in (f"{DEPARTMENTS}/registry?period=soon", "/console/access-log?from=2027-02-30"):
        assert (await visit(url)).status_code == 422, url


def test_pages_drill_down_and_offer_their_tables(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        description = Description("Tenancies", "", (Field("flat", "text", FORMULA),), None)
        offer = DatasetOffer("tenancies", "public", "open", True)
        await _submit(pair.provider, "dataset.publish", offer, None, document=encode(description))
        async with console_session(pair.provider, "steward") as visit:
            await check_catalogue(visit, monkeypatch)
            await check_other_tables(pair, visit)
            await use_data(pair, visit)
            await check_departments(visit)
            await check_application_and_dataset(visit)
            await check_invalid_urls(visit)

    run(tmp_path, scenario, timeout_s=120)
