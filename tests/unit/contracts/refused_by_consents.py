"""Refusal cases for consents and their withdrawal."""

from support.factories import sign_in_issuer

from contracts.consents import ConsentGive, ConsentWithdraw
from contracts.emergencies import EmergencyStart
from contracts.membership import AddIssuer, RemoveIssuer
from ledger.records import Record
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import CONSUMER, THIRD_PARTY, Submission, fake_id, grant_request
from unit.contracts.refused_by_state_machine import refused

CONSENT, CONSENT_ID, PORTAL = "dpv:Consent", fake_id("consent"), THIRD_PARTY


def add_consent_grant(governance: GovernanceScenario) -> bytes:
    """Approve a portal and a grant that relies on consent, and return the grant's id."""
    governance.pass_proposal(AddIssuer(PORTAL, sign_in_issuer()))
    return governance.add_grant(legal_basis=CONSENT)


def give_record(governance: GovernanceScenario, grant_id: bytes, by: str = PORTAL) -> Record:
    """Build the record of the consent CONSENT_ID."""
    body = ConsentGive(CONSENT_ID, grant_id, fake_id("terms"), registration=1)
    return governance.sign(by, "consent.give", body)


def withdraw_record(governance: GovernanceScenario, by: str = PORTAL) -> Record:
    """Build the withdrawal of the consent CONSENT_ID."""
    return governance.sign(by, "consent.withdraw", ConsentWithdraw(CONSENT_ID))


@refused("not-the-portal")
def consent_recorded_by_consumer(governance: GovernanceScenario) -> Submission:
    return give_record(governance, add_consent_grant(governance), by=CONSUMER)


@refused("consent-not-applicable")
def consent_to_grant_on_other_basis(governance: GovernanceScenario) -> Submission:
    add_consent_grant(governance)
    return give_record(governance, governance.grant_id)


@refused("consent-not-applicable")
def emergency_based_on_consent(governance: GovernanceScenario) -> Submission:
    request = grant_request(legal_basis=CONSENT, subjects_max=1)
    return governance.sign(CONSUMER, "emergency.start", EmergencyStart(request, "a flood"))


@refused("consent-exists")
def replay_of_withdrawn_consent(governance: GovernanceScenario) -> Submission:
    grant_id = add_consent_grant(governance)
    governance.accept(give_record(governance, grant_id), withdraw_record(governance))
    return give_record(governance, grant_id)


@refused("unknown-consent")
def withdrawal_of_unknown_consent(governance: GovernanceScenario) -> Submission:
    return withdraw_record(governance)


@refused("not-the-portal")
def withdrawal_by_consumer(governance: GovernanceScenario) -> Submission:
    governance.accept(give_record(governance, add_consent_grant(governance)))
    return withdraw_record(governance, by=CONSUMER)


@refused("consent-withdrawn")
def second_withdrawal(governance: GovernanceScenario) -> Submission:
    grant_id = add_consent_grant(governance)
    governance.accept(give_record(governance, grant_id), withdraw_record(governance))
    return withdraw_record(governance)


@refused("consent-withdrawn")
def loss_after_requested_withdrawal(governance: GovernanceScenario) -> Submission:
    grant_id = add_consent_grant(governance)
    governance.accept(give_record(governance, grant_id), withdraw_record(governance))
    return governance.sign(PORTAL, "consent.withdraw", ConsentWithdraw(CONSENT_ID, "lost"))


@refused("unknown-consent")
def replacement_of_unknown_consent(governance: GovernanceScenario) -> Submission:
    body = ConsentGive(fake_id("new"), add_consent_grant(governance), bytes(32), 1, (CONSENT_ID,))
    return governance.sign(PORTAL, "consent.give", body)


@refused("unknown-issuer")
def consent_under_an_ended_registration(governance: GovernanceScenario) -> Submission:
    grant_id = add_consent_grant(governance)
    governance.pass_proposal(RemoveIssuer(sign_in_issuer().url))
    governance.pass_proposal(AddIssuer(PORTAL, sign_in_issuer()))
    return give_record(governance, grant_id)


@refused("consent-withdrawn")
def withdrawal_by_a_former_portal(governance: GovernanceScenario) -> Submission:
    governance.accept(give_record(governance, add_consent_grant(governance)))
    governance.pass_proposal(AddIssuer(CONSUMER, sign_in_issuer()))
    return withdraw_record(governance)


@refused("unknown-grant")
def consent_to_unknown_grant(governance: GovernanceScenario) -> Submission:
    add_consent_grant(governance)
    return give_record(governance, fake_id("no grant"))
