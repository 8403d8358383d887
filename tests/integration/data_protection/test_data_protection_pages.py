"""The pages of a data protection officer, with real nodes and without a browser."""

import csv
import io
import re
import zipfile
from dataclasses import replace
from pathlib import Path

import pytest
from support.console_client import ConsoleClient, console_session, download_table
from support.node_pair import PURPOSE, Pair, create_grant, exchange_for_case, run
from support.notifications import configure_email
from support.smtp_server import mail_server
from support.usage_indexes import EVERY_SECOND, publish_index

from contracts.grants import GrantDecision
from node.admin.dev import YEAR_MS, _submit
from node.console.grant_cache import GrantCache
from node.console.notifications import Notifier
from node.exchange.consumer.client import DataRequest
from node.handlers import access_logging
from node.handlers.problems import Problem
from node.privacy import notice_sender, usage_index

pytestmark = pytest.mark.slow

HOME = "/console/data-protection"
ADA, BEN = "SYN-0001", "SYN-0104"


async def enter_letter(visit: ConsoleClient, kind: str, **fields: str) -> str:
    """Enter Ada's letter, and return the path of the request's page."""
    page = await visit(
        f"{HOME}/requests/letter", kind=kind, identifiers=ADA, text="Dear office", **fields
    )
    assert page.status_code == 200 and ADA not in page.text
    return page.url.path


async def check_access_report(pair: Pair, visit: ConsoleClient) -> None:
    """The report has her accesses and the export, but nothing under the deferred grant."""
    until_ms = pair.provider.node.ledger_clock.now_ms() + YEAR_MS // 2
    deferred = await create_grant(
        pair, description="=investigation", disclosure="deferred", deferred_until_ms=until_ms
    )
    await exchange_for_case(pair, ADA, case="indexed")
    await publish_index(pair)
    for person, grant_id in ((ADA, b""), (ADA, deferred), (BEN, b"")):
        await exchange_for_case(pair, person, case="later", by=grant_id)
    for grant_id in (pair.grant_id, deferred):
        export = DataRequest(grant_id, PURPOSE, "copy", {"all": True}, ("name",), "tester")
        (await pair.consumer.consumer.exchange(export, timeout_s=10.0)).close()
    path = await enter_letter(visit, "access")
    report = (await visit(f"{path}/accesses", show="")).text
    assert len(re.findall(r'data-is="Access">\d{4}-', report)) == 2
    assert report.count("Copies of the dataset that may include you: 1") == 1
    assert "investigation" not in report and "at least 1096 days" in report
    download = await visit(f"{path}/accesses", download="xlsx")
    strings = zipfile.ZipFile(io.BytesIO(download.content)).read("xl/sharedStrings.xml")
    assert b"Copies of the dataset" in strings and b"investigation" not in strings
    download = await visit(f"{path}/accesses", download="csv")
    assert download.headers["content-type"].startswith("text/csv")
    assert "Residents" in download.text and "investigation" not in download.text


async def check_decision(visit: ConsoleClient, monkeypatch: pytest.MonkeyPatch) -> str:
    """Personal data appears only after the access is logged, and no outcome is preselected."""
    invalid = await visit(f"{HOME}/requests/letter", kind="erasure", identifiers=" ", text="Hi")
    assert 'id="dataset-error"' in invalid.text and 'id="identifiers-error"' in invalid.text
    path = await enter_letter(visit, "rectification", dataset="residents", fields="name")

    async def halt(*_: object, **__: object) -> None:
        raise Problem("no-leader", "halted")

    with monkeypatch.context() as patch:
        patch.setattr(access_logging, "write", halt)
        unlogged = (await visit(path, open="")).text
    assert "access-not-logged" in unlogged and ADA not in unlogged
    page = (await visit(path, open="")).text
    assert ADA in page and "Dear office" in page and " checked" not in page
    assert "These departments use the dataset now" in page
    assert 'id="outcome-error"' in (await visit(path, decide="1", reply="Done.")).text
    assert (await visit(f"{path}/accesses", show="")).url.path == path
    assert "Fulfilled" in (await visit(path, decide="1", outcome="fulfilled", reply="Done.")).text
    request_id = path.rpartition("/")[2]
    assert request_id not in (await visit(HOME)).text
    assert request_id in (await visit(f"{HOME}?decided=1")).text
    assert (await visit(f"{HOME}/requests/nonsense")).status_code == 404
    return path


async def check_notice(pair: Pair, visit: ConsoleClient, request_path: str) -> None:
    """The recipient confirms from its inbox, and the holder's page shows it."""
    await pair.provider.notice_sender.poll()
    assert 'data-notice-state="pending"' in (await visit(request_path)).text
    notices = list(pair.consumer.notices.iter_received())
    [notice] = (each for each in notices if each.grant_id == pair.grant_id.hex())
    path = f"{HOME}/notices/{notice.notice_id}"
    async with console_session(pair.consumer, "steward") as recipient:
        inbox = (await recipient("/console/inbox")).text
        assert path in inbox and ADA not in inbox + (await recipient(path)).text
        page = (await recipient(path, open="")).text
        assert ADA in page and "indexed, later" in page and "Dear office" not in page
        assert ">Confirmed</span></h1>" in (await recipient(path, confirm="1")).text
        assert path not in (await recipient("/console/inbox")).text
        assert (await recipient(request_path, open="")).status_code == 404
    assert 'data-notice-state="confirmed"' in (await visit(request_path)).text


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


async def check_email(pair: Pair) -> None:
    with mail_server() as server:
        node = configure_email(pair.provider, server).node
        mail = replace(node.config.mail, stewards="", dpos="dpo@registry.example")
        node.config = replace(node.config, mail=mail)
        await Notifier(pair.provider, GrantCache()).poll()
        [email] = server.mails
    text = email.get_content()
    assert "Request for access to personal data" in text
    assert ADA not in text and "Dear office" not in text


def test_officer_handles_letters_and_keeps_the_record_of_processing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (usage_index, notice_sender):
        monkeypatch.setattr(module, "POLL_INTERVAL_S", 3_600.0)

    async def scenario(pair: Pair) -> None:
        async with console_session(pair.provider, "dpo") as visit:
            assert (await visit("/console")).url.path == HOME
            assert (await visit("/console/inbox")).status_code == 403
            await check_access_report(pair, visit)
            await check_notice(pair, visit, await check_decision(visit, monkeypatch))
            await check_overviews(pair, visit)
        async with console_session(pair.provider, "steward", "sam") as visit:
            assert "Request for access to personal data" in (await visit("/console/inbox")).text
            assert (await visit(f"{HOME}/requests/letter")).status_code == 403
        await check_email(pair)

    run(tmp_path, scenario, settings=EVERY_SECOND)
