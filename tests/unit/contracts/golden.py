"""A scripted ledger with every kind of record; run as a program it prints where it ends.

Whatever changes the end of this ledger makes nodes of two versions disagree.
"""

from contracts.admin_events import AdminEvent
from contracts.catalogue import DatasetWithdraw
from contracts.consortium import NodeSupports
from contracts.grants import GrantApprove, GrantDefer
from contracts.inquiries import InquiryReply
from contracts.keys import NodeMove
from contracts.membership import SuspendDepartment, UpgradeRules
from contracts.policies import PolicyWithdraw
from contracts.usage_index import SubjectsIndex, SubjectsRecount
from unit.contracts.acts import (
    amendment,
    asked_why,
    co_approved,
    confirmed,
    permitted,
    policy_of,
    put_forward,
    review,
)
from unit.contracts.council import Council
from unit.contracts.harness import (
    CONSUMER,
    DAY_MS,
    PROVIDER,
    STRANGER,
    description,
    offer,
    receipt,
    token,
    wanted,
)


def golden_ledger(stage: Council | None = None) -> Council:
    """The ledger, always the same: two grants, their exchanges and ends, a change of the voters.

    stage: a new one, to execute it on.
    """
    stage = stage or Council()
    document = description(("district", "income", "insured", "person"), income="decimal")
    stage.accept(stage.sign(PROVIDER, "dataset.change", offer(), document=document))
    second = stage.sign(STRANGER, "grant.request", wanted(exchanges_max=0, rows_max=0))
    approval = stage.sign(PROVIDER, "grant.approve", GrantApprove(second.record_id))
    stage.accept(second, approval, stage.tag_key(second.record_id))
    batches = {
        stage.grant_id: [receipt(1, rows=2), receipt(2)],
        second.record_id: [receipt(3, rows=9)],
    }
    stage.accept(stage.receipts_for(batches))
    stage.accept(
        stage.acknowledgements(),
        stage.acknowledgements(grant_id=second.record_id, department=STRANGER),
        stage.voids(),
    )
    stage.execute()
    assert stage.codes(
        stage.receipts(),
        stage.decide(PROVIDER, "revoke"),
        stage.receipts(),
        b"no record",
        stage.denials(2),
        stage.denials(grant_id=token("none")),
    ) == ["grant-revoked", "malformed-record"]
    stage.accept(stage.decide(STRANGER, "withdraw", second.record_id))
    stage.accept(stage.reply(PROVIDER, "refuse", stage.requested()))
    _lives(stage)
    withdrawal = DatasetWithdraw(wanted().dataset, "superseded")
    stage.accept(stage.sign(PROVIDER, "dataset.withdraw", withdrawal))
    until_ms = stage.time_ms - stage.time_ms % DAY_MS
    stage.accept(stage.sign(PROVIDER, "subjects.index", SubjectsIndex(until_ms, bytes(32), 0)))
    counted = SubjectsRecount(PROVIDER, until_ms, bytes(32), 0)
    stage.accept(stage.sign(CONSUMER, "subjects.recount", counted))
    _change_the_council(stage)
    stage.verify()
    return stage


def _change_the_council(stage: Council) -> None:
    """A newcomer votes in place of STRANGER's node, and PROVIDER rotates its key."""
    learner = stage.admit()
    stage.change_voters((learner,), (stage.node_of(STRANGER),))
    stage.step()
    stage.step()
    publication, adoption = put_forward(stage)
    stage.accept(publication)
    stage.decide_to(adoption)
    stage.accept(stage.key_add(PROVIDER))
    stage.accept(stage.key_revoke(PROVIDER))
    knows_more = NodeSupports(stage.node_of("civil-affairs"), 2)
    stage.accept(stage.sign("civil-affairs", "node.supports", knows_more))
    stage.decide_to(UpgradeRules(2))
    stage.decide_to(UpgradeRules(2, cancel=True))
    moved = NodeMove(stage.node_of("civil-affairs"), "civil-affairs.example:7401")
    stage.accept(stage.sign("civil-affairs", "node.move", moved))
    look = AdminEvent("queries-shown", (stage.grant_id.hex(),), "a complaint")
    stage.accept(stage.sign("civil-affairs", "node.admin-event", look))
    question = asked_why(stage)
    answer = InquiryReply(question.record_id, "a new clerk learned the register")
    stage.accept(question, stage.sign(CONSUMER, "inquiry.reply", answer))
    proposal_id = stage.opened(SuspendDepartment(STRANGER))
    stage.accept(stage.withdrawal("civil-affairs", proposal_id))
    stage.accept(stage.key_recover(STRANGER))


def _lives(stage: Council) -> None:
    """A grant that is asked about, amended, suspended and resumed; two emergencies; and a grant
    that two departments suspended."""
    grant_id = stage.requested()
    for department, word in (
        (PROVIDER, "accept"),
        (PROVIDER, "ask"),
        (CONSUMER, "answer"),
        (PROVIDER, "approve"),
    ):
        stage.accept(stage.reply(department, word, grant_id))
    stage.accept(stage.decide(PROVIDER, "suspend", grant_id))
    stage.accept(stage.decide(PROVIDER, "resume", grant_id))
    stage.accept(amendment(stage, grant_id=grant_id))
    stage.accept(stage.reply(CONSUMER, "retract", grant_id, version=2))
    deferred = stage.granted(disclosure="deferred", deferred_until_ms=stage.time_ms + DAY_MS)
    longer = GrantDefer(deferred, stage.time_ms + 2 * DAY_MS, "a witness is still to be heard")
    stage.accept(stage.sign(PROVIDER, "grant.defer", longer))
    stage.accept(policy_of(stage))
    for kind in ("grant.permit", "grant.forbid"):
        stage.accept(permitted(stage, stage.requested(), kind=kind))
    body = PolicyWithdraw(wanted().dataset, "stewards decide")
    stage.accept(stage.sign(PROVIDER, "policy.withdraw", body))
    for verdict in ("justified", "unjustified"):
        stage.accept(review(stage, confirmed(stage), verdict=verdict))
    stopped = stage.requested(dataset=co_approved(stage))
    for department in (PROVIDER, STRANGER):
        stage.accept(stage.reply(department, "approve", stopped))
    for department in (PROVIDER, STRANGER):
        stage.accept(stage.decide(department, "suspend", stopped))


def ends() -> str:
    """Height, tree size, tree root, state root and block hash of the golden ledger, one a line."""
    tip = golden_ledger().tip
    digests = (tip.tree().root(), tip.state_root, tip.block_hash)
    words = [str(tip.height), str(tip.tree_size), *(digest.hex() for digest in digests)]
    return "\n".join(words)


if __name__ == "__main__":
    print(ends())
