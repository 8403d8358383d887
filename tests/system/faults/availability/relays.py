"""Scenarios in which the provider cannot reach the leader, so that voters relay its records."""

import time
from contextlib import AbstractContextManager

from support.write_load import wait_for

from system.faults.availability.deployment import (
    CONSUMER_NODES,
    FIRST_NODE,
    SECOND_NODE,
)
from system.faults.availability.outcome import CONTROL_S, Outcome
from system.faults.availability.traffic import Applications, OpenLoop, run_load


def _run_through_relay(
    applications: Applications, duration_s: float, fault: AbstractContextManager[None], node: str
) -> Outcome:
    """Require that no request fails once the first lookup after the fault has succeeded."""
    deployment = applications.deployment
    before = run_load({applications.look_up: 5}, CONTROL_S)
    with fault:
        started_s = time.monotonic()
        with OpenLoop({applications.look_up: 2}) as early:
            wait_for(lambda: not applications.look_up().error, "a lookup through a relay")
            recovery_s = time.monotonic() - started_s
        rates = {applications.look_up: 8, applications.call: 2, applications.write: 2}
        outcome = Outcome(run_load(rates, duration_s), early.samples, before, recovery_s=recovery_s)
        checks = {each["name"]: each["state"] for each in deployment.get_status(node)["checks"]}
    if checks["ledger"] == "ok":
        outcome.violations.append("the node no longer reports that it is cut off")
    return outcome


def cut_link(applications: Applications, duration_s: float) -> Outcome:
    """The provider's only running node, a voter, loses its link to the leader."""
    deployment = applications.deployment
    fault = deployment.cut_off(FIRST_NODE, (deployment.elect_bystander(),))
    with deployment.stopped(SECOND_NODE, is_drained=False):
        return _run_through_relay(applications, duration_s, fault, FIRST_NODE)


def blocked_dialling(applications: Applications, duration_s: float) -> Outcome:
    """The provider's only running node still hears the leader, but cannot reach it."""
    deployment = applications.deployment
    fault = deployment.blocked_dialling(SECOND_NODE, deployment.elect_bystander())
    with deployment.stopped(FIRST_NODE, is_drained=False):
        return _run_through_relay(applications, duration_s, fault, SECOND_NODE)


def both_nodes_cut_off(applications: Applications, duration_s: float) -> Outcome:
    """Both of the provider's nodes lose their link to the leader."""
    deployment = applications.deployment
    fault = deployment.cut_off(deployment.elect_bystander(), (FIRST_NODE, SECOND_NODE))
    return _run_through_relay(applications, duration_s, fault, SECOND_NODE)


def hostile_members(applications: Applications, duration_s: float) -> Outcome:
    """A provider that does not vote needs a relay. One drops records, and an origin floods."""
    deployment = applications.deployment
    behaviours = {FIRST_NODE: "drop", SECOND_NODE: "only-node", CONSUMER_NODES[1]: "flood"}
    with deployment.modified(behaviours):
        fault = deployment.cut_off(SECOND_NODE, (deployment.elect_bystander(),))
        return _run_through_relay(applications, duration_s, fault, SECOND_NODE)
