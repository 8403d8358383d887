"""The periods in the state, compared with a plain list of what random histories did."""

from random import Random
from typing import NamedTuple

import pytest
from support.factories import START_MS

from contracts.grants import GrantDefer
from contracts.periods import get_provider_periods, period_end_ms, period_of
from contracts.retention import RetentionExpire
from contracts.subjects import SubjectsKey
from contracts.usage_index import SubjectsIndex
from unit.contracts.harness import DAY_MS, PROVIDER, TAG_KEY, Scenario


class Access(NamedTuple):
    grant_id: bytes
    epoch: int
    period: int
    time_ms: int


class RandomHistory:
    """Submits random records, of which the contracts refuse many, and lists the receipts."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.scenario = scenario = Scenario()
        self.accesses: list[Access] = []
        self.grants = []
        terms = {"valid_until_ms": START_MS + 1_000 * DAY_MS, "exchanges_max": 0, "rows_max": 0}
        deferred = {"disclosure": "deferred", "deferred_until_ms": START_MS + 150 * DAY_MS}
        for name, days in (("short", 3), ("long", 200)):
            scenario.accept(scenario.publish(name, retention_ms=days * DAY_MS))
            self.grants.append(scenario.add_grant(dataset=name, **terms))
            self.grants.append(scenario.add_grant(dataset=name, **terms, **deferred))

    def submit_record(self) -> None:
        scenario, grant_id = self.scenario, self.random.choice(self.grants)
        period = period_of(scenario.state, scenario.time_ms)
        epoch = scenario.grant(grant_id).subjects_epoch
        old = period - self.random.randint(1, 4)
        later_ms = scenario.time_ms + self.random.randint(1, 200) * DAY_MS
        bodies = {
            "subjects.key": SubjectsKey(grant_id, epoch + 1, TAG_KEY, period),
            "retention.expire": RetentionExpire(grant_id, old, period_end_ms(scenario.state, old)),
            "grant.defer": GrantDefer(grant_id, later_ms, "as agreed"),
        }
        if kind := self.random.choice([*bodies, None, None]):
            scenario.execute(scenario.sign(PROVIDER, kind, bodies[kind]))
            return
        epoch -= self.random.randint(0, 1)
        if not scenario.codes(scenario.receipts(grant_id=grant_id, subjects_epoch=epoch)):
            self.accesses.append(Access(grant_id, epoch, period, scenario.time_ms))

    def list_unexpired(self) -> list[Access]:
        grant = self.scenario.grant
        return [each for each in self.accesses if grant(each.grant_id).get_tag_epoch(each.epoch)]

    def list_visible(self, period: int, until_ms: int) -> list[Access]:
        return [
            each
            for each in self.list_unexpired()
            if each.period == period
            if self.scenario.grant(each.grant_id).disclosed_from_ms <= until_ms
        ]


@pytest.mark.parametrize("seed", range(8))
def test_closed_period_needs_a_new_index_exactly_when_its_content_changes(seed: int) -> None:
    history = RandomHistory(seed)
    scenario = history.scenario
    closed: dict[int, list[Access]] = {}
    changes = 0
    for _ in range(40):
        for _ in range(6):
            history.submit_record()
        until_ms = (scenario.time_ms // DAY_MS + history.random.randint(1, 40)) * DAY_MS
        scenario.execute(time_ms=until_ms)
        periods = get_provider_periods(scenario.state, PROVIDER).retained
        assert list(periods) == sorted({each.period for each in history.list_unexpired()})
        for number, period in periods.items():
            visible = history.list_visible(number, until_ms)
            assert period.is_index_due(until_ms) == (closed.get(number) != visible)
            if period.is_index_due(until_ms):
                changes += number in closed
                body = SubjectsIndex(number, until_ms, bytes(32), 0)
                scenario.accept(scenario.sign(PROVIDER, "subjects.index", body))
            if until_ms >= period.end_ms:
                closed[number] = visible
    assert changes, "the history must rebuild a closed period"


def test_period_does_not_reveal_the_time_of_its_first_access(scenario: Scenario) -> None:
    scenario.accept(scenario.receipts())
    [period] = get_provider_periods(scenario.state, PROVIDER).periods
    assert period.unused_until_ms == START_MS - START_MS % DAY_MS < scenario.time_ms
