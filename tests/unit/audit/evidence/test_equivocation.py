"""Equivocation detection: self-contained evidence files accuse Byzantine nodes and no others."""

import json
import random
import subprocess
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch, cosign
from support.leveldb_ledger import dataset
from support.paths import PROJECT

from audit.evidence.equivocation import CheckpointPair, ProposalPair, find_equivocations
from audit.evidence.forks import build_consistency_path
from audit.evidence.format import VerifiedEvidence, build_evidence_file, check_evidence
from audit.evidence.statements import (
    CheckpointSignature,
    ConsistencyPath,
    Statements,
    certificate_statements,
    genesis_signatories,
)
from audit.leaves import compute_roots
from audit.proofs.format import InvalidProof
from ledger import store_keys
from ledger.checkpoints import Checkpoint, Cosignature
from ledger.codec import encode
from ledger.errors import NewerVersion
from ledger.evidence import (
    CertifiedOther,
    CommittedReplaced,
    ProposedTwice,
    SignedOther,
    SignedProposal,
    SignedText,
    SignedTwice,
    evidence_bytes,
)
from ledger.types import Height

FLIPS_MAX = 600

BYZANTINE = ("civil-affairs", "health", "transport")


@pytest.fixture(scope="module")
def consortium() -> InMemoryConsortium:
    return InMemoryConsortium()


@pytest.fixture(scope="module")
def trunk(consortium: InMemoryConsortium) -> Branch:
    branch = Branch(consortium)
    for number in range(5):
        branch.block(dataset(consortium, "health", f"table-{number}"))
    branch.certify(consortium.departments)
    return branch


def accused(*stores: Branch, more: Statements | None = None) -> tuple[str, ...]:
    """Return the departments that a verified evidence file built from these stores accuses."""
    genesis = stores[0].genesis
    found = find_equivocations(
        genesis_signatories(genesis.genesis), genesis.ledger_id, stores, extra=more
    )
    if not found:
        return ()
    return check_evidence(build_evidence_file(found, genesis), genesis).departments


def forked(trunk: Branch, *, blocks: tuple[int, int] = (1, 1)) -> tuple[Branch, Branch]:
    """Return a certified fork. Three Byzantine voters and one honest voter sign each branch."""
    one, other = trunk.copy(), trunk.copy()
    for branch, name, count in ((one, "mine", blocks[0]), (other, "yours", blocks[1])):
        for number in range(count):
            branch.block(dataset(trunk.consortium, "health", f"{name}-{number}"))
    one.certify((*BYZANTINE, "housing"))
    other.certify((*BYZANTINE, "tourism"))
    return one, other


# One leader makes two proposals for the same index.


def test_only_equivocating_leader_is_accused(trunk: Branch) -> None:
    one, other = trunk.copy(), trunk.copy()
    for branch, name in ((one, "mine"), (other, "yours")):
        branch.block(dataset(trunk.consortium, "health", name), term=7, leader="transport")
    assert accused(one, other) == ("transport",)
    assert accused(one) == accused(other) == accused(one, one.copy()) == ()


def test_evidence_stored_by_one_node_suffices_to_accuse_leader(trunk: Branch) -> None:
    one, other = trunk.copy(), trunk.copy()
    for branch, name in ((one, "mine"), (other, "yours")):
        branch.block(dataset(trunk.consortium, "health", name), leader="transport")
    kept, refused = (stored_proposal(branch, 6) for branch in (one, other))
    witness = trunk.copy()
    sender = trunk.consortium.node_ids[0]
    for evidence, names in (
        (ProposedTwice(kept, refused), ("transport",)),
        (CommittedReplaced(sender, kept, refused), ("transport",)),
        (ProposedTwice(kept, kept), ()),
    ):
        witness.values[store_keys.evidence_key(0)] = evidence_bytes(evidence)
        assert accused(witness) == names


def test_stored_conflicting_logs_of_one_term_accuse_their_leader(trunk: Branch) -> None:
    one, other, short = trunk.copy(), trunk.copy(), trunk.copy()
    one.block(term=5, leader="tourism")
    other.block(term=6, leader="housing")
    for branch in (one, other, short):
        branch.block(term=7, leader="transport")
    kept, refused, before = (
        stored_proposal(branch, index) for branch, index in ((one, 7), (other, 7), (short, 6))
    )
    assert kept.previous_hash != refused.previous_hash
    witness = trunk.copy()
    for evidence in (ProposedTwice(kept, refused), ProposedTwice(kept, before)):
        witness.values[store_keys.evidence_key(0)] = evidence_bytes(evidence)
        assert accused(witness) == ("transport",)


def stored_proposal(branch: Branch, index: int) -> SignedProposal:
    """Return the log entry at `index` in the format in which a node stores evidence."""
    entry, _ = msgspec.msgpack.decode(branch.values[store_keys.entry_key(index)])
    _, before = msgspec.msgpack.decode(branch.values[store_keys.entry_key(index - 1)])
    term, _, data, proposer, signature = entry
    return SignedProposal(term, index, before, data, proposer, signature)


def test_leader_that_does_not_extend_its_own_entry_is_accused(trunk: Branch) -> None:
    one, other = trunk.copy(), trunk.copy()
    one.block(dataset(trunk.consortium, "health", "mine"), term=7, leader="transport")
    other.block(dataset(trunk.consortium, "health", "yours"), term=6, leader="tourism")
    other.block(term=7, leader="transport")
    assert accused(one, other) == ("transport",)
    genesis = trunk.genesis
    found = find_equivocations(
        genesis_signatories(genesis.genesis), genesis.ledger_id, (one, other)
    )
    (liar,) = check_evidence(build_evidence_file(found, genesis), genesis).accused
    what = "an entry for index 7 that does not extend its own previous entry"
    assert liar.sentences == (
        f"transport (node {liar.node_id.hex()}) led term 7 and signed {what}.",
    )


def test_conflicting_entries_of_different_terms_accuse_nobody(trunk: Branch) -> None:
    one, other = trunk.copy(), trunk.copy()
    one.block(dataset(trunk.consortium, "health", "mine"), term=7, leader="transport")
    other.block(dataset(trunk.consortium, "health", "yours"), term=8, leader="tourism")
    assert accused(one, other) == ()


# Certified forks.


@pytest.mark.parametrize("blocks", [(1, 1), (1, 3), (4, 1), (3, 2)])
def test_only_voters_that_certified_both_branches_are_accused(
    trunk: Branch, blocks: tuple[int, int]
) -> None:
    """A2. An auditor fails to detect that two certificates conflict."""
    one, other = forked(trunk, blocks=blocks)
    for branch in (one, other):
        for index in range(6, 12):
            branch.values.pop(store_keys.entry_key(index), None)
    assert accused(one, other) == accused(other, one) == BYZANTINE


def test_signers_of_conflicting_checkpoints_of_different_sizes_are_accused(trunk: Branch) -> None:
    one, other = trunk.copy(), trunk.copy()
    one.block(dataset(trunk.consortium, "health", "mine"), log=False)
    one.certify(("civil-affairs", "housing", "tourism"))
    other.block(dataset(trunk.consortium, "health", "yours"), log=False)
    other.certify(("health", "transport", "civil-affairs"))
    one.block(log=False)
    one.add_own_signature("health")
    other.block(log=False)
    other.add_own_signature("transport")
    assert accused(one, other) == ("civil-affairs", "health")


def test_two_certificates_suffice_if_heights_or_sizes_coincide(trunk: Branch) -> None:
    one, other = forked(trunk)
    certificates = [
        certificate_statements(branch.certify(names))
        for branch, names in ((one, (*BYZANTINE, "housing")), (other, (*BYZANTINE, "tourism")))
    ]
    assert accused(trunk, more=certificates[0] + certificates[1]) == BYZANTINE


def test_missing_consistency_path_is_not_evidence(trunk: Branch) -> None:
    one, other = forked(trunk, blocks=(1, 2))
    certificates = [
        certificate_statements(branch.certify(names))
        for branch, names in ((one, (*BYZANTINE, "housing")), (other, (*BYZANTINE, "tourism")))
    ]
    assert accused(trunk, more=certificates[0] + certificates[1]) == ()
    assert accused(other, more=certificates[0]) == BYZANTINE


def test_stored_contradiction_accuses_its_signer(trunk: Branch) -> None:
    one, other = trunk.copy(), trunk.copy()
    one.block(dataset(trunk.consortium, "health", "mine"), log=False)
    other.block(dataset(trunk.consortium, "health", "yours"), log=False)
    signed = cosign(trunk.consortium, "transport", one.checkpoint)
    theirs = SignedText(one.checkpoint.body(), signed.timestamp_s, signed.signature)
    other.values[store_keys.evidence_key(0)] = evidence_bytes(
        SignedOther(signed.node_id, theirs, other.checkpoint.body())
    )
    assert accused(other) == ()
    other.certify(("civil-affairs", "health", "transport"))
    assert accused(other) == ("transport",)


def test_stored_conflicting_checkpoints_accuse_their_signer(trunk: Branch) -> None:
    one, other = trunk.copy(), trunk.copy()
    texts = []
    for branch, name in ((one, "mine"), (other, "yours")):
        branch.block(dataset(trunk.consortium, "health", name), log=False)
        signed = cosign(trunk.consortium, "transport", branch.checkpoint)
        texts.append(SignedText(branch.checkpoint.body(), signed.timestamp_s, signed.signature))
    witness = trunk.copy()
    witness.values[store_keys.evidence_key(0)] = evidence_bytes(
        SignedTwice(trunk.consortium.checkpoint_signer("transport").public_key, *texts)
    )
    assert accused(witness) == ("transport",)


def test_stored_conflicting_certificate_with_path_suffices(trunk: Branch) -> None:
    """The evidence that makes a node stop serving identifies the signers from its store alone."""
    one, other = forked(trunk, blocks=(1, 2))
    ours = one.certify((*BYZANTINE, "housing"))
    theirs = other.certify((*BYZANTINE, "tourism"))
    path = build_consistency_path(other, old_size=ours.tree_size, new_size=theirs.tree_size)
    witness = trunk.copy()
    kept = CertifiedOther(theirs.to_bytes(), one.checkpoint.body(), path, ours.to_bytes())
    witness.values[store_keys.evidence_key(0)] = evidence_bytes(kept)
    assert accused(witness) == BYZANTINE
    alone = CertifiedOther(theirs.to_bytes(), one.checkpoint.body(), (), ours.to_bytes())
    witness.values[store_keys.evidence_key(0)] = evidence_bytes(alone)
    assert accused(witness) == ()


# The state left by crashes accuses nobody.


def test_diverging_uncertified_heads_accuse_nobody(trunk: Branch) -> None:
    one, other = trunk.copy(), trunk.copy()
    one.block(dataset(trunk.consortium, "health", "mine"), log=False)
    one.add_own_signature("housing")
    other.block(dataset(trunk.consortium, "health", "yours"), log=False)
    other.add_own_signature("tourism")
    assert accused(one, other) == ()


def test_ledger_and_its_prefix_accuse_nobody(trunk: Branch) -> None:
    longer = trunk.copy()
    longer.block(dataset(trunk.consortium, "health", "more"))
    longer.certify(trunk.consortium.departments)
    assert accused(trunk, longer) == accused(longer, trunk) == ()


# Invalid input is never evidence.


def test_forged_and_foreign_statements_are_not_evidence(trunk: Branch) -> None:
    """A10. Forged input makes an auditor accuse an honest node."""
    elsewhere = InMemoryConsortium(settings=(("record-skew-ms", 4_000),))
    other_ledger = Branch(elsewhere)
    for number in range(6):
        other_ledger.block(dataset(elsewhere, "housing", f"other-{number}"))
        other_ledger.certify(elsewhere.departments)
    assert accused(trunk, other_ledger) == ()
    one, other = forked(trunk)
    certificate = other.certify((*BYZANTINE, "tourism"))
    forged = trunk.copy()
    forged.block(dataset(trunk.consortium, "health", "forged"), log=False)
    moved = type(certificate)(
        certificate.ledger_id,
        certificate.height,
        certificate.tree_size,
        forged.checkpoint.root,
        certificate.signers,
    )
    forged.values[store_keys.certificate_key(Height(6))] = moved.to_bytes()
    for branch in (one, forged):
        branch.values.pop(store_keys.entry_key(6), None)
    assert accused(one, forged) == ()


def test_forged_statements_do_not_hide_valid_ones(trunk: Branch) -> None:
    one, other = forked(trunk)
    noise = trunk.copy()
    junk = Checkpoint(trunk.genesis.ledger_id, 6, 12, bytes(32))
    good = cosign(trunk.consortium, "housing", junk)
    for number, node_id in enumerate(trunk.consortium.node_ids):
        forged = SignedText(junk.body(), good.timestamp_s, bytes(64))
        noise.values[store_keys.evidence_key(number)] = evidence_bytes(
            SignedOther(node_id, forged, junk.body())
        )
    assert accused(noise, one, other) == BYZANTINE


def test_impossible_signature_does_not_hide_fork(trunk: Branch) -> None:
    one, other = forked(trunk, blocks=(1, 2))
    for height, size in ((0, 0), (0, 5), (5, 0)):
        row = encode((height, size, bytes(32), 0, bytes(64)))
        one.values[store_keys.own_signature_key(Height(height + size))] = row
    assert compute_roots(one, [0, 2]) == compute_roots(one, [2]) != {}
    assert accused(one, other) == BYZANTINE


@pytest.mark.timeout(60)
def test_many_fabricated_rows_do_not_stall_auditor(trunk: Branch) -> None:
    node_id, count = trunk.consortium.node_ids[0], 5_000
    entries = [
        CheckpointSignature(
            Checkpoint(trunk.genesis.ledger_id, size, 2 * size, bytes(32)),
            Cosignature(node_id, 0, bytes(64)),
        )
        for size in range(100, count)
    ]
    paths = tuple(
        ConsistencyPath(2 * size, 2 * size + 2, (bytes(32),)) for size in range(100, count)
    )
    more = Statements(tuple(entries), paths=paths)
    assert accused(trunk, more=more) == ()


def test_random_bytes_anywhere_in_store_accuse_nobody(trunk: Branch) -> None:
    pick = random.Random(4)
    one, other = trunk.copy(), trunk.copy()
    other.block(log=False)
    other.add_own_signature("health")
    keys = [key for key in other.values if key[:1] in (b"c", b"e", b"o", b"l")]
    for _ in range(200):
        spoilt = other.copy()
        key = pick.choice(keys)
        value = bytearray(spoilt.values[key])
        value[pick.randrange(len(value))] = pick.randrange(256)
        spoilt.values[key] = bytes(value[: pick.choice([len(value), pick.randrange(len(value))])])
        spoilt.values[store_keys.evidence_key(0)] = pick.randbytes(80)
        assert accused(one, spoilt) == ()


# The evidence file.


@pytest.fixture(scope="module")
def files(trunk: Branch) -> dict[str, bytes]:
    """Return evidence files, keyed by the kind of conflict."""
    genesis = trunk.genesis
    signatories = genesis_signatories(genesis.genesis)
    made = {}
    for name, blocks in (("sizes", (1, 1)), ("path", (1, 2))):
        one, other = forked(trunk, blocks=blocks)
        for index in (6, 7):
            one.values.pop(store_keys.entry_key(index), None)
        found = find_equivocations(signatories, genesis.ledger_id, (one, other))
        assert all(isinstance(each, CheckpointPair) for each in found)
        made[name] = build_evidence_file(found, genesis)
    one, other = forked(trunk)
    found = find_equivocations(signatories, genesis.ledger_id, (one, other))
    made["proposals"] = build_evidence_file(
        [each for each in found if isinstance(each, ProposalPair)], genesis
    )
    made["both"] = build_evidence_file(found, genesis)
    return made


def test_evidence_reports_departments_and_conflicts(files: dict[str, bytes], trunk: Branch) -> None:
    shown = {name: check_evidence(data, trunk.genesis) for name, data in files.items()}
    assert shown["sizes"].departments == shown["path"].departments == BYZANTINE
    assert shown["proposals"].departments == ("civil-affairs",)
    twice = [each.kind for each in shown["both"].accused if each.department == "civil-affairs"]
    assert twice == ["checkpoints", "proposals"]
    for convicted in shown.values():
        assert all(entry.voter and entry.sentences for entry in convicted.accused)
        json.dumps(convicted.facts())
    same, larger = "No single ledger can contain both.", "The larger tree has a different root"
    assert {entry.sentences[-1] for entry in shown["sizes"].accused} == {same}
    assert {entry.sentences[-1] for entry in shown["path"].accused} == {
        f"{larger} at the smaller size."
    }


def convicts(data: bytes, trunk: Branch) -> VerifiedEvidence | None:
    try:
        return check_evidence(data, trunk.genesis)
    except (InvalidProof, NewerVersion) as error:
        return None if error.remedy else VerifiedEvidence(b"", "a refusal without a remedy", ())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["sizes", "path", "proposals"])
def test_evidence_with_any_byte_changed_is_rejected(
    name: str, files: dict[str, bytes], trunk: Branch
) -> None:
    data = files[name]
    pick = random.Random(name)
    places = range(len(data))
    for place in places if len(data) <= FLIPS_MAX else pick.sample(places, FLIPS_MAX):
        changed = bytearray(data)
        changed[place] ^= 1 << pick.randrange(8)
        assert convicts(bytes(changed), trunk) is None, f"byte {place}"
    assert convicts(data[:-1], trunk) is None and convicts(data + b"\n", trunk) is None


def tampered(data: bytes, change: Any) -> bytes:
    """Return the file with modified JSON, in canonical encoding."""
    content = json.loads(data)
    change(content)
    compact = json.dumps(content, separators=(",", ":")).encode()
    return msgspec.json.format(compact, indent=1) + b"\n"


def test_evidence_cannot_be_altered_to_accuse_another_department(
    files: dict[str, bytes], trunk: Branch
) -> None:
    data = files["path"]
    first = json.loads(data)["accused"][0]
    assert tampered(data, lambda content: None) == data

    def put(**members: Any) -> bytes:
        return tampered(data, lambda content: content["accused"][0].update(members))

    honest = trunk.consortium.checkpoint_signer("housing").public_key.hex()
    node_id, department, path = first["node_id"], first["department"], first["path"]
    order, nothing = "a pair is not in canonical order", "it does not prove that"
    nobodys = tampered(data, lambda content: content["accused"][0].update(node_id="00" * 32))
    unneeded = tampered(files["sizes"], lambda content: content["accused"][0].update(path=path))
    for refused, why in (
        (put(department="housing"), f"housing is not responsible for {node_id}"),
        (nobodys, f"{department} is not responsible for {'00' * 32}"),
        (
            put(node_id=honest, department="housing"),
            f"{nothing} housing equivocated",
        ),
        (put(one=first["other"], other=first["one"]), order),
        (put(other=first["one"], path=[]), f"{nothing} {department} equivocated"),
        (put(path=[]), f"{nothing} {department} equivocated"),
        (put(path=path[1:]), f"{nothing} {department} equivocated"),
        (unneeded, "it contains an unnecessary consistency path"),
        (
            tampered(data, lambda content: content["accused"].reverse()),
            "the accused are not sorted and unique",
        ),
        (
            tampered(data, lambda content: content["accused"].append(content["accused"][-1])),
            "the accused are not sorted and unique",
        ),
        (
            tampered(data, lambda content: content["accused"].clear()),
            "Expected `array` of length >= 1 - at `$.accused`",
        ),
        (
            tampered(data, lambda content: content.update(ledger_id="00" * 32)),
            "it is about a ledger that does not belong to this genesis file",
        ),
    ):
        with pytest.raises(InvalidProof) as caught:
            check_evidence(refused, trunk.genesis)
        assert str(caught.value) == f"evidence: {why}"
        if "does not belong" in why:
            assert caught.value.remedy.startswith("Use that ledger's genesis file")


def test_evidence_with_incompletely_signed_genesis_is_rejected(
    files: dict[str, bytes], trunk: Branch
) -> None:
    genesis = trunk.genesis
    less = type(genesis)(genesis.genesis, genesis.genesis_bytes, genesis.signatures[1:])
    with pytest.raises(InvalidProof) as caught:
        check_evidence(files["path"], less)
    assert str(caught.value) == f"genesis: not signed by {genesis.signatures[0].department}"
    assert "consortium merge" in caught.value.remedy


def test_evidence_is_verified_without_node_or_network(
    files: dict[str, bytes], trunk: Branch, tmp_path: Path
) -> None:
    """A9. Evidence cannot be verified without the node that stored it.

    The test provides only the genesis file and the evidence file.
    """
    (tmp_path / "genesis.json").write_bytes(trunk.genesis.to_json())
    (tmp_path / "evidence.json").write_bytes(files["path"])
    program = """
import sys
sys.modules["socket"] = None
from pathlib import Path
from audit.evidence.format import check_evidence
from ledger.genesis import parse_genesis_file
genesis = parse_genesis_file(Path("genesis.json").read_bytes())
shown = check_evidence(Path("evidence.json").read_bytes(), genesis)
banned = {"node", "consensus", "audit.sources", "asyncio", "ssl"} & set(sys.modules)
print(",".join(shown.departments), sorted(banned))
"""
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=tmp_path,
        env={"PYTHONPATH": str(PROJECT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.stdout.strip(), done.stderr) == (f"{','.join(BYZANTINE)} []", "")
