"""Proof files verify offline, and any modification invalidates them."""

import json
import random
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner
from conformance.vectors.proof_files import proof_to_json
from support.factories import START_MS, InMemoryConsortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import (
    GRANT_TERMS,
    LedgerBuilder,
    build_populated_store,
    dataset,
    grant_request,
    receipts,
)
from support.paths import VECTORS
from support.recorded_values import keeps

from audit.evidence.format import VerifiedEvidence
from audit.proofs.build import Prover, Unprovable
from audit.proofs.format import InvalidProof, Proof, parse_proof
from audit.proofs.verify import VerifiedProof, check_proof
from cli.audit.check import check_file
from cli.audit.prove import KINDS as COMMANDS_KINDS
from cli.main import main
from common import leveldb
from contracts import grants
from contracts.exchanges import Receipt, ReceiptLine, Receipts
from ledger import store_keys
from ledger.attachments import items_root
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.checkpoints import (
    Certificate,
    Checkpoint,
    Cosignature,
    cosignature_message,
    parse_certificate,
)
from ledger.codec import encode
from ledger.errors import NewerVersion
from ledger.genesis import parse_genesis_file
from ledger.records import Record, parse_leaf
from ledger.tree import leaf_hash, root_of

FLIPS_MAX = 120


class MemoryStore:
    """An in-memory store."""

    is_full_store = True

    def __init__(self, values: dict[bytes, bytes]) -> None:
        self.values = values

    def get(self, key: bytes) -> bytes | None:
        return self.values.get(key)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        for key in sorted(self.values):
            if start <= key < stop:
                yield key, self.values[key]

    def find_corruption(self) -> Iterable[tuple[str, str]]:
        return ()


class Ledger:
    """A recorded ledger with its directory, its keys and the ids that tests use."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.consortium = build_populated_store(folder)
        self._more()
        self.genesis = self.consortium.genesis_file
        with leveldb.DB(str(folder)) as db:
            self.values = dict(db)
        self.prover = Prover(self.genesis, MemoryStore(self.values))
        self.granted = next(
            record for record in self.records() if record.header.kind == "grant.request"
        ).record_id

    def _more(self) -> None:
        """Add a refused grant, a revoked grant, and one that was only requested."""
        recorder = LedgerBuilder(self.folder, self.consortium)
        asked = grant_request(self.consortium, "housing", "health", "table-1")
        recorder.put(asked)
        decision = grants.GrantReply(asked.record_id, "no legal basis", 1)
        recorder.put(
            self.consortium.record("health", "grant.refuse", decision, created_ms=START_MS + 9_000)
        )
        self.refused = asked.record_id
        revoked = grant_request(self.consortium, "housing", "health", "table-2")
        recorder.put(revoked)
        recorder.put(
            self.consortium.record(
                "health",
                "grant.approve",
                grants.GrantApprove(revoked.record_id, 1),
                created_ms=START_MS + 9_000,
            )
        )
        recorder.put(receipts(self.consortium, "health", revoked.record_id, range(5_000, 5_007)))
        decision = grants.GrantDecision(revoked.record_id, "the\nline ends")
        recorder.put(
            self.consortium.record("health", "grant.revoke", decision, created_ms=START_MS + 9_000)
        )
        self.revoked = revoked.record_id
        recorder.close()

    def records(self) -> Iterator[Record]:
        for key, value in sorted(self.values.items()):
            if key[:1] == store_keys.LEAF and not isinstance(parse_any_leaf(value), BlockHeader):
                yield parse_leaf(value)

    def make(self, kind: str) -> bytes:
        match kind:
            case "record":
                return self.prover.record(self.granted)
            case "receipt":
                return self.prover.receipt((733).to_bytes(32, "big"))
            case "grant":
                return self.prover.grant(self.refused)
            case "receipts":
                return self.prover.receipts(self.granted)
            case "receipts, few":
                return self.prover.receipts(self.revoked)
            case _:
                return self.prover.receipts(self.refused)

    def check(self, data: bytes) -> VerifiedProof:
        return check_proof(data, self.genesis)

    def accepts(self, data: bytes) -> bool:
        """Return whether the proof is valid. Asserts that a rejection includes a remedy."""
        try:
            self.check(data)
        except (InvalidProof, NewerVersion) as error:
            return not error.remedy
        return True


KINDS = (
    "record",
    "receipt",
    "grant",
    "receipts",
    "receipts, few",
    "receipts, none",
)


@pytest.fixture(scope="module")
def ledger(tmp_path_factory: pytest.TempPathFactory) -> Ledger:
    return Ledger(tmp_path_factory.mktemp("proofs") / "data")


@pytest.fixture(scope="module")
def proofs(ledger: Ledger) -> dict[str, bytes]:
    return {kind: ledger.make(kind) for kind in KINDS}


@pytest.mark.parametrize("kind", KINDS)
def test_each_proof_kind_is_built_and_verified(
    kind: str, ledger: Ledger, proofs: dict[str, bytes]
) -> None:
    proved = ledger.check(proofs[kind])
    newest = ledger.prover.certificate
    assert proved.kind == kind.partition(",")[0]
    assert proved.checkpoint == newest.checkpoint and proved.ledger_id == ledger.genesis.ledger_id
    assert (proved.signers, proved.voters) == (("health",), 1)
    assert proved.sentences and all("\n" not in sentence for sentence in proved.sentences)
    json.dumps(proved.facts)


def test_statements_match_ledger(ledger: Ledger, proofs: dict[str, bytes]) -> None:
    facts = {kind: ledger.check(data).facts for kind, data in proofs.items()}
    assert facts["record"]["record_kind"] == "grant.request"
    assert facts["record"]["department"] == "housing"
    assert facts["receipt"]["grant_id"] == ledger.granted.hex()
    assert (facts["receipt"]["rows"], facts["receipt"]["size_bytes"]) == (1, 10)
    assert facts["grant"]["status"] == "refused"
    assert facts["grant"]["request"]["dataset"] == "table-1"
    assert facts["receipts"]["exchanges"] == 2_000 and len(facts["receipts"]["records"]) == 100
    assert facts["receipts, few"]["exchanges"] == 7
    assert facts["receipts, none"]["records"] == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "kind", [KINDS[0], *(pytest.param(kind, marks=pytest.mark.extended) for kind in KINDS[1:])]
)
def test_proof_with_any_byte_changed_is_rejected(
    kind: str, ledger: Ledger, proofs: dict[str, bytes]
) -> None:
    data = proofs[kind]
    chance = random.Random(kind)
    places: Iterable[int] = range(len(data))
    if len(data) > 10_000:
        places = sorted(chance.sample(range(len(data)), FLIPS_MAX))
    accepted = []
    for place in places:
        changed = bytearray(data)
        changed[place] ^= 1 << chance.randrange(8)
        if ledger.accepts(bytes(changed)):
            accepted.append(place)
    assert accepted == []


@pytest.mark.parametrize("kind", KINDS)
def test_non_canonical_encodings_are_rejected(
    kind: str, ledger: Ledger, proofs: dict[str, bytes]
) -> None:
    data = proofs[kind]
    loose = json.loads(data)
    spellings = [
        data + b"\n",
        data[:-1],
        data.replace(b"\n", b"\r\n"),
        json.dumps(loose).encode(),
        data.replace(b"{\n", b'{\n "ledger_id": "' + b"0" * 64 + b'",\n', 1),
        data.replace(b"proof/1", b"proof/0"),
        data.replace(loose["ledger_id"].encode(), loose["ledger_id"].upper().encode()),
        b"",
        b"[" * 100_000,
        b"\xff",
    ]
    for spelling in spellings:
        assert spelling != data
        with pytest.raises(InvalidProof):
            ledger.check(spelling)


@pytest.mark.parametrize("kind", KINDS)
def test_proof_is_rejected_under_other_genesis(kind: str, proofs: dict[str, bytes]) -> None:
    other = InMemoryConsortium(("health", "housing", "tourism"), voter_count=1).genesis_file
    with pytest.raises(InvalidProof, match="does not belong to this genesis"):
        check_proof(proofs[kind], other)
    same_voter = InMemoryConsortium(
        ("health", "housing"), voter_count=1, settings=(("record-skew-ms", 9),)
    )
    proof = parse_proof(proofs[kind])
    renamed = replaced(proof, ledger_id=same_voter.genesis_file.ledger_id.hex())
    with pytest.raises(InvalidProof):
        check_proof(renamed, same_voter.genesis_file)


def test_genesis_with_missing_founder_signature_is_rejected(
    ledger: Ledger, proofs: dict[str, bytes]
) -> None:
    genesis = ledger.genesis
    less = type(genesis)(genesis.genesis, genesis.genesis_bytes, genesis.signatures[1:])
    with pytest.raises(InvalidProof, match="not signed by"):
        check_proof(proofs["record"], less)


def replaced(proof: Proof, **changes: object) -> bytes:
    """Return the proof file with replaced fields, in canonical encoding."""
    return msgspec.structs.replace(proof, **changes).to_json()


def replace_statement(data: bytes, **changes: object) -> bytes:
    """Return the proof file with replaced statement fields."""
    proof = parse_proof(data)
    return replaced(proof, statement=msgspec.structs.replace(proof.statement, **changes))


def test_proof_cannot_be_reused_for_other_statement(
    ledger: Ledger, proofs: dict[str, bytes]
) -> None:
    other_grant = parse_proof(ledger.prover.grant(ledger.granted)).statement
    other_record = parse_proof(ledger.prover.record(ledger.refused)).statement
    few = parse_proof(proofs["receipts, few"]).statement
    granted = ledger.granted.hex()
    receipt = proofs["receipt"]
    forged = {
        "a grant's id": replace_statement(proofs["grant"], grant_id=granted),
        "a grant's state": replace_statement(proofs["grant"], state=other_grant.state),
        "a receipt's place": replace_statement(receipt, item_index=0),
        "a receipt's line": replace_statement(receipt, line=1),
        "a receipt's record": replace_statement(receipt, record=few.records[0]),
        "no receipts' record": replace_statement(receipt, record=other_record.record),
        "a list's grant": replace_statement(proofs["receipts"], grant_id=ledger.revoked.hex()),
        "a list cut short": replace_statement(
            proofs["receipts"], records=parse_proof(proofs["receipts"]).statement.records[:-1]
        ),
        "a list of others": replace_statement(
            proofs["receipts, few"], records=(other_record.record,)
        ),
        "a list emptied": replace_statement(proofs["receipts, few"], records=()),
    }
    for name, data in forged.items():
        with pytest.raises(InvalidProof):
            pytest.fail(f"{name}: {ledger.check(data).sentences}")


def test_nonexistent_object_cannot_be_proved(ledger: Ledger) -> None:
    prover, nothing = ledger.prover, bytes(31) + b"\xee"
    attempts = {
        "there is no record": lambda: prover.record(nothing),
        "no receipt for exchange": lambda: prover.receipt(b"\xee" * 32),
        "there is no grant": lambda: prover.grant(nothing),
        f"there is no grant {nothing.hex()}": lambda: prover.receipts(nothing),
    }
    for words, attempt in attempts.items():
        with pytest.raises(Unprovable, match=words) as caught:
            attempt()
        assert caught.value.remedy


def test_store_ahead_of_certificate_proves_certified_state(ledger: Ledger) -> None:
    """The test signs an older certificate for the block before the refusal."""
    values = dict(ledger.values)
    newest = ledger.prover.certificate
    place = values[store_keys.record_key(ledger.refused)]
    height = store_keys.read_number(place[8:])
    earlier = earlier_certificate(ledger, height)
    del values[store_keys.certificate_key(newest.height)]
    values[store_keys.certificate_key(height)] = earlier
    prover = Prover(ledger.genesis, MemoryStore(values))
    assert prover.certificate == parse_certificate(earlier)
    proved = ledger.check(prover.grant(ledger.refused))
    assert proved.facts["status"] == "requested" and proved.checkpoint.height == height
    assert ledger.check(prover.receipts(ledger.granted)).facts["exchanges"] == 2_000
    with pytest.raises(Unprovable, match="there is no record"):
        prover.record(ledger.revoked)
    with pytest.raises(Unprovable, match="there is no grant"):
        prover.grant(ledger.revoked)
    with pytest.raises(Unprovable, match="no receipt"):
        prover.receipt((5_003).to_bytes(32, "big"))


def earlier_certificate(ledger: Ledger, height: int) -> bytes:
    """Return a certificate for an earlier block, signed by the only voter."""
    size = store_keys.read_number(ledger.values[store_keys.block_key(height)]) + 1
    leaves = [leaf_hash(ledger.values[store_keys.leaf_key(index)]) for index in range(size)]
    checkpoint = Checkpoint(ledger.genesis.ledger_id, height, size, root_of(leaves))
    key = ledger.consortium.checkpoint_signer("health")
    signature = key.sign(cosignature_message(checkpoint, 1_790_000_000))
    cosignature = Cosignature(key.public_key, 1_790_000_000, signature)
    return Certificate.of(checkpoint, [cosignature]).to_bytes()


@pytest.mark.parametrize("prefix", [b"l", b"t", b"p", b"vgrant/", b"i", b"r", b"a"])
def test_corrupt_store_yields_error_instead_of_wrong_proof(prefix: bytes, ledger: Ledger) -> None:
    """Corrupts every value of one kind. Any proof that is still produced must be correct."""
    refused = 0
    for change in (lambda value: bytes([value[0] ^ 1]) + value[1:], lambda _: None):
        values = {
            key: change(value) if key.startswith(prefix) else value
            for key, value in ledger.values.items()
        }
        store = MemoryStore({key: value for key, value in values.items() if value is not None})
        for attempt in (
            lambda prover: prover.record(ledger.granted),
            lambda prover: prover.receipt((733).to_bytes(32, "big")),
            lambda prover: prover.grant(ledger.refused),
            lambda prover: prover.receipts(ledger.granted),
        ):
            try:
                ledger.check(attempt(Prover(ledger.genesis, store)))
            except Unprovable:
                refused += 1
    assert refused


def test_store_without_certificate_or_with_other_genesis_is_unprovable(ledger: Ledger) -> None:
    values = {key: value for key, value in ledger.values.items() if key[:1] != b"c"}
    with pytest.raises(Unprovable, match="no certificate"):
        Prover(ledger.genesis, MemoryStore(values))
    other = InMemoryConsortium(("health",), voter_count=1).genesis_file
    with pytest.raises(Unprovable, match="does not belong to this genesis"):
        Prover(other, MemoryStore(ledger.values))


def test_receipt_proof_is_small_in_large_ledger() -> None:
    """Uses the path lengths of a ledger with three voters and ten million leaves.

    The path of the last leaf has one hash per set bit in its index.
    """
    consortium = InMemoryConsortium(("civil-affairs", "health", "housing"), voter_count=3)
    branch = Branch(consortium)
    branch.block(dataset(consortium, "health", "vaccinations-by-district"))
    asked = grant_request(consortium, "housing", "health", "vaccinations-by-district")
    branch.block(asked)
    approval = grants.GrantApprove(asked.record_id, 1)
    branch.block(
        consortium.record("health", "grant.approve", approval, created_ms=START_MS + 9_000)
    )
    branch.block(receipts(consortium, "health", asked.record_id, range(16)))
    branch.certify(consortium.departments)
    data = Prover(consortium.genesis_file, branch).receipt((13).to_bytes(32, "big"))
    assert len(check_proof(data, consortium.genesis_file).signers) == 2
    proof = parse_proof(data)
    statement, certificate = proof.statement, proof.certificate
    paths = {size: (24, (size - 1).bit_count()) for size in (10_000_000, 9_999_999, 9_876_543)}
    for size, (record, block) in paths.items():
        part = msgspec.structs.replace(
            statement.record, leaf_index=size // 2, path=bytes(32) * record
        )
        large = replaced(
            proof,
            certificate=msgspec.structs.replace(certificate, tree_size=size, height=size // 3),
            block=msgspec.structs.replace(proof.block, path=bytes(32) * block),
            statement=msgspec.structs.replace(statement, record=part),
        )
        print(f"{size} leaves: {len(large)} bytes")
        assert len(large) <= 4_096


@pytest.mark.parametrize(("kind", "has_amounts"), [("receipts", True), ("record", False)])
def test_text_and_json_output_state_that_amounts_are_upper_bounds(
    kind: str, has_amounts: bool, ledger: Ledger, proofs: dict[str, bytes], tmp_path: Path
) -> None:
    genesis, proof = tmp_path / "genesis.json", tmp_path / "proof.json"
    genesis.write_bytes(ledger.genesis.to_json())
    proof.write_bytes(proofs[kind])
    check = ["audit", "check", str(proof), "--genesis", str(genesis)]
    notes = json.loads(CliRunner().invoke(main, [*check, "--format", "json"]).output)["notes"]
    for shown in (CliRunner().invoke(main, check).output, " ".join(notes)):
        assert ("are upper bounds" in shown) == has_amounts


def test_prove_and_check_commands_round_trip(ledger: Ledger, tmp_path: Path) -> None:
    genesis, proof = tmp_path / "genesis.json", tmp_path / "proof.json"
    genesis.write_bytes(ledger.genesis.to_json())
    run = CliRunner().invoke
    trusted = ["--genesis", str(genesis)]
    made = ["audit", "prove", "grant", ledger.revoked.hex(), str(ledger.folder), *trusted]
    done = run(main, [*made, "-o", str(proof)])
    assert done.exit_code == 0, done.output
    done = run(main, ["audit", "check", str(proof), *trusted, f"--ledger={ledger.folder}"])
    assert done.exit_code == 0, done.output
    assert ledger.genesis.ledger_id.hex() in done.output
    assert f"Grant {ledger.revoked.hex()} is revoked" in " ".join(done.output.split())
    assert "signed by   health (1 of 1 voters)" in done.output
    done = run(main, ["audit", "check", str(proof), *trusted, "--format", "json"])
    assert json.loads(done.output)["facts"]["status"] == "revoked"
    assert run(main, [*made, "-o", str(proof)]).exit_code == 3, "nothing is overwritten"
    proof.write_bytes(proof.read_bytes()[:-2])
    done = run(main, ["audit", "check", str(proof), *trusted, "--format", "json"])
    assert done.exit_code == 1 and json.loads(done.output)["proved"] is False
    assert run(main, ["audit", "check", str(proof), *trusted]).exit_code == 1
    wrong = {
        3: (("grant", "zz"), ("grant", "00" * 32)),
        2: (("grant", "00" * 32, "11" * 32), ("consistency", "1"), ("all", "00" * 32)),
    }
    for code, attempts in wrong.items():
        for attempt in attempts:
            output = ["-o", str(tmp_path / "none.json")]
            done = run(main, ["audit", "prove", *attempt, str(ledger.folder), *trusted, *output])
            assert done.exit_code == code, (attempt, done.output)
    assert not (tmp_path / "none.json").exists()


def test_proofs_select_correct_line_in_multi_grant_record(tmp_path: Path) -> None:
    recorder = LedgerBuilder(tmp_path / "data")
    consortium = recorder.consortium
    ids = []
    for name in ("one", "two"):
        recorder.put(dataset(consortium, "health", name))
        asked = grant_request(consortium, "housing", "health", name)
        recorder.put(asked)
        approval = grants.GrantApprove(asked.record_id, 1)
        recorder.put(
            consortium.record("health", "grant.approve", approval, created_ms=START_MS + 9_000)
        )
        ids.append(asked.record_id)
    zero = bytes(32)
    items = [
        encode(Receipt(number.to_bytes(32, "big"), zero, zero, zero, 2, 10, 0, zero))
        for number in range(5)
    ]
    ids.sort()
    parts = (items[:3], items[3:])
    lines = tuple(
        ReceiptLine(
            grant_id,
            *GRANT_TERMS,
            len(part),
            2 * len(part),
            10 * len(part),
            items_root(part),
        )
        for grant_id, part in zip(ids, parts, strict=True)
    )
    recorder.put(
        consortium.record(
            "health",
            "exchange.receipts",
            Receipts(lines),
            items=tuple(items),
            created_ms=START_MS + 9_000,
        )
    )
    recorder.close()
    with leveldb.DB(str(tmp_path / "data")) as db:
        prover = Prover(consortium.genesis_file, MemoryStore(dict(db)))
    for number, grant_id in ((1, ids[0]), (4, ids[1])):
        data = prover.receipt(number.to_bytes(32, "big"))
        proved = check_proof(data, consortium.genesis_file)
        assert proved.facts["grant_id"] == grant_id.hex()
    counts = [
        check_proof(prover.receipts(grant_id), consortium.genesis_file).facts["rows"]
        for grant_id in ids
    ]
    assert counts == [6, 4]


GOLDEN = VECTORS / "proofs"


@pytest.mark.parametrize("path", sorted(GOLDEN.glob("*.json")), ids=lambda path: path.stem)
def test_golden_proof_files_are_accepted(path: Path) -> None:
    genesis = parse_genesis_file((GOLDEN / "genesis.json").read_bytes())
    if path.stem == "genesis":
        genesis.check()
        return
    expected = json.loads((GOLDEN.parent / "shown.json").read_text(encoding="ascii"))[path.name]
    shown = check_file(path.read_bytes(), genesis)
    if isinstance(shown, VerifiedEvidence):
        assert keeps(expected, shown.facts())
    else:
        assert keeps(expected, json.loads(json.dumps(proof_to_json(shown))))
        assert shown.kind == path.stem


def test_every_proof_kind_has_golden_file() -> None:
    made = {*COMMANDS_KINDS, "consent", "omission", "evidence", "genesis"}
    assert {path.stem for path in GOLDEN.iterdir()} == made - {
        "voters",
        "consistency",
        "tlog-proof",
    }
