"""The Ledger pages and their API, on real nodes."""

import asyncio
import html
import re
from pathlib import Path
from typing import Any
from unittest.mock import patch

import httpx2
import lxml.html
import pytest
from support.api_caller import Caller
from support.console_client import ConsoleClient, console_session
from support.grants import grant_seen_by
from support.node_pair import Pair, catch_up, run
from unit.contracts.harness import lines_of

from audit.proofs.format import BundleStatement, parse_proof
from contracts.exchanges import Denial, Denials, Item, Void, Voids
from contracts.grants import GrantAmend
from contracts.ledger_reader import NOT_INDEXED
from ledger.codec import encode
from node.admin.dev import _submit
from node.replication.credentials.record_signer import UnsignedRecord
from node.replication.replica.ports import Accepted
from node.roles import READER_ROLES, ROLES
from node.web.console.views import ledger
from node.web.handlers import ledger_search
from node.web.handlers.context import DepartmentContext

pytestmark = pytest.mark.slow

ADA = {"id_number": "SYN-0001"}


def list_ids(page: httpx2.Response) -> list[str]:
    return re.findall('href="/console/ledger/records/([0-9a-f]{64})"', page.raise_for_status().text)


async def list_all_ids(visit: ConsoleClient, query: str = "") -> list[str]:
    """Follow "Older records" to the end."""
    page = await visit(f"/console/ledger{query}")
    older = re.search('rel="next" href="([^"]+)"', page.text)
    return list_ids(page) + (await list_all_ids(visit, html.unescape(older[1])) if older else [])


async def look_up(pair: Pair) -> tuple[str, str]:
    """Return the IDs of a new exchange and of its receipt's record."""
    response = await pair.exchange(ADA)
    response.close()
    await catch_up(pair)
    return response.exchange_id.hex(), response.receipt.record_id.hex()


@pytest.mark.parametrize("bound", ["SCAN_LEAVES_MAX", "PAGE_ROWS_MAX", "RECORDS_MAX"])
def test_pages_list_each_record_once_whichever_bound_ends_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, bound: str
) -> None:
    async def scenario(pair: Pair) -> None:
        await look_up(pair)
        api = Caller(pair.provider, "auditor")
        async with console_session(pair.provider, "auditor") as visit:
            records = (await api.get("/v1/records"))["items"]
            monkeypatch.setattr(ledger if bound == "RECORDS_MAX" else ledger_search, bound, 2)
            for kind, author in (("", ""), ("grant", ""), ("grant", "registry"), ("", "registry")):
                expected = [
                    each["record_id"]
                    for each in reversed(records)
                    if each["kind"].startswith(kind) and each["department"].startswith(author)
                ]
                query = f"?kind={kind}&department={author}&leaves=0-{records[-1]['leaf_index']}"
                assert expected and await list_all_ids(visit, query) == expected
        forwards, cursor = [], "0"
        while cursor:
            page = await api.get(f"/v1/records?cursor={cursor}")
            forwards += page["items"]
            cursor = page["next"]
        assert forwards[: len(records)] == records

    run(tmp_path, scenario)


def test_first_page_reaches_the_decisions_behind_a_run_that_can_be_opened(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        receipts = {(await look_up(pair))[1] for _ in range(8)}
        monkeypatch.setattr(ledger_search, "SCAN_LEAVES_MAX", 12)
        async with console_session(pair.provider, "steward") as visit:
            page = await visit("/console/ledger")
            while pair.grant_id.hex() not in list_ids(page):  # until the index has caught up
                await asyncio.sleep(0.1)
                page = await visit("/console/ledger")
            document = lxml.html.document_fromstring(page.text)
            folded = document.find_class("routine")[0]
            assert "states that" not in "".join(document.xpath("//section/ol/li/a/text()"))  # type: ignore[arg-type]
            opened = await list_all_ids(visit, folded.findall(".//p/a")[0].attrib["href"])
        assert folded.findtext(".//summary", "").strip() == f"{len(opened)} routine records"
        assert receipts <= set(opened)

    run(tmp_path, scenario)


def test_block_and_record_show_their_links_and_signatures_but_no_openings(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        exchange_id, record_id = await look_up(pair)
        api = Caller(pair.consumer, "auditor")
        record = await api.get(f"/v1/records/{record_id}")
        block = await api.get(f"/v1/blocks/{record['height']}")
        previous = await api.get(f"/v1/blocks/{record['height'] - 1}")
        assert block["signers"] == ["registry", "service-desk"]
        async with console_session(pair.consumer, "steward") as visit:
            page = await visit(f"/console/ledger/blocks/{record['height']}")
            assert record_id in list_ids(page)
            assert block["hash"] in page.text and previous["hash"] in page.text
            text = (await visit(f"/console/ledger/records/{record_id[:16]}")).text
        for value in (record["summary"], record["signature"], record["key"], exchange_id):
            assert value in re.sub("<[^>]+>", "", text)
        assert "SYN-0001" not in text

    run(tmp_path, scenario)


async def submit_item(pair: Pair, kind: str, body: Any, item: Item) -> None:
    """Record one of the provider's voids or denials under the pair's grant."""
    lines = lines_of({pair.grant_id: [item]})
    unsigned = UnsignedRecord(kind, body(lines), "test", items=(encode(item),))
    record = pair.provider.signer.build(unsigned)
    outcome = await pair.provider.node.submit(record.to_bytes(), wait="certified", timeout_s=30)
    assert isinstance(outcome, Accepted), outcome
    await catch_up(pair)


async def wait_for_index(department: DepartmentContext) -> None:
    await department.node.read_barrier(timeout_s=10)
    count = department.node.view().count_leaves()
    while department.shared.exchange_index.count_leaves() < count:
        await asyncio.sleep(0.05)


def test_search_finds_every_kind_of_id_as_printed_at_every_department(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        exchange_id, record_id = await look_up(pair)
        monkeypatch.setattr(ledger_search, "SCAN_LEAVES_MAX", 12)
        for _ in range(7):  # the exchange is no longer among the latest records
            await look_up(pair)
        grant_id, receipt = pair.grant_id.hex(), f"records/{record_id}?exchange={exchange_id}"
        expected = {
            " Block 2 ": "blocks/2",
            grant_id[:8]: f"records/{grant_id}",
            f"Record {record_id[:16].upper()}…": f"records/{record_id}",
            exchange_id: receipt,
            exchange_id[:8]: receipt,
            f" Receipt {exchange_id[:17].upper()} ": receipt,
        }
        identity = pair.provider.node.identity
        for department in (pair.provider, pair.consumer, *pair.others):
            await wait_for_index(department)
            async with console_session(department, "steward") as visit:
                for text, path in expected.items():
                    page = (await visit(f"/console/ledger?q={text}")).raise_for_status()
                    assert str(page.url).endswith(path)
                for key in (identity.node_id, identity.record_key):
                    page = await visit(f"/console/ledger?q=({key.hex()[:8]}…)")
                    assert "<h2>Registry</h2>" in page.text
                page = await visit("/console/exchange", search=f" {exchange_id[:16].upper()}")
                assert ("/bundles/" if department is pair.consumer else receipt) in page.text

        for department, status in ((pair.consumer, 200), (pair.others[0], 503)):
            monkeypatch.setattr(department.shared.exchange_index, "find", lambda _: NOT_INDEXED)
            path = f"/v1/ledger/search?q={exchange_id}"
            assert await Caller(department, "dpo").status(path) == status

    run(tmp_path, scenario, others=("tax-office",))


def test_receipt_is_described_truthfully_and_its_bundle_is_for_those_whom_the_api_gives_it(
    tmp_path: Path,
) -> None:
    async def scenario(pair: Pair) -> None:
        # A provider's receipt for data that it stopped sending, and one with a similar ID.
        with patch.object(pair.consumer.consumer.acknowledger, "acknowledge"):
            exchange_id, record_id = await look_up(pair)
        similar = bytes.fromhex(exchange_id[:8]) + bytes(28)
        for kind, body, item in (
            ("voids", Voids, Void(bytes.fromhex(exchange_id), bytes.fromhex(record_id), 1, "lost")),
            ("denials", Denials, Denial(similar, "service-desk", bytes(32), "busy", 1)),
        ):
            await submit_item(pair, f"exchange.{kind}", body, item)
        third = pair.others[0]
        await wait_for_index(third)
        async with console_session(pair.consumer, "auditor") as visit:
            assert "Sent in part" in (await visit("/console/exchange", search=exchange_id)).text
            assert "several IDs" in (await visit(f"/console/ledger?q={exchange_id[:8]}")).text

        link = f"/console/ledger/records/{record_id}/bundles/{exchange_id}"
        role: Any
        for role in READER_ROLES:
            is_allowed = (
                await Caller(third, role).status(f"/v1/exchanges/{exchange_id}/proofs") == 200
            )
            async with console_session(third, role, name=role) as visit:
                page, file = await visit(f"/console/ledger?q={exchange_id[:16]}"), await visit(link)
            assert "Sent in part" in page.text
            assert (link in page.text) == file.is_success == is_allowed
            if is_allowed:
                bundle = parse_proof(file.content).statement
                assert isinstance(bundle, BundleStatement) and bundle.void is not None

    run(tmp_path, scenario, others=("tax-office",))


def test_invalid_input_is_explained(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        expected = {
            "?q=999,999": "has the blocks 1 to",
            "?q=0": "has the blocks 1 to",
            "?q=张伟": "enter a block number",
            "?q=" + "f" * 64: "found no record",
            "?q=" + "9" * 30: "found no record",
            "?kind=gr": "not a record kind",
            "?department=住建": "not a department",
            "?cursor=-1": "malformed",
            "?leaves=7": "unknown value",
            "/blocks/" + "9" * 30: "",
            "/records/xyz": "hexadecimal",
        }
        async with console_session(pair.provider, "steward") as visit:
            for suffix, message in expected.items():
                page = await visit(f"/console/ledger{suffix}")
                assert page.is_client_error and message in page.text, suffix

    run(tmp_path, scenario)


def test_each_role_sees_the_pages_if_the_api_gives_it_the_records(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        assert {page.roles for page in ledger.PAGES if "bundles" not in page.path} == {READER_ROLES}
        role: Any
        for role in ROLES:
            status = await Caller(pair.provider, role).status("/v1/records")
            assert status == (200 if role in READER_ROLES else 403)
        for role in READER_ROLES:
            async with console_session(pair.provider, role, name=role) as visit:
                footer = (await visit("/console/ledger")).text.partition("<footer")[2]
                [link] = re.findall('href="(/console/ledger/blocks/[0-9]+)"', footer)
                assert (await visit(link)).status_code == 200

    run(tmp_path, scenario)


def test_scoped_token_sees_nothing_about_other_datasets(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        exchange_id, record_id = await look_up(pair)
        record = await Caller(pair.provider, "auditor").get(f"/v1/records/{record_id}")
        scoped = Caller(pair.provider, "auditor", datasets=("registry/other",))
        for query in ("newest_first=true", f"height={record['height']}"):
            listed = (await scoped.get(f"/v1/records?{query}"))["items"]
            assert not any("Residents" in each["summary"] for each in listed)
        for text in (record_id, exchange_id, pair.grant_id.hex()):
            assert await scoped.status(f"/v1/ledger/search?q={text}") == 404
        assert "Residents" in record["summary"]

    run(tmp_path, scenario)


@pytest.mark.parametrize("body", [{}, {"onward": False, "modes": ["search", "lookup", "export"]}])
def test_approval_that_restricts_nothing_is_not_called_partial(
    tmp_path: Path, body: dict[str, object]
) -> None:
    async def scenario(pair: Pair) -> None:
        terms = grant_seen_by(pair.consumer, pair.grant_id).request
        await _submit(pair.consumer, "grant.amend", GrantAmend(pair.grant_id, terms), None)
        await catch_up(pair)
        steward, path = Caller(pair.provider, "steward"), f"/v1/grants/{pair.grant_id.hex()}"
        approval = await steward.send("POST", f"{path}/approve?version=2", json=body)
        record = await steward.get(f"/v1/records/{approval.json()['record_id']}")
        assert "approved an amendment" in record["summary"]

    run(tmp_path, scenario)


def test_record_of_a_partial_approval_shows_what_was_approved(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        terms = grant_seen_by(pair.consumer, pair.grant_id).request
        await _submit(pair.consumer, "grant.amend", GrantAmend(pair.grant_id, terms), None)
        await catch_up(pair)
        async with console_session(pair.provider, "steward") as visit:
            url = f"/console/requests/{pair.grant_id.hex()}"
            page = await visit(url, decision="approve", version="2", field="name")
            text = (await visit(f"/console/ledger/records/{list_ids(page)[0]}")).text
        assert "approved part of an amendment" in text
        assert re.search('Fields</dt><dd class="changed">name .*Originally requested', text)

    run(tmp_path, scenario)
