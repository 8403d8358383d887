"""Attacks by a Byzantine leader or a Byzantine majority of the voters."""

import msgspec
from support.factories import START_MS, InMemoryConsortium, signer
from support.forged_ledgers import Branch
from support.leveldb_ledger import dataset, receipts

from audit.evidence.statements import certificate_statements
from contracts.grants import GrantApprove
from contracts.membership import ChangeVoters
from integration.attacks.registry import EVIDENCE_FILE, LEDGER_COPY, attack
from integration.attacks.target_ledger import (
    TargetLedger,
    accused_departments,
    finding_codes,
    force_block,
)
from ledger import store_keys
from ledger.records import assemble_record
from ledger.types import LeafIndex


@attack("leader", "double proposal", "accuses transport", EVIDENCE_FILE)
def propose_conflicting_entries(target: TargetLedger) -> set[str]:
    """Proposes different entries for the same index to different nodes."""
    one, other = target.branch.copy(), target.branch.copy()
    for branch, name in ((one, "one"), (other, "other")):
        branch.block(dataset(target.consortium, "health", name), term=9, leader="transport")
    return {f"accuses {name}" for name in accused_departments(one, other)}


@attack("leader", "double proposal", "accuses transport", EVIDENCE_FILE)
def rewrite_own_log(target: TargetLedger) -> set[str]:
    """Proposes an entry that does not extend its own previous entry."""
    one, other = target.branch.copy(), target.branch.copy()
    one.block(dataset(target.consortium, "health", "one"), term=9, leader="transport")
    other.block(dataset(target.consortium, "health", "other"), term=8, leader="tourism")
    other.block(term=9, leader="transport")
    return {f"accuses {name}" for name in accused_departments(one, other)}


@attack("leader", "forged record", "bad-signature", LEDGER_COPY)
def forge_record(target: TargetLedger) -> set[str]:
    """Includes an approval that the provider never signed."""
    forged = target.record(
        "health",
        "grant.approve",
        GrantApprove(target.limited, 1),
        by=signer("leader"),
        created_ms=START_MS + 9_500,
    )
    header = msgspec.structs.replace(
        forged.header, key=target.consortium.record_signer("health").public_key
    )

    force_block(target, assemble_record(header, forged.signature, attached=None))
    return finding_codes(target.branch)


@attack("leader", "forged header", "wrong-block", LEDGER_COPY)
def forge_state_root(target: TargetLedger) -> set[str]:
    """Writes a state root that does not result from the block's records."""
    force_block(target, state_root=b"\x01" * 32)
    return finding_codes(target.branch)


@attack("leader", "forged header", "broken-link", LEDGER_COPY)
def backdate_block(target: TargetLedger) -> set[str]:
    """Timestamps a block earlier than its predecessor to revive an expired grant."""
    force_block(target, time_ms=START_MS)
    return finding_codes(target.branch)


@attack("leader", "forged header", "broken-link", LEDGER_COPY)
def skip_height(target: TargetLedger) -> set[str]:
    """Skips a height so that a block can be inserted later."""
    force_block(target, height=target.branch.checkpoint.height + 2)
    return finding_codes(target.branch)


# A majority of the voters.

BYZANTINE_VOTERS = ("civil-affairs", "health", "tourism")


def fork(target: TargetLedger, *, blocks: int = 1) -> tuple[Branch, Branch]:
    one, other = target.branch.copy(), target.branch.copy()
    one.block(dataset(target.consortium, "health", "one"), log=False)
    for number in range(blocks):
        other.block(dataset(target.consortium, "health", f"other-{number}"), log=False)
    for branch in (one, other):
        branch.certify(BYZANTINE_VOTERS)
    return one, other


def format_accusation(departments: set[str]) -> set[str]:
    return {f"accuses {', '.join(sorted(departments))}"}


@attack("majority", "certified fork", "accuses civil-affairs, health, tourism", EVIDENCE_FILE)
def certify_fork(target: TargetLedger) -> set[str]:
    """Certifies two different blocks at one height for two audiences."""
    return format_accusation(accused_departments(*fork(target)))


@attack("majority", "certified fork", "accuses civil-affairs, health, tourism", EVIDENCE_FILE)
def certify_fork_at_different_heights(target: TargetLedger) -> set[str]:
    """Grows two branches unequally, so that no two signatures have the same height."""
    return format_accusation(accused_departments(*fork(target, blocks=3)))


@attack("majority", "rewritten history", "ledger-forked", "the trusted checkpoint's signed note")
def switch_branch_between_audits(target: TargetLedger) -> set[str]:
    """Shows an auditor a different branch than in the previous audit."""
    one, other = fork(target, blocks=2)
    return finding_codes(other, one.checkpoint)


@attack("majority", "rewritten history", "accuses civil-affairs, health, tourism", EVIDENCE_FILE)
def rewrite_history(target: TargetLedger) -> set[str]:
    """Rebuilds the ledger without a grant, while an old signed checkpoint still exists."""
    old = target.branch.certify((*BYZANTINE_VOTERS, "housing"))
    new = Branch(target.consortium)
    for number in range(12):
        new.block(dataset(target.consortium, "health", f"clean-{number}"), log=False)
    new.certify(BYZANTINE_VOTERS)
    return format_accusation(accused_departments(new, more=certificate_statements(old)))


@attack("majority", "certified invalid record", "unknown-grant", LEDGER_COPY)
def certify_invalid_record(target: TargetLedger) -> set[str]:
    """Certifies a receipt that has no grant."""
    force_block(target, receipts(target.consortium, "health", b"\x07" * 32, range(90, 91)))
    return finding_codes(target.branch)


@attack("majority", "spliced ledgers", "ledger-mismatch", LEDGER_COPY)
def splice_ledgers(target: TargetLedger) -> set[str]:
    """Extends the ledger with blocks from another ledger of the same founders."""
    other = Branch(InMemoryConsortium(settings=(("record-skew-ms", 1_000),)))
    for number in range(8):
        other.block(dataset(other.consortium, "health", f"elsewhere-{number}"))
    offset = target.branch.checkpoint.tree_size
    for index, (_, leaf) in enumerate(other.scan(store_keys.LEAF, b"m")):
        target.branch.values[store_keys.leaf_key(LeafIndex(offset + index))] = leaf
    return finding_codes(target.branch)


@attack("majority", "uncertified change", "voter-change-uncertified", LEDGER_COPY)
def change_voters_without_certificate(target: TargetLedger) -> set[str]:
    """Executes a voter change that the old voters never certified."""
    ids = dict(zip(target.consortium.departments, target.consortium.node_ids, strict=True))
    target.branch.decide(ChangeVoters((), (ids["housing"],)))
    target.branch.change_voters()
    target.branch.change_voters()
    target.branch.block()
    target.branch.certify(BYZANTINE_VOTERS)
    return finding_codes(target.branch)
