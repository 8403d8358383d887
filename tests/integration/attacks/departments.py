"""Attacks by a department that uses its own valid keys.

Honest nodes refuse these records. The auditor detects them even if a leader includes them and every
voter signs the block.
"""

from support.factories import START_MS, InMemoryConsortium
from support.leveldb_ledger import GRANT_TERMS, dataset, grant_request, receipts

from contracts import exchanges as forms
from contracts.grants import GrantApprove, GrantDecision
from contracts.membership import RevokeKey
from integration.attacks.registry import LEDGER_COPY, SIGNED_RECORDS, attack
from integration.attacks.target_ledger import (
    TargetLedger,
    acknowledge,
    discrepancy_codes,
    finding_codes,
    force_block,
    last_record_id,
)
from ledger.attachments import items_root, parse_items
from ledger.codec import encode


@attack("department", "grant limits", "exchanges-exhausted", LEDGER_COPY)
def exceed_exchange_limit(target: TargetLedger) -> set[str]:
    """Issues a fourth receipt under a grant limited to three exchanges."""
    force_block(target, receipts(target.consortium, "health", target.limited, range(50, 54)))
    return finding_codes(target.branch)


@attack("department", "revocation order", "grant-revoked", LEDGER_COPY)
def serve_after_revocation(target: TargetLedger) -> set[str]:
    """Issues a receipt under a revoked grant."""
    force_block(target, receipts(target.consortium, "health", target.revoked, range(60, 61)))
    return finding_codes(target.branch)


@attack("department", "revocation order", "grant-revoked", LEDGER_COPY)
def backdate_receipt(target: TargetLedger) -> set[str]:
    """Backdates a receipt to before the grant's revocation."""
    record = receipts(target.consortium, "health", target.revoked, range(60, 61))
    items = parse_items(record.attached)
    line = forms.ReceiptLine(target.revoked, *GRANT_TERMS, 1, 1, 10, items_root(items))
    body = forms.Receipts((line,))
    created_ms = START_MS + 1_000
    force_block(
        target,
        target.record("health", "exchange.receipts", body, items=items, created_ms=created_ms),
    )
    return finding_codes(target.branch)


@attack("department", "replay", "replayed", LEDGER_COPY)
def replay_record(target: TargetLedger) -> set[str]:
    """Replays a receipt byte for byte."""
    force_block(target, receipts(target.consortium, "health", target.used, range(10)))
    return finding_codes(target.branch)


@attack("department", "replay", "wrong-ledger", LEDGER_COPY)
def replay_record_from_other_ledger(target: TargetLedger) -> set[str]:
    """Replays an approval that was signed with the same keys for another ledger."""
    other = InMemoryConsortium(settings=(("record-skew-ms", 1_000),))
    decision = GrantApprove(target.limited, 1)
    force_block(
        target, other.record("health", "grant.approve", decision, created_ms=START_MS + 9_000)
    )
    return finding_codes(target.branch)


@attack("department", "impersonation", "unknown-key", LEDGER_COPY)
def impersonate_department(target: TargetLedger) -> set[str]:
    """Withdraws another department's grant, signing with its own key."""
    decision = GrantDecision(target.used, "not needed")
    by = target.consortium.record_signer("tourism")
    force_block(target, target.record("housing", "grant.withdraw", decision, by=by))
    return finding_codes(target.branch)


@attack("department", "impersonation", "unknown-key", LEDGER_COPY)
def sign_with_revoked_key(target: TargetLedger) -> set[str]:
    """Signs with a key that the consortium has revoked."""
    key = target.consortium.record_signer("tourism").public_key
    target.branch.decide(RevokeKey(key), ballots=2)
    force_block(target, dataset(target.consortium, "tourism", "beaches"))
    return finding_codes(target.branch)


@attack("department", "missing authorization", "not-the-provider", LEDGER_COPY)
def receipt_foreign_grant(target: TargetLedger) -> set[str]:
    """Issues a receipt for another department's data."""
    force_block(target, receipts(target.consortium, "tourism", target.used, range(70, 71)))
    return finding_codes(target.branch)


@attack("department", "missing authorization", "not-the-provider", LEDGER_COPY)
def approve_own_request(target: TargetLedger) -> set[str]:
    """Requests a grant and approves it itself."""
    request = grant_request(target.consortium, "transport", "housing", "tenants")
    target.branch.block(request)
    force_block(
        target, target.record("transport", "grant.approve", GrantApprove(request.record_id, 1))
    )
    return finding_codes(target.branch)


@attack("department", "grant limits", "exceeds-receipts", LEDGER_COPY)
def acknowledge_unsent_exchange(target: TargetLedger) -> set[str]:
    """Acknowledges more exchanges than have receipts."""
    item = encode(forms.Acknowledgement(*[bytes(32)] * 4))
    body = forms.Acknowledgements((forms.SummaryLine(target.used, 1, items_root((item,))),))
    force_block(target, target.record("housing", "exchange.acknowledgements", body, items=(item,)))
    return finding_codes(target.branch)


@attack("department", "withheld record", "unacknowledged", SIGNED_RECORDS)
def withhold_acknowledgement(target: TargetLedger) -> set[str]:
    """Receives data and never acknowledges it."""
    target.branch.block(receipts(target.consortium, "health", target.used, range(80, 81)))
    return discrepancy_codes(target)


@attack("department", "withheld record", "without-receipt", SIGNED_RECORDS)
def serve_without_receipt(target: TargetLedger) -> set[str]:
    """Serves an exchange without a receipt, which the consumer acknowledges."""
    target.branch.block(receipts(target.consortium, "health", target.used, range(80, 83)))
    acknowledge(target, last_record_id(target.branch), range(81, 84))
    return discrepancy_codes(target)


@attack("department", "inconsistent records", "response-mismatch", SIGNED_RECORDS)
def acknowledge_different_content(target: TargetLedger) -> set[str]:
    """Acknowledges content that differs from the receipt."""
    target.branch.block(receipts(target.consortium, "health", target.used, range(80, 81)))
    acknowledge(target, last_record_id(target.branch), range(80, 81), response=b"\x01" * 32)
    return discrepancy_codes(target)


@attack("department", "inconsistent records", "counts-mismatch", SIGNED_RECORDS)
def understate_rows(target: TargetLedger) -> set[str]:
    """Reports fewer rows in a receipt line than its receipts contain."""
    record = receipts(target.consortium, "health", target.used, range(80, 90))

    items = parse_items(record.attached)
    line = forms.ReceiptLine(target.used, *GRANT_TERMS, 10, 1, 100, items_root(items))
    target.branch.block(
        target.record("health", "exchange.receipts", forms.Receipts((line,)), items=items)
    )
    return discrepancy_codes(target)


@attack("department", "inconsistent records", "voided-and-acknowledged", SIGNED_RECORDS)
def void_completed_exchange(target: TargetLedger) -> set[str]:
    """Voids a completed exchange to stay below a limit."""
    item = encode(forms.Void((1).to_bytes(32, "big"), bytes(32), 0, "not sent"))
    line = forms.SummaryLine(target.used, 1, items_root((item,)))
    target.branch.block(
        target.record("health", "exchange.voids", forms.Voids((line,)), items=(item,))
    )
    return discrepancy_codes(target)


@attack("department", "duplicate receipt", "receipted-twice", SIGNED_RECORDS)
def receipt_exchange_twice(target: TargetLedger) -> set[str]:
    """Issues a second receipt for the same exchange in a separate record."""
    record = receipts(target.consortium, "health", target.used, range(2, 3))
    target.branch.block(record)
    return discrepancy_codes(target)
