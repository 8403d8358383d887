"""Sample values, and certified proofs of arbitrary bytes in their place."""

import msgspec
from support.factories import START_MS
from support.leveldb_ledger import GRANT_TERMS

from audit.proofs import format as files
from conformance.vectors.proof_files import golden_branch
from conformance.verifiers.forged_proofs import ForgedBlock
from contracts.exchanges import Receipt, ReceiptLine, Receipts
from contracts.grants import (
    Emergency,
    Grant,
    GrantEvent,
    PendingVersion,
    Review,
    parse_grant,
)
from contracts.limits import Hours, Limits, Rate
from contracts.state import (
    grant_key,
)
from ledger import store_keys
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.records import Record, RecordLeaf
from ledger.statements import record_statement

CITY, GRANTED, _ = golden_branch()


CONSORTIUM = CITY.consortium


ACT = GrantEvent(3, START_MS, "health", "tester")


def get_golden_value(key: bytes) -> bytes:
    """Return a value from the golden ledger's state."""
    return CITY.values[store_keys.state_key(key)]


def full_grant() -> Grant:
    """Build a grant with every optional field set."""
    value = parse_grant(get_golden_value(grant_key(GRANTED)))
    limits = Limits(9, 100, 100_000, Rate(5, 60_000), Hours(60, 1_000, "+08:00"), 7)
    request = msgspec.structs.replace(value.request, limits=limits, onward=True)
    return msgspec.structs.replace(
        value,
        request=request,
        co_approvers=("transport",),
        pending=PendingVersion(2, request, "closed", "in-review", ("health",), ACT, START_MS),
        emergency=Emergency("a flood", ACT, START_MS, Review("justified", "it was", ACT)),
    )


def forge_grant_proof(value: bytes) -> bytes:
    """Forge a proof of a grant with this state."""
    key = grant_key(GRANTED)
    lie = ForgedBlock(CONSORTIUM, state={key: value, b"other": b""})
    return lie.proof(files.GrantStatement(GRANTED.hex(), lie.state(key)))


def forge_record_proof(header: bytes) -> bytes:
    """Forge a proof of a record with this header, signed by its department."""
    lie = ForgedBlock(CONSORTIUM, leaves=[_signed(header)])
    return lie.proof(files.RecordStatement(lie.record(0)))


def _signed(header: bytes) -> bytes:
    statement = record_statement(CONSORTIUM.ledger_id, header)
    return encode(RecordLeaf(header, CONSORTIUM.record_signer("health").sign(statement)))


def forge_receipt_proof(item: bytes) -> bytes:
    """Forge a proof of an exchange with this receipt."""
    line = ReceiptLine(GRANTED, *GRANT_TERMS, 1, 10, 10_000, items_root([item]))
    return _under(CONSORTIUM.record("health", "exchange.receipts", Receipts((line,))), item)


def forge_receipts_header_proof(header: bytes) -> bytes:
    """Forge a proof of an exchange in a receipts record with this header."""
    lie = ForgedBlock(CONSORTIUM, leaves=[_signed(header)])
    return lie.proof(files.ReceiptStatement(encode(RECEIPT), 0, 0, b"", lie.record(0)))


def _under(record: Record, item: bytes) -> bytes:
    lie = ForgedBlock(CONSORTIUM, leaves=[record.leaf_bytes])
    return lie.proof(files.ReceiptStatement(item, 0, 0, b"", lie.record(0)))


ZEROS = bytes(32)


RECEIPT = Receipt(ZEROS, ZEROS, ZEROS, ZEROS, 10, 10_000, 1, ZEROS, ZEROS)


LINE = ReceiptLine(GRANTED, *GRANT_TERMS, 1, 10, 10_000, items_root([encode(RECEIPT)]))


HEADER = CONSORTIUM.record("health", "exchange.receipts", Receipts((LINE,)), items=(b"x",))
