"""Cases that a contract refuses: of what persons see of exchanges, and of indexes of uses."""

from support.factories import START_MS

from contracts.grants import GrantApprove, GrantDefer
from contracts.usage_index import SubjectsIndex
from ledger.records import Record
from unit.contracts.acts import (
    amendment,
    co_approved,
    deferral,
    deferred,
    emergency,
    indexed,
    recounted,
)
from unit.contracts.harness import (
    CONSUMER,
    DAY_MS,
    PROVIDER,
    STRANGER,
    Sent,
    Stage,
    description,
    offer,
    token,
    wanted,
)
from unit.contracts.refused_by_machine import refused

LATEST_MS = START_MS + 366 * DAY_MS
"""The end of the longest deferral of a grant that begins with the ledger."""


def requested(stage: Stage, disclosure: str, until_ms: int) -> Record:
    """CONSUMER's request for a grant with a disclosure."""
    body = wanted(disclosure=disclosure, deferred_until_ms=until_ms)
    return stage.sign(CONSUMER, "grant.request", body)


@refused("invalid-disclosure")
def a_deferral_without_an_end(stage: Stage) -> Sent:
    return requested(stage, "deferred", 0)


@refused("invalid-disclosure")
def an_end_without_a_deferral(stage: Stage) -> Sent:
    return requested(stage, "folded", START_MS + DAY_MS)


@refused("invalid-disclosure")
def a_deferral_that_is_over(stage: Stage) -> Sent:
    return requested(stage, "deferred", stage.time_ms)


@refused("invalid-disclosure")
def a_deferral_beyond_the_setting(stage: Stage) -> Sent:
    return requested(stage, "deferred", max(LATEST_MS, stage.time_ms + 366 * DAY_MS) + 1_001)


@refused("invalid-disclosure")
def a_deferral_for_data_that_names_nobody(stage: Stage) -> Sent:
    document = description(subject=None)
    published = offer("streets", classification="internal")
    stage.accept(stage.sign(PROVIDER, "dataset.publish", published, document=document))
    body = wanted(
        dataset="streets", disclosure="deferred", deferred_until_ms=stage.time_ms + DAY_MS
    )
    return stage.sign(CONSUMER, "grant.request", body)


@refused("disclosure-mismatch")
def an_amendment_that_would_hide_what_persons_see(stage: Stage) -> Sent:
    until_ms = stage.time_ms + DAY_MS
    return amendment(stage, disclosure="deferred", deferred_until_ms=until_ms)


@refused("invalid-disclosure")
def an_amendment_that_defers_earlier_exchanges_beyond_the_setting(stage: Stage) -> Sent:
    start_ms = stage.time_ms + 900 * DAY_MS
    later = {"valid_from_ms": start_ms, "valid_until_ms": start_ms + DAY_MS}
    hidden = {"disclosure": "deferred", "deferred_until_ms": start_ms + DAY_MS}
    return amendment(stage, grant_id=stage.granted(**later, **hidden), **hidden)


@refused("emergency-too-broad")
def an_emergency_that_persons_do_not_see(stage: Stage) -> Sent:
    until_ms = stage.time_ms + DAY_MS
    return emergency(stage, disclosure="deferred", deferred_until_ms=until_ms)


@refused("unknown-grant")
def a_longer_deferral_of_no_grant(stage: Stage) -> Sent:
    return deferral(stage, token("none"))


@refused("not-the-provider")
def a_longer_deferral_by_the_consumer(stage: Stage) -> Sent:
    return deferral(stage, deferred(stage), department=CONSUMER)


@refused("already-decided")
def a_longer_deferral_of_a_grant_that_nobody_approved(stage: Stage) -> Sent:
    until_ms = stage.time_ms + DAY_MS
    return deferral(stage, stage.requested(disclosure="deferred", deferred_until_ms=until_ms))


@refused("not-deferred")
def a_deferral_of_what_persons_see(stage: Stage) -> Sent:
    return deferral(stage, stage.grant_id)


@refused("not-deferred")
def a_longer_deferral_once_it_has_ended(stage: Stage) -> Sent:
    grant_id = deferred(stage)
    stage.execute(time_ms=stage.grant(grant_id).disclosed_from_ms - 1_000)
    return deferral(stage, grant_id)


@refused("nothing-to-change")
def the_end_of_a_deferral_that_is_in_force(stage: Stage) -> Sent:
    grant_id = deferred(stage)
    body = GrantDefer(grant_id, stage.grant(grant_id).disclosed_from_ms, "as before")
    return stage.sign(PROVIDER, "grant.defer", body)


@refused("invalid-disclosure")
def a_longer_deferral_beyond_the_setting(stage: Stage) -> Sent:
    return deferral(stage, deferred(stage), days=367)


@refused("self-approval")
def a_longer_deferral_by_the_consumers_host(stage: Stage) -> Sent:
    name = co_approved(stage)
    until_ms = stage.time_ms + DAY_MS
    grant_id = stage.requested(dataset=name, disclosure="deferred", deferred_until_ms=until_ms)
    for department in (PROVIDER, STRANGER):
        stage.accept(stage.sign(department, "grant.approve", GrantApprove(grant_id)))
    stage.accept(stage.key_add(CONSUMER, host=STRANGER))  # type: ignore[attr-defined]
    return deferral(stage, grant_id, department=STRANGER)


@refused("invalid-index")
def an_index_that_ends_within_a_day(stage: Stage) -> Sent:
    until_ms = stage.time_ms - stage.time_ms % DAY_MS - 1
    return stage.sign(PROVIDER, "subjects.index", SubjectsIndex(until_ms, bytes(32), 0))


@refused("invalid-index")
def an_index_of_what_is_to_come(stage: Stage) -> Sent:
    return indexed(stage, day=1)


@refused("invalid-index")
def an_index_of_long_ago(stage: Stage) -> Sent:
    return indexed(stage, day=-2)


@refused("invalid-index")
def a_second_index_of_a_day(stage: Stage) -> Sent:
    stage.accept(indexed(stage))
    return indexed(stage, root=token("other"))


@refused("unknown-index")
def a_count_of_no_index(stage: Stage) -> Sent:
    return recounted(stage)


@refused("self-recount")
def a_count_of_ones_own_index(stage: Stage) -> Sent:
    stage.accept(indexed(stage))
    return recounted(stage, department=PROVIDER)


@refused("already-recounted")
def a_second_count_of_an_index(stage: Stage) -> Sent:
    stage.accept(indexed(stage), recounted(stage))
    return recounted(stage, root=token("other"))
