"""A provider with a long history loses its disk, and is whole as soon as it is ready again.

The history has two backups, each with its own ledger copy. Between them are several usage indexes,
the expiry of a whole period, and the expiry of a part of another.
"""

import html
import json
import re
import shutil
from pathlib import Path

import httpx2
import pytest
from click.testing import CliRunner
from concordat_client import Client
from starlette.routing import compile_path
from support import id_tokens
from support.aged_consortium import AgedConsortium, build_aged_consortium
from support.aged_history import (
    ADA,
    BEN,
    CONSUMER,
    PROVIDER,
    RECOUNTER,
    Plan,
    last_midnight_ms,
    open_history,
    quarter_of,
    quarter_start_ms,
)
from support.cluster import Department
from support.in_process_cluster import get_recovery_key
from support.proposals import pass_proposal

from cli.output import CommandError
from contracts.calendars import DAY_MS
from ledger.genesis import Setting
from node.admin.commands import main
from node.privacy.usage_index.publisher import RECENT_INDEXES_MAX
from node.replication.credentials.identity import load_identity
from node.web.console.views import PAGES

pytestmark = pytest.mark.slow


def run(*arguments: object) -> str:
    key = get_recovery_key(PROVIDER).format_for_paper()
    result = CliRunner().invoke(main, list(map(str, arguments)), input=key)
    assert result.exit_code == 0, result.output
    return result.output


def list_indexes(node: Department) -> set[str]:
    return {path.name for path in node.folder.glob("spool/uses/*@*")}


def back_up(node: Department, directory: Path) -> None:
    directory.mkdir()
    run("backup", directory / "backup", "--config", node.folder / "node.toml")


def build_history(directory: Path) -> tuple[AgedConsortium, set[str]]:
    """Write the backups `early` and `late`. Also return the indexes that expired between them."""
    today_ms = last_midnight_ms()
    early_ms = quarter_start_ms(quarter_of(today_ms) - 2) + 80 * DAY_MS
    plan = Plan(quarters=5, lookups=520, consents=2, retention_days=(300, 400), end_ms=early_ms)
    aged = build_aged_consortium(directory / "nodes", plan, Setting("rules", 1))  # no sealed copies
    provider = aged.cluster[PROVIDER]
    back_up(provider, directory / "early")
    early_indexes = list_indexes(provider)
    with open_history(aged.cluster.folder, aged.history) as writer:
        for day in range(1, RECENT_INDEXES_MAX + 2):
            writer.add_lookups([(aged.history.grants[0], ADA)])
            writer.close_day(early_ms + day * DAY_MS)
        writer.close_day(quarter_start_ms(plan.periods.stop))
        writer.add_lookups([(aged.history.grants[0], BEN)])  # under a new key for subject tags
        writer.close_day(today_ms)
    back_up(provider, directory / "late")
    expired = early_indexes - list_indexes(provider)
    retained = {scope.period for scope in aged.history.retained}
    assert {int(name.split("@")[1]) in retained for name in expired} == {True, False}
    return aged, expired


def replace_provider(aged: AgedConsortium, *, vault: Path, copy: Path) -> None:
    node = aged.cluster[PROVIDER]
    node_id = load_identity(node.folder / "keys").node_id.hex()
    node.kill()
    lost = node.folder.rename(node.folder.with_name(f"lost-{node_id}"))
    assert "installed" in run("restore", vault / "backup", node.folder, "--ledger-copy", copy)
    for name in ("residents.db", "node.toml"):
        shutil.copy(lost / name, node.folder)
    enrolment = json.loads((node.folder / f"{PROVIDER}.enrolment.json").read_text())
    replacement = {"node_id": node_id, "enrolment": enrolment, "votes": True}
    pass_proposal(aged.cluster, by=(CONSUMER, RECOUNTER), action="replace-node", **replacement)
    node.start()
    aged.cluster.wait_ready(node)


def assert_access_logs_work(aged: AgedConsortium, *, has_later_openings: bool) -> None:
    plan, expected = aged.history.plan, aged.history.list_visible_accesses(ADA)
    found = aged.fetch_accesses(ADA)
    assert [each.exchange_id for each in found] == [each.exchange_id for each in expected]
    for access, original in zip(found, expected, strict=True):
        # A case is shown only to the person whom the request named, which only the vault knows.
        is_in_vault = has_later_openings or access.time_ms < plan.end_ms
        assert access.case == (original.case if is_in_vault else None)
    log = aged.fetch_access_log(BEN, period=plan.periods.stop)
    assert any(entry["kind"] == "exchange" for entry in log["entries"]) == has_later_openings
    assert log["is_incomplete"] != has_later_openings


def assert_pages_work(aged: AgedConsortium) -> None:
    """Open one page of each kind that a steward or an auditor can reach, without any retry."""
    node, headers = aged.cluster[PROVIDER], {"Sec-Fetch-Site": "same-origin"}
    unvisited = [compile_path(page.path)[0] for page in PAGES]
    oldest_grant = f"/console/requests/{aged.history.grants[0].hex()}"
    for role, links in (("steward", ["/console", oldest_grant]), ("auditor", ["/console"])):
        with httpx2.Client(
            base_url=node.url, headers=headers, follow_redirects=True, trust_env=False, timeout=60
        ) as browser:
            browser.post("/console", data={"secret": node.tokens[role]})
            while links:
                page = browser.get(links.pop())
                assert page.status_code == 200, page.url
                for link in map(html.unescape, re.findall('<a [^>]*href="(/[^"]+)"', page.text)):
                    others = [each for each in unvisited if not each.match(httpx2.URL(link).path)]
                    if others != unvisited:
                        links.append(link)
                        unvisited = others
            for path in (page.path for page in PAGES if role in (page.roles or ())):
                if "{" not in path and compile_path(path)[0] in unvisited:  # it may need a form
                    assert browser.get(path).status_code < 500, path
    assert not any(each.match(oldest_grant) for each in unvisited), "the links were followed"


def assert_clients_work(aged: AgedConsortium) -> None:
    node, history = aged.cluster[PROVIDER], aged.history
    genesis = aged.cluster.genesis.read_bytes()
    with Client(node.url, node.tokens["auditor"], genesis=genesis) as client:
        assert client.get_checkpoint().tree_size > 2 * history.lookups
        client.check_proof(client.prove_record(history.grants[0].hex()))
        client.check_proof(client.prove_grant(history.grants[0].hex()))
    consent = history.consents.pop(-1)
    assert aged.look_up(history.consent_grant, consent.person)["rows"]
    path = f"/v1/my-data/consents/{consent.consent_id.hex()}/withdraw"
    aged.cluster[CONSUMER].client("portal").post(
        path, {"id_token": id_tokens.token(consent.person)}
    )
    with pytest.raises(CommandError, match="consent"):
        aged.look_up(history.consent_grant, consent.person)


def assert_lookups_survive_another_failure(aged: AgedConsortium) -> None:
    other = aged.cluster[RECOUNTER]
    other.stop()
    assert aged.look_up(aged.history.grants[0], BEN)["rows"]
    other.start()
    aged.cluster.wait_ready(other)


def test_restored_provider_is_whole_when_it_is_ready(tmp_path: Path) -> None:
    aged, expired = build_history(tmp_path)
    with aged.run():
        for vault, copy in (("late", "early"), ("early", "late")):
            replace_provider(aged, vault=tmp_path / vault, copy=tmp_path / copy)
            assert not expired & list_indexes(aged.cluster[PROVIDER])
            assert_access_logs_work(aged, has_later_openings=vault == "late")
            assert_lookups_survive_another_failure(aged)
            assert_pages_work(aged)
            assert_clients_work(aged)
