"""Golden proof and evidence files, their genesis and their expected verification results.

Tests check that the current version accepts the committed files and generates identical ones.
"""

import json
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from support.bundles import BundleLedger
from support.factories import START_MS, InMemoryConsortium
from support.forged_ledgers import Branch
from support.index_store import index_batch
from support.leveldb_ledger import GRANT_TERMS, TAG_KEY, dataset, grant_request, receipts

from audit.evidence.equivocation import find_equivocations
from audit.evidence.format import build_evidence_file, check_evidence
from audit.evidence.statements import genesis_signatories
from audit.proofs.build import Prover
from audit.proofs.verify import VerifiedProof, check_proof
from contracts.calendars import DAY_MS
from contracts.consents import ConsentGive, ConsentTerms, ConsentWithdraw
from contracts.exchanges import Receipt, ReceiptLine, Receipts, group_tags, subjects_root
from contracts.grants import GrantApprove, GrantDecision, GrantRequest
from contracts.issuers import Issuer
from contracts.limits import Limits
from contracts.membership import AddIssuer, RemoveIssuer
from contracts.periods import get_provider_periods
from contracts.subjects import SubjectsKey
from contracts.usage_index import SubjectsIndex
from contracts.usage_index_proofs import OpenedTags
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.genesis import parse_genesis_file
from node.privacy.usage_index.tree import (
    find_omitted_access,
    get_index_summary,
    iter_pending_batches,
)

EXCHANGE = (13).to_bytes(32, "big")


def golden_branch() -> tuple[Branch, bytes, bytes]:
    """Return the ledger that the proofs refer to, an active grant's ID and a revoked one's."""
    consortium = InMemoryConsortium(("civil-affairs", "health", "housing"), voter_count=3)
    branch = Branch(consortium)
    for name in ("addresses", "vaccinations"):
        branch.block(dataset(consortium, "health", name))
    request = [grant_request(consortium, "housing", "health", name) for name in ("vaccinations",)]
    revoked = grant_request(consortium, "housing", "health", "addresses")
    branch.block(*request, revoked)
    for grant_id in (request[0].record_id, revoked.record_id):
        approval = GrantApprove(grant_id, 1)
        branch.block(
            consortium.record("health", "grant.approve", approval, created_ms=START_MS + 9_000)
        )
    branch.block(receipts(consortium, "health", request[0].record_id, range(16)))
    branch.block(receipts(consortium, "health", request[0].record_id, range(16, 20)))
    decision = GrantDecision(revoked.record_id, "no longer needed")
    branch.block(consortium.record("health", "grant.revoke", decision, created_ms=START_MS + 9_000))
    branch.certify(consortium.departments)
    return branch, request[0].record_id, revoked.record_id


def omission_proof(branch: Branch) -> bytes:
    """Build a proof that a usage index omits the first of three exchanges about two subjects.

    The index has the second exchange under the subjects' tags and the third under a separate key.
    """
    consortium, sign = branch.consortium, branch.consortium.record
    request = grant_request(consortium, "housing", "health", "patients")
    grant_id = request.record_id
    branch.block(dataset(consortium, "health", "patients", subject="id_number"))
    branch.block(
        request,
        sign("health", "subjects.key", SubjectsKey(grant_id, 1, TAG_KEY)),
        sign("health", "grant.approve", GrantApprove(grant_id, 1)),
    )
    fields = {bytes(range(32, 64)): ("name", "status"), bytes(range(64, 96)): ("status",)}
    opened = OpenedTags(bytes(range(32)), group_tags(fields))
    root = subjects_root(consortium.ledger_id, opened.blinding, opened.groups, count=10)
    items = tuple(
        encode(Receipt(exchange_id, *3 * [bytes(32)], 10, 10_000, 10, root))
        for exchange_id in (EXCHANGE, bytes(31) + b"\x61", bytes(31) + b"\x62")
    )
    line = ReceiptLine(grant_id, *GRANT_TERMS, 3, 30, 30_000, items_root(items), subjects_epoch=1)
    branch.block(sign("health", "exchange.receipts", Receipts((line,)), items=items))
    until_ms = START_MS - START_MS % DAY_MS + DAY_MS
    view = branch.replay.view()
    [period] = get_provider_periods(view, "health").periods
    [complete] = iter_pending_batches(
        branch.get, view, {}.get, provider="health", period=period, until_ms=until_ms
    )
    incomplete = index_batch({}, replace(complete, receipts=complete.receipts[1:]), [opened, None])
    index = SubjectsIndex(period.number, until_ms, *get_index_summary(incomplete.get))
    branch.block(sign("health", "subjects.index", index, created_ms=until_ms), time_ms=until_ms)
    branch.certify(consortium.departments)
    found = find_omitted_access(
        index_batch({}, complete, 3 * [opened]).get, incomplete.get, index.root
    )
    assert found is not None
    return Prover(branch.genesis, branch).omission("health", period.number, until_ms, found, opened)


def bundle_proof(branch: Branch) -> bytes:
    """Build the evidence bundle of a signed, acknowledged query, with all openings and rows."""
    ledger = BundleLedger(branch)
    exchange = ledger.exchange("A-17")
    ledger.acknowledge(exchange)
    return ledger.prove(exchange, signature=ledger.sign(exchange.summary))


def consent_proof(branch: Branch) -> bytes:
    """Build the proof of a consent that was given and withdrawn, and whose issuer was removed."""
    sign = partial(branch.consortium.record, created_ms=START_MS + 9_000)
    issuer = Issuer("https://id.example", "sub", "", "", "my-data")
    branch.decide(AddIssuer("civil-affairs", issuer), ballots=1)
    branch.block(dataset(branch.consortium, "health", "patients", subject="id_number"))
    request = GrantRequest(
        provider="health",
        dataset="patients",
        fields=("name",),
        purpose=GRANT_TERMS[1],
        description="a test",
        legal_basis="dpv:Consent",
        legal_reference="",
        valid_from_ms=START_MS,
        valid_until_ms=START_MS + DAY_MS,
        limits=Limits(),
        onward=False,
    )
    record = sign("housing", "grant.request", request)
    grant_id, consent_id = record.record_id, bytes(range(32))
    branch.block(record, sign("health", "grant.approve", GrantApprove(grant_id, 1)))
    agreed = (request.fields, request.purpose, request.description, request.valid_until_ms)
    terms = ConsentTerms(consent_id, grant_id, 1, *agreed, blinding=bytes(range(32, 64)))
    given = ConsentGive(
        consent_id, grant_id, terms.commit(branch.consortium.ledger_id), registration=1
    )
    branch.block(sign("civil-affairs", "consent.give", given))
    branch.block(sign("civil-affairs", "consent.withdraw", ConsentWithdraw(consent_id)))
    branch.decide(RemoveIssuer(issuer.url), ballots=1)
    branch.certify(branch.consortium.departments)
    return Prover(branch.genesis, branch).consent(terms)


def golden_proofs() -> dict[str, bytes]:
    """Return the content of the proof, evidence and genesis files by name."""
    branch, granted, revoked = golden_branch()
    consortium, genesis = branch.consortium, branch.genesis
    prover = Prover(genesis, branch)
    files = {
        "genesis.json": genesis.to_json(),
        "record.json": prover.record(revoked),
        "receipt.json": prover.receipt(EXCHANGE),
        "grant.json": prover.grant(revoked),
        "receipts.json": prover.receipts(granted),
        "bundle.json": bundle_proof(branch.copy()),
        "consent.json": consent_proof(branch.copy()),
        "omission.json": omission_proof(branch.copy()),
    }
    other = branch.copy()
    for each, name in ((branch, "one"), (other, "other")):
        each.block(dataset(consortium, "health", name), leader="housing")
        each.certify(("civil-affairs", "health"))
    found = find_equivocations(
        genesis_signatories(genesis.genesis), genesis.ledger_id, (branch, other)
    )
    return files | {"evidence.json": build_evidence_file(found, genesis)}


def golden_results(files: Mapping[str, bytes]) -> bytes:
    """Return the verification result of each golden file as JSON."""
    genesis = parse_genesis_file(files["genesis.json"])
    results: dict[str, dict[str, Any]] = {}
    for name, data in sorted(files.items()):
        if name == "evidence.json":
            results[name] = check_evidence(data, genesis).facts()
        elif name != "genesis.json":
            results[name] = proof_to_json(check_proof(data, genesis))
    return json.dumps(results, indent=1).encode("ascii") + b"\n"


def proof_to_json(proved: VerifiedProof) -> dict[str, Any]:
    """Convert a verified proof to JSON values."""
    return {
        "ledger_id": proved.ledger_id.hex(),
        "fingerprint": proved.fingerprint,
        "height": proved.checkpoint.height,
        "tree_size": proved.checkpoint.tree_size,
        "time_ms": proved.time_ms,
        "signers": list(proved.signers),
        "voters": proved.voters,
        "kind": proved.kind,
        "words": list(proved.sentences),
        "facts": proved.facts,
    }
