"""The events of the recovery matrix, each with the recovery that the guides prescribe.

An event begins with all nodes stopped, and ends with the remaining ones ready. It returns what the
operator was told about its consequences, if anything.
"""

import json
import re
import shutil
import time
from collections.abc import Callable
from email.utils import parsedate_to_datetime
from functools import partial

import httpx2
from support.cluster import Department, build_command
from support.in_process_cluster import get_recovery_key
from support.runbook_commands import page_command

from integration.recovery.consortium import (
    BYSTANDERS,
    CONSUMER,
    DAY_S,
    PARTIES,
    PORTAL,
    PROVIDER,
    VOTERS,
    RecoveryConsortium,
    in_parallel,
    ok,
    wait_for,
)
from integration.recovery.scenario import Scenario

YEARS_DAYS = 9 * 365
"""Longer than every grant, deferral and retention period."""

WRONG_CLOCKS_S = 12
"""How long the clocks stay wrong. Most of the nodes' periodic jobs run every ten seconds."""


def restore(scenario: Scenario, name: str, backup: str = "nightly") -> str:
    """A department loses its only node's disk (recovery.md, "Lost machine or disk")."""
    consortium = scenario.consortium
    node = consortium.nodes.pop(name)
    shutil.rmtree(node.folder)
    consortium.launch()
    instead = {"housing.backup": f"{name}.{backup}", "/var/lib/concordat": node.folder}
    output = consortium.run(
        page_command("concordat-node restore housing.backup", instead),
        typed=get_recovery_key(name).format_for_paper(),
    )
    consortium.start()
    consortium.nodes[name] = node
    instead = {"housing": name, "housing.enrolment.json": node.folder / f"{name}.enrolment.json"}
    proposal = page_command("concordat consortium propose replace-node", instead)
    if name not in VOTERS:
        proposal.remove("--votes")
    [old_key] = _get_member(consortium, name)["record_keys"]
    consortium.pass_proposal(proposal)
    consortium.start()
    revoke = page_command(
        "concordat consortium revoke-key", {"KEY": old_key}, guide="governance.md"
    )
    consortium.run_as(name, "delegate", revoke)
    return output


def lose_one_of_two_nodes(scenario: Scenario, name: str) -> str:
    """A department loses the node that it has used so far, and goes on with its second one."""
    consortium = scenario.consortium
    consortium.start()
    node_id = consortium.get_status(name)["node_id"]
    consortium.nodes[name].kill()
    shutil.rmtree(consortium.nodes[name].folder)
    consortium.nodes[name] = consortium.nodes.pop(f"{name}-2")
    consortium.catch_up()
    if name in VOTERS:
        _change_voters(consortium, join=[consortium.get_status(name)["node_id"]], leave=[node_id])
    retire = page_command("concordat consortium propose retire-node", {"NODE": node_id})
    return consortium.pass_proposal(retire)


def replace_most_voters(scenario: Scenario) -> None:
    """Two of the three voters make way for others, and are switched off (governance.md)."""
    consortium = scenario.consortium
    consortium.start()
    _change_voters(consortium, join=[CONSUMER, PORTAL], leave=[*BYSTANDERS])
    for name in BYSTANDERS:
        consortium.nodes.pop(name).stop()


def found_successor(scenario: Scenario) -> None:
    """Two of the three voters are lost for good (disaster-recovery.md)."""
    consortium = scenario.consortium
    for name in BYSTANDERS:
        shutil.rmtree(consortium.nodes.pop(name).folder)
    first, second, last = (consortium.nodes[name] for name in PARTIES)
    draft = page_command("concordat-node recover-ledger --suspend")
    [fingerprint] = re.findall(r"fingerprint: (.*)", consortium.run(draft, cwd=first.folder))

    def continue_from(sender: Department, node: Department) -> None:
        instead = {"housing.successor.json": sender.folder / f"{sender.name}.successor.json"}
        command = page_command("concordat-node recover-ledger housing.successor.json", instead)
        consortium.run(command, cwd=node.folder, typed=f"{fingerprint}\n")

    continue_from(first, second)
    continue_from(second, last)
    in_parallel(partial(continue_from, last), (first, second))
    shutil.copy(first.folder / "genesis.json", consortium.folder)
    consortium.start()


def start_with_wrong_clocks(scenario: Scenario, days: int) -> None:
    """All nodes start with clocks that are ahead, and are restarted with correct ones."""
    consortium = scenario.consortium
    consortium.set_clocks(days_ahead=days)
    consortium.launch()
    _work_with_wrong_clocks(scenario, days)
    consortium.stop()
    consortium.set_clocks(days_ahead=0)
    consortium.start()


def jump_while_running(scenario: Scenario, days: int) -> None:
    """A time server sets all clocks ahead, and later back. No node is restarted."""
    consortium = scenario.consortium
    consortium.set_clocks(days_ahead=0)
    consortium.start()
    consortium.set_clocks(days_ahead=days)
    _work_with_wrong_clocks(scenario, days)
    consortium.set_clocks(days_ahead=0)
    _wait_for_clocks(consortium, days_ahead=0)
    consortium.start()


def switch_off_for_a_month(scenario: Scenario) -> None:
    """A month really passes, which the nodes cannot tell from a wrong clock."""
    consortium = scenario.consortium
    consortium.days_passed = 30
    consortium.set_clocks(days_ahead=30)
    consortium.launch()
    _wait_for_clocks(consortium, days_ahead=0)
    confirm = page_command("concordat-node confirm-time")
    for name in VOTERS[:2]:  # a quorum, whose blocks confirm the time for the others
        consortium.run(confirm, cwd=consortium.nodes[name].folder, typed="y\n")
    consortium.start()


EVENTS: dict[str, Callable[[Scenario], str | None]] = {
    "provider-restored": partial(restore, name=PROVIDER),
    "provider-restored-from-recent-backup": partial(restore, name=PROVIDER, backup="recent"),
    "consumer-restored": partial(restore, name=CONSUMER),
    "portal-restored": partial(restore, name=PORTAL),
    "voters-replaced": replace_most_voters,
    "successor-ledger": found_successor,
    "day-ahead-at-start": partial(start_with_wrong_clocks, days=1),
    "day-ahead-while-running": partial(jump_while_running, days=1),
    "years-ahead-at-start": partial(start_with_wrong_clocks, days=YEARS_DAYS),
    "years-ahead-while-running": partial(jump_while_running, days=YEARS_DAYS),
    "off-for-a-month": switch_off_for_a_month,
    "provider-node-lost": partial(lose_one_of_two_nodes, name=PROVIDER),
    "consumer-node-lost": partial(lose_one_of_two_nodes, name=CONSUMER),
    "portal-node-lost": partial(lose_one_of_two_nodes, name=PORTAL),
}


def _get_member(consortium: RecoveryConsortium, name: str) -> dict[str, list[str]]:
    members = ok(consortium.get(BYSTANDERS[0], "operator", "/v1/consortium"))["departments"]
    return next(each for each in members if each["department"] == name)


def _change_voters(consortium: RecoveryConsortium, *, join: list[str], leave: list[str]) -> None:
    previous = ok(consortium.get(PROVIDER, "operator", "/v1/consortium"))["voters"]
    options = [f"--join={each}" for each in join] + [f"--leave={each}" for each in leave]
    propose = build_command("concordat", "consortium", "propose", "change-voters")
    consortium.pass_proposal([*propose, *options, "--reason=a recovery"])

    def is_complete() -> bool:
        current = ok(consortium.get(PROVIDER, "operator", "/v1/consortium"))
        return current["voters"] != previous and not current["incoming"]

    wait_for(is_complete, "the change of voters")
    consortium.catch_up()


def _wait_for_clocks(consortium: RecoveryConsortium, *, days_ahead: int) -> None:
    """Wait until every node responds with a date that is this far ahead of the true time."""

    def has_date(name: str) -> bool:
        try:
            date = consortium.get(name, "operator", "/healthz").headers["Date"]
        except httpx2.TransportError:
            return False
        ahead_s = parsedate_to_datetime(date).timestamp() - consortium.now_ms() / 1000
        return round(ahead_s / DAY_S) == days_ahead

    wait_for(lambda: all(map(has_date, consortium.nodes)), "the nodes' clocks")


def _work_with_wrong_clocks(scenario: Scenario, days: int) -> None:
    """Get the wrong time onto the ledger, unless the nodes refuse it and say what to run."""
    consortium = scenario.consortium
    _wait_for_clocks(consortium, days_ahead=days)

    def is_written_or_refused() -> bool:
        body = {"reason": "a lawsuit"}
        path = f"/v1/grants/{scenario.general_grant}/hold"
        if consortium.post(CONSUMER, "steward", path, body).is_success:
            return True
        statuses = map(consortium.get_status, consortium.nodes)
        return all(not x["healthy"] and "confirm-time" in json.dumps(x) for x in statuses)

    wait_for(is_written_or_refused, "a block with the wrong time, or a refusal")
    scenario.look_up(scenario.general_grant, scenario.pick_person())
    time.sleep(WRONG_CLOCKS_S)
