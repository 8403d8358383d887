"""Attacks by an outsider who gives the auditor a forged file."""

import json

import msgspec
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch, cosign
from support.leveldb_ledger import dataset, receipts

from audit.evidence.equivocation import find_equivocations
from audit.evidence.format import build_evidence_file, check_evidence
from audit.evidence.statements import certificate_statements, genesis_signatories
from audit.proofs.build import Prover
from audit.proofs.format import parse_proof
from audit.proofs.trust import TrustRoot
from audit.proofs.verify import check_tlog_proof
from contracts.grants import parse_grant
from contracts.membership import ChangeVoters
from integration.attacks.registry import FILE_REJECTED, LEDGER_COPY, attack
from integration.attacks.target_ledger import (
    TargetLedger,
    accused_departments,
    finding_codes,
    proof_rejection,
    prover,
    rejection,
)
from integration.attacks.voters import fork
from ledger import store_keys
from ledger.checkpoints import parse_certificate
from ledger.codec import encode
from ledger.genesis import GenesisFile
from ledger.tlog_proofs import parse_tlog_proof
from ledger.types import Height


@attack("outsider", "altered proof", "rejected: it does not lead to this root", FILE_REJECTED)
def forge_grant_status(target: TargetLedger) -> set[str]:
    """Modifies a grant's status in a proof file, keeping the encoding canonical."""
    proof = parse_proof(prover(target).grant(target.revoked))
    state = proof.statement.state
    grant = msgspec.structs.replace(parse_grant(state.value), status="approved")
    statement = msgspec.structs.replace(
        proof.statement, state=msgspec.structs.replace(state, value=encode(grant))
    )
    return proof_rejection(msgspec.structs.replace(proof, statement=statement).to_json(), target)


@attack(
    "outsider",
    "forged completeness",
    "rejected: the list has 2 items, the proof 1 records",
    FILE_REJECTED,
)
def omit_receipt(target: TargetLedger) -> set[str]:
    """Omits a record from a complete list of receipts."""
    target.branch.block(receipts(target.consortium, "health", target.used, range(20, 30)))
    target.branch.certify(target.consortium.departments)
    proof = parse_proof(prover(target).receipts(target.used))
    statement = msgspec.structs.replace(proof.statement, records=proof.statement.records[1:])
    return proof_rejection(msgspec.structs.replace(proof, statement=statement).to_json(), target)


@attack(
    "outsider",
    "altered proof",
    "rejected: it is not the header of the certified block",
    FILE_REJECTED,
)
def use_foreign_certificate(target: TargetLedger) -> set[str]:
    """Inserts another ledger's certificate and header into a proof."""
    other = Branch(InMemoryConsortium(settings=(("record-skew-ms", 1_000),)))
    published = dataset(other.consortium, "health", "vaccinations")
    other.block(published)
    other.certify(other.consortium.departments)

    theirs = parse_proof(Prover(other.genesis, other).record(published.record_id))
    mine = parse_proof(prover(target).record(target.used))
    spliced = msgspec.structs.replace(
        mine, certificate=theirs.certificate, block=theirs.block, statement=theirs.statement
    )
    return proof_rejection(spliced.to_json(), target)


@attack(
    "outsider",
    "forged trust anchor",
    "genesis-invalid",
    "both genesis files and their fingerprints",
)
def forge_genesis(target: TargetLedger) -> set[str]:
    """Supplies a genesis file in which one founder's signature is replaced by another's."""
    genesis = target.branch.genesis
    signatures = (genesis.signatures[1], *genesis.signatures[1:])
    target.branch.genesis = GenesisFile(genesis.genesis, genesis.genesis_bytes, signatures)
    return finding_codes(target.branch)


@attack(
    "outsider", "forged trust anchor", "rejected: 1 of 5 voters signed, 3 have to", FILE_REJECTED
)
def forge_voter_chain(target: TargetLedger) -> set[str]:
    """Supplies a voter chain with a change that too few voters signed."""
    ids = dict(zip(target.consortium.departments, target.consortium.node_ids, strict=True))
    target.branch.decide(ChangeVoters((), (ids["housing"],)))
    target.branch.change_voters()
    target.branch.certify(target.consortium.departments)
    chain = json.loads(prover(target).voters())
    signers = chain["changes"][0]["certificate"]["signers"]
    del signers[1:]
    compact = json.dumps(chain, separators=(",", ":")).encode()
    doctored = msgspec.json.format(compact, indent=1) + b"\n"
    return rejection(lambda: TrustRoot(target.branch.genesis, doctored))


@attack(
    "outsider", "framed by evidence", "rejected: housing is not responsible for …", FILE_REJECTED
)
def frame_honest_department(target: TargetLedger) -> set[str]:
    """Inserts an honest department's name into an evidence file."""
    one, other = fork(target)
    genesis = target.branch.genesis
    found = find_equivocations(
        genesis_signatories(genesis.genesis), genesis.ledger_id, (one, other)
    )
    evidence = build_evidence_file(found, genesis)
    return rejection(lambda: check_evidence(evidence.replace(b'"health"', b'"housing"'), genesis))


@attack("outsider", "framed by evidence", "nobody accused", "none: nobody is accused")
def frame_with_foreign_signature(target: TargetLedger) -> set[str]:
    """Presents a signature for another ledger as a signature on a fork of this one."""
    other = InMemoryConsortium(settings=(("record-skew-ms", 1_000),))
    one = target.branch.copy()
    one.block(dataset(target.consortium, "health", "one"), log=False)
    certificate = one.certify(target.consortium.departments)
    foreign_branch = Branch(other)
    foreign_branch.block()
    entry = cosign(other, "housing", foreign_branch.checkpoint)
    spliced = type(certificate).of(target.branch.checkpoint, [entry])
    return (
        {"nobody accused"}
        if not accused_departments(one, more=certificate_statements(spliced))
        else {"framed"}
    )


@attack("outsider", "altered proof", "rejected: it leads to another root", FILE_REJECTED)
def replace_tlog_proof_leaf(target: TargetLedger) -> set[str]:
    """Replaces the extra data of a tlog-proof with another record's leaf."""
    ids = [key[1:] for key, _ in target.branch.scan(b"r", b"s")]
    one, other = (parse_tlog_proof(prover(target).tlog_proof(each)) for each in ids[:2])
    spliced = type(one)(one.index, one.path, one.note, other.extra)
    return rejection(lambda: check_tlog_proof(spliced.to_bytes(), TrustRoot(target.branch.genesis)))


@attack("outsider", "forged certificate", "certificate-invalid", LEDGER_COPY)
def forge_certificate_signature(target: TargetLedger) -> set[str]:
    """Includes an invalid signature in a certificate."""
    height = target.branch.checkpoint.height
    key = store_keys.certificate_key(Height(height))
    certificate = parse_certificate(target.branch.values[key])
    entry = certificate.signers[0]
    forged = type(entry)(entry.node_id, entry.timestamp_s + 1, entry.signature)
    target.branch.values[key] = msgspec.structs.replace(
        certificate, signers=(forged, *certificate.signers[1:])
    ).to_bytes()
    return finding_codes(target.branch)
