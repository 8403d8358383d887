"""Scenarios in which the application's own node fails, behind `docker/haproxy.cfg`."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from support.ports import free_ports
from support.reverse_proxy import Proxy, run_haproxy

from system.faults.availability.deployment import CONSUMER_NODES, NODES, PEOPLE
from system.faults.availability.outcome import BEYOND_DEADLINE_S, Outcome, run_fault
from system.faults.availability.traffic import Applications, Kind

BALANCER_DETECTION_S = 8.0
"""Time within which the balancer must leave a node that is frozen or cut off."""

NOT_REPEATED: tuple[Kind, ...] = ("call", "write", "my-data")
"""The balancer repeats only lookups."""


@contextmanager
def _through_balancer(applications: Applications) -> Iterator[str]:
    """Send the requests through HAProxy, and yield the node that it chose for the application."""
    deployment = applications.deployment
    first, second = (deployment[name] for name in CONSUMER_NODES)
    names = {deployment.get_status(name)["node_id"]: name for name in CONSUMER_NODES}
    with TemporaryDirectory() as directory:
        balancer = Proxy(first, free_ports(1)[0], Path(directory, "access.log"))
        # With the delay, some lookups are in progress when the node fails.
        with run_haproxy(balancer, second), deployment.delayed_register(PEOPLE, 0.3):
            applications.balancer = balancer
            try:
                yield names[applications.send("app", "/v1/status").body["node_id"]]
            finally:
                applications.balancer = None


def frozen(applications: Applications, duration_s: float) -> Outcome:
    """The application's node freezes."""
    with _through_balancer(applications) as node:
        fault = applications.deployment.frozen(node)
        outcome = run_fault(
            applications,
            duration_s,
            fault,
            loses_writes_s=BALANCER_DETECTION_S,
            lost_kinds=NOT_REPEATED,
        )
        # Requests that waited for the thaw would succeed too.
        serving_id = applications.send("app", "/v1/status").body["node_id"]
    if serving_id == applications.deployment.get_status(node)["node_id"]:
        outcome.violations.append("the application did not move to the other node for good")
    return outcome


def killed(applications: Applications, duration_s: float) -> Outcome:
    """The application's node is killed."""
    with _through_balancer(applications) as node:
        fault = applications.deployment.killed(node)
        return run_fault(applications, duration_s, fault, loses_writes_s=1, lost_kinds=NOT_REPEATED)


def stopped(applications: Applications, duration_s: float) -> Outcome:
    """The application's node is stopped without being drained."""
    with _through_balancer(applications) as node:
        fault = applications.deployment.stopped(node, is_drained=False)
        return run_fault(applications, duration_s, fault, loses_writes_s=1, lost_kinds=NOT_REPEATED)


def drained(applications: Applications, duration_s: float) -> Outcome:
    """The application's node is drained and stopped, while service calls take 3 s."""
    deployment = applications.deployment
    with _through_balancer(applications) as node, deployment.delayed_service(3):
        return run_fault(applications, duration_s, deployment.stopped(node, is_drained=True))


def cut_off(applications: Applications, duration_s: float) -> Outcome:
    """The application's node loses all its peers, but still responds to the balancer."""
    duration_s = max(duration_s, BEYOND_DEADLINE_S)
    with _through_balancer(applications) as node:
        fault = applications.deployment.cut_off(node, tuple(x for x in NODES if x != node))
        return run_fault(
            applications,
            duration_s,
            fault,
            loses_writes_s=BALANCER_DETECTION_S,
            lost_kinds=NOT_REPEATED,
        )


def both_unready(applications: Applications, duration_s: float) -> Outcome:
    """Both of the application's nodes lose their link to the leader, but can still serve."""
    deployment = applications.deployment
    fault = deployment.cut_off(deployment.elect_bystander(), CONSUMER_NODES)
    with _through_balancer(applications):
        return run_fault(applications, max(duration_s, BEYOND_DEADLINE_S), fault)
