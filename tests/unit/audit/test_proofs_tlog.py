"""C2SP tlog-proof files."""

import random
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch, write_store
from support.leveldb_ledger import dataset

from audit.proofs.build import Prover
from audit.proofs.format import InvalidProof
from audit.proofs.trust import TrustRoot
from audit.proofs.verify import check_tlog_proof
from cli.main import main
from ledger.checkpoints import Certificate, Cosignature, cosignature_message
from ledger.errors import Malformed
from ledger.tlog_proofs import TlogProof, parse_tlog_proof


@pytest.fixture(scope="module")
def branch() -> Branch:
    consortium = InMemoryConsortium(("civil-affairs", "health", "housing"), voter_count=3)
    made = Branch(consortium)
    for number in range(7):
        made.block(dataset(consortium, "health", f"table-{number}"))
    made.certify(("civil-affairs", "health"))
    return made


@pytest.fixture(scope="module")
def record_id(branch: Branch) -> bytes:
    return next(key[1:] for key, _ in branch.scan(b"r", b"s"))


# tlog-proof.


def test_tlog_proof_follows_c2sp_format(branch: Branch, record_id: bytes) -> None:
    data = Prover(branch.genesis, branch).tlog_proof(record_id)
    first, extra, index, *rest = data.decode().split("\n")
    assert first == "c2sp.org/tlog-proof@v1"
    assert extra.startswith("extra ") and index.startswith("index ")
    assert rest[rest.index("") + 1] == f"concordat/{branch.genesis.ledger_id.hex()}"
    shown = check_tlog_proof(data, TrustRoot(branch.genesis))
    assert shown.facts["record_id"] == record_id.hex() and len(shown.signers) == 2
    assert parse_tlog_proof(data).to_bytes() == data


def test_single_signer_clock_does_not_determine_tlog_proof_time(
    branch: Branch, record_id: bytes
) -> None:
    proof = parse_tlog_proof(Prover(branch.genesis, branch).tlog_proof(record_id))
    entries = []
    for department, clock_s in (("civil-affairs", 0), ("health", 7), ("housing", 8)):
        key = branch.consortium.checkpoint_signer(department)
        signature = key.sign(cosignature_message(branch.checkpoint, clock_s))
        entries.append(Cosignature(key.public_key, clock_s, signature))
    for signers in (entries, entries[:2]):
        note = Certificate.of(branch.checkpoint, signers).to_note()
        dated = replace(proof, note=note).to_bytes()
        assert check_tlog_proof(dated, TrustRoot(branch.genesis)).time_ms == 7_000


def test_tlog_proof_with_any_byte_changed_is_rejected(branch: Branch, record_id: bytes) -> None:
    data = Prover(branch.genesis, branch).tlog_proof(record_id)
    trust, pick = TrustRoot(branch.genesis), random.Random(5)
    accepted = []
    for place in range(len(data)):
        changed = bytearray(data)
        changed[place] ^= 1 << pick.randrange(8)
        try:
            check_tlog_proof(bytes(changed), trust)
            accepted.append(place)
        except InvalidProof as error:
            accepted += [] if error.remedy else [place]
    assert accepted == []


def test_malformed_and_invalid_tlog_proofs_are_rejected(branch: Branch, record_id: bytes) -> None:
    good = parse_tlog_proof(Prover(branch.genesis, branch).tlog_proof(record_id))
    without = TlogProof(good.index, good.path, good.note)
    assert parse_tlog_proof(without.to_bytes()) == without
    with pytest.raises(InvalidProof, match="does not contain the record's leaf"):
        check_tlog_proof(without.to_bytes(), TrustRoot(branch.genesis))
    for text in (b"", b"c2sp.org/tlog-proof@v1\n\n", b"c2sp.org/tlog-proof@v1\nindex 01\n\n"):
        with pytest.raises(Malformed):
            parse_tlog_proof(text)


def test_commands_build_and_check_tlog_proof(
    branch: Branch, record_id: bytes, tmp_path: Path
) -> None:
    data, genesis = write_store(branch, tmp_path / "data"), tmp_path / "genesis.json"
    genesis.write_bytes(branch.genesis.to_json())
    proof, trusted = tmp_path / "record.tlog-proof", ["--genesis", str(genesis)]
    prove = ["audit", "prove", "tlog-proof", record_id.hex(), str(data), *trusted]
    run = CliRunner().invoke
    done = run(main, [*prove, "-o", str(proof)])
    assert done.exit_code == 0, done.output
    done = run(main, ["audit", "check", str(proof), *trusted, f"--ledger={data}"])
    assert done.exit_code == 0 and record_id.hex() in done.output, done.output
