"""Scenarios in which every node is alive, but one is wrong or has lost a part of its access."""

import shutil
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial

import httpx2
from support.json_api import Reply
from support.write_load import wait_for

from node.web.tokens import TokenStore
from system.faults.availability.deployment import (
    API_TABLE,
    CONSUMER,
    FILE_NAME,
    FILE_TABLE,
    FIRST_NODE,
    PEOPLE,
    PROVIDER_NODES,
    SECOND_NODE,
    Deployment,
    changed_file,
)
from system.faults.availability.outcome import (
    BEYOND_DEADLINE_S,
    CONTROL_S,
    DETECTION_S,
    Outcome,
    measure_recovery_s,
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

EJECTION_S = 10
ERRORS_BEFORE_EJECTION = 3

SCHEMA_REFRESH_S = 12
"""Time within which a node reads a table's schema again."""

DATABASE_FAILOVER_S = 15
"""Time within which lookups must be normal again after the loss of a primary."""

COMPARISON_S = 120
"""Time within which a health check must report that two nodes have different files."""


def _wait_for_both_nodes(deployment: Deployment, request: Callable[[], Sample]) -> None:
    """Wait until both nodes serve a request. The fault of an ejected node would go unnoticed."""
    before = {name: deployment.count_releases(name) for name in PROVIDER_NODES}

    def have_both_served() -> bool:
        request()
        time.sleep(0.1)
        return all(deployment.count_releases(name) > count for name, count in before.items())

    wait_for(have_both_served, "both nodes to serve")


# One node of the provider.


def wrong_clock(
    applications: Applications, duration_s: float, offset_s: int, node: str = FIRST_NODE
) -> Outcome:
    """The clock of a provider's node jumps."""
    with applications.deployment.adjustable_clock(node) as offset:
        _wait_for_both_nodes(applications.deployment, applications.look_up)
        # The clock jumps within two seconds. A write that is running then cannot be certified.
        fault = changed_file(offset, f"{offset_s:+d}")
        return run_fault(applications, duration_s, fault, loses_writes_s=2)


def account_locked(
    applications: Applications, duration_s: float, node: str = FIRST_NODE
) -> Outcome:
    """The database no longer accepts the credentials of one node."""
    _wait_for_both_nodes(applications.deployment, applications.look_up)
    return run_fault(applications, duration_s, applications.deployment.locked_account(node))


def privilege_revoked(
    applications: Applications, duration_s: float, node: str = SECOND_NODE
) -> Outcome:
    """One node may no longer read a table."""
    _wait_for_both_nodes(applications.deployment, applications.look_up)
    return run_fault(applications, duration_s, applications.deployment.revoked_privilege(node))


def failing_api_table(
    applications: Applications, duration_s: float, status: int, node: str = FIRST_NODE
) -> Outcome:
    """The API behind a table responds to one node with an error."""
    look_up = partial(applications.look_up, API_TABLE)
    _wait_for_both_nodes(applications.deployment, look_up)
    before = run_load({look_up: 8}, CONTROL_S)
    with applications.deployment.failing_api([node], Reply({}, status)):
        return Outcome(run_load({look_up: 8}, duration_s), baseline=before)


def failing_service(
    applications: Applications, duration_s: float, status: int, node: str = FIRST_NODE
) -> Outcome:
    """A service responds to one node with an error, which is a result and is not repeated."""
    duration_s = max(duration_s, 1.5 * EJECTION_S)
    _wait_for_both_nodes(applications.deployment, applications.call)
    with applications.deployment.failing_api([node], Reply({"code": "from-service"}, status)):
        samples = run_load({applications.call: 8}, duration_s)
    failed = [sample for sample in samples if sample.error == f"{status} from-service"]
    outcome = Outcome([sample for sample in samples if sample not in failed], failed)
    ejected_s = max((x.sent_s + x.latency_s for x in failed[:ERRORS_BEFORE_EJECTION]), default=0)
    later_count = sum(sample.sent_s > ejected_s for sample in failed)
    outcome.note = f"{later_count} failed after the ejection, in {duration_s:.0f} s"
    if later_count > duration_s // EJECTION_S:
        outcome.violations.append(f"more than one call in {EJECTION_S} s failed: {later_count}")
    return outcome


def slow_disk(applications: Applications, duration_s: float, node: str = SECOND_NODE) -> Outcome:
    """Each sync takes 300 ms at one node."""
    deployment = applications.deployment
    _wait_for_both_nodes(deployment, applications.look_up)
    before = run_load({applications.look_up: 8}, CONTROL_S)

    def is_reported() -> bool:
        time.sleep(0.2)
        checks = deployment.get_status(node)["checks"]
        return any(x["name"] == "disk-latency" and x["state"] != "ok" for x in checks)

    with deployment.stalled_disk(node, delay_ms=300):
        started_s = time.monotonic()
        with OpenLoop({applications.look_up: 8}) as early:
            wait_for(is_reported, "the node to notice its slow disk")
        served_before = deployment.count_releases(node)
        later = run_load({applications.look_up: 8}, duration_s)
        served = deployment.count_releases(node) - served_before
        outcome = Outcome(early.samples + later, baseline=before)
        outcome.recovery_s = measure_recovery_s(
            before, outcome.required, started_s, time.monotonic()
        )
    if served:
        outcome.violations.append(
            f"the slow node still served {served:.0f} of {len(later)} lookups"
        )
    deployment.restart([node])  # or it would be avoided for another minute
    return outcome


def slow_disk_at_leader(applications: Applications, duration_s: float) -> Outcome:
    """Each sync takes 300 ms at one node, which is also the leader."""
    deployment = applications.deployment
    while (leader := deployment.cluster.leader().name) != FIRST_NODE:
        with deployment.killed(leader):  # a transfer could alternate between the other two
            pass
    return slow_disk(applications, duration_s, FIRST_NODE)


# The consumer's node.


def leader_link_down(applications: Applications, duration_s: float) -> Outcome:
    """The consumer's node loses only its link to the leader, which is a third department's."""
    deployment = applications.deployment
    fault = deployment.cut_off(CONSUMER, (deployment.elect_bystander(),))
    return run_fault(applications, max(duration_s, BEYOND_DEADLINE_S), fault)


# The source of both nodes.


def _run_on_open_connections(
    applications: Applications, duration_s: float, fault: AbstractContextManager[None]
) -> Outcome:
    _wait_for_both_nodes(applications.deployment, applications.look_up)
    return run_fault(applications, max(duration_s, 2 * SCHEMA_REFRESH_S), fault)


def database_full(applications: Applications, duration_s: float) -> Outcome:
    """The database admits no new connection."""
    return _run_on_open_connections(
        applications, duration_s, applications.deployment.full_database()
    )


def dns_silent(applications: Applications, duration_s: float) -> Outcome:
    """The name server stops responding, so the database's name cannot be resolved."""
    return _run_on_open_connections(applications, duration_s, applications.deployment.silent_dns())


def primary_off(applications: Applications, duration_s: float) -> Outcome:
    """The first of the two hosts in a database URL loses power."""
    deployment = applications.deployment
    # With this deadline, a lookup that waits for the dead host counts as a failure.
    impatient_lookup = partial(applications.look_up, timeout_ms=1_500)
    with deployment.primary_database() as url:
        _wait_for_both_nodes(deployment, applications.look_up)
        before = run_load({applications.look_up: 8}, CONTROL_S)
        with deployment.database_off(url):
            started_s = time.monotonic()
            early = run_load({applications.look_up: 8}, DATABASE_FAILOVER_S)
            later = run_load({impatient_lookup: 8}, max(duration_s, 2 * SCHEMA_REFRESH_S))
            recovery_s = measure_recovery_s(before, early + later, started_s, time.monotonic())
            with deployment.delayed_register(PEOPLE, 0.3):  # needs new connections
                later += run_load({impatient_lookup: 20}, 1)
    return Outcome(later, early, before, recovery_s=recovery_s)


def api_rate_limited(applications: Applications, duration_s: float) -> Outcome:
    """The API behind a table has exhausted its quota, and responds with 429."""
    deployment = applications.deployment
    look_up = partial(applications.look_up, API_TABLE)
    _wait_for_both_nodes(deployment, look_up)
    first_call = len(deployment.service.calls)
    with deployment.failing_api(PROVIDER_NODES, Reply({}, 429, {"Retry-After": "1"})):
        samples = run_load({look_up: 5}, duration_s)
    paths = {f"/{API_TABLE}/{sample.person}" for sample in samples}  # excludes health checks
    request_count = sum(call.path in paths for call in deployment.service.calls[first_call:])
    outcome = Outcome([], samples)
    outcome.note = (
        f"{request_count} requests for {len(samples)} lookups, "
        f"refused after a median of {get_median_s(samples):.2f} s"
    )
    if request_count > 2 * len(samples):
        outcome.violations.append(f"{request_count / len(samples):.1f} requests per lookup")
    if any(x.error != "503 source-rate-limited" or not x.retry_after for x in samples):
        outcome.violations.append(f"not all got 503 with Retry-After: {count_errors(samples)}")
    return outcome


# Differences between the provider's nodes.


def _count_objections(deployment: Deployment, file_name: str) -> int:
    """Count the provider's nodes at which a failed health check names a file."""
    time.sleep(0.5)
    count = 0
    for name in PROVIDER_NODES:
        checks = deployment.get_status(name)["checks"]
        count += any(x["state"] == "failed" and file_name in x["text"] for x in checks)
    return count


def _run_until_reported(applications: Applications, file_name: str) -> Outcome:
    """Send lookups until a health check reports that the copies of a file differ."""
    count_objections = partial(_count_objections, applications.deployment, file_name)
    outcome, started_s = Outcome([]), time.monotonic()
    with OpenLoop({partial(applications.look_up, FILE_TABLE): 1}) as load:
        try:
            wait_for(count_objections, f"a check to name {file_name}", timeout_s=COMPARISON_S)
            outcome.note = f"a health check failed after {time.monotonic() - started_s:.0f} s"
        except AssertionError as error:
            outcome.violations.append(str(error))
        time.sleep(CONTROL_S)  # the failed check must not stop the nodes from serving
    outcome.required = load.samples
    return outcome


def _wait_until_cleared(deployment: Deployment, file_name: str) -> None:
    wait_for(
        lambda: not _count_objections(deployment, file_name),
        "the check to pass",
        timeout_s=COMPARISON_S,
    )


def different_files(
    applications: Applications, _duration_s: float, node: str = FIRST_NODE
) -> Outcome:
    """A file is updated at one node only. Its size stays the same."""
    file = applications.deployment[node].folder / FILE_NAME
    with changed_file(file, file.read_text().removesuffix("Made Up\n") + "Renamed\n"):
        outcome = _run_until_reported(applications, FILE_NAME)
    _wait_until_cleared(applications.deployment, FILE_NAME)
    return outcome


def token_revoked(
    applications: Applications, _duration_s: float, node: str = FIRST_NODE
) -> Outcome:
    """A token is revoked at one node, and the token file is not copied to the other."""
    deployment = applications.deployment
    secret = TokenStore(deployment[node].folder / "tokens.json").add(
        name="leaked", role="auditor", expires_at_ms=2**50
    )
    for other in set(PROVIDER_NODES) - {node}:
        shutil.copy(deployment[node].folder / "tokens.json", deployment[other].folder)

    def list_statuses() -> set[int]:
        headers = {"Authorization": f"Bearer {secret}"}
        urls = (f"{deployment[name].url}/v1/datasets" for name in PROVIDER_NODES)
        return {httpx2.get(url, headers=headers, trust_env=False).status_code for url in urls}

    assert list_statuses() == {200}
    outcome = Outcome([])
    with OpenLoop({partial(applications.look_up, FILE_TABLE): 1}) as load:
        deployment.administer(node, "token", "revoke", "leaked")
        try:
            wait_for(lambda: list_statuses() == {401}, "both to refuse it", timeout_s=DETECTION_S)
        except AssertionError as error:
            outcome.violations.append(str(error))
        time.sleep(CONTROL_S)  # other tokens keep working
    outcome.required = load.samples
    return outcome
