"""The outcome of a scenario, and how it is measured under the ordinary traffic."""

import time
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field

from system.faults.availability.traffic import (
    Applications,
    Kind,
    OpenLoop,
    Sample,
    get_median_s,
    select,
)

CONTROL_S = 2.0
"""Duration of the load before a fault, which gives the normal latency."""

BEYOND_DEADLINE_S = 15.0
"""Duration of a fault that a lookup cannot simply wait out."""

DETECTION_S = 5.0
"""Time within which the consumer must notice that a node has fallen silent."""


@dataclass(slots=True)
class Outcome:
    """What happened in a scenario.

    Attributes:
        required: The requests that a healthy node and source could have served.
        excused: The other requests under the fault, such as those for a register that hangs.
        baseline: Requests to compare the latency with, which `baseline_name` describes.
        recovery_s: Time from the fault until lookups had their normal latency for good.
        violations: The broken invariants and requirements, other than failed requests.
        note: Further measurements.
        all_samples: Every request that was sent to the consumer's node.
    """

    required: list[Sample]
    excused: list[Sample] = field(default_factory=list)
    baseline: list[Sample] = field(default_factory=list)
    baseline_name: str = "before"
    recovery_s: float | None = None
    violations: list[str] = field(default_factory=list)
    note: str = ""
    all_samples: list[Sample] = field(default_factory=list)

    @property
    def failures(self) -> list[Sample]:
        return [sample for sample in self.required if sample.error]


def get_ordinary_rates(
    applications: Applications, lookups_per_s: float = 8
) -> Mapping[Callable[[], Sample], float]:
    """Return the rates of a portal's ordinary traffic."""
    return {
        applications.look_up: lookups_per_s,
        applications.call: 2,
        applications.write: 2,
        applications.visit_my_data: 0.5,
    }


def run_fault(
    applications: Applications,
    duration_s: float,
    fault: AbstractContextManager[None],
    *,
    loses_writes_s: float | None = None,
    lost_kinds: tuple[Kind, ...] = ("write",),
) -> Outcome:
    """Send the ordinary traffic before, during and after a fault.

    Args:
        loses_writes_s: Writes that are sent up to this long after the fault may fail, because the
            faulty node may have run them. Later ones must go to the healthy node.
        lost_kinds: The requests that count as writes, because nothing repeats them.
    """
    with OpenLoop(get_ordinary_rates(applications)) as load:
        time.sleep(CONTROL_S)
        started_s = time.monotonic()
        with fault:
            time.sleep(duration_s)
            ended_s = time.monotonic()
        time.sleep(CONTROL_S)
    lookups = select(load.samples, "lookup")
    before = [sample for sample in lookups if sample.sent_s + sample.latency_s < started_s]
    outcome = Outcome([], baseline=before)
    for sample in load.samples:
        is_lost_write = (
            loses_writes_s is not None
            and sample.kind in lost_kinds
            and sample.sent_s < started_s + loses_writes_s
        )
        (outcome.excused if sample.error and is_lost_write else outcome.required).append(sample)
    if before:
        outcome.recovery_s = measure_recovery_s(before, lookups, started_s, ended_s)
    return outcome


def measure_recovery_s(
    before: list[Sample], lookups: list[Sample], started_s: float, ended_s: float
) -> float:
    """Return the time from the start of a fault until lookups had their normal latency for good."""
    normal_s = 2 * get_median_s(before) + 0.2
    during = [x for x in lookups if x.sent_s + normal_s < ended_s]  # a repair takes CPU time
    slow = [x for x in during if x.error or x.latency_s > normal_s]
    return max([0.0, *(sample.sent_s - started_s for sample in slow)])
