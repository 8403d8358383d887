"""The pages of a data protection officer, with real nodes and without a browser."""

import csv
import io
import re
import zipfile
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest
from support.api_caller import Caller
from support.consents import BY_CONSENT
from support.console_client import ConsoleClient, console_session, download_table
from support.node_pair import PURPOSE, Pair, catch_up, create_grant, exchange_for_case, run
from support.usage_indexes import EVERY_SECOND, publish_index

from contracts.grants import GrantDecision
from node.admin.dev import YEAR_MS, _submit
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.privacy.usage_index import indexer
from node.web.handlers import access_logging
from node.web.handlers.problems import Problem

pytestmark = pytest.mark.slow

HOME = "/console/data-protection"
ADA, BEN = "SYN-0001", "SYN-0104"
FORM = {"identifiers": f"SYN-9999\r\n{ADA}", "reason": "Letter 17"}


@pytest.fixture(autouse=True)
def index_explicitly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(indexer, "POLL_INTERVAL_S", 3_600.0)


async def export(pair: Pair, grant_id: bytes) -> None:
    request = DataRequest(grant_id, PURPOSE, "copy", {"all": True}, ("name",), "tester")
    (await pair.consumer.consumer.exchange(request, timeout_s=10.0)).close()


async def use_deferred_grant(pair: Pair) -> bytes:
    until_ms = pair.provider.node.ledger_clock.now_ms() + YEAR_MS // 2
    grant_id = await create_grant(
        pair, description="=investigation", disclosure="deferred", deferred_until_ms=until_ms
    )
    await catch_up(pair)
    await exchange_for_case(pair, ADA, case="secret", by=grant_id)
    await export(pair, grant_id)
    return grant_id


async def download_workbook(visit: ConsoleClient, copy: str) -> str:
    download = await visit(HOME, copy=copy, download="xlsx", **FORM)
    return zipfile.ZipFile(io.BytesIO(download.content)).read("xl/sharedStrings.xml").decode()


async def read_persons_copies(visit: ConsoleClient) -> list[str]:
    """Return the page's sections, the workbook and the CSV file, without the time of creation."""
    page = (await visit(HOME, copy="person", **FORM)).text
    sections = "".join(re.findall('(?s)<section class="part.*?</section>', page))
    table = await visit(HOME, copy="person", download="csv", **FORM)
    assert table.headers["content-type"].startswith("text/csv")
    copies = (sections, await download_workbook(visit, "person"), table.text)
    return [re.sub("as of [^<\r]+", "", each) for each in copies]


def test_persons_copy_lists_her_accesses_and_is_unchanged_by_a_deferred_grant(
    tmp_path: Path,
) -> None:
    async def scenario(pair: Pair) -> None:
        await exchange_for_case(pair, ADA, case="indexed")
        await publish_index(pair)
        for person in (ADA, BEN):
            await exchange_for_case(pair, person, case="later")
        await export(pair, pair.grant_id)
        async with console_session(pair.provider, "dpo") as visit:
            copies = await read_persons_copies(visit)
            assert len(re.findall(r'data-is="Access">\d{4}-', copies[0])) == 2
            assert ADA in copies[1]
            for copy in copies:
                assert copy.count("Copies of the dataset that may include you: 1") == 1
                assert "Residents" in copy and "at least 1096 days" in copy

            deferred = await use_deferred_grant(pair)
            assert await read_persons_copies(visit) == copies

            found = await pair.provider.access_logs.history.find([ADA])
            with_gaps = replace(found, unopened={deferred}, unsearched={deferred})
            with patch.object(pair.provider.access_logs.history, "find", return_value=with_gaps):
                assert await read_persons_copies(visit) == copies
                assert "The search was incomplete" in await download_workbook(visit, "officer")

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_every_download_says_whose_it_is_when_it_was_made_and_what_it_lacks(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        node = pair.provider.node
        console = replace(node.config.console, time_zone="Asia/Shanghai")
        node.config = replace(node.config, console=console)
        await exchange_for_case(pair, ADA, case="hers")
        await export(pair, pair.grant_id)
        history = pair.provider.access_logs.history
        with_gaps = replace(await history.find([ADA]), unopened={pair.grant_id})
        async with console_session(pair.provider, "dpo") as visit:
            with patch.object(history, "find", return_value=with_gaps):
                files = [await download_workbook(visit, copy) for copy in ("person", "officer")]
                files.append((await visit(HOME, copy="person", download="csv", **FORM)).text)
            activities = (await visit(f"{HOME}/processing?download=csv")).text
        for file in files:
            for text in (ADA, "Registry states", "report is incomplete", "supervisory authority"):
                assert text in file
        assert "Controller (a): Registry" in activities and "Generated on" in activities
        for file in (*files, activities):
            assert set(re.findall(r"UTC[-+:\d]*", file)) == {"UTC+08:00"}

    run(tmp_path, scenario)


def test_officers_copy_lists_exactly_the_recipients(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        exported, of_another_person = await create_grant(pair), await create_grant(pair)
        without_consent = await create_grant(pair, **BY_CONSENT)
        deferred = await use_deferred_grant(pair)
        await exchange_for_case(pair, ADA, case="hers")
        await exchange_for_case(pair, BEN, case="his", by=of_another_person)
        await export(pair, exported)
        with pytest.raises(ExchangeRefused, match="consent-required"):
            await exchange_for_case(pair, ADA, case="refused", by=without_consent)
        async with console_session(pair.provider, "dpo") as visit:
            page = (await visit(HOME, copy="officer", **FORM)).text
            assert "investigation" in await download_workbook(visit, "officer")
        rows = re.findall(r'"Reason">(\w+).*"Disclosure">(\w+ \w+).*"Grant">(\w+)', page)
        assert sorted(rows) == [
            ("Accessed", "Deferred until", deferred.hex()[:16]),
            ("Accessed", "Not deferred", pair.grant_id.hex()[:16]),
            ("Copied", "Not deferred", exported.hex()[:16]),
        ]

    run(tmp_path, scenario)


def test_report_is_shown_only_after_a_valid_reason_is_logged(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await exchange_for_case(pair, ADA, case="hers")
        async with console_session(pair.provider, "dpo") as visit:
            for name, value in (("identifiers", " "), ("reason", " "), ("reason", "by syn0001")):
                assert f'id="{name}-error"' in (await visit(HOME, **FORM | {name: value})).text
            with patch.object(access_logging, "write", side_effect=Problem("no-leader", "halted")):
                unlogged = (await visit(HOME, **FORM)).text
            assert "access-not-logged" in unlogged and "Residents" not in unlogged
            assert "Residents" in (await visit(HOME, **FORM)).text
        records = await Caller(pair.provider, "auditor").get("/v1/records?kind=node.admin-event")
        [event] = (x["body"] for x in records["items"] if x["body"]["act"] == "subject-shown")
        assert (event["reason"], event["about"]) == (FORM["reason"], [])

    run(tmp_path, scenario)


def test_officer_is_warned_of_mistyped_identifiers(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await exchange_for_case(pair, ADA, case="hers")
        async with console_session(pair.provider, "dpo") as visit:

            async def submit(identifiers: str, reason: str = "Letter 17") -> str:
                page = await visit(HOME, copy="officer", identifiers=identifiers, reason=reason)
                return page.text

            assert "No access matches" not in await submit(ADA)
            assert "No access matches" in await submit(BEN)
            assert "is not a valid ID number" in await submit(f"{ADA}, {BEN}")
            assert "invisible character" in await submit(f"{ADA}\u200b")
            assert 'id="reason-error"' in await submit(f"{ADA}, {BEN}", f"Letter of {BEN}")

    run(tmp_path, scenario)


async def check_overviews(pair: Pair, visit: ConsoleClient) -> None:
    """An ended grant leaves the record of processing activities, but its legal hold is shown."""
    assert ">2 grants in force<" in (await visit(f"{HOME}/processing")).text
    assert ">No legal hold<" in (await visit(f"{HOME}/retention")).text
    for kind in ("grant.revoke", "retention.hold"):
        await _submit(pair.provider, kind, GrantDecision(pair.grant_id, "Court order 7"), None)
    assert "Court order 7" in (await visit(f"{HOME}/retention")).text
    assert (
        "Court order 7"
        in (await download_table(visit, f"{HOME}/retention", "retention"))[0]["Legal hold"]
    )
    download = await visit(f"{HOME}/processing?download=csv")
    [row] = csv.DictReader(io.StringIO(download.content.decode("utf-8-sig")))
    assert (row["Our role"], row["Transfers to third countries (e)"]) == (
        "provider",
        "not recorded",
    )


def test_officer_keeps_the_record_of_processing(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await create_grant(pair)
        async with console_session(pair.provider, "dpo") as visit:
            await check_overviews(pair, visit)

    run(tmp_path, scenario)


def test_only_the_officer_creates_reports(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        async with console_session(pair.provider, "dpo") as visit:
            assert (await visit("/console")).url.path == HOME
            assert (await visit("/console/inbox")).status_code == 403
        async with console_session(pair.provider, "steward", "sam") as visit:
            assert (await visit(HOME, **FORM)).status_code == 403

    run(tmp_path, scenario)
