"""Builders for records and multi-step setups shared by the contract tests."""

from hashlib import sha256

from support.factories import START_MS

from contracts.calendars import Calendar
from contracts.emergencies import EmergencyConfirm, EmergencyReview, EmergencyStart
from contracts.grants import GrantAmend, GrantDefer
from contracts.membership import AdoptDocument
from contracts.periods import period_of
from contracts.policies import (
    GrantForbid,
    GrantPermit,
    PolicyPublish,
    PolicyReference,
)
from contracts.shared_documents import DocumentPublish
from contracts.usage_index import SubjectsIndex, SubjectsRecount
from ledger.codec import encode
from ledger.records import Record
from unit.contracts.harness import (
    CONSUMER,
    DATASET,
    DAY_MS,
    PROVIDER,
    THIRD_PARTY,
    Scenario,
    description,
    grant_request,
    offer,
)
from unit.contracts.refused_by_state_machine import withdrawal


def with_dataset_withdrawn(scenario: Scenario) -> Scenario:
    """Withdraw PROVIDER's dataset and return the scenario."""
    scenario.accept(withdrawal(scenario))
    return scenario


def calendar_adoption(
    scenario: Scenario, holidays: tuple[str, ...] = ("2026-10-01",)
) -> tuple[Record, AdoptDocument]:
    """Build PROVIDER's publication of a calendar and the action that adopts it."""
    document = encode(Calendar("2026", "+08:00", (6, 7), holidays, ()))
    body = DocumentPublish("calendar")
    record = scenario.sign(PROVIDER, "document.publish", body, document=document)
    return record, AdoptDocument("calendar", PROVIDER, sha256(document).digest())


POLICY = b"permit(principal, action, resource) when { context.rows_max > 0 };"


def policy_record(
    scenario: Scenario, *, name: str = DATASET, department: str = PROVIDER, document: bytes = POLICY
) -> Record:
    """Build a record that publishes a policy for a dataset."""
    body = PolicyPublish(name)
    return scenario.sign(department, "policy.publish", body, document=document)


def policy_decision(
    scenario: Scenario,
    grant_id: bytes,
    *,
    department: str = PROVIDER,
    policies: tuple[str, ...] = ("policy0",),
    kind: str = "grant.permit",
    version: int = 1,
) -> Record:
    """Build an automatic grant decision that cites POLICY."""
    citation = PolicyReference(sha256(POLICY).digest(), "cedarpy/4.12", policies)
    body: GrantPermit | GrantForbid = GrantPermit(grant_id, version, citation)
    if kind == "grant.forbid":
        body = GrantForbid(grant_id, version, citation, "forbidden by policy")
    return scenario.sign(department, kind, body)


def derived_offer(
    scenario: Scenario, origins: tuple[bytes, ...], department: str = CONSUMER
) -> Record:
    """Build the publication of a dataset derived from the grants in `origins`."""
    body = offer("derived", derived_from=origins)
    return scenario.sign(department, "dataset.publish", body, document=description())


def share_onward(scenario: Scenario) -> tuple[bytes, bytes]:
    """Set up onward sharing; return the origin grant and THIRD_PARTY's derived-data grant."""
    origin = scenario.add_grant(onward=True)
    scenario.accept(derived_offer(scenario, (origin,)))
    asked = scenario.sign(
        THIRD_PARTY, "grant.request", grant_request(provider=CONSUMER, dataset="derived")
    )
    key = scenario.tag_key(asked.record_id, department=CONSUMER)
    scenario.accept(asked, scenario.reply(CONSUMER, "approve", asked.record_id), key)
    return origin, asked.record_id


def publish_co_approved(scenario: Scenario) -> str:
    """Publish a dataset with THIRD_PARTY as co-approver and return its name."""
    scenario.accept(scenario.publish("births", co_approvers=(THIRD_PARTY,)))
    return "births"


def amendment(
    scenario: Scenario,
    *,
    grant_id: bytes | None = None,
    department: str = CONSUMER,
    **changes: object,
) -> Record:
    """Build a request to amend a grant."""
    body = GrantAmend(grant_id or scenario.grant_id, grant_request(**changes))
    return scenario.sign(department, "grant.amend", body)


def add_deferred_grant(scenario: Scenario, *, days: int = 1) -> bytes:
    """Append an approved grant whose disclosure is deferred by `days`; return its ID."""
    return scenario.add_grant(
        disclosure="deferred", deferred_until_ms=scenario.time_ms + days * DAY_MS
    )


def deferral(
    scenario: Scenario, grant_id: bytes, *, department: str = PROVIDER, days: int = 2
) -> Record:
    """Build a record that moves the end of a deferral to `days` from now."""
    body = GrantDefer(grant_id, scenario.time_ms + days * DAY_MS, "a witness is still to be heard")
    return scenario.sign(department, "grant.defer", body)


def add_access(scenario: Scenario) -> int:
    """Append a receipt and a block on the next day, when an index is due. Return the period."""
    scenario.accept(scenario.receipts())
    scenario.execute(time_ms=scenario.time_ms + DAY_MS)
    return period_of(scenario.state, START_MS)


def index_record(scenario: Scenario, *, day: int = 0, root: bytes = bytes(32)) -> Record:
    """Build PROVIDER's index of the first period, as of midnight `day` days from today."""
    until_ms = scenario.time_ms - scenario.time_ms % DAY_MS + day * DAY_MS
    body = SubjectsIndex(period_of(scenario.state, START_MS), until_ms, root, 0)
    return scenario.sign(PROVIDER, "subjects.index", body)


def recount_record(
    scenario: Scenario, *, department: str = CONSUMER, root: bytes = bytes(32), unopened: int = 0
) -> Record:
    """Build a recount of PROVIDER's usage index for today."""
    until_ms = scenario.time_ms - scenario.time_ms % DAY_MS
    body = SubjectsRecount(PROVIDER, period_of(scenario.state, START_MS), until_ms, root, unopened)
    return scenario.sign(department, "subjects.recount", body)


def emergency(scenario: Scenario, **changes: object) -> Record:
    """Build CONSUMER's declaration of an emergency, by default within the allowed scope."""
    narrow = {"valid_until_ms": scenario.time_ms + 2 * DAY_MS} | changes
    body = EmergencyStart(grant_request(**narrow), "a flood")
    return scenario.sign(CONSUMER, "emergency.start", body)


def add_confirmed_emergency(scenario: Scenario) -> bytes:
    """Append an emergency and PROVIDER's confirmation; return the grant ID."""
    started = emergency(scenario)
    confirmation = EmergencyConfirm(started.record_id)
    key = scenario.tag_key(started.record_id)
    scenario.accept(started, scenario.sign(PROVIDER, "emergency.confirm", confirmation), key)
    return started.record_id


def review(
    scenario: Scenario, grant_id: bytes, department: str = PROVIDER, verdict: str = "justified"
) -> Record:
    """Build a review of an emergency."""
    body = EmergencyReview(grant_id, verdict, "the flood was real")
    return scenario.sign(department, "emergency.review", body)
