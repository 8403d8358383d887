"""The ledger under attack, with helpers that tamper with it and audit it."""

import re
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass

import msgspec
from support.factories import START_MS, InMemoryConsortium
from support.forged_ledgers import Branch
from support.ledger_checks import reconcile
from support.leveldb_ledger import dataset, grant_request, receipts

from audit.evidence.equivocation import find_equivocations
from audit.evidence.format import build_evidence_file, check_evidence
from audit.evidence.statements import Statements, genesis_signatories
from audit.proofs.build import Prover
from audit.proofs.verify import check_proof
from audit.verify.verifier import Verifier
from contracts import exchanges as forms
from contracts.grants import GrantApprove, GrantDecision
from contracts.limits import Limits
from contracts.registry import CONTRACTS
from ledger import store_keys
from ledger.attachments import items_root
from ledger.blocks import BlockHeader
from ledger.checkpoints import Checkpoint
from ledger.codec import encode
from ledger.errors import LedgerError
from ledger.records import Record
from ledger.tree import CompactRange, leaf_hash
from ledger.types import LeafIndex, TreeSize

HOUR_MS = 3_600_000


@dataclass
class TargetLedger:
    """A certified ledger of five departments. Attacks operate on copies of it.

    Attributes:
        used: Id of housing's grant on health's data, which has ten exchanges.
        limited: Id of tourism's grant, which allows three exchanges.
        revoked: Id of transport's revoked grant.
    """

    consortium: InMemoryConsortium
    branch: Branch
    used: bytes
    limited: bytes
    revoked: bytes

    def copy(self) -> TargetLedger:
        return TargetLedger(
            self.consortium, self.branch.copy(), self.used, self.limited, self.revoked
        )

    def record(self, department: str, kind: str, body: object, **options: object) -> Record:
        options.setdefault("created_ms", START_MS + 9_000)
        return self.consortium.record(department, kind, body, **options)


def make_target_ledger() -> TargetLedger:
    consortium = InMemoryConsortium()
    branch = Branch(consortium)
    branch.block(dataset(consortium, "health", "vaccinations"))
    branch.block(dataset(consortium, "housing", "tenants"))
    used = grant_request(consortium, "housing", "health", "vaccinations")
    wide = grant_request(consortium, "tourism", "health", "vaccinations")
    body = CONTRACTS["grant.request"].body.decode(bytes(wide.header.body))
    narrow = msgspec.structs.replace(body, limits=Limits(exchanges_max=3))
    limited = consortium.record("tourism", "grant.request", narrow, created_ms=START_MS + 9_000)
    revoked = grant_request(consortium, "transport", "health", "vaccinations")
    target = TargetLedger(consortium, branch, used.record_id, limited.record_id, revoked.record_id)
    branch.block(used, limited, revoked)
    branch.block(
        *(
            target.record("health", "grant.approve", GrantApprove(each.record_id, 1))
            for each in (used, limited, revoked)
        )
    )
    branch.block(receipts(consortium, "health", used.record_id, range(10)))
    receipt_record = last_record_id(branch)
    acknowledge(target, receipt_record, range(10))
    branch.block(
        target.record("health", "grant.revoke", GrantDecision(revoked.record_id, "a breach"))
    )
    branch.certify(consortium.departments)
    return target


def last_record_id(branch: Branch) -> bytes:
    """Return the id of the newest record."""
    ids_by_position = {value: key[1:] for key, value in branch.values.items() if key[:1] == b"r"}
    return ids_by_position[max(ids_by_position)]


def acknowledge(
    target: TargetLedger, receipt_record: bytes, numbers: range, **changes: bytes
) -> None:
    """Add housing's acknowledgements under the used grant. `changes` overrides their fields."""
    items = []
    for number in numbers:
        fields = {
            "exchange_id": number.to_bytes(32, "big"),
            "receipt_record": receipt_record,
            "request": bytes(32),
            "response": bytes(32),
        }
        items.append(encode(forms.Acknowledgement(**(fields | changes))))
    line = forms.SummaryLine(target.used, len(items), items_root(items))
    target.branch.block(
        target.record(
            "housing",
            "exchange.acknowledgements",
            forms.Acknowledgements((line,)),
            items=tuple(items),
        )
    )


# What an auditor observes.


def finding_codes(branch: Branch, trusted_checkpoint: Checkpoint | None = None) -> set[str]:
    """Verify a ledger and return the finding codes, plus the refusal codes of refused records."""
    result = Verifier(branch.genesis, branch, trusted_checkpoint=trusted_checkpoint).run()
    codes = {finding.code for finding in result.findings}
    if result.is_older:
        codes.add("older")
    for finding in result.findings:
        if finding.code == "record-refused":
            codes.add(finding.detail.split(": ")[1])
    return codes


def accused_departments(*branches: Branch, more: Statements | None = None) -> set[str]:
    """Return the departments accused by a verified evidence file built from these branches."""
    genesis = branches[0].genesis
    equivocations = find_equivocations(
        genesis_signatories(genesis.genesis), genesis.ledger_id, branches, extra=more
    )
    if not equivocations:
        return set()
    return set(check_evidence(build_evidence_file(equivocations, genesis), genesis).departments)


def discrepancy_codes(target: TargetLedger) -> set[str]:
    """Reconcile two hours later and return the discrepancy codes."""
    target.branch.block(time_ms=START_MS + 2 * HOUR_MS)
    return {gap.code for gap in reconcile(target.branch)}


def rejection(check: Callable[[], object]) -> set[str]:
    """Return the reason why `check` rejects a file, with ids elided, or an empty set."""
    try:
        check()
    except LedgerError as error:
        return {f"rejected: {re.sub('[0-9a-f]{64}', '…', error.why)}"}
    return set()


def proof_rejection(data: bytes, target: TargetLedger, voters: bytes | None = None) -> set[str]:
    return rejection(lambda: check_proof(data, target.branch.genesis, voters))


def prover(target: TargetLedger) -> Prover:
    return Prover(target.branch.genesis, target.branch)


# What a Byzantine quorum can do.


def force_block(target: TargetLedger, *records: Record, **changes: object) -> None:
    """Append a block without executing the contracts, certified by all voters.

    Args:
        changes: Overrides for fields of the block header.
    """
    branch = target.branch
    tip = branch.replay.tip
    header = BlockHeader(
        version=1,
        ledger_id=branch.genesis.ledger_id,
        height=tip.height + 1,
        previous_hash=tip.block_hash,
        term=tip.term,
        entry_hash=bytes(32),
        time_ms=tip.time_ms + 100,
        tree_size=tip.tree_size,
        tree_root=tip.tree().root(),
        state_root=tip.state_root,
        voters=tip.voters,
        record_count=len(records),
    )
    header = msgspec.structs.replace(header, **changes)
    leaves = [record.leaf_bytes for record in records] + [header.to_bytes()]
    index = tip.tree_size
    for record in records:
        if record.attached is not None:
            branch.values[store_keys.attached_key(LeafIndex(index))] = record.attached
        branch.values[store_keys.leaf_key(LeafIndex(index))] = record.leaf_bytes
        index += 1
    branch.values[store_keys.leaf_key(LeafIndex(index))] = leaves[-1]
    grown = CompactRange(TreeSize(tip.tree_size), tip.tree_hashes).extend(map(leaf_hash, leaves))
    branch.replay = deepcopy(branch.replay)
    branch.replay.tip = msgspec.structs.replace(
        tip, height=header.height, tree_size=grown.size, tree_hashes=grown.hashes
    )
    branch.certify(target.consortium.departments)


def find_leaf_key(branch: Branch, kind: str) -> bytes:
    """Return the store key of the first record of a kind."""
    for key, value in sorted(branch.values.items()):
        if key[:1] == store_keys.LEAF and kind.encode() in value:
            return key
    raise LookupError(kind)
