"""Totals and alerts lead to their exchanges, with real nodes and without a browser."""

import asyncio
import re
from pathlib import Path
from typing import get_args
from unittest.mock import Mock

import lxml.html
import pytest
from click.testing import CliRunner
from lxml.html import HtmlElement
from support.console_client import ConsoleClient, console_session
from support.node_pair import PURPOSE, Pair, catch_up, create_grant, run

from cli.main import main
from contracts.catalogue import ReceiptMode
from contracts.exchanges import Receipt, Void
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.roles import READER_ROLES
from node.web.console.views import exchange_list
from node.web.handlers.exchange_follow_ups import FollowUp, FollowUps
from node.web.handlers.exchange_list import ExchangeList, ExchangeSearch, ListedExchange

pytestmark = pytest.mark.slow

DASHBOARDS = (
    "/console/overview",
    "/console/overview/departments/registry",
    "/console/overview/departments/service-desk",
    "/console/overview/datasets/registry/residents",
    "/console/overview/applications/service-desk/rent",
)
ROWS = "//table[contains(@class, 'exchanges')]/tbody/tr"
TOTALS = "//main//a[starts-with(@href, '/console/exchanges?')][number(.) > 0]"


async def load(visit: ConsoleClient, url: str, containing: str = "") -> HtmlElement:
    while (page := await visit(url)).status_code == 503 or containing not in page.text:
        assert page.status_code in (200, 503), url
        await asyncio.sleep(0.1)
    assert page.status_code == 200, url
    return lxml.html.fromstring(page.text)


async def use_data(pair: Pair) -> tuple[str, list[str]]:
    """Make two lookups and twelve denied requests under a new grant, and one under another."""
    grant_id = await create_grant(pair, fields=("id_number", "name"), applications=("rent",))
    where = {"id_number": "SYN-0001"}

    async def request(field: str) -> str:
        wanted = DataRequest(
            grant_id, PURPOSE, "CASE-17", {"where": where}, (field,), "tester", application="rent"
        )
        response = await pair.consumer.consumer.exchange(wanted, timeout_s=10.0)
        response.close()
        await pair.consumer.consumer.acknowledger.flush(response.exchange_id)
        return response.exchange_id.hex()

    (await pair.exchange(where)).close()
    served = [await request("name") for _ in range(2)]
    for _ in range(12):
        with pytest.raises(ExchangeRefused):
            await request("born")
    await catch_up(pair)
    return grant_id.hex(), served


async def count_requests(visit: ConsoleClient, url: str) -> int:
    """Count the requests that a link leads to, directly or through the rows of several grants."""
    page = await load(visit, url)
    if rows := page.xpath(ROWS):
        denials = [re.search(r"\s(\d+) requests from", " ".join(row.itertext())) for row in rows]
        count = sum(int(denial[1]) if denial else 1 for denial in denials)
        for query in page.xpath("//a[@rel='next']/@href"):
            count += await count_requests(visit, f"/console/exchanges{query}")
        return count
    return sum([await count_requests(visit, link.get("href")) for link in page.xpath(TOTALS)])


def test_alert_leads_every_role_to_its_exchanges(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        _, served = await use_data(pair)
        for role in READER_ROLES:
            async with console_session(pair.provider, role, f"new-{role}") as visit:  # type: ignore[arg-type]
                alerts = await load(visit, "/console/alerts", "12 of 14")
                [url] = alerts.xpath("//a[starts-with(., 'View exchanges')]/@href")
                text = (await visit(url)).text
                assert all(exchange_id[:8] in text for exchange_id in served)
                assert not any(opening in text for opening in ("SYN-0001", "CASE-17", "tester"))
                assert await count_requests(visit, url) == 14
                [url] = alerts.xpath("//a[starts-with(., 'View denials')]/@href")
                assert await count_requests(visit, url) == 12

    run(tmp_path, scenario, timeout_s=120)


def test_every_total_leads_to_as_many_requests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exchange_list, "PAGE_SIZE", 1)

    async def scenario(pair: Pair) -> None:
        await use_data(pair)
        async with console_session(pair.provider, "auditor") as visit:
            await load(visit, "/console/access-log", ">12</a>")
            urls = [*DASHBOARDS, "/console/access-log", "/console/grants"]
            urls.append("/console/catalogue/registry/residents")
            for url in DASHBOARDS:
                page = await load(visit, url)
                assert page.xpath(TOTALS), url
                urls += [url + query for query in page.xpath("//*[@id='tables']//a/@href")]
            totals = set()
            for url in urls:
                page = await load(visit, url)
                unlinked = page.xpath("//td[not(a)][number(.) > 0]/@data-is")
                assert set(unlinked) <= {"Consumers", "Datasets"}, url
                totals |= {(link.get("href"), link.text_content()) for link in page.xpath(TOTALS)}
            for url, total in totals:
                assert await count_requests(visit, url) == int(total), url

    run(tmp_path, scenario, timeout_s=120)


def test_grant_page_lists_exchanges_with_valid_proofs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exchange_list, "LATEST_MAX", 14)  # in case no denials are aggregated

    async def scenario(pair: Pair) -> None:
        grant_id, served = await use_data(pair)
        async with console_session(pair.provider, "steward") as visit:
            page = await load(visit, f"/console/requests/{grant_id}", "field-not-granted")
            denial, *_, second, first = page.xpath(ROWS)
            assert "Denied" in denial.text_content()
            for row, exchange_id in zip((first, second), served, strict=True):
                assert exchange_id[:8] in row.text_content() and "Received" in row.text_content()
                assert "states that" not in row.text_content()
            for row, proven in ((first, served[0]), (denial, "exchange.denials")):
                [url] = row.xpath(".//a[@download]/@href")
                assert row.xpath(".//button/@data-proof") == [url]
                (tmp_path / "proof.json").write_bytes((await visit(url)).content)
                genesis = next(tmp_path.rglob("genesis.json"))
                voters = tmp_path / "voters.json"
                voters.write_bytes((await visit("/verify/voters.json")).content)
                arguments = [f"{tmp_path}/proof.json", f"--genesis={genesis}", f"--voters={voters}"]
                result = CliRunner().invoke(main, ["audit", "check", *arguments])
                assert result.exit_code == 0, result.output
                assert proven in result.output

    run(tmp_path, scenario)


def test_receipts_without_acknowledgement_are_not_shown_as_received(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        record, zero = pair.provider.node.view().find_record(pair.grant_id), bytes(32)
        assert record is not None
        receipt = Receipt(zero, zero, zero, zero, 10, 0, 0, zero)
        cases = {
            "Not acknowledged": (receipt, FollowUps()),
            "Delivery unknown": (receipt, FollowUps(is_search_complete=False)),
            "not sent": (
                receipt,
                FollowUps(void=FollowUp(record, Void(zero, zero, 0, "source-error"))),
            ),
            "Sent in part": (
                receipt,
                FollowUps(void=FollowUp(record, Void(zero, zero, 1, "other"))),
            ),
            "Details unavailable": (None, FollowUps()),
        }
        async with console_session(pair.provider, "auditor") as visit:
            for label, (item, follow_ups) in cases.items():
                listed = [
                    ListedExchange(record, 0, item, mode, follow_ups)
                    for mode in get_args(ReceiptMode)
                ]
                monkeypatch.setattr(
                    ExchangeSearch, "read_page", Mock(return_value=ExchangeList(listed, None))
                )
                page = await load(visit, f"/console/exchanges?grant={pair.grant_id.hex()}")
                texts = [row.text_content().lower() for row in page.xpath(ROWS)]
                assert sum(label.lower() in text for text in texts) == len(listed)
                assert all(("states that it received" in text) == bool(item) for text in texts)
                assert ("Settle a dispute" in page.text_content()) == bool(item)

    run(tmp_path, scenario)


def test_invalid_filters_are_refused(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        url = f"/console/exchanges?grant={pair.grant_id.hex()}"
        async with console_session(pair.provider, "auditor") as visit:
            for query in (
                *("grant=xyz", "outcome=lost", "before=-1", f"before={10**30}", "between=1"),
                *("between=9-1", "between=5-9,1-6", "people=²", "period=soon", "consumer=住建局"),
                "grant=none",
            ):
                assert (await visit(f"{url}&{query}")).status_code == 422, query
            for query in ("before=0", f"before={10**17}", "between=0-9999999999999"):
                await load(visit, f"{url}&{query}")
            for query in ("grant=none&provider=registry", "dataset=a/b", "between=0-9999999999999"):
                await load(visit, f"/console/exchanges?{query}")
            assert (await visit(f"/console/exchanges?grant={'0' * 64}")).status_code == 404

    run(tmp_path, scenario)
