"""Completeness of timeline and emergency proofs: no record can be omitted, added or moved."""

import random
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner
from support.emergency_ledger import EmergencyLedger
from support.factories import START_MS, Consortium
from support.forged_ledgers import Branch, write_store
from support.leveldb_ledger import TAG_KEY, dataset, grant_request, receipts
from support.lines import summarize

from audit.proofs.build import Prover, Unprovable
from audit.proofs.format import InvalidProof, Proof, RecordPart, TimelineStatement, parse_proof
from audit.proofs.verify import check_proof
from cli.main import main
from contracts import exchanges as forms
from contracts.grants import GrantApprove, GrantDecision
from contracts.inquiries import InquiryOpen
from contracts.subjects import SubjectsKey
from ledger.codec import encode
from ledger.records import Record, parse_leaf


@dataclass
class TimelineLedger:
    """A ledger with every kind of record about one grant, and a second, unrelated grant."""

    branch: Branch
    grant_id: bytes
    other_id: bytes
    strangers: bytes
    question: bytes

    def prover(self) -> Prover:
        return Prover(self.branch.genesis, self.branch)

    def check(self, data: bytes) -> dict[str, object]:
        return check_proof(data, self.branch.genesis).facts


def exchange_record(
    consortium: Consortium, by: str, kind: str, body: Callable, grant_id: bytes, items: list
) -> Record:
    """Return an exchange record other than receipts, under one grant."""
    data = tuple(map(encode, items))
    line = summarize(grant_id, items)
    return consortium.record(
        by, f"exchange.{kind}", body((line,)), created_ms=START_MS + 9_000, items=data
    )


def exchange_id(number: int) -> bytes:
    return number.to_bytes(32, "big")


def denial(number: int) -> forms.Denial:
    return forms.Denial(exchange_id(number), "housing", bytes(32), "purpose-mismatch", 3)


@pytest.fixture(scope="module")
def told() -> TimelineLedger:
    consortium = Consortium(("health", "housing", "tourism"), voter_count=1)
    branch = Branch(consortium)
    for name in ("one", "other"):
        branch.block(dataset(consortium, "health", name, subject="id_number"))
    asked, other = (grant_request(consortium, "housing", "health", n) for n in ("one", "other"))
    branch.block(asked, other)
    grant_id = asked.record_id

    def act(kind: str, body: object) -> None:
        branch.block(consortium.record("health", kind, body, created_ms=START_MS + 9_000))

    for each in (asked, other):
        act("grant.approve", GrantApprove(each.record_id, 1))
        act("subjects.key", SubjectsKey(each.record_id, 1, TAG_KEY))
    given = receipts(consortium, "health", grant_id, range(5), epoch=1)
    branch.block(given, receipts(consortium, "health", other.record_id, range(20, 22), epoch=1))
    received = [
        forms.Acknowledgement(exchange_id(number), given.record_id, bytes(32), bytes(32))
        for number in range(3)
    ]
    for part in (received[:1], received[1:]):
        branch.block(
            exchange_record(
                consortium,
                "housing",
                "acknowledgements",
                forms.Acknowledgements,
                grant_id,
                part,
            )
        )
    void = forms.Void(exchange_id(4), given.record_id, 0, "not sent")
    branch.block(exchange_record(consortium, "health", "voids", forms.Voids, grant_id, [void]))
    branch.block(
        exchange_record(consortium, "health", "denials", forms.Denials, grant_id, [denial(9)])
    )
    strangers = exchange_record(
        consortium, "tourism", "denials", forms.Denials, grant_id, [denial(8)]
    )
    branch.block(strangers)
    question = InquiryOpen("housing", "rate", grant_id, 0, "Why so many?")
    asking = consortium.record("tourism", "inquiry.open", question, created_ms=START_MS + 9_000)
    branch.block(asking)
    act("grant.suspend", GrantDecision(grant_id, "under review"))
    act("grant.revoke", GrantDecision(grant_id, "a breach"))
    branch.certify(("health",))
    return TimelineLedger(branch, grant_id, other.record_id, strangers.record_id, asking.record_id)


@pytest.fixture(scope="module")
def proof(told: TimelineLedger) -> bytes:
    return told.prover().timeline(told.grant_id)


KINDS = [
    "grant.request",
    "grant.approve",
    "subjects.key",
    "exchange.receipts",
    "exchange.acknowledgements",
    "exchange.acknowledgements",
    "exchange.voids",
    "exchange.denials",
    "grant.suspend",
    "grant.revoke",
]


def test_timeline_contains_exactly_records_about_grant(told: TimelineLedger, proof: bytes) -> None:
    facts = told.check(proof)
    assert [entry["record_kind"] for entry in facts["records"]] == KINDS
    assert told.strangers.hex() not in {entry["record_id"] for entry in facts["records"]}
    assert (facts["status"], facts["acknowledged"], facts["voided"]) == ("revoked", 3, 1)
    other = told.check(told.prover().timeline(told.other_id))
    assert [entry["record_kind"] for entry in other["records"]] == KINDS[:4]


def replace_statement(proof: Proof, **changes: object) -> bytes:
    statement = msgspec.structs.replace(proof.statement, **changes)
    return msgspec.structs.replace(proof, statement=statement).to_json()


def refusal(told: TimelineLedger, data: bytes) -> str:
    with pytest.raises(InvalidProof) as caught:
        told.check(data)
    return caught.value.why


def test_omitted_record_is_detected(told: TimelineLedger, proof: bytes) -> None:
    parsed = parse_proof(proof)
    assert isinstance(parsed.statement, TimelineStatement)
    records = parsed.statement.records
    for place, part in enumerate(records):
        kind = parse_leaf(part.leaf).header.kind
        why = refusal(
            told, replace_statement(parsed, records=records[:place] + records[place + 1 :])
        )
        if kind.startswith(("grant.", "subjects.")):
            assert why == "its events do not match the list that the state commits to"
        elif kind == "exchange.receipts":
            assert why == "its receipts do not match the list that the state commits to"
        else:
            assert why == "its records do not add up to the grant's counts"


def test_inserted_duplicated_or_moved_record_is_detected(
    told: TimelineLedger, proof: bytes
) -> None:
    parsed = parse_proof(proof)
    records: tuple[RecordPart, ...] = parsed.statement.records
    order = "its records are not in ledger order"
    assert refusal(told, replace_statement(parsed, records=(records[0], *records))) == order
    assert refusal(told, replace_statement(parsed, records=records[::-1])) == order
    stranger = parse_proof(told.prover().record(told.strangers)).statement.record
    nothing = f"record {told.strangers.hex()} has no line for this grant"
    assert refusal(told, with_part(parsed, stranger)) == nothing
    others = parse_proof(told.prover().timeline(told.other_id)).statement.records
    acts = "its events do not match the list that the state commits to"
    assert refusal(told, with_part(parsed, others[1])) == acts
    receipted = parse_leaf(others[3].leaf).record_id.hex()
    nothing = f"record {receipted} has no line for this grant"
    assert refusal(told, with_part(parsed, others[3])) == nothing


def with_part(parsed: Proof, part: RecordPart) -> bytes:
    """Return the proof with an additional record at its ledger position."""
    records = sorted([*parsed.statement.records, part], key=lambda each: each.leaf_index)
    return replace_statement(parsed, records=tuple(records))


def test_timeline_cannot_be_reused_for_other_grant(told: TimelineLedger, proof: bytes) -> None:
    parsed = parse_proof(proof)
    other = parse_proof(told.prover().timeline(told.other_id)).statement
    assert refusal(told, replace_statement(parsed, grant_id=told.other_id.hex()))
    assert refusal(told, replace_statement(parsed, state=other.state))


def flipped(data: bytes, chance: random.Random) -> bytes:
    changed = bytearray(data)
    changed[chance.randrange(len(data))] ^= 1 << chance.randrange(8)
    return bytes(changed)


@pytest.mark.parametrize("kind", ["timeline", "emergencies"])
def test_timeline_with_any_byte_changed_is_rejected(
    kind: str, told: TimelineLedger, proof: bytes
) -> None:
    chance = random.Random(kind)
    data = proof if kind == "timeline" else told.prover().emergencies()
    for _ in range(150):
        with pytest.raises(InvalidProof):
            told.check(flipped(data, chance))


def test_emergency_list_is_proved_complete() -> None:
    flood = EmergencyLedger()
    flood.branch.certify(("health",))
    prover = Prover(flood.branch.genesis, flood.branch)
    data = prover.emergencies()
    shown = check_proof(data, flood.branch.genesis)
    ids = [grant_id.hex() for grant_id in flood.ids.values()]
    assert [entry["grant_id"] for entry in shown.facts["grants"]] == ids
    assert shown.sentences[0] == "These are all 4 emergencies, regardless of status."
    parsed = parse_proof(data)
    listed = parsed.statement.grants
    for grants in (listed[1:], listed[:-1], listed[::-1], (*listed, listed[0]), ()):
        with pytest.raises(InvalidProof, match="list of emergency grants is incomplete"):
            check_proof(replace_statement(parsed, grants=grants), flood.branch.genesis)


@pytest.fixture(scope="module")
def target(told: TimelineLedger, tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """Write the ledger and its genesis to disk and return them as command arguments."""
    folder = tmp_path_factory.mktemp("timeline")
    genesis = folder / "genesis.json"
    genesis.write_bytes(told.branch.genesis.to_json())
    return [str(write_store(told.branch, folder / "data")), "--genesis", str(genesis)]


def test_commands_prove_timeline_and_unknown_grant_is_unprovable(
    told: TimelineLedger, proof: bytes, target: list[str], tmp_path: Path
) -> None:
    run = CliRunner().invoke
    made = tmp_path / "timeline.json"
    words = ["audit", "prove", "timeline", told.grant_id.hex(), *target, "-o", str(made)]
    assert run(main, words).exit_code == 0
    assert made.read_bytes() == proof
    done = run(main, ["audit", "check", str(made), *target[1:]])
    assert "These are all 10 records about grant" in " ".join(done.output.split())
    with pytest.raises(Unprovable, match="there is no grant"):
        told.prover().timeline(told.strangers)
