"""A register loses a column, and its steward removes the field in each of the possible ways."""

import asyncio
import json
import re
import shlex
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner, Result
from msgspec.structs import replace
from support import id_tokens
from support.api_caller import Caller
from support.console_client import console_session, wait_for_statistics
from support.grants import grant_seen_by
from support.html_forms import read_form
from support.node_pair import PURPOSE, Pair, catch_up, create_grant, run
from support.pair_servers import serve_node
from support.runbook_commands import page_line
from support.stored_tables import save
from support.subject_portal import Browsers, enable_portal, fetch_access_log
from support.usage_indexes import EVERY_SECOND, publish_index

from audit.mirror import sync_mirror
from cli.main import main
from contracts.emergencies import EmergencyStart
from contracts.grants import GrantDecision
from contracts.limits import Limits
from contracts.row_filters import RowCondition
from node.admin.dev import _submit
from node.admin.doctor.sources import check_all_sources
from node.admin.server.reload import hot_reload
from node.config import load_config
from node.gateway.exchange.consumer.client import DataRequest
from node.privacy.usage_index import indexer
from node.web.tls_certificate import HttpCertificate

pytestmark = pytest.mark.slow

ADA = "SYN-0001"
TERMS = ("--yes", "--classification=personal", "--sharing=conditional", "--name=permits")
SUBJECT = ("--subject-field=id_number", "--subject-kind=resident")
FAX, ZONE = "column_2", "column_3"
"""Headings in Chinese get their field names from their positions."""


@pytest.fixture(autouse=True)
def _allow_commands_in_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cli.main.signal", Mock())


@dataclass(frozen=True)
class Registry:
    """The provider's machine, with a steward at its command line."""

    pair: Pair
    url: str
    token: str

    @property
    def config_file(self) -> Path:
        return self.pair.provider.config.file

    def write_permits(self, *, has_fax: bool) -> Path:
        file = self.config_file.with_name("permits.csv")
        text = (
            f"id_number,传真,区域\n{ADA},x1,Hill\n" if has_fax else f"id_number,区域\n{ADA},Hill\n"
        )
        save(file, text)
        return file

    async def run(self, *words: object, status: int = 0) -> Result:
        environment = {"CONCORDAT_URL": self.url, "CONCORDAT_TOKEN": self.token, "COLUMNS": "500"}
        done = await asyncio.to_thread(
            CliRunner().invoke, main, list(map(str, words)), env=environment, catch_exceptions=False
        )
        assert done.exit_code == status, done.output
        await catch_up(self.pair)
        return done

    async def add(self, file: Path, *options: str, status: int = 0) -> str:
        words = ("dataset", "add", file, f"--config={self.config_file}", *TERMS, *options)
        return (await self.run(*words, status=status)).output

    async def list_remedies(self) -> list[str]:
        checks = await asyncio.to_thread(check_all_sources, load_config(self.config_file), [])
        return [check.remedy for check in checks if check.state == "failed"]

    async def grant(self, *fields: str, **terms: object) -> bytes:
        return await create_grant(self.pair, dataset="permits", fields=fields, **terms)

    async def revoke(self, grant_id: bytes) -> None:
        await _submit(self.pair.provider, "grant.revoke", GrantDecision(grant_id, "ended"), None)

    async def look_up(self, grant_id: bytes, field: str) -> None:
        await catch_up(self.pair)
        query = {"where": {"id_number": ADA}}
        request = DataRequest(grant_id, PURPOSE, "case", query, (field,), "tester")
        (await self.pair.consumer.consumer.exchange(request, timeout_s=10.0)).close()


@asynccontextmanager
async def open_registry(pair: Pair) -> AsyncIterator[Registry]:
    reloading = hot_reload(pair.provider, HttpCertificate(pair.provider.config), asyncio.Event())
    async with reloading, serve_node(pair) as port:
        yield Registry(pair, f"http://127.0.0.1:{port}", Caller(pair.provider, "steward").secret)


def test_doctor_names_a_command_that_removes_the_field(tmp_path: Path) -> None:
    async def check(registry: Registry) -> None:
        file = registry.config_file.with_name("permits.db")
        with closing(sqlite3.connect(file)) as database:
            database.executescript(
                'CREATE TABLE permits (id_number text PRIMARY KEY, "Fax." text, zone text);'
                f"INSERT INTO permits VALUES ('{ADA}', 'x1', 'Hill')"
            )
            await registry.add(file, "--table=permits", *SUBJECT)
            database.execute('ALTER TABLE permits DROP COLUMN "Fax."')
        kept = await registry.grant("zone")
        named = await registry.grant("fax")
        filtered = await registry.grant("zone", row_filter=(RowCondition("fax", "=", ("x1",)),))

        [remedy] = await registry.list_remedies()
        [command] = re.findall("`concordat (.+?)`", remedy)
        guide = page_line("concordat dataset remove-field", guide="publishing-a-table.md")
        assert f"concordat {command}" == guide
        refusal = (await registry.run(*shlex.split(command), status=3)).output
        listed = re.findall(r"(\w{16})\s+of\s+service-desk", refusal)
        assert listed == [filtered.hex()[:16], named.hex()[:16]]
        for grant_id in (named, filtered):
            await registry.revoke(grant_id)
        await registry.run(*shlex.split(command))
        assert "Fax." in registry.config_file.read_text()
        assert await registry.list_remedies() == []
        await registry.look_up(kept, "zone")
        assert "Fax. (fax)" in (await registry.run("dataset", "show", "registry/permits")).output
        assert "nothing has changed" in await registry.add(file, "--table=permits")

    async def scenario(pair: Pair) -> None:
        async with open_registry(pair) as registry:
            await check(registry)

    run(tmp_path, scenario)


def test_adding_the_file_again_removes_the_field_but_not_its_history(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(indexer, "POLL_INTERVAL_S", 3_600.0)

    async def remove_fax(registry: Registry) -> bytes:
        await registry.add(registry.write_permits(has_fax=True), *SUBJECT)
        await registry.grant(ZONE)
        old = await registry.grant(FAX)
        await registry.look_up(old, FAX)
        file = registry.write_permits(has_fax=False)
        assert old.hex()[:16] in await registry.add(file, *SUBJECT, status=3)
        assert "--delimiter" in await registry.add(file, "--delimiter=;", status=3)
        await registry.revoke(old)
        save(file, f"id_number,telefax,区域\n{ADA},x1,Hill\n")
        assert "may have been renamed" in await registry.add(file, *SUBJECT, status=3)
        registry.write_permits(has_fax=False)
        assert f"传真 ({FAX})" in await registry.add(file, *SUBJECT)
        description = await Caller(registry.pair.provider, "steward").get(
            "/v1/datasets/registry/permits/description"
        )
        titles = {field["name"]: field["title"] for field in description["fields"]}
        assert titles == {"id_number": "", ZONE: "区域"}
        return old

    async def check_pages(pair: Pair, old: bytes) -> None:
        await wait_for_statistics(pair.consumer, pair.provider)
        async with console_session(pair.consumer, "steward") as visit:
            inbox = (await visit("/console/inbox")).text
            assert "A dataset that you use has changed" in inbox and "Removed permanently" in inbox
            for path in (f"/console/requests/{old.hex()}", "/console/grants?status=ended"):
                assert "传真" in (await visit(path)).text, path
            exchanges = (await visit(f"/console/requests/{old.hex()}")).text
            assert "Lookup" in exchanges and "up to 10" not in exchanges
            assert "传真" not in (await visit("/console/catalogue/registry/permits")).text
        async with console_session(pair.provider, "dpo") as visit:
            form = {"identifiers": ADA, "reason": "Letter 17", "copy": "person", "download": "csv"}
            report = (await visit("/console/data-protection", **form)).text
            assert "传真" in report and ", for My data" in report
        async with Browsers(pair, monkeypatch).sign_in(ADA) as browser:
            log = (await browser.get("/my-data")).text
            [link] = re.findall('href="(/my-data/access-log/[^"]+)"', log)
            assert "传真" in (await browser.get(link)).text

    async def check_audit(registry: Registry) -> None:
        provider, mirror = registry.pair.provider, tmp_path / "mirror"
        token = Caller(provider, "auditor").secret
        await asyncio.to_thread(
            sync_mirror, mirror, registry.url, genesis=provider.node.genesis, token=token
        )
        words = ["audit", "subject", ADA, "--reason=complaint", f"--mirror={mirror}"]
        words += [f"--provider={registry.url}={token}", "--format=json"]
        done = await asyncio.to_thread(CliRunner().invoke, main, words, catch_exceptions=False)
        result = json.loads(done.stdout)
        [row] = result["rows"]
        assert (row["evidence"], row["fields"]) == ("proven", [FAX, "id_number"])
        assert {visit["provider"] for visit in result["own_visits"]} == {"registry"}

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        async with open_registry(pair) as registry:
            old = await remove_fax(registry)
            await publish_index(pair)
            await fetch_access_log(pair, id_tokens.token(ADA))
            await check_pages(pair, old)
            await check_audit(registry)

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_provider_refuses_an_unconfirmed_emergency_in_the_console(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        terms = grant_seen_by(pair.consumer, pair.grant_id).request
        until_ms = pair.consumer.node.ledger_clock.now_ms() + 600_000
        request = replace(
            terms, modes=("lookup",), limits=Limits(exchanges_max=1), valid_until_ms=until_ms
        )
        start = EmergencyStart(request, "a fire")
        grant_id = await _submit(pair.consumer, "emergency.start", start, None)
        await catch_up(pair)
        async with console_session(pair.provider, "steward") as visit:
            path = f"/console/requests/{grant_id.hex()}"
            form = read_form(await visit(path), "refuse")
            page = await visit(path, **form | {"refuse": "it is over"})
        assert page.status_code == 200
        assert grant_seen_by(pair.provider, grant_id).status == "refused"

    run(tmp_path, scenario)


def test_console_removes_a_field_whose_name_then_stays_reserved(tmp_path: Path) -> None:
    async def check(registry: Registry) -> None:
        await registry.add(registry.write_permits(has_fax=True), *SUBJECT)
        saved, path = tmp_path / "offer.json", "/console/publish/permits"
        await registry.run("dataset", "show", "registry/permits", "--save-offer", saved)
        grant_id = await registry.grant(FAX)
        async with console_session(registry.pair.provider, "steward") as visit:
            form = read_form(await visit(path))
            form["field"].remove(FAX)
            refusal = await visit(path, stop_at_confirmation=True, **form)
            assert f"/console/requests/{grant_id.hex()}" in refusal.text
            await registry.revoke(grant_id)
            form = read_form(refusal)
            confirmation = await visit(path, stop_at_confirmation=True, **form)
            assert "Removed permanently" in confirmation.text
            await visit(path, **form)
            page = await visit(path)
            assert f"the field {FAX} was removed" in page.text and f'value="{FAX}"' not in page.text
        assert "field-removed" in (await registry.run("dataset", "change", saved, status=3)).output

    async def scenario(pair: Pair) -> None:
        async with open_registry(pair) as registry:
            await check(registry)

    run(tmp_path, scenario)
