"""However an exchange ends, the overview and the council's report say what the application got."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from datetime import UTC
from pathlib import Path
from typing import Any, get_args
from unittest.mock import patch

import pytest
from lxml import html
from support import services
from support.bulk_pair import BulkPair
from support.console_client import (
    ConsoleClient,
    console_session,
    download_table,
    wait_for_statistics,
)
from support.endings import ENDINGS, SOAP_DATASET, SOAP_SERVICE, Application, build_fault
from support.mirrors import create_mirror
from support.node_pair import Pair, run
from support.pair_servers import add_token, serve, serve_node
from support.services import RegistryService, Reply

from audit.mirror import Mirror
from audit.report.render import CouncilReport
from audit.sql.queries import NAMED_QUERIES
from common.error_codes import ERROR_CODES, RESPONSE_CODES
from common.statistics.request_counter import INTERRUPTIONS, RequestOutcome, WriteClass
from contracts.calendars import DAY_MS
from contracts.catalogue import ReceiptMode
from contracts.writes import Outcome
from node.admin.dev import _set_up_sample_grant
from node.gateway.exchange.consumer import acknowledger
from node.gateway.exchange.provider import denials
from node.web.health import warning_tracker
from node.web.http.metrics import render_metrics
from node.web.statistics import updater

pytestmark = pytest.mark.slow

OUTCOMES = get_args(RequestOutcome)
COLUMNS = dict(zip(OUTCOMES, ("Requests served", "Denied", "Reported failures"), strict=True))
OVERVIEW = "/console/overview?period=hour"

CreateApplication = Callable[[str], Application]


def run_city(
    folder: Path, scenario: Callable[[Pair, CreateApplication], Awaitable[None]], **options: Any
) -> None:
    """Run a provider with a table, two services and a gateway, a consumer, and a bystander."""

    async def publish_and_run(pair: Pair) -> None:
        await services.publish_service(pair.provider)
        description = services.describe_service(SOAP_SERVICE)
        await services.publish_service(pair.provider, description, SOAP_DATASET)
        sides = [pair.provider, pair.consumer]
        reports = BulkPair(*sides, await _set_up_sample_grant(sides, "external", dataset="gateway"))
        async with serve(pair, add_token(pair)) as http:
            await scenario(pair, lambda name: Application(name, pair, service, http, reports))

    def configure(_: Path) -> None:
        for dataset in (services.DATASET, SOAP_DATASET):
            service.configure(folder / "registry", dataset)

    service: RegistryService
    with services.registry_service() as service, pytest.MonkeyPatch.context() as patches:
        patches.setattr(updater, "STEP_INTERVAL_S", 0.05)
        patches.setattr(denials, "FAILURE_INTERVAL_S", 0.1)
        patches.setattr(acknowledger, "ACKNOWLEDGEMENT_DELAY_S", 0.05)
        run(folder, publish_and_run, prepare=configure, others=("tax",), timeout_s=400, **options)


async def wait_until_counted(pair: Pair) -> None:
    """Wait until the provider and the consumer have nothing to record, and every node counted."""
    provider, consumer = pair.provider.provider, pair.consumer.consumer
    while provider.in_flight or provider._tasks._tasks or consumer.acknowledger._pending:
        await asyncio.sleep(0.02)
    await wait_for_statistics(pair.provider, pair.consumer, *pair.others)


def read_text(page: str, path: str) -> list[str]:
    return [" ".join(each.text_content().split()) for each in html.fromstring(page).xpath(path)]


async def check_overview(visit: ConsoleClient, expected: dict[str, Counter[str]]) -> None:
    total = sum(expected.values(), Counter[str]())
    rows = await download_table(
        visit, "/console/overview/departments/service-desk?period=hour", "used"
    )
    found: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for row in rows:
        found[row["Application"]] += Counter({key: int(row[COLUMNS[key]]) for key in OUTCOMES})
    assert found == expected

    page = await visit(OVERVIEW)
    shown = read_text(page.text, "//*[@id='key-figures']//*[@class='value']//b")
    assert shown[:2] == [f"{total['served']:,}", f"{total['failed']:,}"]
    figures = await download_table(visit, OVERVIEW, "figures")
    assert [int(row["Value"]) for row in figures] == [total["served"], total["failed"]]
    for table in ("over-time", "datasets", "consumers", "data-flows"):
        rows = await download_table(visit, OVERVIEW, table)
        for outcome in OUTCOMES if table == "over-time" else ("served", "failed"):
            assert sum(int(row[COLUMNS[outcome]]) for row in rows) == total[outcome], table


def check_report(mirror: Mirror, expected: dict[str, Counter[str]]) -> None:
    total = sum(expected.values(), Counter[str]())
    period = {"from_ms": mirror.status.time_ms - DAY_MS, "to_ms": mirror.status.time_ms + 1}
    *rows, _ = mirror.database.query(NAMED_QUERIES["totals"].sql, period).rows
    assert {row[1]: Counter(dict(zip(OUTCOMES, row[2:], strict=True))) for row in rows} == expected

    page = CouncilReport(mirror, **period, zone=UTC, language="en").render_html()
    assert read_text(page, "//*[@id='key-figures']//b") == [
        f"{total['served']:,}",
        f"{total['failed']:,}",
    ]
    denied, failed, _ = read_text(page, "//header//li[a/@href='#refused']/b")
    assert (denied, failed) == (f"{total['denied']:,}", f"{total['failed']:,}")


def check_completeness(mirror: Mirror, received_codes: set[str]) -> None:
    """Require an ending for each code, access mode, kind of void and outcome of a write."""

    def select(sql: str) -> set[Any]:
        return {value for (value,) in mirror.database.query(sql).rows}

    assert select("SELECT mode FROM receipt_lines") == set(get_args(ReceiptMode))
    recorded = select("SELECT code FROM outcomes WHERE kind = 'denial'")
    assert recorded == set(ERROR_CODES) - {"not-ready"}
    assert received_codes >= set(ERROR_CODES) - set(RESPONSE_CODES)
    reasons = select("SELECT code FROM outcomes WHERE kind = 'void'")
    assert reasons >= set(INTERRUPTIONS)
    assert select("SELECT delivered_bytes > 0 FROM outcomes WHERE kind = 'void'") == {False, True}
    writes = select(
        "SELECT if(outcome = 'rejected' AND status IS NULL, 'never-sent', outcome) FROM writes "
        "WHERE outcome NOT NULL"
    )
    assert writes == set(get_args(WriteClass)) >= set(get_args(Outcome))


def test_every_ending_counts_as_what_the_application_got(tmp_path: Path) -> None:
    async def scenario(pair: Pair, create_application: CreateApplication) -> None:
        applications = [create_application(name) for name in ENDINGS]
        for app in applications:
            await ENDINGS[app.name](app)
        await wait_until_counted(pair)
        expected = {app.name: app.expected for app in applications if app.expected}
        for department in (pair.provider, pair.consumer, *pair.others):
            async with console_session(department, "auditor") as visit:
                await check_overview(visit, expected)

        token = pair.provider.tokens.add(name="council", role="auditor", expires_at_ms=2**50)
        genesis = tmp_path / "registry" / "genesis.json"
        async with serve_node(pair) as port:
            url = f"http://127.0.0.1:{port}"
            await asyncio.to_thread(create_mirror, url, genesis, tmp_path / "mirror", token=token)
        with Mirror.open(tmp_path / "mirror") as mirror:
            check_report(mirror, expected)
            check_completeness(mirror, {code for app in applications for code in app.codes})

    run_city(tmp_path, scenario, window_ms=5_000)


def test_service_is_failing_from_a_server_error_until_it_answers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(warning_tracker, "SETTLE_S", 0)

    async def scenario(pair: Pair, create_application: CreateApplication) -> None:
        async def check_status(dataset: str, *, is_failing: bool) -> None:
            await wait_until_counted(pair)
            for visit in consoles:
                links = html.fromstring((await visit(OVERVIEW)).text).xpath(
                    "//*[@id='status']/*[@class='failure']//a/@href"
                )
                assert any(f"registry/{dataset}" in link for link in links) == is_failing
            health = pair.provider.health
            announced = health.warning_tracker.select(health.source_load.iter_checks())
            assert (
                any(f"service {dataset} is failing" in each.text for each in announced)
                == is_failing
            )
            assert any(each.is_outage for each in announced) == is_failing
            gauge = f'concordat_source_up{{dataset="{dataset}"}} {int(not is_failing)}'
            assert gauge in render_metrics(pair.provider).decode()

        async with AsyncExitStack() as stack:
            consoles = [
                await stack.enter_async_context(console_session(each, "auditor"))
                for each in (pair.provider, pair.consumer, *pair.others)
            ]
            app = create_application("desk")
            await app.use_service()
            for is_write in (False, True):
                await app.call(Reply({}, 503), is_write=is_write)
                await check_status("persons", is_failing=True)
                await app.call(Reply({}, 404), is_write=is_write)
                await check_status("persons", is_failing=False)
            await app.use_service(SOAP_DATASET)
            await app.call_soap(build_fault("Server"))
            await check_status(SOAP_DATASET, is_failing=True)
            for is_write in (False, True):
                await app.call_soap(build_fault("Client"), is_write=is_write)
            await check_status(SOAP_DATASET, is_failing=False)
        counted = render_metrics(pair.consumer).decode()
        assert 'requests_total{outcome="failed",provider="registry"} 3.0' in counted
        assert 'errors_total{dataset="persons"} 2.0' in render_metrics(pair.provider).decode()

    run_city(tmp_path, scenario)


def test_server_error_is_delivered_and_logged_even_if_its_denial_is_stuck(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(denials, "RESPONSE_WAIT_S", 5)  # more than is left of the release window

    async def scenario(pair: Pair, create_application: CreateApplication) -> None:
        app = create_application("desk")
        await app.use_service()
        batcher = pair.provider.provider._denials._batcher
        with patch.object(batcher, "flush"):
            status = await app.call(Reply({}, 503))
        batcher.flush()
        assert status == "503"
        await wait_until_counted(pair)
        assert [each.code for each in pair.items("exchange.denials")] == ["service-error"]
        found = await pair.provider.access_logs.history.find(["SYN-0007"], dataset=None)
        assert [each.grant_id for each in found.accesses] == [app.grant_id]

    run_city(tmp_path, scenario, window_ms=4_000)
