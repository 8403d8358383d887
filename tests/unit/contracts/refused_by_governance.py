"""Refusal cases for governance and for suspended or retired departments."""

from dataclasses import replace

import msgspec
from support.factories import (
    joining_enrolment,
    node_description,
    sign_enrolment,
    sign_in_issuer,
    signer,
)

from contracts.consortium import DEPARTMENT_KEYS_MAX, DEPARTMENT_NODES_MAX, get_node
from contracts.governance import OPEN_PROPOSALS_MAX
from contracts.grants import GrantApprove
from contracts.keys import NodeMove
from contracts.membership import (
    AddIssuer,
    AdmitDepartment,
    AdmitNode,
    ChangeSetting,
    ChangeVoters,
    RemoveCoApprover,
    RemoveIssuer,
    ReplaceNode,
    ResumeDepartment,
    RetireDepartment,
    RetireNode,
    RevokeKey,
    SetResidentNumber,
    SuspendDepartment,
)
from ledger.genesis import EnrolledDepartment, RecordKey, ResidentNumber, SignedEnrolment
from ledger.statements import NO_LEDGER
from unit.contracts import (
    refused_by_catalogue,
    refused_by_consents,
    refused_by_disclosure,
    refused_by_exchanges,
    refused_by_grants,
    refused_by_policies,
    refused_by_retention,
    refused_by_writes,
)
from unit.contracts.builders import add_access, index_record, recount_record
from unit.contracts.governance_harness import NEWCOMER, GovernanceScenario
from unit.contracts.harness import (
    CONSUMER,
    PROVIDER,
    THIRD_PARTY,
    Submission,
    fake_id,
    grant_request,
)
from unit.contracts.refused_by_state_machine import CASES, refused

PURPOSES = ("checkpoint", "proposal", "tls", "publication")


def with_suspended(governance: GovernanceScenario, name: str = THIRD_PARTY) -> GovernanceScenario:
    """Suspend a department and return the scenario."""
    governance.pass_proposal(SuspendDepartment(name))
    return governance


def with_retired(governance: GovernanceScenario, name: str = THIRD_PARTY) -> GovernanceScenario:
    """Retire a department and return the scenario."""
    governance.pass_proposal(RetireDepartment(name))
    return governance


def with_one_active_department(governance: GovernanceScenario) -> GovernanceScenario:
    """Suspend every department except transport and return the scenario."""
    for name in governance.names:
        if name != "transport":
            governance.pass_proposal(SuspendDepartment(name), "transport")
    return governance


def enrolment_with_nodes(governance: GovernanceScenario, name: str, count: int) -> SignedEnrolment:
    """Build an enrolment with one record key and `count` nodes."""
    key = signer(f"{name}/9/records")
    department = EnrolledDepartment(
        department=name,
        title=name,
        record_keys=(RecordKey(key.public_key, "the node"),),
        nodes=tuple(node_description(name, 10 + index) for index in range(count)),
    )
    signers = [key]
    for index in range(count):
        signers += [signer(f"{name}/{10 + index}/{purpose}") for purpose in PURPOSES]
    signed = sign_enrolment(department, governance.city.ledger_id, signers)
    return SignedEnrolment(signed.enrolment_bytes, signed.signatures)


# Departments


@refused("department-exists")
def admission_with_existing_name(governance: GovernanceScenario) -> Submission:
    return governance.proposal(AdmitDepartment(governance.enrolment("health", 1)))


@refused("department-exists")
def admission_with_retired_name(governance: GovernanceScenario) -> Submission:
    enrolment = governance.enrolment(THIRD_PARTY, 1)
    return with_retired(governance).proposal(AdmitDepartment(enrolment))


@refused("unknown-department")
def suspension_of_unknown_department(governance: GovernanceScenario) -> Submission:
    return governance.proposal(SuspendDepartment(NEWCOMER))


@refused("unknown-department")
def node_for_unknown_department(governance: GovernanceScenario) -> Submission:
    return governance.proposal(AdmitNode(governance.enrolment()))


@refused("department-retired")
def resumption_of_retired_department(governance: GovernanceScenario) -> Submission:
    return with_retired(governance).proposal(ResumeDepartment(THIRD_PARTY))


@refused("department-retired")
def node_for_retired_department(governance: GovernanceScenario) -> Submission:
    return with_retired(governance).proposal(AdmitNode(governance.enrolment(THIRD_PARTY, 1)))


@refused("department-retired")
def record_by_retired_department(governance: GovernanceScenario) -> Submission:
    return with_retired(governance).key_add(THIRD_PARTY)


@refused("department-retired")
def receipt_for_retired_consumer(governance: GovernanceScenario) -> Submission:
    return with_retired(governance, CONSUMER).receipts()


@refused("department-suspended")
def request_by_suspended_department(governance: GovernanceScenario) -> Submission:
    return with_suspended(governance, CONSUMER).sign(CONSUMER, "grant.request", grant_request())


@refused("department-suspended")
def request_to_suspended_provider(governance: GovernanceScenario) -> Submission:
    return with_suspended(governance, PROVIDER).sign(CONSUMER, "grant.request", grant_request())


@refused("department-suspended")
def receipt_for_suspended_consumer(governance: GovernanceScenario) -> Submission:
    return with_suspended(governance, CONSUMER).receipts()


@refused("department-suspended")
def receipt_by_suspended_provider(governance: GovernanceScenario) -> Submission:
    return with_suspended(governance, PROVIDER).receipts()


@refused("department-suspended")
def ballot_by_suspended_department(governance: GovernanceScenario) -> Submission:
    proposal_id = governance.open_proposal(SuspendDepartment(PROVIDER))
    return with_suspended(governance).ballot(THIRD_PARTY, proposal_id)


@refused("department-suspended")
def key_added_by_suspended_department(governance: GovernanceScenario) -> Submission:
    return with_suspended(governance).key_add(THIRD_PARTY)


@refused("last-department")
def suspension_of_last_department(governance: GovernanceScenario) -> Submission:
    return with_one_active_department(governance).proposal(
        SuspendDepartment("transport"), "transport"
    )


@refused("last-department")
def retirement_of_last_department(governance: GovernanceScenario) -> Submission:
    return with_one_active_department(governance).proposal(
        RetireDepartment("transport"), "transport"
    )


@refused("nothing-to-change")
def suspension_of_suspended_department(governance: GovernanceScenario) -> Submission:
    return with_suspended(governance).proposal(SuspendDepartment(THIRD_PARTY))


@refused("nothing-to-change")
def resumption_of_active_department(governance: GovernanceScenario) -> Submission:
    return governance.proposal(ResumeDepartment(THIRD_PARTY))


# Enrolments and nodes


@refused("invalid-enrolment")
def enrolment_without_ledger_id(governance: GovernanceScenario) -> Submission:
    return governance.proposal(AdmitDepartment(joining_enrolment(NO_LEDGER, NEWCOMER).signed()))


@refused("invalid-enrolment")
def enrolment_with_invalid_signature(governance: GovernanceScenario) -> Submission:
    valid = governance.enrolment()
    forged = SignedEnrolment(valid.enrolment, (*valid.signatures[:-1], bytes(64)))
    return governance.proposal(AdmitDepartment(forged))


@refused("invalid-enrolment")
def enrolment_with_missing_signature(governance: GovernanceScenario) -> Submission:
    valid = governance.enrolment()
    short = SignedEnrolment(valid.enrolment, valid.signatures[:-1])
    return governance.proposal(AdmitDepartment(short))


@refused("invalid-enrolment")
def malformed_enrolment(governance: GovernanceScenario) -> Submission:
    return governance.proposal(AdmitDepartment(SignedEnrolment(b"words", ())))


@refused("invalid-enrolment")
def node_admission_without_node(governance: GovernanceScenario) -> Submission:
    return governance.proposal(AdmitNode(enrolment_with_nodes(governance, "health", 0)))


@refused("invalid-enrolment")
def replacement_node_from_other_department(governance: GovernanceScenario) -> Submission:
    enrolment = governance.enrolment("housing", 1)
    return governance.proposal(ReplaceNode(governance.node_of("health"), enrolment, True))


@refused("invalid-enrolment")
def two_replacements_for_one_node(governance: GovernanceScenario) -> Submission:
    enrolment = enrolment_with_nodes(governance, "health", 2)
    return governance.proposal(ReplaceNode(governance.node_of("health"), enrolment, True))


@refused("invalid-enrolment")
def new_key_with_invalid_proof(governance: GovernanceScenario) -> Submission:
    record = governance.key_add("health")
    body = msgspec.msgpack.decode(record.header.body)
    return governance.sign("health", "key.add", [body[0], bytes(64), None])


@refused("invalid-enrolment")
def new_key_with_proof_for_other_department(governance: GovernanceScenario) -> Submission:
    return governance.key_add("health", key_of="housing")


@refused("invalid-enrolment")
def new_key_of_low_order(governance: GovernanceScenario) -> Submission:
    return governance.sign("health", "key.add", [[b"\x01" + bytes(31), "a thief"], bytes(64), None])


@refused("invalid-enrolment")
def recovery_with_other_departments_key(governance: GovernanceScenario) -> Submission:
    return governance.key_recover("health", recovery="housing")


@refused("invalid-enrolment")
def recovered_key_with_invalid_proof(governance: GovernanceScenario) -> Submission:
    body = msgspec.msgpack.decode(governance.key_recover("health").header.body)
    return governance.sign("transport", "key.recover", [*body[:3], bytes(64), body[4]])


@refused("recovery-superseded")
def replayed_recovery(governance: GovernanceScenario) -> Submission:
    governance.accept(governance.key_recover("health"))
    return governance.key_recover("health", by="housing")


@refused("department-retired")
def recovery_for_retired_department(governance: GovernanceScenario) -> Submission:
    return with_retired(governance).key_recover(THIRD_PARTY, by="health")


@refused("unknown-department")
def recovery_for_unknown_department(governance: GovernanceScenario) -> Submission:
    return governance.key_recover("parks")


@refused("unknown-key")
def recovery_without_recovery_key(governance: GovernanceScenario) -> Submission:
    governance.pass_proposal(AdmitDepartment(enrolment_with_nodes(governance, "parks", 1)))
    return governance.key_recover("parks")


@refused("key-in-use")
def enrolment_reusing_founder_keys(governance: GovernanceScenario) -> Submission:
    return governance.proposal(AdmitNode(governance.enrolment("health", 0)))


@refused("key-in-use")
def key_added_twice(governance: GovernanceScenario) -> Submission:
    governance.accept(governance.key_add("health"))
    return governance.key_add("health")


@refused("key-in-use")
def revoked_key_added_again(governance: GovernanceScenario) -> Submission:
    governance.accept(governance.key_add("health"))
    governance.accept(governance.key_revoke("health", signer("health/more/1").public_key))
    return governance.key_add("health")


@refused("unknown-node")
def retirement_of_unknown_node(governance: GovernanceScenario) -> Submission:
    return governance.proposal(RetireNode(fake_id("node")))


@refused("unknown-node")
def retirement_of_retired_node(governance: GovernanceScenario) -> Submission:
    governance.pass_proposal(RetireNode(governance.node_of(THIRD_PARTY)))
    return governance.proposal(RetireNode(governance.node_of(THIRD_PARTY)))


@refused("unknown-node")
def replacement_of_unknown_node(governance: GovernanceScenario) -> Submission:
    return governance.proposal(
        ReplaceNode(fake_id("node"), governance.enrolment("health", 1), False)
    )


@refused("unknown-node")
def unknown_node_as_voter(governance: GovernanceScenario) -> Submission:
    return governance.proposal(ChangeVoters((fake_id("node"),), ()))


@refused("unknown-node")
def retired_node_as_voter(governance: GovernanceScenario) -> Submission:
    governance.pass_proposal(RetireNode(governance.node_of(THIRD_PARTY)))
    return governance.proposal(ChangeVoters((governance.node_of(THIRD_PARTY),), ()))


@refused("unknown-dataset")
def co_approver_of_unknown_dataset(governance: GovernanceScenario) -> Submission:
    return governance.proposal(RemoveCoApprover("health", "pupils", THIRD_PARTY))


@refused("limit-reached")
def too_many_nodes_in_department(governance: GovernanceScenario) -> Submission:
    for start in range(1, DEPARTMENT_NODES_MAX):
        governance.pass_proposal(AdmitNode(governance.enrolment("health", start)))
    return governance.proposal(AdmitNode(governance.enrolment("health", DEPARTMENT_NODES_MAX)))


@refused("limit-reached")
def too_many_keys_in_department(governance: GovernanceScenario) -> Submission:
    for number in range(1, DEPARTMENT_KEYS_MAX):
        governance.accept(governance.key_add("health", number))
    return governance.key_add("health", DEPARTMENT_KEYS_MAX)


# Sign-in issuers


@refused("invalid-issuer")
def representation_without_an_end(governance: GovernanceScenario) -> Submission:
    issuer = msgspec.structs.replace(sign_in_issuer(), represented_until_claim="")
    return governance.proposal(AddIssuer("health", issuer))


@refused("invalid-issuer")
def scope_without_openid(governance: GovernanceScenario) -> Submission:
    issuer = msgspec.structs.replace(sign_in_issuer(), scope="openid2 profile")
    return governance.proposal(AddIssuer("health", issuer))


@refused("no-resident-number")
def issuer_without_resident_number(governance: GovernanceScenario) -> Submission:
    governance.restart(replace(governance.city, resident_number=None))
    return governance.proposal(AddIssuer("health", sign_in_issuer()))


@refused("invalid-resident-number")
def replacement_of_used_resident_number(governance: GovernanceScenario) -> Submission:
    return governance.proposal(SetResidentNumber(ResidentNumber("BSN", ("[0-9]{9}",))))


@refused("portal-exists")
def second_portal(governance: GovernanceScenario) -> Submission:
    governance.pass_proposal(AddIssuer("health", sign_in_issuer()))
    return governance.proposal(AddIssuer("housing", sign_in_issuer("https://other.example")))


@refused("unknown-issuer")
def removal_of_unknown_issuer(governance: GovernanceScenario) -> Submission:
    return governance.proposal(RemoveIssuer("https://id.example"))


# Voters


@refused("nothing-to-change")
def promotion_of_existing_voter(governance: GovernanceScenario) -> Submission:
    return governance.proposal(ChangeVoters((governance.node_of("health"),), ()))


@refused("nothing-to-change")
def empty_voter_change(governance: GovernanceScenario) -> Submission:
    return governance.proposal(ChangeVoters((), ()))


@refused("not-a-voter")
def demotion_of_learner(governance: GovernanceScenario) -> Submission:
    learner = governance.admit()
    return governance.proposal(ChangeVoters((), (learner,)))


@refused("not-a-voter")
def voting_replacement_for_learner(governance: GovernanceScenario) -> Submission:
    learner = governance.admit()
    return governance.proposal(ReplaceNode(learner, governance.enrolment(NEWCOMER, 1), True))


@refused("invalid-voters")
def too_few_voters(governance: GovernanceScenario) -> Submission:
    leaving = tuple(sorted(governance.node_of(name) for name in governance.names[:3]))
    return governance.proposal(ChangeVoters((), leaving))


@refused("invalid-voters")
def too_many_voters(governance: GovernanceScenario) -> Submission:
    governance.pass_proposal(ChangeSetting("voters-max", 5))
    return governance.proposal(ChangeVoters((governance.admit(),), ()))


@refused("invalid-voters")
def unsorted_voters(governance: GovernanceScenario) -> Submission:
    leaving = sorted((governance.node_of(name) for name in governance.names[:2]), reverse=True)
    return governance.proposal(ChangeVoters((), tuple(leaving)))


@refused("invalid-voters")
def retirement_leaving_too_few_voters(governance: GovernanceScenario) -> Submission:
    governance.pass_proposal(ChangeSetting("voters-min", 5))
    return governance.proposal(RetireDepartment(THIRD_PARTY))


@refused("voter-change-in-progress")
def voter_change_while_joint(governance: GovernanceScenario) -> Submission:
    governance.change_voters((), (governance.node_of(THIRD_PARTY),))
    governance.step()
    return governance.proposal(RetireNode(governance.node_of("health")))


# Keys and settings


@refused("unknown-key")
def revocation_of_other_departments_key(governance: GovernanceScenario) -> Submission:
    return governance.key_revoke("health", governance.city.record_signer("housing").public_key)


@refused("unknown-key")
def revocation_of_unknown_key(governance: GovernanceScenario) -> Submission:
    return governance.proposal(RevokeKey(fake_id("key")))


@refused("unknown-key")
def record_signed_with_revoked_key(governance: GovernanceScenario) -> Submission:
    governance.accept(governance.key_add(THIRD_PARTY))
    governance.accept(governance.key_revoke(THIRD_PARTY))
    return governance.sign(THIRD_PARTY, "grant.request", grant_request())


@refused("unknown-node")
def move_of_other_departments_node(governance: GovernanceScenario) -> Submission:
    body = NodeMove(governance.node_of("housing"), "health.example:7400")
    return governance.sign("health", "node.move", body)


@refused("nothing-to-change")
def move_to_current_address(governance: GovernanceScenario) -> Submission:
    node_id = governance.node_of("health")
    known = get_node(governance.state, node_id)
    assert known is not None
    return governance.sign("health", "node.move", NodeMove(node_id, known.description.rpc_address))


@refused("nothing-to-change")
def revocation_of_revoked_key(governance: GovernanceScenario) -> Submission:
    key = governance.city.record_signer(THIRD_PARTY).public_key
    governance.accept(governance.key_add(THIRD_PARTY))
    governance.accept(governance.key_revoke(THIRD_PARTY))
    return governance.proposal(RevokeKey(key))


@refused("last-key")
def revocation_of_last_key(governance: GovernanceScenario) -> Submission:
    return governance.key_revoke("health")


@refused("no-own-node")
def recount_by_department_without_node(governance: GovernanceScenario) -> Submission:
    governance.pass_proposal(RetireNode(governance.node_of(THIRD_PARTY)))
    add_access(governance)
    governance.accept(index_record(governance))
    return recount_record(governance, department=THIRD_PARTY)


@refused("host-key-not-allowed")
def proposal_signed_by_host(governance: GovernanceScenario) -> Submission:
    governance.accept(governance.key_add("health", host="housing"))
    return governance.proposal(ChangeSetting("voters-min", 1), "health", by=signer("health/more/1"))


@refused("host-key-not-allowed")
def key_added_by_host(governance: GovernanceScenario) -> Submission:
    governance.accept(governance.key_add("health", host="housing"))
    return governance.key_add("health", 2, by=signer("health/more/1"))


@refused("host-key-not-allowed")
def request_signed_by_suspended_host(governance: GovernanceScenario) -> Submission:
    governance.accept(governance.key_add("housing", host=THIRD_PARTY))
    by = signer("housing/more/1")
    return with_suspended(governance).sign("housing", "grant.request", grant_request(), by=by)


@refused("host-key-not-allowed")
def approval_signed_by_retired_host(governance: GovernanceScenario) -> Submission:
    governance.accept(governance.key_add(PROVIDER, host=THIRD_PARTY))
    body, by = GrantApprove(governance.add_request(), 1), signer(f"{PROVIDER}/more/1")
    return with_retired(governance).sign(PROVIDER, "grant.approve", body, by=by)


@refused("department-suspended")
def suspended_department_as_host(governance: GovernanceScenario) -> Submission:
    return with_suspended(governance).key_add("health", host=THIRD_PARTY)


@refused("unknown-node")
def host_without_node(governance: GovernanceScenario) -> Submission:
    return governance.key_add("health", host="nobody")


@refused("invalid-setting")
def unknown_setting(governance: GovernanceScenario) -> Submission:
    return governance.proposal(ChangeSetting("colour", 1))


@refused("invalid-setting")
def setting_out_of_bounds(governance: GovernanceScenario) -> Submission:
    return governance.proposal(ChangeSetting("voters-min", 65))


@refused("invalid-setting")
def voter_minimum_above_maximum(governance: GovernanceScenario) -> Submission:
    return governance.proposal(ChangeSetting("voters-min", 8))


@refused("invalid-setting")
def setting_fixed_by_genesis(governance: GovernanceScenario) -> Submission:
    return governance.proposal(ChangeSetting("byzantine-voters", 1))


@refused("nothing-to-change")
def unchanged_setting(governance: GovernanceScenario) -> Submission:
    return governance.proposal(ChangeSetting("voters-min", 3))


# Proposals


@refused("unknown-proposal")
def ballot_on_unknown_proposal(governance: GovernanceScenario) -> Submission:
    return governance.ballot("health", fake_id("proposal"))


@refused("unknown-proposal")
def withdrawal_of_unknown_proposal(governance: GovernanceScenario) -> Submission:
    return governance.withdrawal("health", fake_id("proposal"))


@refused("proposal-closed")
def ballot_on_decided_proposal(governance: GovernanceScenario) -> Submission:
    proposal_id = governance.open_almost_passed(ChangeSetting("voters-min", 1))
    governance.accept(governance.ballot("tourism", proposal_id))
    return governance.ballot("transport", proposal_id)


@refused("proposal-closed")
def ballot_on_rejected_proposal(governance: GovernanceScenario) -> Submission:
    proposal_id = governance.open_proposal(ChangeSetting("voters-min", 1))
    governance.accept(governance.ballot("health", proposal_id, False))
    governance.accept(governance.ballot("housing", proposal_id, False))
    return governance.ballot("transport", proposal_id)


@refused("proposal-closed")
def ballot_on_withdrawn_proposal(governance: GovernanceScenario) -> Submission:
    proposal_id = governance.open_proposal(ChangeSetting("voters-min", 1))
    governance.accept(governance.withdrawal("civil-affairs", proposal_id))
    return governance.ballot("transport", proposal_id)


@refused("proposal-closed")
def withdrawal_of_decided_proposal(governance: GovernanceScenario) -> Submission:
    proposal_id = governance.open_almost_passed(ChangeSetting("voters-min", 1))
    governance.accept(governance.ballot("tourism", proposal_id))
    return governance.withdrawal("civil-affairs", proposal_id)


@refused("already-voted")
def repeated_ballot(governance: GovernanceScenario) -> Submission:
    proposal_id = governance.open_proposal(ChangeSetting("voters-min", 1))
    return governance.ballot("civil-affairs", proposal_id)


@refused("not-the-proposer")
def withdrawal_of_other_departments_proposal(governance: GovernanceScenario) -> Submission:
    proposal_id = governance.open_proposal(ChangeSetting("voters-min", 1))
    return governance.withdrawal("health", proposal_id)


@refused("too-many-proposals")
def too_many_open_proposals(governance: GovernanceScenario) -> Submission:
    for value in range(OPEN_PROPOSALS_MAX):
        governance.open_proposal(ChangeSetting("record-skew-ms", value))
    return governance.proposal(ChangeSetting("voters-min", 1))


CASE_MODULES = (
    refused_by_catalogue,
    refused_by_consents,
    refused_by_disclosure,
    refused_by_grants,
    refused_by_policies,
    refused_by_retention,
    refused_by_exchanges,
    refused_by_writes,
)
"""Imported so that their cases are registered."""

ALL_CASES = tuple(CASES)
"""Every registered case, for the state machine and all contracts."""
