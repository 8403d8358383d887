"""A scripted ledger with every record kind. Run as a script, it prints the final hashes."""

from contracts.admin_events import AdminEvent
from contracts.catalogue import DatasetWithdraw
from contracts.consortium import NodeSupports
from contracts.grants import GrantApprove, GrantDefer
from contracts.keys import NodeMove
from contracts.membership import SuspendDepartment, UpgradeRules
from contracts.periods import period_end_ms
from contracts.policies import PolicyWithdraw
from contracts.retention import RetentionExpire
from unit.contracts.builders import (
    add_confirmed_emergency,
    amendment,
    calendar_adoption,
    index_record,
    policy_decision,
    policy_record,
    publish_co_approved,
    recount_record,
    review,
)
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import (
    CONSUMER,
    DAY_MS,
    PROVIDER,
    THIRD_PARTY,
    description,
    fake_id,
    grant_request,
    offer,
    receipt,
)
from unit.contracts.refused_by_consents import add_consent_grant, give_record, withdraw_record
from unit.contracts.refused_by_retention import (
    destruction_record,
    hold_record,
)
from unit.contracts.refused_by_writes import prepare_write, write_outcome, write_request


def golden_ledger(scenario: GovernanceScenario | None = None) -> GovernanceScenario:
    """Build the deterministic ledger, on `scenario` if given, which must be new."""
    scenario = scenario or GovernanceScenario()
    document = description(("district", "income", "insured", "person"), income="decimal")
    scenario.accept(scenario.sign(PROVIDER, "dataset.change", offer(), document=document))
    second = scenario.sign(THIRD_PARTY, "grant.request", grant_request(exchanges_max=0, rows_max=0))
    approval = scenario.sign(PROVIDER, "grant.approve", GrantApprove(second.record_id, 1))
    scenario.accept(second, approval, scenario.tag_key(second.record_id))
    batches = {
        scenario.grant_id: [receipt(1, rows=2), receipt(2)],
        second.record_id: [receipt(3, rows=9)],
    }
    scenario.accept(scenario.receipts_for(batches))
    scenario.accept(
        scenario.acknowledgements(),
        scenario.acknowledgements(grant_id=second.record_id, department=THIRD_PARTY),
        scenario.voids(),
    )
    scenario.execute()
    assert scenario.codes(
        scenario.receipts(),
        scenario.decide(PROVIDER, "revoke"),
        scenario.receipts(),
        b"no record",
        scenario.denials(2),
        scenario.denials(grant_id=fake_id("none")),
    ) == ["grant-revoked", "malformed-record"]
    scenario.accept(scenario.decide(THIRD_PARTY, "withdraw", second.record_id))
    refused_id = scenario.add_request()
    scenario.accept(scenario.reply(PROVIDER, "refuse", refused_id))
    _append_grant_lifecycles(scenario)
    scenario.accept(give_record(scenario, add_consent_grant(scenario)), withdraw_record(scenario))
    write = prepare_write(scenario)
    scenario.accept(write_request(scenario, write), write_outcome(scenario, write))
    withdrawal = DatasetWithdraw(grant_request().dataset, "superseded")
    scenario.accept(scenario.sign(PROVIDER, "dataset.withdraw", withdrawal))
    scenario.execute(time_ms=scenario.time_ms + DAY_MS)
    scenario.accept(index_record(scenario))
    scenario.accept(recount_record(scenario))
    _append_retention(scenario, refused_id)
    _append_governance(scenario)
    scenario.verify()
    return scenario


def _append_retention(scenario: GovernanceScenario, unused_grant_id: bytes) -> None:
    """Append a legal hold and its release, an expiry, and a statement of destruction."""
    scenario.accept(hold_record(scenario, PROVIDER), hold_record(scenario, PROVIDER, "release"))
    expiry = RetentionExpire(unused_grant_id, 0, period_end_ms(scenario.state, 0))
    scenario.accept(scenario.sign(CONSUMER, "retention.expire", expiry))
    scenario.accept(destruction_record(scenario, CONSUMER))


def _append_governance(scenario: GovernanceScenario) -> None:
    """Append governance records, including a voter replacement and a key rotation."""
    learner = scenario.admit()
    scenario.change_voters((learner,), (scenario.node_of(THIRD_PARTY),))
    scenario.step()
    scenario.step()
    publication, adoption = calendar_adoption(scenario)
    scenario.accept(publication)
    scenario.pass_proposal(adoption)
    scenario.accept(scenario.key_add(PROVIDER))
    scenario.accept(scenario.key_revoke(PROVIDER))
    support = NodeSupports(scenario.node_of("civil-affairs"), 2)
    scenario.accept(scenario.sign("civil-affairs", "node.supports", support))
    scenario.pass_proposal(UpgradeRules(2))
    scenario.pass_proposal(UpgradeRules(2, cancel=True))
    moved = NodeMove(scenario.node_of("civil-affairs"), "civil-affairs.example:7401")
    scenario.accept(scenario.sign("civil-affairs", "node.move", moved))
    event = AdminEvent("queries-shown", (scenario.grant_id.hex(),), "a complaint")
    scenario.accept(scenario.sign("civil-affairs", "node.admin-event", event))
    proposal_id = scenario.open_proposal(SuspendDepartment(THIRD_PARTY))
    scenario.accept(scenario.withdrawal("civil-affairs", proposal_id))
    scenario.accept(scenario.key_recover(THIRD_PARTY))


def _append_grant_lifecycles(scenario: GovernanceScenario) -> None:
    """Append every grant transition, policy decisions, two emergencies and a double suspension."""
    grant_id = scenario.add_request()
    for department, verb in (
        (PROVIDER, "accept"),
        (PROVIDER, "ask"),
        (CONSUMER, "answer"),
        (PROVIDER, "approve"),
    ):
        scenario.accept(scenario.reply(department, verb, grant_id))
    scenario.accept(scenario.decide(PROVIDER, "suspend", grant_id))
    scenario.accept(scenario.decide(PROVIDER, "resume", grant_id))
    scenario.accept(amendment(scenario, grant_id=grant_id))
    scenario.accept(scenario.reply(CONSUMER, "retract", grant_id, version=2))
    deferred_id = scenario.add_grant(
        disclosure="deferred", deferred_until_ms=scenario.time_ms + DAY_MS
    )
    longer = GrantDefer(
        deferred_id, scenario.time_ms + 2 * DAY_MS, "a witness is still to be heard"
    )
    scenario.accept(scenario.sign(PROVIDER, "grant.defer", longer))
    scenario.accept(policy_record(scenario))
    for kind in ("grant.permit", "grant.forbid"):
        scenario.accept(policy_decision(scenario, scenario.add_request(), kind=kind))
    body = PolicyWithdraw(grant_request().dataset, "stewards decide")
    scenario.accept(scenario.sign(PROVIDER, "policy.withdraw", body))
    ended = add_confirmed_emergency(scenario)
    scenario.accept(scenario.decide(CONSUMER, "withdraw", ended), review(scenario, ended))
    scenario.accept(review(scenario, add_confirmed_emergency(scenario), verdict="unjustified"))
    stopped = scenario.add_request(dataset=publish_co_approved(scenario))
    for department in (PROVIDER, THIRD_PARTY):
        scenario.accept(scenario.reply(department, "approve", stopped))
    for department in (PROVIDER, THIRD_PARTY):
        scenario.accept(scenario.decide(department, "suspend", stopped))


def summarize_tip() -> str:
    """Return the height, tree size, tree root, state root and block hash, one per line."""
    tip = golden_ledger().tip
    digests = (tip.tree().root(), tip.state_root, tip.block_hash)
    lines = [str(tip.height), str(tip.tree_size), *(digest.hex() for digest in digests)]
    return "\n".join(lines)


if __name__ == "__main__":
    print(summarize_tip())
