"""A publisher cannot get around the co-approvers of its dataset."""

from typing import Any

import pytest
from msgspec.structs import replace

from contracts.catalogue import get_dataset
from contracts.emergencies import EmergencyConfirm, EmergencyReview
from contracts.governance import Ballot
from contracts.grants import get_next_action
from contracts.membership import RemoveCoApprover
from ledger.records import Record
from unit.contracts.builders import emergency
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import (
    DATASET,
    PROVIDER,
    THIRD_PARTY,
    description,
    offer,
)

REMOVAL = RemoveCoApprover(PROVIDER, DATASET, THIRD_PARTY)


def change(scenario: GovernanceScenario, **changes: Any) -> Record:
    body = replace(offer(co_approvers=(THIRD_PARTY,)), **changes)
    return scenario.sign(PROVIDER, "dataset.change", body, document=description())


def co_approvers(scenario: GovernanceScenario) -> tuple[str, ...]:
    dataset = get_dataset(scenario.state, PROVIDER, DATASET)
    assert dataset is not None
    return dataset.offer.co_approvers


@pytest.fixture
def guarded() -> GovernanceScenario:
    """A ledger on which THIRD_PARTY became a co-approver after the first grant."""
    scenario = GovernanceScenario()
    scenario.accept(change(scenario))
    return scenario


@pytest.mark.parametrize("names", [(), ("transport",)])
def test_publisher_cannot_remove_or_replace_co_approver(
    guarded: GovernanceScenario, names: tuple[str, ...]
) -> None:
    assert guarded.codes(change(guarded, co_approvers=names)) == ["co-approver-required"]


def test_co_approver_is_removed_with_its_consent(guarded: GovernanceScenario) -> None:
    proposal = guarded.proposal(REMOVAL, PROVIDER)
    guarded.accept(proposal)
    assert co_approvers(guarded) == (THIRD_PARTY,)
    guarded.accept(guarded.sign(THIRD_PARTY, "consortium.ballot", Ballot(proposal.record_id, True)))
    assert co_approvers(guarded) == ()
    assert guarded.codes(guarded.proposal(REMOVAL, PROVIDER)) == ["nothing-to-change"]


def test_co_approver_is_removed_by_ballot_and_loses_its_rights(guarded: GovernanceScenario) -> None:
    pending = guarded.add_request()
    guarded.accept(guarded.reply(PROVIDER, "approve", pending))
    guarded.accept(guarded.decide(THIRD_PARTY, "suspend"))
    proposal = guarded.proposal(REMOVAL, PROVIDER)
    guarded.accept(proposal)
    for name in sorted(set(guarded.names) - {PROVIDER, THIRD_PARTY}):
        if co_approvers(guarded):
            guarded.accept(
                guarded.sign(name, "consortium.ballot", Ballot(proposal.record_id, True))
            )
    assert guarded.codes(guarded.decide(THIRD_PARTY, "revoke")) == ["not-the-provider"]
    awaited = get_next_action(guarded.state, guarded.grant(pending), time_ms=guarded.time_ms)
    assert awaited is not None and awaited.departments == (PROVIDER,)
    guarded.accept(guarded.reply(PROVIDER, "approve", pending), guarded.decide(PROVIDER, "resume"))
    assert guarded.grant(pending).status == guarded.grant().status == "approved"


def test_co_approver_can_revoke_older_grant(guarded: GovernanceScenario) -> None:
    guarded.accept(guarded.decide(THIRD_PARTY, "revoke"))
    assert guarded.codes(guarded.receipts()) == ["grant-revoked"]


def test_new_co_approver_decides_pending_request() -> None:
    scenario = GovernanceScenario()
    grant_id = scenario.add_request()
    scenario.accept(change(scenario), scenario.reply(PROVIDER, "approve", grant_id))
    assert scenario.grant(grant_id).status == "requested"
    scenario.accept(scenario.reply(THIRD_PARTY, "approve", grant_id))
    assert scenario.grant(grant_id).status == "approved"


def test_open_public_dataset_still_needs_its_co_approver(guarded: GovernanceScenario) -> None:
    guarded.accept(change(guarded, classification="public", sharing="open"))
    assert guarded.grant(guarded.add_grant()).status == "requested"


def test_only_co_approver_reviews_emergency(guarded: GovernanceScenario) -> None:
    started = emergency(guarded)
    confirmation = EmergencyConfirm(started.record_id)
    guarded.accept(started, guarded.sign(PROVIDER, "emergency.confirm", confirmation))
    review = EmergencyReview(started.record_id, "unjustified", "no flood")
    assert guarded.codes(guarded.sign(PROVIDER, "emergency.review", review)) == ["not-the-provider"]
    guarded.accept(guarded.sign(THIRD_PARTY, "emergency.review", review))


def test_co_approver_that_is_added_later_cannot_review_in_place_of_the_bypassed_one(
    guarded: GovernanceScenario,
) -> None:
    started = emergency(guarded)
    confirmation = EmergencyConfirm(started.record_id)
    guarded.accept(started, guarded.sign(PROVIDER, "emergency.confirm", confirmation))
    guarded.accept(change(guarded, co_approvers=tuple(sorted((THIRD_PARTY, "transport")))))
    review = EmergencyReview(started.record_id, "unjustified", "no flood")
    refused = guarded.sign("transport", "emergency.review", review)
    assert guarded.codes(refused) == ["not-the-provider"]
