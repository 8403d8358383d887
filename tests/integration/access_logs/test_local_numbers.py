"""Registers with their own numbers: what residents, officers and auditors are told.

The numbers overlap. Ben's patient number is Anna's resident number, and in a second register with
a field of the same name, it is Carl's.
"""

import asyncio
import json
import re
import sqlite3
from contextlib import closing
from datetime import UTC
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from support import id_tokens
from support.api_caller import Caller
from support.console_client import console_session
from support.node_pair import Pair, catch_up, run
from support.pair_servers import serve_node
from support.subject_portal import Browsers, enable_portal, fetch_access_log
from support.table_sharing import Departments, describe
from support.usage_indexes import EVERY_SECOND, publish_index, wait_for_recount

from audit.mirror import sync_mirror
from audit.proofs.verify import check_proof
from cli.audit.subject import subject
from cli.grant_text import summarize_version
from common.click_options import CONTEXT_SETTINGS
from contracts.calendars import DAY_MS
from contracts.catalogue import DatasetWithdraw
from node.admin.dev import _submit

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling")]

ANNA, ANNAS_FORMER, BEN = "SYN-1001", "SYN-0999", "SYN-1002"

TABLES = {
    "dentists": [(ANNA, "Carl", None)],
    "licences": [("L-77", "Anna", None)],
    "patients": [("77", "Anna", None), (ANNA, "Ben", None)],
    "vehicles": [(BEN, "Ben", "B-1")],
}
UNCOVERED = {f"registry/{name}": "partial" if name == "vehicles" else "none" for name in TABLES}


def add_sources(folder: Path) -> None:
    home = folder / "registry"
    with closing(sqlite3.connect(home / "local.db")) as database, database:
        for name, rows in TABLES.items():
            database.execute(f"CREATE TABLE {name} (number TEXT UNIQUE, name TEXT, plate TEXT)")
            database.executemany(f"INSERT INTO {name} VALUES (?, ?, ?)", rows)
    with (home / "node.toml").open("a", encoding="utf-8") as file:
        for name in TABLES:
            file.write(f'\n[sources.{name}]\nkind = "sql"\ndataset = "{name}"\n')
            file.write(f'url = "sqlite:///local.db"\ntable = "{name}"\n')


def build_offer(name: str) -> dict[str, Any]:
    if name != "vehicles":
        return describe(name, number="text", name="text") | {"subject_kinds": {"number": "local"}}
    offer = describe(name, number="text", name="text", plate="text")
    offer["fields"][-1]["about"] = "plate"
    offer["subject_kinds"]["plate"] = "local"
    return offer


async def use_registers(departments: Departments) -> dict[str, str]:
    """Look up one person in each register, and return the grants. That on dentists is deferred."""
    until_ms = departments.pair.provider.node.ledger_clock.now_ms() + DAY_MS
    grants = {}
    for name, rows in TABLES.items():
        offer, (number, person, plate) = build_offer(name), rows[-1]
        await departments.post(departments.steward, "/v1/datasets", offer)
        deferral = {"disclosure": "deferred", "deferred_until_ms": until_ms}
        grants[name] = await departments.grant(offer, **(deferral if name == "dentists" else {}))
        where = {"plate": plate} if plate else {"number": number}
        assert await departments.where(grants[name], "name", **where) == [person]
    return grants


async def check_terms(departments: Departments, grants: dict[str, str]) -> None:
    with pytest.raises(AssertionError, match="local number"):
        await departments.grant(build_offer("patients"), legal_basis="dpv:Consent")
    for name, text in (("patients", "not covered"), ("vehicles", "partly covered")):
        details = await departments.steward.get(f"/v1/grants/{grants[name]}")
        assert details["coverage"] == UNCOVERED[f"registry/{name}"]
        assert text in summarize_version(details, UTC)["Data subjects see"][0]


async def check_access_logs(pair: Pair) -> None:
    for person, expected in ((ANNA, []), (BEN, ["vehicles"])):
        log = await fetch_access_log(pair, id_tokens.token(person))
        assert [each.dataset for each in log.entries + log.recent.entries] == expected
        assert {f"registry/{each.dataset}": each.coverage for each in log.uncovered} == UNCOVERED
        assert (log.person.number_title, log.is_incomplete) == ("ID number", False)
    assert log.proof is not None
    verified = check_proof(log.proof.encode(), pair.provider.node.genesis)
    text = " ".join(verified.sentences)
    assert verified.facts["has_all_lookups"] and "complete" not in text
    assert "registry/patients is not covered" in text and "dentists" not in text


async def check_page(browsers: Browsers) -> None:
    async with browsers.sign_in([ANNA, ANNAS_FORMER]) as browser:
        page = (await browser.get("/my-data")).text
    assert f"ID number <b>{ANNA}</b>. Former numbers included: <b>{ANNAS_FORMER}</b>." in page
    assert re.findall('data-uncovered="(.*?)"', page) == list(UNCOVERED)
    assert "Your data may still have been accessed" in page
    assert 'data-state="limited valid complete"' in page and "report <b>no" not in page


async def check_officer(pair: Pair, grants: dict[str, str]) -> None:
    async with console_session(pair.provider, "dpo") as visit:

        async def search(number: str, kind: str = "") -> str:
            form = {"identifiers": number, "kind": kind, "reason": "a letter", "copy": "officer"}
            return (await visit("/console/data-protection", **form)).text

        for name in ("dentists", "patients"):
            page = await search(ANNA, f"registry/{name}/number")
            assert re.findall(r'"Grant">(\w+)', page) == [grants[name][:16]]
            assert f"Only the register {name} was searched" in page
        page = await search(ANNA)
        assert '"Grant">' not in page and page.count("Not covered: licences.") == 2
        for malformed in ("L-77", "number:L-77"):
            assert "is not a valid ID number" in await search(malformed)
        assert 'id="kind-error"' in await search(BEN, "registry/vehicles/number")


async def check_refused_searches(auditor: Caller) -> None:
    for message, search in (
        ("not a valid resident number", {}),
        ("needs its dataset", {"field": "number"}),
        ("ask its publisher", {"dataset": "service-desk/licences"}),
        ("there is no dataset", {"dataset": "registry/许可"}),
        ("has no local numbers", {"dataset": "registry/residents"}),
        ("this number: plate", {"dataset": "registry/vehicles", "field": "number"}),
    ):
        body = {"identifier": "L-77", "reason": "a complaint", **search}
        response = await auditor.send("POST", "/v1/subject-accesses", json=body)
        assert response.status_code == 422 and message in response.text


async def check_auditor(pair: Pair, url: str, mirror: Path) -> None:
    token = pair.provider.tokens.add(name="office", role="auditor", expires_at_ms=2**42)
    genesis = pair.provider.node.genesis
    await asyncio.to_thread(sync_mirror, mirror, url, genesis=genesis, token=token)

    async def audit(*words: str) -> Result:
        options = ["--reason=a complaint", f"--mirror={mirror}", f"--provider={url}={token}"]
        return await asyncio.to_thread(
            CliRunner().invoke, subject, [*words, *options], **CONTEXT_SETTINGS
        )

    for dataset, evidence in (("registry/patients", "proven"), ("registry/dentists", "stated")):
        result = await audit(ANNA, "--dataset", dataset, "--format=json")
        assert result.exit_code == 0, result.output
        rows = json.loads(result.stdout)["rows"]
        assert [(row["dataset"], row["evidence"]) for row in rows] == [(dataset, evidence)]
    result = await audit(ANNA)
    assert result.exit_code == 0 and "complete" not in result.output
    assert "registry/licences is not covered" in result.output
    assert "not a valid resident number" in (await audit("L-77")).output


async def check_withdrawn_registers(pair: Pair) -> None:
    """A withdrawn register is still named if it was used, unless that use is deferred."""
    for name in ("dentists", "patients"):
        await _submit(pair.provider, "dataset.withdraw", DatasetWithdraw(name, "replaced"), None)
    await catch_up(pair)
    log = await fetch_access_log(pair, id_tokens.token(ANNA))
    assert [each.dataset for each in log.uncovered] == ["licences", "patients", "vehicles"]
    async with console_session(pair.provider, "dpo", "olga") as visit:
        page = await visit("/console/data-protection", identifiers=ANNA, reason="a letter")
    assert "patients" in page.text and "dentists" not in page.text


async def check_provider_without_resident_numbers(departments: Departments) -> None:
    pair = departments.pair
    await departments.post(
        Caller(pair.consumer, "steward"),
        "/v1/datasets?skip_source_check=true",
        build_offer("cards"),
    )
    last = (await fetch_access_log(pair, id_tokens.token(ANNA))).uncovered[-1]
    assert (last.provider, last.dataset, last.coverage) == ("service-desk", "cards", "none")


def test_local_numbers_are_kept_apart_and_their_registers_are_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    async def scenario(pair: Pair) -> None:
        departments = Departments(pair)
        await enable_portal(pair)
        grants = await use_registers(departments)
        await publish_index(pair)
        await wait_for_recount(pair)
        await check_terms(departments, grants)
        await check_access_logs(pair)
        await check_page(Browsers(pair, monkeypatch))
        await check_officer(pair, grants)
        await check_refused_searches(Caller(pair.provider, "auditor"))
        async with serve_node(pair) as port:
            await check_auditor(pair, f"http://127.0.0.1:{port}", tmp_path / "mirror")
        await check_withdrawn_registers(pair)
        await check_provider_without_resident_numbers(departments)

    run(tmp_path, scenario, prepare=add_sources, settings=EVERY_SECOND, timeout_s=120)
