"""The situations of a bad day. Each injects one fault under load, and repairs it.

A scenario reports what happened in an `Outcome`, and asserts no speed. Its duration is the time for
which it keeps the fault, unless the situation dictates another. `SCENARIOS` also lists those of
`sick_nodes`, `relays` and `own_nodes`.
"""

import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from secrets import token_hex
from urllib.request import ProxyHandler, build_opener

from support.cluster import DemoFailed, Department
from support.write_load import offer, wait_for

from cli.output import CommandError
from system.faults.availability import overload, own_nodes, relays, sick_nodes
from system.faults.availability.deployment import (
    ARCHIVE,
    ARCHIVE_BYTES,
    BOATS,
    BYSTANDERS,
    CONSUMER,
    FIRST_NODE,
    PEOPLE,
    PROVIDER_NODES,
    PURPOSE,
    SECOND_NODE,
    SPARE_HOST,
    VEHICLES,
    VOTERS,
    Deployment,
)
from system.faults.availability.invariants import find_violations
from system.faults.availability.outcome import (
    CONTROL_S,
    DETECTION_S,
    Outcome,
    get_ordinary_rates,
    run_fault,
)
from system.faults.availability.traffic import (
    Applications,
    OpenLoop,
    Sample,
    count_errors,
    get_median_s,
    run_load,
)

SYNC_TIMEOUT_S = 240.0
FIREWALL_IDLE_S = 60
CONNECTIONS_MAX = 20

Scenario = Callable[[Applications, float], Outcome]


def play(deployment: Deployment, scenario: Scenario, duration_s: float) -> Outcome:
    """Play a scenario, wait until the deployment is healthy again, and check the invariants."""
    applications = Applications(deployment)
    outcome = scenario(applications, duration_s)
    outcome.violations += find_violations(applications)
    outcome.all_samples = applications.samples
    return outcome


def warm_up(deployment: Deployment) -> None:
    """Wait until every kind of request is served. My data needs its grant and a usage index."""
    applications = Applications(deployment)
    for request in (applications.look_up, applications.call, applications.write):
        assert not (sample := request()).error, sample
    assert not (sample := applications.look_up(VEHICLES)).error, sample

    def has_index() -> bool:
        time.sleep(0.5)
        log = applications.fetch_access_log(applications.new_person()).body
        return any(provider["index"] for provider in log.get("providers", ()))

    wait_for(has_index, "the first usage index")


# Sources.


def slow_register(applications: Applications, duration_s: float) -> Outcome:
    """A register needs 0.3 s; 25 lookups/s."""
    deployment = applications.deployment

    def query_directly() -> Sample:
        deployment.execute(f"SELECT * FROM {PEOPLE} WHERE id = 'SYN-000001'")
        return Sample("direct")

    with deployment.delayed_register(PEOPLE, 0.3):
        direct = run_load({query_directly: 5}, 1)
        samples = run_load({applications.look_up: 25}, duration_s)
    return Outcome(samples, baseline=direct, baseline_name="direct query")


def slow_service(applications: Applications, duration_s: float) -> Outcome:
    """A service needs 2 s; 20 calls/s."""
    deployment = applications.deployment

    def call_directly() -> Sample:
        build_opener(ProxyHandler({})).open(f"{deployment.service.url}/persons/SYN-000001").close()
        return Sample("direct")

    with deployment.delayed_service(2):
        direct = run_load({call_directly: 5}, 1)
        samples = run_load({applications.call: 20}, duration_s)
    return Outcome(samples, baseline=direct, baseline_name="direct call")


def hung_register(
    applications: Applications, duration_s: float, registers: Sequence[str] = (VEHICLES,)
) -> Outcome:
    """Registers hang; requests to the healthy sources, one of which is in the same database."""
    deployment = applications.deployment
    before = run_load({applications.look_up: 5}, CONTROL_S)
    with ExitStack() as stack:
        for register in registers:
            stack.enter_context(deployment.delayed_register(register, 60))
        with (
            OpenLoop({partial(applications.look_up, each): 10 for each in registers}) as hung,
            OpenLoop(get_ordinary_rates(applications, 5)) as healthy,
        ):
            connections, hanging, until_s = 0, 0, time.monotonic() + duration_s
            while time.monotonic() < until_s:
                time.sleep(0.5)
                connections = max(connections, deployment.count_connections())
                hanging = max(hanging, deployment.count_connections(only_delayed=True))
            hung.stop_sending()
    outcome = Outcome(healthy.samples, hung.samples, before, note=f"{connections} connections")
    if connections > CONNECTIONS_MAX + 1:  # the server may still list one that was just replaced
        outcome.violations.append(f"a node had {connections} connections to the database")
    if hanging >= CONNECTIONS_MAX:  # lookups may survive that by waiting, or at the other node
        outcome.violations.append("the registers that hang took all of a node's connections")
    return outcome


def overloaded_register(applications: Applications, duration_s: float) -> Outcome:
    """Twice the load that a register can serve, with deadlines of 2 s."""
    capacity_per_s = 5
    duration_s = max(duration_s, 30)  # the first seconds are spent on measuring the register
    look_up = partial(applications.look_up, VEHICLES, timeout_ms=2_000)
    with applications.deployment.delayed_register(VEHICLES, 1 / capacity_per_s, is_serial=True):
        samples = run_load({look_up: 2 * capacity_per_s}, duration_s)
    served = [sample for sample in samples if not sample.error]
    shed = [sample for sample in samples if sample.error.startswith("503")]
    utilization = len(served) / (capacity_per_s * duration_s)
    outcome = Outcome(served, [sample for sample in samples if sample.error])
    outcome.note = f"served {utilization:.0%} of its capacity"
    if shed:
        outcome.note += f"; 503 after a median of {get_median_s(shed):.2f} s"
    if utilization < 0.7:
        outcome.violations.append("the register served less than 70 % of its capacity")
    # Until a node has measured the register's latency, it admits some requests that end too late.
    if len(shed) < 0.8 * len(outcome.excused):
        outcome.violations.append(f"the excess was not shed: {count_errors(samples)}")
    return outcome


def idle_connections_dropped(applications: Applications, duration_s: float) -> Outcome:
    """A firewall drops database connections that are idle for a minute."""
    deployment = applications.deployment
    with deployment.forgetful_firewall(FIREWALL_IDLE_S):
        with deployment.delayed_register(PEOPLE, 0.3):  # opens several connections at each node
            run_load({applications.look_up: 20}, 1)
        before = run_load({applications.look_up: 5}, CONTROL_S)
        time.sleep(FIREWALL_IDLE_S + 5)
        samples = run_load({applications.look_up: 10}, min(duration_s, 5))
    return Outcome(samples, baseline=before)


# Nodes.


def frozen_node(applications: Applications, duration_s: float, node: str = FIRST_NODE) -> Outcome:
    """A provider's node freezes."""
    fault = applications.deployment.frozen(node)
    return run_fault(applications, duration_s, fault, loses_writes_s=DETECTION_S)


def power_loss(applications: Applications, duration_s: float, node: str = FIRST_NODE) -> Outcome:
    """A provider's node loses power."""
    fault = applications.deployment.powered_off(node)
    return run_fault(applications, duration_s, fault, loses_writes_s=DETECTION_S)


def killed_node(applications: Applications, duration_s: float, node: str = FIRST_NODE) -> Outcome:
    """A provider's node is killed while it serves lookups."""
    deployment = applications.deployment
    with deployment.delayed_register(PEOPLE, 0.3):  # so that some are in progress
        return run_fault(applications, duration_s, deployment.killed(node), loses_writes_s=1)


def failover_with_limits(applications: Applications, duration_s: float) -> Outcome:
    """The provider's nodes are killed in turn, under a grant that limits rows and persons."""
    deployment, rows_max, outcome = applications.deployment, 200, Outcome([])
    rate = min(8, 40 / (duration_s + CONTROL_S))  # so that the load needs less than half of them
    with deployment.limited_grant(rows_max=rows_max, subjects_max=100):
        for node in PROVIDER_NODES:
            with ExitStack() as fault, OpenLoop({applications.look_up: rate}) as load:
                time.sleep(CONTROL_S)
                fault.enter_context(deployment.killed(node))
                time.sleep(duration_s)
            outcome.required.extend(load.samples)
            deployment.catch_up()
        rest = [applications.look_up() for _ in range(rows_max - len(outcome.required) + 1)]
    served = sum(not sample.error for sample in (*outcome.required, *rest))
    outcome.note = f"served {served} of {rows_max} rows"
    # A lookup that a kill interrupts can have a receipt in no subtotal, which counts as ten rows.
    if not 0.75 * rows_max <= served <= rows_max or "rows-exhausted" not in rest[-1].error:
        outcome.violations.append(f"{outcome.note}, and then: {count_errors(rest)}")
    return outcome


def database_reset(
    applications: Applications, duration_s: float, node: str = FIRST_NODE
) -> Outcome:
    """A provider's node loses its database: connections are reset."""
    fault = applications.deployment.without_database(node, is_silent=False)
    return run_fault(applications, duration_s, fault)


def database_silent(
    applications: Applications, duration_s: float, node: str = FIRST_NODE
) -> Outcome:
    """A provider's node loses its database: packets are dropped."""
    fault = applications.deployment.without_database(node, is_silent=True)
    return run_fault(applications, duration_s, fault)


def lost_quorum(applications: Applications, duration_s: float, node: str = FIRST_NODE) -> Outcome:
    """A provider's node loses the quorum, but still reaches the consumer."""
    fault = applications.deployment.cut_off(node, tuple(x for x in VOTERS if x != node))
    return run_fault(applications, duration_s, fault, loses_writes_s=DETECTION_S)


def broken_link(applications: Applications, duration_s: float) -> Outcome:
    """The link between the consumer and a provider's node fails. Neither is the leader."""
    fault = applications.deployment.cut_off(SECOND_NODE, (CONSUMER,))
    return run_fault(applications, duration_s, fault, loses_writes_s=DETECTION_S)


def stalled_disk(applications: Applications, duration_s: float, node: str = FIRST_NODE) -> Outcome:
    """The disk of a provider's node stops responding."""
    fault = applications.deployment.stalled_disk(node)
    return run_fault(applications, duration_s, fault, loses_writes_s=DETECTION_S)


def lost_leader(applications: Applications, duration_s: float) -> Outcome:
    """The leader loses power."""
    leader = applications.deployment.cluster.leader().name
    fault = applications.deployment.powered_off(leader)
    loses_writes_s = DETECTION_S if leader in PROVIDER_NODES else None
    return run_fault(applications, duration_s, fault, loses_writes_s=loses_writes_s)


def rolling_restart(applications: Applications, _duration_s: float) -> Outcome:
    """Each node but the consumer's is drained and restarted; 30 ms round trips."""
    deployment, violations = applications.deployment, []
    with deployment.wide_area(30):
        before = run_load({applications.look_up: 5}, CONTROL_S)
        with OpenLoop(get_ordinary_rates(applications)) as load:
            for name in (*BYSTANDERS, SECOND_NODE, FIRST_NODE):
                try:
                    deployment.drain(name)
                except DemoFailed as error:
                    violations.append(f"{name} did not drain: {error}")
                deployment[name].stop()
                deployment.start_node(name)
            time.sleep(CONTROL_S)
    return Outcome(load.samples, baseline=before, violations=violations)


def consumer_cut_off(applications: Applications, duration_s: float) -> Outcome:
    """The consumer's node can only dial out, so it cannot follow the ledger."""
    deployment = applications.deployment

    def count_releases() -> float:
        return sum(map(deployment.count_releases, PROVIDER_NODES))

    with deployment.closed_peer_port(CONSUMER):
        time.sleep(duration_s)
        released_before = count_releases()
        samples = run_load({applications.look_up: 5}, CONTROL_S)
        released = count_releases() - released_before
    delivered = [sample for sample in samples if not sample.error]
    outcome = Outcome(delivered, [sample for sample in samples if sample.error])
    if released > len(delivered):
        outcome.violations.append(f"{released:.0f} releases for {len(delivered)} delivered lookups")
    if any(sample.error != "503 no-leader" for sample in outcome.excused):
        outcome.violations.append(f"the wrong cause was named: {count_errors(samples)}")
    return outcome


# Links.

_RECEIVE_DOWNLOAD = """
import socket
with socket.create_server(("", 9000)) as server:
    print(flush=True)
    connection, _ = server.accept()
    while connection.recv(65536):
        pass
"""
_SEND_DOWNLOAD = """
import socket, sys
socket.create_connection((sys.argv[1], 9000)).sendall(bytes(int(sys.argv[2])))
"""


def _download(deployment: Deployment, size_bytes: int) -> None:
    """Copy bytes from the provider's host to the consumer's over plain TCP."""
    command = deployment.build_host_command(CONSUMER, sys.executable, "-c", _RECEIVE_DOWNLOAD)
    with subprocess.Popen(command, stdout=subprocess.PIPE) as receiver:
        try:
            assert receiver.stdout is not None
            receiver.stdout.readline()
            arguments = (deployment[CONSUMER].host, str(size_bytes))
            deployment.run_on(FIRST_NODE, sys.executable, "-c", _SEND_DOWNLOAD, *arguments)
            receiver.wait(SYNC_TIMEOUT_S)
        finally:
            receiver.kill()


def export_on_slow_link(applications: Applications, _duration_s: float) -> Outcome:
    """An export of 10 MB crosses the consumer's 5 Mbit/s link."""
    deployment = applications.deployment
    client = deployment[CONSUMER].client("app")
    request = {"grant_id": deployment.grants[ARCHIVE], "purpose": PURPOSE, "case": "nightly"}

    def has_left(*states: str) -> bool:
        time.sleep(0.2)
        return client.get(path)["state"] not in states

    with deployment.slow_link(CONSUMER, 5):
        with OpenLoop({applications.look_up: 5}) as beside_download:
            _download(deployment, ARCHIVE_BYTES // 2)
        path = "/v1/exports/" + client.post("/v1/exports", request | {"format": "csv"})["export_id"]
        wait_for(partial(has_left, "preparing"), "the transfer to start")
        started_s = time.monotonic()
        with OpenLoop({applications.look_up: 5}) as load:
            wait_for(partial(has_left, "transferring"), "the export", timeout_s=SYNC_TIMEOUT_S)
            note = f"the transfer took {time.monotonic() - started_s:.0f} s"
    outcome = Outcome(load.samples, [], beside_download.samples, "plain download", note=note)
    if (export := client.get(path))["state"] != "ready":
        outcome.violations.append(f"the export failed: {export}")
    return outcome


def _grow_ledger(deployment: Deployment) -> None:
    """Add 1.3 MB to the ledger, in 80 blocks."""
    steward = deployment[BYSTANDERS[0]].client("steward")
    for _ in range(80):
        fields = [
            {"name": f"field_{number}", "type": "text", "meaning": token_hex(100)}
            for number in range(80)
        ]
        steward.post("/v1/datasets", offer(f"table-{token_hex(6)}") | {"fields": fields})


def _sync_on_slow_link(
    applications: Applications, node: Department, host: str, mbit_per_s: float
) -> Outcome:
    """Start a node behind a slow link, and send lookups until it has the whole ledger."""
    deployment = applications.deployment
    height = deployment.get_status(FIRST_NODE)["height"]

    def has_ledger() -> bool:
        time.sleep(0.5)
        with suppress(CommandError):  # it is still starting
            status = deployment.get_status(node.name)
            return status["height"] >= height and status["has_caught_up"]
        return False

    def count_received_bytes() -> int:
        devices = deployment.run_on(host, "cat", "/proc/net/dev").splitlines()[2:]
        return sum(int(line.partition(":")[2].split()[0]) for line in devices)

    violations = []
    received_before, started_s = count_received_bytes(), time.monotonic()
    with deployment.slow_link(host, mbit_per_s), OpenLoop({applications.look_up: 2}) as load:
        node.start()
        try:
            wait_for(has_ledger, f"{node.name} to get {height} blocks", timeout_s=SYNC_TIMEOUT_S)
        except AssertionError as error:
            violations.append(str(error))
        took_s = time.monotonic() - started_s
    received_mb = (count_received_bytes() - received_before) / 1e6
    note = (
        f"{'gave up' if violations else 'finished'} after {took_s:.0f} s and {received_mb:.1f} MB"
    )
    return Outcome(load.samples, violations=violations, note=note)


def join(applications: Applications, _duration_s: float, mbit_per_s: int) -> Outcome:
    """A new department's node joins over a slow link."""
    deployment = applications.deployment
    with deployment.short_raft_logs():
        if len(list(deployment[FIRST_NODE].client("steward").pages("/v1/datasets"))) < 80:
            _grow_ledger(deployment)
        with deployment.new_department(f"branch-{mbit_per_s}") as node:
            return _sync_on_slow_link(applications, node, SPARE_HOST, mbit_per_s)


def returning_voter(applications: Applications, _duration_s: float) -> Outcome:
    """A voter that missed 1.3 MB of blocks returns over a 5 Mbit/s link."""
    deployment = applications.deployment
    voter = deployment[BYSTANDERS[1]]
    with deployment.short_raft_logs():
        voter.stop()
        _grow_ledger(deployment)
        return _sync_on_slow_link(applications, voter, voter.name, 5)


def lossy_network(applications: Applications, duration_s: float) -> Outcome:
    """30 ms round trips, and 1 % of the packets are lost."""
    with applications.deployment.wide_area(30, loss_percent=1):
        return Outcome(run_load(get_ordinary_rates(applications), duration_s))


def lookup_cost(applications: Applications, duration_s: float) -> Outcome:
    """The cost of a lookup: 30 ms round trips and 8 ms syncs."""
    deployment = applications.deployment

    def measure(round_trip_ms: int, rate: float) -> list[Sample]:
        with deployment.wide_area(round_trip_ms):
            return run_load({applications.look_up: rate}, duration_s / 3)

    with deployment.slow_disks(8):
        run_load({applications.look_up: 5}, 1)  # opens the connections
        near, samples, far = measure(0, 2), measure(30, 2), measure(100, 1.5)
    # The fastest lookups did not wait for the CPU or for another lookup's block.
    added_s = min(x.latency_s for x in far) - min(x.latency_s for x in near)
    note = f"{added_s / 0.1:.1f} round trips in a row at best"
    return Outcome(samples, baseline=near, baseline_name="no network delay", note=note)


SCENARIOS: dict[str, Scenario] = {
    "join-5-mbit": partial(join, mbit_per_s=5),
    "join-1-mbit": partial(join, mbit_per_s=1),
    "slow-register": slow_register,
    "slow-service": slow_service,
    "hung-register": hung_register,
    "hung-registers": partial(hung_register, registers=(VEHICLES, BOATS)),
    "overloaded-register": overloaded_register,
    "frozen-node": frozen_node,
    "power-loss": power_loss,
    "database-reset": database_reset,
    "database-silent": database_silent,
    "lost-quorum": lost_quorum,
    "broken-link": broken_link,
    "stalled-disk": stalled_disk,
    "killed-node": killed_node,
    "failover-with-limits": failover_with_limits,
    "rolling-restart": rolling_restart,
    "lost-leader": lost_leader,
    "export-on-slow-link": export_on_slow_link,
    "idle-connections-dropped": idle_connections_dropped,
    "lossy-network": lossy_network,
    "consumer-cut-off": consumer_cut_off,
    "clock-ahead": partial(sick_nodes.wrong_clock, offset_s=10),
    "clock-behind": partial(sick_nodes.wrong_clock, offset_s=-10),
    "account-locked": sick_nodes.account_locked,
    "privilege-revoked": sick_nodes.privilege_revoked,
    "api-table-401": partial(sick_nodes.failing_api_table, status=401),
    "api-table-500": partial(sick_nodes.failing_api_table, status=500),
    "service-401": partial(sick_nodes.failing_service, status=401),
    "service-500": partial(sick_nodes.failing_service, status=500),
    "leader-link-down": sick_nodes.leader_link_down,
    "relay-for-voter": relays.cut_link,
    "relay-for-both-nodes": relays.both_nodes_cut_off,
    "relay-one-way": relays.blocked_dialling,
    "relay-hostile": relays.hostile_members,
    "database-full": sick_nodes.database_full,
    "dns-silent": sick_nodes.dns_silent,
    "primary-off": sick_nodes.primary_off,
    "api-rate-limited": sick_nodes.api_rate_limited,
    "different-files": sick_nodes.different_files,
    "token-revoked": sick_nodes.token_revoked,
    "own-node-frozen": own_nodes.frozen,
    "own-node-killed": own_nodes.killed,
    "own-node-stopped": own_nodes.stopped,
    "own-node-drained": own_nodes.drained,
    "own-node-cut-off": own_nodes.cut_off,
    "own-nodes-unready": own_nodes.both_unready,
    "overloaded-consumer": overload.overloaded_consumer,
    "overloaded-provider": overload.overloaded_provider,
    "slow-disk": sick_nodes.slow_disk,
    "slow-disk-at-leader": sick_nodes.slow_disk_at_leader,
    "returning-voter": returning_voter,
    "lookup-cost": lookup_cost,
}
"""The joins come first, so that the size of their ledger does not depend on the others."""
