"""Signed statements: the exact bytes that each kind of signature covers.

Each statement starts with its purpose and the ledger id (domain separation), so a signature for one
purpose or ledger is not valid for another:

    preimage = "concordat/" purpose "/v1" NUL ‖ ledger id (32 bytes) ‖ payload

| purpose               | signed by                    | payload                                   |
|-----------------------|------------------------------|-------------------------------------------|
| `record`              | department, record key       | record header                             |
| `proposal`            | leader, proposal key         | term ‖ index ‖ previous entry's hash      |
|                       |                              | ‖ SHA-256(entry)                          |
| `term`                | voter, proposal key          | the term that may begin                   |
| `exchange-request`    | consumer, record key         | request summary                           |
| `genesis`             | founder, record key          | none: the ledger id is the genesis hash   |
| `enrolment`           | every key in the enrolment   | the encoded enrolment; the ledger id is   |
|                       |                              | the one in it, which is zero for founders |
| `record-key`          | the new record key           | the key ‖ the department's short name     |
| `key-recovery`        | the recovery key and the new | the key ‖ SHA-256(its holder's name)      |
|                       | record key                   | ‖ `signed_ms`, 8 bytes ‖ the              |
|                       |                              | department's short name                   |

Checkpoints are signed as C2SP cosignatures (`ledger.checkpoints`), whose origin line identifies the
ledger. Integers are 8 bytes, big-endian. Every field except the last has a fixed length, so the
encoding is unambiguous.
"""

from hashlib import sha256

NO_LEDGER = bytes(32)
"""The ledger id in statements that are signed before the ledger exists."""


def _preimage(purpose: str, ledger_id: bytes, payload: bytes) -> bytes:
    if len(ledger_id) != 32:
        raise ValueError("a ledger id has 32 bytes")
    return b"concordat/" + purpose.encode("ascii") + b"/v1\x00" + ledger_id + payload


def record_statement(ledger_id: bytes, header: bytes) -> bytes:
    """Return the bytes that an author signs for an encoded record header (`ledger.records`)."""
    return _preimage("record", ledger_id, header)


def proposal_statement(
    ledger_id: bytes, *, term: int, index: int, previous_hash: bytes, data: bytes
) -> bytes:
    """Return the bytes that a leader signs for its entry at (term, index).

    Their SHA-256 is the entry's hash.

    Args:
        previous_hash: Hash of the entry at index − 1, 32 bytes. The ledger id for index 1.
        data: The encoded entry (`ledger.blocks`).
    """
    return proposal_of_digest(
        ledger_id, term=term, index=index, previous_hash=previous_hash, digest=sha256(data).digest()
    )


def proposal_of_digest(
    ledger_id: bytes, *, term: int, index: int, previous_hash: bytes, digest: bytes
) -> bytes:
    """Return `proposal_statement` given only the SHA-256 of the encoded entry.

    This suffices to verify a leader's signature.
    """
    if len(previous_hash) != 32:
        raise ValueError("an entry's hash has 32 bytes")
    payload = term.to_bytes(8, "big") + index.to_bytes(8, "big") + previous_hash
    return _preimage("proposal", ledger_id, payload + digest)


def entry_hash(
    ledger_id: bytes, *, term: int, index: int, previous_hash: bytes, data: bytes
) -> bytes:
    """Return an entry's hash, 32 bytes: SHA-256 of the statement that proposes it."""
    statement = proposal_statement(
        ledger_id, term=term, index=index, previous_hash=previous_hash, data=data
    )
    return sha256(statement).digest()


def term_statement(ledger_id: bytes, term: int) -> bytes:
    """Return the bytes that a voter signs to consent that `term` may begin."""
    return _preimage("term", ledger_id, term.to_bytes(8, "big"))


def exchange_request_statement(ledger_id: bytes, summary: bytes) -> bytes:
    """Return the bytes that a consumer's node signs to request data from a provider's node."""
    return _preimage("exchange-request", ledger_id, summary)


def genesis_statement(ledger_id: bytes) -> bytes:
    """Return the bytes that each founder signs. The ledger id is the SHA-256 of the genesis."""
    return _preimage("genesis", ledger_id, b"")


def enrolment_statement(ledger_id: bytes, enrolment: bytes) -> bytes:
    """Return the bytes that every key of an enrolment signs as proof of possession.

    Args:
        ledger_id: The ledger id in the enrolment, which is `NO_LEDGER` for founders.
    """
    return _preimage("enrolment", ledger_id, enrolment)


def record_key_statement(ledger_id: bytes, *, department: str, key: bytes) -> bytes:
    """Return the bytes that a new record key (32 bytes) signs as proof of possession."""
    if len(key) != 32:
        raise ValueError("a record key has 32 bytes")
    return _preimage("record-key", ledger_id, key + department.encode("ascii"))


def key_recovery_statement(
    ledger_id: bytes, *, department: str, key: bytes, holder: str, signed_ms: int
) -> bytes:
    """Return the bytes that a recovery key and the replacement record key both sign.

    Args:
        key: The new record key, 32 bytes. It replaces all others.
        holder: The office or service that holds it.
        signed_ms: Unix time.
    """
    if len(key) != 32:
        raise ValueError("a record key has 32 bytes")
    holder_hash = sha256(holder.encode()).digest()
    timestamp = signed_ms.to_bytes(8, "big")
    return _preimage(
        "key-recovery", ledger_id, key + holder_hash + timestamp + department.encode("ascii")
    )
