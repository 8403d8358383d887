"""Tests for proposals and ballots: when a vote is decided and when its action takes effect."""

import msgspec
import pytest
from support.factories import START_MS, InMemoryConsortium, node_description, sign_enrolment, signer

from contracts.consortium import (
    DEPARTMENT_KEYS_MAX,
    NODES_MAX,
    config_change_between,
    department_of_key,
    get_active_departments,
    get_active_nodes,
    get_departing_nodes,
    get_member,
    get_node,
    get_serving_department,
    get_setting,
    get_target_voters,
    may_act_for,
    next_config_change,
    voters_after,
)
from contracts.governance import CastVote, is_open, tally
from contracts.grants import GrantDecision, find_grant_refusal
from contracts.keys import KeyAdd, KeyRecover
from contracts.membership import (
    ACTIONS,
    AdmitDepartment,
    AdmitNode,
    ChangeSetting,
    ChangeVoters,
    ReplaceNode,
    ResumeDepartment,
    RetireDepartment,
    RetireNode,
    RevokeKey,
    SuspendDepartment,
)
from ledger.blocks import ConfigChange, VoterSets
from ledger.genesis import EnrolledDepartment, RecordKey
from unit.contracts.governance_harness import NEWCOMER, GovernanceScenario
from unit.contracts.harness import (
    CONSUMER,
    DAY_MS,
    PROVIDER,
    THIRD_PARTY,
    description,
    fake_id,
    grant_request,
    offer,
)

CHANGE = ChangeSetting("record-skew-ms", 7_000)


@pytest.fixture
def governance() -> GovernanceScenario:
    return GovernanceScenario()


def status(governance: GovernanceScenario, name: str) -> str:
    known = get_member(governance.state, name)
    assert known is not None
    return known.status


# Voting


def test_proposal_is_decided_by_ballot_that_reaches_threshold(
    governance: GovernanceScenario,
) -> None:
    proposal_id = governance.open_almost_passed(CHANGE)
    assert get_setting(governance.state, "record-skew-ms") == 5_000
    block = governance.accept(governance.ballot("tourism", proposal_id))
    known = governance.proposal_state(proposal_id)
    assert (known.status, known.decided_height) == ("decided", block.height)
    assert get_setting(governance.state, "record-skew-ms") == 7_000


def test_decision_applies_from_next_record_in_same_block(
    governance: GovernanceScenario,
) -> None:
    proposal_id = governance.open_almost_passed(SuspendDepartment(THIRD_PARTY))
    before = governance.sign(THIRD_PARTY, "grant.request", grant_request())
    after = governance.sign(THIRD_PARTY, "grant.request", grant_request(description="another one"))
    deciding = governance.ballot("transport", proposal_id)
    assert governance.codes(before, deciding, after) == ["department-suspended"]
    assert governance.proposal_state(proposal_id).status == "decided"


@pytest.mark.parametrize(
    ("percent", "departments", "needed"),
    [(50, 1, 1), (50, 2, 2), (50, 4, 3), (66, 3, 2), (66, 6, 4), (66, 50, 34), (99, 5, 5)],
)
def test_approvals_must_exceed_threshold_percentage(
    percent: int, departments: int, needed: int
) -> None:
    names = tuple(f"department-{number:02}" for number in range(departments))
    percents = (("setting-threshold-percent", percent),)
    governance = GovernanceScenario(InMemoryConsortium(names, 1, percents), with_grant=False)
    record = governance.proposal(CHANGE, names[0])
    governance.accept(record)
    for count, name in enumerate(names[1:], 1):
        known = governance.proposal_state(record.record_id)
        assert tally(governance.state, known).needed == needed
        assert (known.status == "decided") is (count >= needed)
        if known.status == "decided":
            break
        governance.accept(governance.ballot(name, record.record_id))
    assert governance.proposal_state(record.record_id).status == "decided"


def test_proposal_is_rejected_once_threshold_is_unreachable(governance: GovernanceScenario) -> None:
    proposal_id = governance.open_proposal(CHANGE)
    governance.accept(governance.ballot("health", proposal_id, False))
    assert governance.proposal_state(proposal_id).status == "open"
    block = governance.accept(governance.ballot("housing", proposal_id, False))
    known = governance.proposal_state(proposal_id)
    assert (known.status, known.decided_height) == ("rejected", block.height)


def test_new_ballot_replaces_departments_earlier_ballot(governance: GovernanceScenario) -> None:
    proposal_id = governance.open_proposal(CHANGE)
    governance.accept(governance.ballot("health", proposal_id, False))
    governance.accept(governance.ballot("health", proposal_id))
    governance.accept(governance.ballot("civil-affairs", proposal_id, False))
    now_ms = governance.time_ms
    assert governance.proposal_state(proposal_id).ballots == (
        CastVote("civil-affairs", False, now_ms - 1_000),
        CastVote("health", True, now_ms - 2_000),
    )


def test_older_ballot_cannot_override_newer_one(governance: GovernanceScenario) -> None:
    proposal_id = governance.open_almost_passed(CHANGE)
    refused = governance.ballot("health", proposal_id)
    governance.execute()
    governance.accept(governance.ballot("health", proposal_id, False))
    assert governance.codes(refused) == ["already-voted"]
    assert governance.proposal_state(proposal_id).status == "open"


def test_only_ballots_of_active_departments_count(governance: GovernanceScenario) -> None:
    proposal_id = governance.open_almost_passed(CHANGE)
    governance.pass_proposal(SuspendDepartment("health"))
    counted = tally(governance.state, governance.proposal_state(proposal_id))
    assert (counted.approvals, counted.departments, counted.needed) == (2, 4, 3)
    governance.accept(governance.ballot("tourism", proposal_id))
    assert governance.proposal_state(proposal_id).status == "decided"


def test_lowered_threshold_applies_only_on_next_ballot(
    governance: GovernanceScenario,
) -> None:
    proposal_id = governance.open_almost_passed(CHANGE)
    governance.pass_proposal(SuspendDepartment("transport"))
    known = governance.proposal_state(proposal_id)
    assert known.status == "open"
    assert tally(governance.state, known).is_decided
    governance.accept(governance.ballot("health", proposal_id))
    assert governance.proposal_state(proposal_id).status == "decided"


def test_admitted_department_votes_like_founders(governance: GovernanceScenario) -> None:
    governance.admit()
    proposal_id = governance.open_proposal(CHANGE, by=NEWCOMER)
    counted = tally(governance.state, governance.proposal_state(proposal_id))
    assert (counted.departments, counted.needed) == (6, 4)
    for name in ("health", "housing"):
        governance.accept(governance.ballot(name, proposal_id))
    assert governance.proposal_state(proposal_id).status == "open"
    governance.accept(governance.ballot("tourism", proposal_id))
    assert governance.proposal_state(proposal_id).status == "decided"


def test_expired_proposal_accepts_no_ballots(governance: GovernanceScenario) -> None:
    proposal_id = governance.open_proposal(CHANGE)
    known = governance.proposal_state(proposal_id)
    assert known.expires_ms == governance.time_ms + 30 * DAY_MS
    assert is_open(known, time_ms=known.expires_ms - 1)
    assert not is_open(known, time_ms=known.expires_ms)
    late = known.expires_ms
    governance.accept(
        governance.ballot("health", proposal_id, created_ms=late - 1), time_ms=late - 1
    )
    last = governance.ballot("housing", proposal_id, created_ms=late)
    assert governance.codes(last, time_ms=late) == ["proposal-closed"]


def test_expired_and_closed_proposals_do_not_count_towards_limit(
    governance: GovernanceScenario,
) -> None:
    ids = [governance.open_proposal(ChangeSetting("record-skew-ms", value)) for value in range(16)]
    governance.accept(governance.withdrawal("civil-affairs", ids[0]))
    governance.open_proposal(CHANGE)
    assert governance.codes(governance.proposal(CHANGE)) == ["too-many-proposals"]
    later = START_MS + 40 * DAY_MS
    governance.accept(governance.proposal(CHANGE, created_ms=later), time_ms=later)


def test_proposals_are_listed_in_order(governance: GovernanceScenario) -> None:
    ids = [governance.open_proposal(CHANGE, name) for name in governance.names]
    assert governance.lists[b"list/proposals"] == ids
    governance.verify()


def test_deciding_ballot_is_refused_if_action_is_no_longer_possible(
    governance: GovernanceScenario,
) -> None:
    stranger = governance.node_of(THIRD_PARTY)
    proposal_id = governance.open_almost_passed(RetireNode(stranger))
    governance.pass_proposal(ChangeSetting("voters-min", 5))
    assert governance.codes(governance.ballot("tourism", proposal_id)) == ["invalid-voters"]
    assert governance.proposal_state(proposal_id).status == "open"
    governance.pass_proposal(ChangeSetting("voters-min", 4))
    governance.accept(governance.ballot("tourism", proposal_id))
    assert stranger not in get_active_nodes(governance.state)


def test_voters_must_outnumber_byzantine_voters() -> None:
    governance = GovernanceScenario(
        InMemoryConsortium(settings=(("byzantine-voters", 1), ("voters-min", 1))), with_grant=False
    )
    leaving = sorted(governance.node_of(name) for name in governance.names[1:])
    assert governance.codes(governance.proposal(ChangeVoters((), tuple(leaving)))) == [
        "invalid-voters"
    ]
    governance.accept(governance.proposal(ChangeVoters((), tuple(leaving[1:]))))


def test_sole_department_decides_by_proposing() -> None:
    governance = GovernanceScenario(InMemoryConsortium(("health",), 1), with_grant=False)
    record = governance.proposal(AdmitDepartment(governance.enrolment()), "health")
    governance.accept(record)
    assert governance.proposal_state(record.record_id).status == "decided"
    assert get_active_departments(governance.state) == (NEWCOMER, "health")


def test_each_action_uses_threshold_of_its_category(governance: GovernanceScenario) -> None:
    assert len(ACTIONS) == 17
    for rule in ACTIONS.values():
        assert 50 <= get_setting(governance.state, rule.threshold) <= 99
    governance.open_almost_passed(
        RevokeKey(governance.city.record_signer("health").public_key), ballots=2
    )


# Departments


def test_admitted_department_participates_with_learner_node(governance: GovernanceScenario) -> None:
    learner = governance.admit()
    assert status(governance, NEWCOMER) == "active"
    known = get_node(governance.state, learner)
    assert known is not None
    assert (known.department, known.retired_height) == (NEWCOMER, None)
    assert known.since_height == governance.tip.height
    assert learner in get_active_nodes(governance.state)
    assert learner not in get_target_voters(governance.state)
    publish = governance.sign(NEWCOMER, "dataset.publish", offer("boats"), document=description())
    governance.accept(publish, governance.sign(NEWCOMER, "grant.request", grant_request()))


def test_suspended_department_may_only_terminate_and_settle(governance: GovernanceScenario) -> None:
    grant_id = governance.add_grant(exchanges_max=0, rows_max=0)
    governance.accept(governance.receipts(2, grant_id=grant_id))
    governance.accept(governance.key_add(PROVIDER))
    governance.pass_proposal(SuspendDepartment(PROVIDER))
    assert governance.codes(
        governance.sign(PROVIDER, "dataset.publish", offer("beds"), document=description()),
        governance.receipts(grant_id=grant_id),
        governance.proposal(CHANGE, PROVIDER),
    ) == 3 * ["department-suspended"]
    governance.accept(governance.voids(grant_id=grant_id), governance.denials(grant_id=grant_id))
    governance.accept(governance.acknowledgements(grant_id=grant_id))
    governance.accept(
        governance.decide(PROVIDER, "revoke", grant_id), governance.key_revoke(PROVIDER)
    )


def test_grant_allows_no_exchange_while_either_party_is_suspended(
    governance: GovernanceScenario,
) -> None:
    for name in (PROVIDER, CONSUMER):
        governance.pass_proposal(SuspendDepartment(name))
        refusal = find_grant_refusal(
            governance.state, governance.grant(), time_ms=governance.time_ms
        )
        assert refusal is not None
        assert refusal.code == "department-suspended"
        governance.pass_proposal(ResumeDepartment(name))
        assert (
            find_grant_refusal(governance.state, governance.grant(), time_ms=governance.time_ms)
            is None
        )
        governance.accept(governance.receipts())


def test_retirement_removes_department_and_its_nodes_permanently(
    governance: GovernanceScenario,
) -> None:
    stranger = governance.node_of(THIRD_PARTY)
    governance.pass_proposal(RetireDepartment(THIRD_PARTY))
    assert status(governance, THIRD_PARTY) == "retired"
    assert THIRD_PARTY not in get_active_departments(governance.state)
    assert stranger not in get_active_nodes(governance.state)
    assert stranger not in get_target_voters(governance.state)
    assert get_departing_nodes(governance.state) == (stranger,)
    assert governance.codes(governance.key_add(THIRD_PARTY)) == ["department-retired"]


def test_grants_of_retired_provider_allow_no_exchange(governance: GovernanceScenario) -> None:
    governance.pass_proposal(RetireDepartment(PROVIDER))
    refusal = find_grant_refusal(governance.state, governance.grant(), time_ms=governance.time_ms)
    assert refusal is not None
    assert refusal.code == "department-retired"


# Nodes and voters


def test_additional_node_is_learner_and_adds_its_record_key(governance: GovernanceScenario) -> None:
    governance.pass_proposal(AdmitNode(governance.enrolment("health", 1)))
    second = signer("health/1/checkpoint").public_key
    known = get_member(governance.state, "health")
    assert known is not None
    assert known.nodes == (governance.node_of("health"), second)
    assert department_of_key(governance.state, signer("health/1/records").public_key) == "health"
    by_new_key = governance.sign(
        "health", "grant.request", grant_request(provider="none"), by=signer("health/1/records")
    )
    assert governance.codes(by_new_key) == ["unknown-dataset"]


def test_voter_change_takes_two_steps_and_ignores_others(governance: GovernanceScenario) -> None:
    before = governance.tip.voters
    learner, leaves = governance.admit(), governance.node_of(THIRD_PARTY)
    governance.change_voters((learner,), (leaves,))
    target = tuple(sorted({*before.voters, learner} - {leaves}))
    assert get_target_voters(governance.state) == target
    assert governance.tip.voters == before
    enter = ConfigChange("enter-joint", before.voters, target)
    leave = ConfigChange("leave-joint", target, ())
    assert next_config_change(governance.state, governance.tip.voters) == enter
    assert governance.execute(step=leave).header.voters == before
    assert governance.execute(step=enter).header.voters == VoterSets(before.voters, target)
    assert next_config_change(governance.state, governance.tip.voters) == leave
    assert governance.execute(step=enter).header.voters == VoterSets(before.voters, target)
    assert governance.execute(step=leave).header.voters == VoterSets(target)
    assert next_config_change(governance.state, governance.tip.voters) is None
    assert governance.execute(step=leave).header.voters == VoterSets(target)


def test_config_change_must_be_decided_in_earlier_block(governance: GovernanceScenario) -> None:
    before = governance.tip.voters
    leaves = governance.node_of(THIRD_PARTY)
    proposal_id = governance.open_almost_passed(RetireNode(leaves))
    target = tuple(node_id for node_id in before.voters if node_id != leaves)
    enter = ConfigChange("enter-joint", before.voters, target)
    block = governance.execute(governance.ballot("tourism", proposal_id), step=enter)
    assert get_target_voters(governance.state) == target
    assert block.header.voters == before
    assert governance.execute(step=enter).header.voters == VoterSets(before.voters, target)


def test_later_decision_replaces_voter_change_not_yet_entered(
    governance: GovernanceScenario,
) -> None:
    before = governance.tip.voters
    first, second = governance.node_of(THIRD_PARTY), governance.node_of("health")
    governance.change_voters((), (first,))
    stale = next_config_change(governance.state, before)
    governance.change_voters((first,), (second,))
    assert governance.execute(step=stale).header.voters == before
    governance.step()
    governance.step()
    assert second not in governance.tip.voters.voters
    assert first in governance.tip.voters.voters


def test_voter_change_reverted_before_entry_needs_no_step(
    governance: GovernanceScenario,
) -> None:
    leaves = governance.node_of(THIRD_PARTY)
    governance.change_voters((), (leaves,))
    governance.change_voters((leaves,), ())
    assert next_config_change(governance.state, governance.tip.voters) is None


def test_voter_change_is_refused_while_joint_and_can_be_retried(
    governance: GovernanceScenario,
) -> None:
    governance.change_voters((), (governance.node_of(THIRD_PARTY),))
    proposal_id = governance.open_almost_passed(RetireNode(governance.node_of("health")))
    governance.step()
    ballot = governance.ballot("tourism", proposal_id)
    assert governance.codes(ballot) == ["voter-change-in-progress"]
    governance.step()
    governance.accept(governance.ballot("tourism", proposal_id))
    governance.step()
    governance.step()
    assert len(governance.tip.voters.voters) == 3


def test_learners_can_be_added_and_removed_while_joint(governance: GovernanceScenario) -> None:
    governance.change_voters((), (governance.node_of(THIRD_PARTY),))
    governance.step()
    learner = governance.admit()
    governance.pass_proposal(RetireNode(learner))
    governance.step()
    assert learner not in get_active_nodes(governance.state)


def test_block_leaving_joint_config_may_decide_next_change(governance: GovernanceScenario) -> None:
    governance.change_voters((), (governance.node_of(THIRD_PARTY),))
    proposal_id = governance.open_almost_passed(RetireNode(governance.node_of("health")))
    governance.step()
    leave = next_config_change(governance.state, governance.tip.voters)
    block = governance.execute(governance.ballot("tourism", proposal_id), step=leave)
    assert not block.refused
    assert len(block.header.voters.voters) == 4
    assert len(get_target_voters(governance.state)) == 3


@pytest.mark.parametrize("votes", [True, False])
def test_replacement_node_becomes_voter_or_learner(
    governance: GovernanceScenario, votes: bool
) -> None:
    old, new = governance.node_of("health"), signer("health/1/checkpoint").public_key
    governance.pass_proposal(ReplaceNode(old, governance.enrolment("health", 1), votes))
    target = get_target_voters(governance.state)
    assert (new in target) is votes
    assert old not in target
    assert new in get_active_nodes(governance.state)
    known = get_member(governance.state, "health")
    assert known is not None
    assert known.nodes == (new,)
    assert may_act_for(governance.state, new, "health")
    assert not may_act_for(governance.state, old, "health")
    retired = get_node(governance.state, old)
    assert retired is not None
    assert retired.retired_height == governance.tip.height


def test_replacing_learner_leaves_voters_unchanged(governance: GovernanceScenario) -> None:
    learner, before = governance.admit(), get_target_voters(governance.state)
    governance.pass_proposal(ReplaceNode(learner, governance.enrolment(NEWCOMER, 1), False))
    assert get_target_voters(governance.state) == before
    assert learner not in get_active_nodes(governance.state)


def test_config_change_can_be_derived_from_voter_sets(governance: GovernanceScenario) -> None:
    governance.change_voters((), (governance.node_of(THIRD_PARTY),))
    for _ in range(2):
        before, state = governance.tip.voters, dict(governance.state)
        governance.step()
        made = config_change_between(before, governance.tip.voters)
        assert voters_after(state, before, made) == governance.tip.voters
    assert config_change_between(governance.tip.voters, governance.tip.voters) is None


# Keys


def test_key_validity_is_checked_against_state_before_record(
    governance: GovernanceScenario,
) -> None:
    new = signer("housing/more/1")
    early, late = (
        governance.sign("housing", "grant.request", grant_request(description=purpose), by=new)
        for purpose in ("early", "late")
    )
    assert governance.codes(early, governance.key_add("housing"), late) == ["unknown-key"]
    old = governance.sign("housing", "grant.request", grant_request(description="with the old key"))
    revoke = governance.key_revoke("housing")
    stale = governance.sign(
        "housing", "grant.request", grant_request(description="created before"), created_ms=START_MS
    )
    assert governance.codes(old, revoke, stale) == ["unknown-key"]


def test_both_keys_are_valid_during_rotation(governance: GovernanceScenario) -> None:
    governance.accept(governance.key_add("housing"))
    new = signer("housing/more/1")
    governance.accept(
        governance.sign("housing", "grant.request", grant_request(description="old key")),
        governance.sign("housing", "grant.request", grant_request(description="new key"), by=new),
    )
    revoked = governance.city.record_signer("housing").public_key
    governance.accept(governance.key_revoke("housing", revoked, by=new))
    assert department_of_key(governance.state, revoked) is None
    assert department_of_key(governance.state, new.public_key) == "housing"


def test_key_may_revoke_itself_if_another_remains(governance: GovernanceScenario) -> None:
    governance.accept(governance.key_add("housing"))
    governance.accept(governance.key_revoke("housing"))
    assert governance.codes(governance.key_revoke("housing")) == ["unknown-key"]


def test_host_signs_for_department_until_its_key_is_revoked(governance: GovernanceScenario) -> None:
    governance.accept(governance.key_add("housing", host="health"))
    first = signer("housing/more/1")
    asked = governance.sign(
        "housing", "grant.request", grant_request(description="hosted"), by=first
    )
    governance.accept(asked)
    assert get_serving_department(governance.state, "housing") == "health"
    assert may_act_for(governance.state, governance.node_of("health"), "housing")
    assert may_act_for(governance.state, governance.node_of("housing"), "housing")
    assert not may_act_for(governance.state, governance.node_of("housing"), "health")
    assert governance.codes(governance.key_revoke("housing")) == ["last-key"]
    governance.accept(governance.key_add("housing", 2, host="transport"))
    assert get_serving_department(governance.state, "housing") == "transport"
    assert department_of_key(governance.state, first.public_key) is None
    second = signer("housing/more/2").public_key
    governance.accept(governance.key_revoke("housing", second))
    assert get_serving_department(governance.state, "housing") == "housing"
    assert department_of_key(governance.state, second) is None


def test_host_signs_for_hosted_departments_only_while_active(
    governance: GovernanceScenario,
) -> None:
    governance.accept(governance.key_add("housing", host="transport"))
    host, by = governance.node_of("transport"), signer("housing/more/1")
    governance.pass_proposal(SuspendDepartment("transport"))
    assert not may_act_for(governance.state, host, "housing")
    ended = governance.sign(
        "housing", "grant.withdraw", GrantDecision(governance.grant_id, "?"), by=by
    )
    assert governance.codes(ended) == ["host-key-not-allowed"]
    governance.pass_proposal(ResumeDepartment("transport"))
    assert may_act_for(governance.state, host, "housing")
    governance.pass_proposal(RetireDepartment("transport"))
    assert get_serving_department(governance.state, "housing") == "housing"
    assert not may_act_for(governance.state, host, "housing")


def test_hosted_department_uses_own_key_while_host_is_suspended(
    governance: GovernanceScenario,
) -> None:
    governance.accept(governance.key_add("housing", host="transport"))
    governance.pass_proposal(SuspendDepartment("transport"))
    governance.accept(governance.decide("housing", "withdraw"))
    governance.accept(governance.key_add("housing", 2, host="health"))
    assert may_act_for(governance.state, governance.node_of("health"), "housing")


def test_suspended_department_can_replace_stolen_keys(governance: GovernanceScenario) -> None:
    governance.pass_proposal(SuspendDepartment(PROVIDER))
    governance.accept(governance.key_recover(PROVIDER, by=PROVIDER))
    assert governance.codes(governance.decide(PROVIDER, "revoke")) == ["unknown-key"]
    governance.accept(governance.key_recover(PROVIDER, 2, by="transport", signed_ms=2))


def test_key_recovery_ends_hosting(governance: GovernanceScenario) -> None:
    governance.accept(governance.key_add("health", host="housing"))
    governance.accept(governance.key_recover("health"))
    assert get_serving_department(governance.state, "health") == "health"
    assert department_of_key(governance.state, signer("health/more/1").public_key) is None


def test_vote_may_revoke_last_key_and_enrolment_adds_new_one(
    governance: GovernanceScenario,
) -> None:
    key = governance.city.record_signer("health").public_key
    governance.pass_proposal(RevokeKey(key))
    known = get_member(governance.state, "health")
    assert known is not None
    assert known.record_keys == ()
    assert governance.codes(governance.key_add("health")) == ["unknown-key"]
    governance.pass_proposal(
        ReplaceNode(governance.node_of("health"), governance.enrolment("health", 1), True)
    )
    again = governance.sign(
        "health", "dataset.publish", offer("beds"), document=description(),
        by=signer("health/1/records"),
    )  # fmt: skip
    governance.accept(again)


# Key recovery and formats


def test_recovery_key_replaces_lost_record_keys(governance: GovernanceScenario) -> None:
    lost = governance.city.record_signer("housing")
    governance.pass_proposal(RevokeKey(lost.public_key))
    assert governance.codes(governance.key_add("housing")) == ["unknown-key"]
    governance.accept(governance.key_recover("housing"))
    by = signer("housing/recovered/1")
    governance.accept(governance.key_add("housing", by=by))


def test_stolen_record_key_cannot_prevent_recovery(governance: GovernanceScenario) -> None:
    thief = signer("health/more/1")
    for number in range(1, DEPARTMENT_KEYS_MAX):
        governance.accept(governance.key_add("health", number))
    recovery = governance.key_recover("health")
    body = msgspec.msgpack.decode(recovery.header.body, type=KeyRecover)
    governance.accept(governance.key_revoke("health", by=thief))
    early = governance.sign("health", "key.add", KeyAdd(body.key, body.signature), by=thief)
    assert governance.codes(early) == ["invalid-enrolment"]
    governance.accept(recovery)
    known = get_member(governance.state, "health")
    assert known is not None and known.record_keys == (body.key.key,)
    assert governance.codes(governance.key_add("health", 40, by=thief)) == ["unknown-key"]


def test_earlier_recovery_cannot_undo_later_one(governance: GovernanceScenario) -> None:
    """The earlier recovery file may have been stolen, and its private key lost."""
    unused = governance.key_recover("health", 1, signed_ms=1)
    governance.accept(governance.key_recover("health", 2, signed_ms=2))
    same_time = governance.key_recover("health", 3, signed_ms=2)
    assert governance.codes(unused, same_time) == ["recovery-superseded"] * 2
    governance.accept(governance.key_add("health", by=signer("health/recovered/2")))


def test_future_dated_recovery_does_not_block_later_ones(governance: GovernanceScenario) -> None:
    assert governance.codes(governance.key_recover("health", signed_ms=2**62)) == ["not-yet-valid"]


def test_submitter_of_recovery_cannot_change_key_holder(governance: GovernanceScenario) -> None:
    body = msgspec.msgpack.decode(governance.key_recover("health").header.body, type=KeyRecover)
    renamed = msgspec.structs.replace(body, key=RecordKey(body.key.key, "somebody else"))
    changed = governance.sign("transport", "key.recover", renamed)
    assert governance.codes(changed) == ["invalid-enrolment"]


def test_latest_enrolment_sets_recovery_key_but_not_title(governance: GovernanceScenario) -> None:
    new = signer("health/7/recovery")
    described = EnrolledDepartment(
        "health",
        "Health",
        (RecordKey(signer("health/7/records").public_key, "the node"),),
        (node_description("health", 7),),
        new.public_key,
        (("zh-Hans", "卫健委"),),
    )
    purposes = ("records", "checkpoint", "proposal", "tls", "publication", "recovery")
    signers = [signer(f"health/7/{purpose}") for purpose in purposes]
    enrolment = sign_enrolment(described, governance.city.ledger_id, signers).signed()
    governance.pass_proposal(AdmitNode(enrolment))
    known = get_member(governance.state, "health")
    assert known is not None and (known.title, known.translations) == ("Health Commission", ())
    assert governance.codes(governance.key_recover("health")) == ["invalid-enrolment"]
    governance.accept(governance.key_recover("health", recovery="health/7"))


def test_stored_proposal_matches_its_record(governance: GovernanceScenario) -> None:
    action = ChangeVoters((), (governance.node_of(THIRD_PARTY),))
    record = governance.proposal(action)
    block = governance.accept(record)
    known = governance.proposal_state(record.record_id)
    assert msgspec.structs.asdict(known) == {
        "proposal_id": record.record_id,
        "proposer": "civil-affairs",
        "action": action,
        "reason": "as agreed",
        "status": "open",
        "opened_height": block.height,
        "decided_height": block.height,
        "expires_ms": block.header.time_ms + 30 * DAY_MS,
        "ballots": (CastVote("civil-affairs", True, record.header.created_ms),),
    }
    assert get_member(governance.state, "nobody") is None
    assert get_node(governance.state, fake_id("nobody")) is None


@pytest.mark.parametrize(("nodes", "codes"), [(NODES_MAX - 1, []), (NODES_MAX, ["limit-reached"])])
def test_node_is_admitted_only_below_limit_of_consortium(nodes: int, codes: list[str]) -> None:
    names = tuple(f"department-{number:02}" for number in range(nodes))
    governance = GovernanceScenario(InMemoryConsortium(names), with_grant=False)
    admission = AdmitNode(governance.enrolment(names[0], 1))
    assert governance.codes(governance.proposal(admission, names[0])) == codes
