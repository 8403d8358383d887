"""The exact error for each kind of invalid proof.

Every file is canonically encoded and has a valid certificate, so only the check under test fails.
"""

import json
from collections.abc import Callable
from datetime import UTC, datetime

import msgspec
import pytest
from conformance.vectors.proof_files import EXCHANGE, golden_branch, proof_to_json
from support.factories import START_MS
from support.forged_ledgers import cosign
from support.leveldb_ledger import grant_request, receipts

from audit.proofs.build import Prover
from audit.proofs.format import (
    PROOF_BYTES_MAX,
    InvalidProof,
    Proof,
    RecordPart,
    StatePart,
    decode_canonical_json,
    parse_proof,
)
from audit.proofs.trust import TrustRoot
from audit.proofs.verify import check_proof, check_tlog_proof
from contracts.grants import GrantApprove
from contracts.state import grant_key
from ledger.notes import Note, NoteSignature
from ledger.timestamps import format_time
from ledger.tlog_proofs import TlogProof, parse_tlog_proof

PROOF_REMEDY = (
    "Do not rely on this file. Request another proof, preferably from another department's node."
)
NODE_REMEDY = "Do not rely on it; ask another node for a proof under the same checkpoint."
FILE_REMEDY = "The file was corrupted in transit or written by other software. Request it again."


class Forger:
    """Builds valid proofs of the golden ledger, and forged ones from the same parts."""

    def __init__(self) -> None:
        self.branch, self.granted, self.revoked = golden_branch()
        consortium = self.branch.consortium
        asked = grant_request(consortium, "civil-affairs", "health", "addresses")
        self.other = asked.record_id
        approval = GrantApprove(self.other, 1)
        self.branch.block(asked)
        self.branch.block(
            consortium.record("health", "grant.approve", approval, created_ms=START_MS + 9_000)
        )
        for first in (50, 60):
            self.branch.block(receipts(consortium, "health", self.other, range(first, first + 3)))
        self.branch.certify(consortium.departments)
        self.genesis = self.branch.genesis
        self.prover = Prover(self.genesis, self.branch)

    def state(self, key: bytes) -> StatePart:
        return self.prover._state_part(key)

    def record(self, record_id: bytes) -> RecordPart:
        return parse_proof(self.prover.record(record_id)).statement.record

    def grant(self, **changes: object) -> bytes:
        return changed(self.prover.grant(self.granted), **changes)

    def receipt(self, **changes: object) -> bytes:
        return changed(self.prover.receipt(EXCHANGE), **changes)

    def receipts(self, **changes: object) -> bytes:
        return changed(self.prover.receipts(self.granted), **changes)

    def unlisted(self) -> bytes:
        """Forge a receipts proof for one grant from the records of another."""
        records = parse_proof(self.prover.receipts(self.granted)).statement.records
        return changed(self.prover.receipts(self.other), records=records)

    def disordered(self) -> bytes:
        """Forge a receipts proof with reordered records."""
        records = parse_proof(self.prover.receipts(self.granted)).statement.records
        return self.receipts(records=records[::-1])


@pytest.fixture(scope="module")
def forger() -> Forger:
    return Forger()


def changed(data: bytes, **changes: object) -> bytes:
    """Return the proof file with replaced statement fields."""
    proof = parse_proof(data)
    statement = msgspec.structs.replace(proof.statement, **changes)
    return msgspec.structs.replace(proof, statement=statement).to_json()


NOBODY = bytes(32)
ANOTHER = "its records do not match the list that the state commits to"


@pytest.mark.parametrize(
    ("make", "why"),
    [
        (lambda it: it.receipt(line=1), "receipt: its record has no line 1"),
        (lambda it: it.receipt(line=7), "receipt: its record has no line 7"),
        (
            lambda it: it.receipt(record=it.record(it.revoked)),
            "record: it is a grant.request record, not exchange.receipts",
        ),
        (
            lambda it: it.grant(grant_id=NOBODY.hex(), state=it.state(grant_key(NOBODY))),
            "grant: the proof shows that no grant has this id",
        ),
        (
            lambda it: it.receipts(records=()),
            "receipts: the list has 2 items, the proof 0 records",
        ),
        (lambda it: it.disordered(), f"receipts: {ANOTHER}"),
        (lambda it: it.unlisted(), "receipts: a record has no line for grant {other}"),
    ],
)
def test_invalid_proof_is_rejected_by_expected_check(
    make: Callable[[Forger], bytes], why: str, forger: Forger
) -> None:
    with pytest.raises(InvalidProof) as caught:
        check_proof(make(forger), forger.genesis)
    named = why.format(other=forger.other.hex())
    assert (str(caught.value), caught.value.remedy) == (named, PROOF_REMEDY)


def test_file_is_rejected_for_size_format_or_encoding(forger: Forger) -> None:
    data = forger.grant()

    def accept(data: bytes, bytes_max: int = PROOF_BYTES_MAX) -> Proof:
        return decode_canonical_json(data, Proof, what="proof file", bytes_max=bytes_max)

    assert accept(data, len(data)) == parse_proof(data)
    size = len(data)
    for refused, why, remedy in (
        (lambda: accept(data, size - 1), f"{size} bytes, at most {size - 1} are", PROOF_REMEDY),
        (lambda: accept(b"{"), "Input data was truncated", FILE_REMEDY),
        (lambda: accept(data[:-1]), "it is not canonically encoded", FILE_REMEDY),
        (lambda: parse_proof(data + b"\n"), "it is not canonically encoded", FILE_REMEDY),
    ):
        with pytest.raises(InvalidProof) as caught:
            refused()
        assert str(caught.value).startswith(f"proof file: {why}")
        assert caught.value.remedy == remedy
    with pytest.raises(InvalidProof) as caught:
        accept(data[:-1])
    assert caught.value.why == "it is not canonically encoded"
    with pytest.raises(InvalidProof) as caught:
        parse_proof(bytes(PROOF_BYTES_MAX + 1))
    limit = f"{PROOF_BYTES_MAX + 1} bytes, at most {PROOF_BYTES_MAX} are allowed"
    assert str(caught.value) == f"proof file: {limit}"


def test_tlog_proof_matches_record_proof(forger: Forger) -> None:
    trust = TrustRoot(forger.genesis)
    shown = proof_to_json(check_tlog_proof(forger.prover.tlog_proof(forger.granted), trust))
    proof = forger.prover.record(forger.granted)
    expected = proof_to_json(check_proof(proof, forger.genesis))
    newest = cosign(forger.branch.consortium, "health", forger.branch.checkpoint)
    everybody = forger.branch.consortium.departments
    assert len(expected["signers"]) < len(everybody), "a file holds no more than a majority"
    assert shown == expected | {"time_ms": 1_000 * newest.timestamp_s}
    json.dumps(shown)


def test_tlog_proof_without_leaf_or_with_unknown_signer_is_rejected(
    forger: Forger,
) -> None:
    trust = TrustRoot(forger.genesis)
    good = parse_tlog_proof(forger.prover.tlog_proof(forger.granted))
    stranger = NoteSignature("stranger.example", bytes(4), bytes(72))
    signed = Note(good.note.text, (*good.note.signatures, stranger))
    for proof, why, remedy in (
        (
            TlogProof(good.index, good.path, good.note),
            "tlog-proof: it does not contain the record's leaf as `extra`",
            PROOF_REMEDY,
        ),
        (
            TlogProof(good.index, good.path, signed, good.extra),
            "tlog-proof: its note has signatures that are not from nodes",
            PROOF_REMEDY,
        ),
        (
            TlogProof(good.index + 1, good.path, good.note, good.extra),
            "inclusion proof: it leads to another root",
            NODE_REMEDY,
        ),
    ):
        with pytest.raises(InvalidProof) as caught:
            check_tlog_proof(proof.to_bytes(), trust)
        assert (str(caught.value), caught.value.remedy) == (why, remedy)


def test_timestamp_is_formatted_in_utc_or_as_number_if_out_of_range() -> None:
    last = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
    assert format_time(0) == "1970-01-01 00:00:00 UTC"
    assert format_time(1_700_000_000_999) == "2023-11-14 22:13:20 UTC"
    assert format_time(int(last.timestamp()) * 1_000) == "9999-12-31 23:59:59 UTC"
    assert format_time((int(last.timestamp()) + 1) * 1_000) == f"{253402300800000} ms"
