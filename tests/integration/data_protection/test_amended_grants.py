"""What a person is told about exchanges that took place before their grant was amended."""

import csv
import io
from pathlib import Path

import pytest
from support import id_tokens
from support.api_caller import Caller
from support.console_client import console_session
from support.grants import grant_seen_by
from support.node_pair import PURPOSE, Pair, catch_up, create_grant, exchange_for_case, run
from support.subject_portal import Browsers, enable_portal, fetch_access_log
from support.usage_indexes import EVERY_SECOND, publish_index

from contracts.grants import GrantApprove
from node.admin.dev import _submit
from node.gateway.exchange.consumer.client import DataRequest
from node.privacy.usage_index import indexer

pytestmark = pytest.mark.slow

ADA = "SYN-0001"
FIELDS = ("born", "id_number", "name")
NARROWED = {
    "provider": "registry",
    "dataset": "residents",
    "fields": ["id_number", "name"],
    "modes": ["lookup"],
    "purpose": PURPOSE,
    "legal_basis": "dpv:LegalObligation",
}


@pytest.fixture(autouse=True)
def index_explicitly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(indexer, "POLL_INTERVAL_S", 3_600.0)


async def create_broad_grant(pair: Pair) -> bytes:
    texts = {"description": "benefit fraud", "legal_reference": "Fraud Act"}
    grant_id = await create_grant(
        pair, fields=FIELDS, legal_basis="dpv:LegalObligation", disclosure="folded", **texts
    )
    await catch_up(pair)
    return grant_id


async def export_and_narrow(pair: Pair) -> None:
    """Export the register and narrow the grant, with one lookup before that and one after."""
    grant_id = await create_broad_grant(pair)
    request = DataRequest(grant_id, PURPOSE, "copy", {"all": True}, FIELDS, "tester")
    (await pair.consumer.consumer.exchange(request, timeout_s=10.0)).close()
    await exchange_for_case(pair, ADA, case="before", by=grant_id)
    body = NARROWED | {"description": "address labels", "legal_reference": "Postal Act"}
    steward = Caller(pair.consumer, "steward")
    response = await steward.send("POST", f"/v1/grants/{grant_id.hex()}/amend", json=body)
    assert response.is_success, response.text
    await _submit(pair.provider, "grant.approve", GrantApprove(grant_id, 2), None)
    await catch_up(pair)
    await exchange_for_case(pair, ADA, case="after", by=grant_id)


def test_amendment_keeps_purpose_legal_basis_and_omitted_texts(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        grant_id = await create_broad_grant(pair)
        steward, path = Caller(pair.consumer, "steward"), f"/v1/grants/{grant_id.hex()}/amend"
        for change, code in (
            ({"purpose": "dpv:ServiceProvision"}, "purpose-mismatch"),
            ({"legal_basis": "dpv:PublicInterest"}, "legal-basis-mismatch"),
        ):
            response = await steward.send("POST", path, json=NARROWED | change)
            assert response.json().get("code") == code
            assert "request a new grant" in response.text
        assert (await steward.send("POST", path, json=NARROWED)).is_success
        pending = grant_seen_by(pair.consumer, grant_id).latest_request
        assert (pending.description, pending.legal_reference) == ("benefit fraud", "Fraud Act")

    run(tmp_path, scenario)


def test_access_report_does_not_apply_new_terms_to_earlier_exchanges(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await export_and_narrow(pair)
        form = {"identifiers": ADA, "reason": "Letter 17"}
        async with console_session(pair.provider, "dpo") as visit:
            report = await visit("/console/data-protection", copy="person", download="csv", **form)
            recipients = await visit("/console/data-protection", copy="officer", **form)
        table = report.text.partition("\r\n,,,,,,\r\n")[2]  # after the notes
        after, before, export = csv.DictReader(io.StringIO(table))
        assert "born" in export["Fields"].lower()
        assert export["Purpose"] == "Research and development"
        assert export["Legal basis"] == "Legal obligation"
        assert "benefit fraud" in before["Purpose"] and "Fraud Act" in before["Legal basis"]
        assert "address labels" in after["Purpose"] and "Postal Act" in after["Legal basis"]
        [recipient] = [row for row in recipients.text.splitlines() if "Copied the dataset" in row]
        assert "Research and development" in recipient and "address labels" not in recipient

    run(tmp_path, scenario)


def test_my_data_does_not_apply_new_terms_to_earlier_exchanges(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await export_and_narrow(pair)
        await publish_index(pair)
        log = await fetch_access_log(pair, id_tokens.token(ADA))
        [notice] = log.notices
        assert (tuple(notice.fields), notice.description, notice.exports) == (FIELDS, "", 1)
        assert [entry.description for entry in log.entries] == ["address labels", "benefit fraud"]
        async with Browsers(pair, monkeypatch).sign_in(ADA) as browser:
            page = await browser.get("/my-data")
        assert "These terms cover all its versions" in page.text

    run(tmp_path, scenario, settings=EVERY_SECOND)
