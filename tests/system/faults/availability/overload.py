"""Scenarios in which a node gets twice as many lookups as it has CPU time for."""

import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial

import httpx2
from support.control_groups import ControlGroup

from system.faults.availability.deployment import (
    CONSUMER,
    PROVIDER_NODES,
    Deployment,
)
from system.faults.availability.outcome import Outcome
from system.faults.availability.traffic import (
    Applications,
    OpenLoop,
    Sample,
    count_errors,
    get_median_s,
    run_load,
)

CORES = 0.2
CLIENTS = 32
DEADLINE_S = 2
LOAD_FACTORS = (2, 4, 8)
"""The higher ones are used only if nothing is shed, because the capacity was underestimated."""

SHED = "503 node-overloaded"


def overloaded_consumer(applications: Applications, duration_s: float) -> Outcome:
    """The consumer's node is short of CPU time; deadlines of 2 s."""
    return _overload(applications, duration_s, (CONSUMER,))


def overloaded_provider(applications: Applications, duration_s: float) -> Outcome:
    """Both of the provider's nodes are short of CPU time; deadlines of 2 s."""
    return _overload(applications, duration_s, PROVIDER_NODES)


def _overload(applications: Applications, duration_s: float, names: Sequence[str]) -> Outcome:
    deployment = applications.deployment
    spare_grant = deployment.replace_export_grant()
    look_up = partial(applications.look_up, timeout_ms=1000 * DEADLINE_S)
    with _limited_cpu(deployment, names):
        capacity_per_s = _measure_capacity(applications, duration_s / 2)
        samples: list[Sample] = []
        for factor in LOAD_FACTORS:
            with OpenLoop({look_up: factor * capacity_per_s}) as load:
                end_s = time.monotonic() + duration_s
                if not samples:
                    time.sleep(duration_s / 2)
                    _send_urgent_requests(deployment, names[0], spare_grant)
                time.sleep(max(0, end_s - time.monotonic()))
            samples += load.samples
            if any(sample.error == SHED for sample in samples):
                break
    deployment.catch_up()
    after = run_load({applications.look_up: 10}, 0.5)

    served = [sample for sample in samples if not sample.error]
    failed = [sample for sample in samples if sample.error]
    shed = [sample for sample in failed if sample.error == SHED]
    outcome = Outcome([*served, *after], failed)
    outcome.note = (
        f"at {factor} times the capacity, {_describe_rates(load.samples, capacity_per_s)}"
    )
    if not shed:
        outcome.violations.append(f"the excess was not shed: {count_errors(samples)}")
    if not all(sample.retry_after for sample in shed):
        outcome.violations.append("a lookup was shed without Retry-After")
    return outcome


@contextmanager
def _limited_cpu(deployment: Deployment, names: Sequence[str]) -> Iterator[None]:
    with ExitStack() as stack:
        for name in names:
            process = deployment[name].process
            assert process is not None
            group = stack.enter_context(closing(ControlGroup("cpu")))
            group.limit_cpu(CORES)
            stack.enter_context(group.containing(process.pid))
        yield


def _measure_capacity(applications: Applications, duration_s: float) -> float:
    """Return the lookups per second that `CLIENTS` clients get, each sending one at a time."""
    started_s = time.monotonic()

    def run_client(_: int) -> int:
        served = 0
        while time.monotonic() < started_s + duration_s:
            served += not applications.look_up().error
        return served

    with ThreadPoolExecutor(CLIENTS) as pool:
        return sum(pool.map(run_client, range(CLIENTS))) / (time.monotonic() - started_s)


def _send_urgent_requests(deployment: Deployment, name: str, grant_id: str) -> None:
    """Check a node's health and end a grant there. Raises if either is refused."""
    node = deployment[name]
    for path in ("/healthz", "/readyz"):
        httpx2.get(node.url + path, timeout=30, trust_env=False).raise_for_status()
    action = "withdraw" if name == CONSUMER else "revoke"
    node.client("steward").post(f"/v1/grants/{grant_id}/{action}", {"reason": "replaced"})


def _describe_rates(samples: Sequence[Sample], capacity_per_s: float) -> str:
    elapsed_s = max(x.sent_s + x.latency_s for x in samples) - samples[0].sent_s
    in_time_per_s = sum(not x.error and x.latency_s <= DEADLINE_S for x in samples) / elapsed_s
    note = (
        f"served {in_time_per_s:.0f} a second in time, "
        f"{in_time_per_s / capacity_per_s:.0%} of {capacity_per_s:.0f}"
    )
    if shed := [sample for sample in samples if sample.error == SHED]:
        note += f"; 503 after a median of {get_median_s(shed):.2f} s"
    return note
