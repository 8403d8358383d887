"""Refusal cases for disclosure deferrals and usage indexes."""

from support.factories import START_MS

from contracts.grants import GrantApprove, GrantDefer
from contracts.periods import period_end_ms
from contracts.usage_index import SubjectsIndex
from ledger.records import Record
from unit.contracts.builders import (
    add_access,
    add_deferred_grant,
    amendment,
    deferral,
    emergency,
    index_record,
    publish_co_approved,
    recount_record,
)
from unit.contracts.harness import (
    CONSUMER,
    DAY_MS,
    PROVIDER,
    THIRD_PARTY,
    Scenario,
    Submission,
    description,
    fake_id,
    grant_request,
    offer,
)
from unit.contracts.refused_by_state_machine import refused

LATEST_MS = START_MS + 366 * DAY_MS
"""The latest possible end of a deferral for a grant that starts at genesis."""


def disclosure_request(scenario: Scenario, disclosure: str, until_ms: int) -> Record:
    """Build CONSUMER's request for a grant with the given disclosure mode."""
    body = grant_request(disclosure=disclosure, deferred_until_ms=until_ms)
    return scenario.sign(CONSUMER, "grant.request", body)


@refused("invalid-disclosure")
def deferral_without_end(scenario: Scenario) -> Submission:
    return disclosure_request(scenario, "deferred", 0)


@refused("invalid-disclosure")
def end_without_deferral(scenario: Scenario) -> Submission:
    return disclosure_request(scenario, "folded", START_MS + DAY_MS)


@refused("invalid-disclosure")
def expired_deferral(scenario: Scenario) -> Submission:
    return disclosure_request(scenario, "deferred", scenario.time_ms)


@refused("invalid-disclosure")
def deferral_beyond_maximum(scenario: Scenario) -> Submission:
    return disclosure_request(
        scenario, "deferred", max(LATEST_MS, scenario.time_ms + 366 * DAY_MS) + 1_001
    )


@refused("invalid-disclosure")
def deferral_for_dataset_without_subjects(scenario: Scenario) -> Submission:
    document = description(subject=None)
    published = offer("streets", classification="internal")
    scenario.accept(scenario.sign(PROVIDER, "dataset.publish", published, document=document))
    body = grant_request(
        dataset="streets", disclosure="deferred", deferred_until_ms=scenario.time_ms + DAY_MS
    )
    return scenario.sign(CONSUMER, "grant.request", body)


@refused("disclosure-mismatch")
def amendment_that_adds_deferral(scenario: Scenario) -> Submission:
    until_ms = scenario.time_ms + DAY_MS
    return amendment(scenario, disclosure="deferred", deferred_until_ms=until_ms)


@refused("invalid-disclosure")
def amendment_that_defers_earlier_exchanges_beyond_maximum(scenario: Scenario) -> Submission:
    start_ms = scenario.time_ms + 900 * DAY_MS
    later = {"valid_from_ms": start_ms, "valid_until_ms": start_ms + DAY_MS}
    hidden = {"disclosure": "deferred", "deferred_until_ms": start_ms + DAY_MS}
    return amendment(scenario, grant_id=scenario.add_grant(**later, **hidden), **hidden)


@refused("emergency-too-broad")
def deferred_emergency(scenario: Scenario) -> Submission:
    until_ms = scenario.time_ms + DAY_MS
    return emergency(scenario, disclosure="deferred", deferred_until_ms=until_ms)


@refused("unknown-grant")
def extension_for_unknown_grant(scenario: Scenario) -> Submission:
    return deferral(scenario, fake_id("none"))


@refused("not-the-provider")
def extension_by_consumer(scenario: Scenario) -> Submission:
    return deferral(scenario, add_deferred_grant(scenario), department=CONSUMER)


@refused("already-decided")
def extension_for_unapproved_grant(scenario: Scenario) -> Submission:
    until_ms = scenario.time_ms + DAY_MS
    return deferral(
        scenario, scenario.add_request(disclosure="deferred", deferred_until_ms=until_ms)
    )


@refused("not-deferred")
def extension_for_undeferred_grant(scenario: Scenario) -> Submission:
    return deferral(scenario, scenario.grant_id)


@refused("not-deferred")
def extension_after_deferral_ended(scenario: Scenario) -> Submission:
    grant_id = add_deferred_grant(scenario)
    scenario.execute(time_ms=scenario.grant(grant_id).disclosed_from_ms - 1_000)
    return deferral(scenario, grant_id)


@refused("nothing-to-change")
def extension_to_current_end(scenario: Scenario) -> Submission:
    grant_id = add_deferred_grant(scenario)
    body = GrantDefer(grant_id, scenario.grant(grant_id).deferred_until_ms, "as before")
    return scenario.sign(PROVIDER, "grant.defer", body)


@refused("invalid-disclosure")
def extension_beyond_maximum(scenario: Scenario) -> Submission:
    return deferral(scenario, add_deferred_grant(scenario), days=367)


@refused("self-approval")
def extension_by_consumers_host(scenario: Scenario) -> Submission:
    name = publish_co_approved(scenario)
    until_ms = scenario.time_ms + DAY_MS
    grant_id = scenario.add_request(dataset=name, disclosure="deferred", deferred_until_ms=until_ms)
    for department in (PROVIDER, THIRD_PARTY):
        scenario.accept(scenario.sign(department, "grant.approve", GrantApprove(grant_id, 1)))
    scenario.accept(scenario.key_add(CONSUMER, host=THIRD_PARTY))  # type: ignore[attr-defined]
    return deferral(scenario, grant_id, department=THIRD_PARTY)


@refused("invalid-index")
def index_not_ending_at_midnight(scenario: Scenario) -> Submission:
    period = add_access(scenario)
    until_ms = scenario.time_ms - scenario.time_ms % DAY_MS - 1
    return scenario.sign(PROVIDER, "subjects.index", SubjectsIndex(period, until_ms, bytes(32), 0))


@refused("invalid-index")
def future_index(scenario: Scenario) -> Submission:
    add_access(scenario)
    return index_record(scenario, day=1)


@refused("invalid-index")
def outdated_index(scenario: Scenario) -> Submission:
    add_access(scenario)
    scenario.execute(time_ms=scenario.time_ms + 2 * DAY_MS)
    return index_record(scenario, day=-2)


@refused("invalid-index")
def second_index_for_same_day(scenario: Scenario) -> Submission:
    add_access(scenario)
    scenario.accept(index_record(scenario))
    return index_record(scenario, root=fake_id("other"))


@refused("invalid-index")
def index_of_period_without_receipts(scenario: Scenario) -> Submission:
    return index_record(scenario)


@refused("invalid-index")
def unchanged_index_of_closed_period(scenario: Scenario) -> Submission:
    scenario.execute(time_ms=period_end_ms(scenario.state, add_access(scenario)))
    scenario.accept(index_record(scenario))
    scenario.execute(time_ms=scenario.time_ms + DAY_MS)
    return index_record(scenario)


@refused("unknown-index")
def recount_of_unknown_index(scenario: Scenario) -> Submission:
    return recount_record(scenario)


@refused("self-recount")
def recount_of_own_index(scenario: Scenario) -> Submission:
    add_access(scenario)
    scenario.accept(index_record(scenario))
    return recount_record(scenario, department=PROVIDER)


@refused("already-recounted")
def second_recount(scenario: Scenario) -> Submission:
    add_access(scenario)
    scenario.accept(index_record(scenario), recount_record(scenario))
    return recount_record(scenario, root=fake_id("other"))
