"""Lookups, service calls, writes and My data under one fault at a time (`availability`)."""

from collections.abc import Iterator

import pytest

from system.faults.availability.deployment import Deployment, deploy
from system.faults.availability.invariants import find_gaps_in_my_data
from system.faults.availability.scenarios import SCENARIOS, play, warm_up
from system.faults.availability.traffic import Applications, Sample, count_errors

pytestmark = [pytest.mark.faults, pytest.mark.timeout(600)]

SHORT_DURATIONS_S = {
    "slow-register": 6,
    "hung-register": 5,
    "hung-registers": 5,
    "frozen-node": 7,
    "database-reset": 3,
    "killed-node": 2,
    "failover-with-limits": 2,
    "privilege-revoked": 2,
    "api-rate-limited": 2,
    "own-node-frozen": 8,
    "overloaded-consumer": 5,
    "overloaded-provider": 5,
    "relay-hostile": 3,
    "slow-disk": 2,
}
"""The scenarios that `make faults` runs."""

EXTENDED_DURATION_S = 20


@pytest.fixture(scope="module")
def deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    with deploy(tmp_path_factory.mktemp("availability")) as running:
        warm_up(running)
        yield running


@pytest.fixture(scope="module")
def history() -> list[Sample]:
    """The requests of the scenarios that have been played."""
    return []


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=() if name in SHORT_DURATIONS_S else pytest.mark.extended)
        for name in SCENARIOS
    ],
)
def test_requests_are_served_and_recorded(
    deployment: Deployment, history: list[Sample], name: str
) -> None:
    outcome = play(deployment, SCENARIOS[name], SHORT_DURATIONS_S.get(name, EXTENDED_DURATION_S))
    history += outcome.all_samples
    details = {sample.error: sample.detail for sample in outcome.failures}
    summary = f"{len(outcome.required)} requests; {details}"
    assert (count_errors(outcome.failures), outcome.violations) == ("", []), summary


def test_my_data_shows_every_delivered_lookup_with_its_case(
    deployment: Deployment, history: list[Sample]
) -> None:
    applications = Applications(deployment)
    samples = history or [applications.look_up() for _ in range(8)]
    assert find_gaps_in_my_data(applications, samples) == []
