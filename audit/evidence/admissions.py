"""Proofs of which department is responsible for a node that joined after genesis.

The genesis lists the initial nodes; later ones are enrolled by a governance vote. A certificate
cannot attribute such a node to a department, because a majority of the voters may be Byzantine. The
department's own records can: with a record key from the genesis, it signs either a proposal to
enrol the node under its name or a ballot that approves one. So the proof is one or two records.

A department that joined later has no key in the genesis, so the founders that admitted it vouch for
its initial nodes. The proof is then the admission proposal plus the ballots of more than half of
the founders, each signed with a key from the genesis. This identifies the creator of the enrolment
with a given fingerprint. That this is the named department rests on the founders alone, and the
output says so.
"""

from collections.abc import Iterable, Mapping, Sequence

from audit.evidence.statements import Signatory, genesis_signatories
from audit.leaves import iter_contiguous_leaves
from contracts.consortium import DEPARTMENTS_MAX
from contracts.governance import Ballot, Propose
from contracts.membership import AdmitDepartment, AdmitNode, ReplaceNode
from contracts.registry import decode_body
from ledger.errors import BadSignature, LedgerError, Malformed
from ledger.genesis import EnrolmentFile, GenesisFile, open_enrolment
from ledger.records import Record, parse_leaf
from ledger.signatures import is_valid_signature
from ledger.store_keys import KeyValueReader
from ledger.types import NodeId

ADMISSION_RECORDS_MAX = 1 + DEPARTMENTS_MAX
"""Maximum number of records in one admission proof."""

_GOVERNANCE_KINDS = ("consortium.propose", "consortium.ballot")


def collect_signatories(
    genesis: GenesisFile, stores: Iterable[KeyValueReader]
) -> dict[NodeId, Signatory]:
    """Return the nodes of the genesis, and those whose admission these ledgers prove.

    Reads every leaf of each store once.
    """
    signatories = genesis_signatories(genesis.genesis)
    for store in stores:
        proposals: dict[bytes, bytes] = {}
        ballots: dict[bytes, dict[str, bytes]] = {}
        for leaf in iter_contiguous_leaves(store):
            if not any(kind.encode() in leaf for kind in _GOVERNANCE_KINDS):
                continue
            try:
                record = parse_leaf(leaf)
                if record.header.kind == "consortium.propose":
                    proposals[record.record_id] = leaf
                    admission: tuple[bytes, ...] = (leaf,)
                else:
                    ballot = _parse_ballot(record)
                    proposal_leaf = proposals.get(ballot.proposal_id)
                    if proposal_leaf is None or not ballot.approves:
                        continue
                    admission = (proposal_leaf, leaf)
                    if _is_new_department(parse_leaf(proposal_leaf)):
                        _check_author(record, record.header.department, genesis)
                        approvals = ballots.setdefault(ballot.proposal_id, {})
                        approvals.setdefault(record.header.department, leaf)
                        admission = (proposal_leaf, *approvals.values())
                for node_id, signatory in verify_admission(admission, genesis).items():
                    signatories.setdefault(node_id, signatory)
            except LedgerError:
                continue
    return signatories


def verify_admission(
    admission: Sequence[bytes], genesis: GenesisFile
) -> Mapping[NodeId, Signatory]:
    """Verify an admission proof, and return the nodes that it attributes to a department.

    Args:
        admission: The leaf of the proposal, followed by the department's own ballot if another
            department proposed it, or by one ballot per founder if the department is new.

    Raises:
        LedgerError: The leaves are not a valid admission proof.
    """
    if not 1 <= len(admission) <= ADMISSION_RECORDS_MAX:
        raise Malformed("admission", f"it must have 1 to {ADMISSION_RECORDS_MAX} records")
    records = [parse_leaf(leaf) for leaf in admission]
    file = _parse_enrolment(records[0])
    for record in records[1:]:
        ballot = _parse_ballot(record)
        if ballot.proposal_id != records[0].record_id or not ballot.approves:
            raise Malformed("admission", "a ballot does not approve the proposal")
    enrolled = file.enrolment.department
    name = enrolled.department
    vouched_by: tuple[str, ...] = ()
    if _is_new_department(records[0]):
        vouched_by = _verify_founders(records, genesis)
    elif len(records) > 2:
        raise Malformed(
            "admission", "a department's admission of its own node has at most two records"
        )
    else:
        _check_author(records[-1], name, genesis)
    return {
        node.node_id: Signatory(
            name,
            node.proposal_key,
            tuple(admission),
            vouched_by,
            file.fingerprint if vouched_by else "",
        )
        for node in enrolled.nodes
    }


def _verify_founders(records: Sequence[Record], genesis: GenesisFile) -> tuple[str, ...]:
    """Return the founders that admitted a department. Raises Malformed without a majority."""
    founders = {entry.department for entry in genesis.genesis.departments}
    if _parse_enrolment(records[0]).enrolment.department.department in founders:
        raise Malformed("admission", "the department is already in the genesis")
    approvers = [record.header.department for record in records[1:]]
    if len(set(approvers)) != len(approvers) or not founders.issuperset(approvers):
        raise Malformed("admission", "its ballots are not from distinct founders")
    for record in records[1:]:
        _check_author(record, record.header.department, genesis)
    proposer = records[0].header.department
    if proposer in founders and proposer not in approvers:
        _check_author(records[0], proposer, genesis)
        approvers.append(proposer)
    if 2 * len(approvers) <= len(founders):
        raise Malformed(
            "admission", f"only {len(approvers)} of {len(founders)} founders vouch for it"
        )
    return tuple(sorted(approvers))


def _is_new_department(proposal: Record) -> bool:
    if proposal.header.kind != "consortium.propose":
        return False
    body = decode_body(proposal.header)
    return isinstance(body.action, AdmitDepartment)


def _parse_enrolment(record: Record) -> EnrolmentFile:
    """Return a proposal's enrolment. Raises a LedgerError unless all of its keys signed it."""
    if record.header.kind != "consortium.propose":
        raise Malformed("admission", f"expected a proposal, found {record.header.kind}")
    body = decode_body(record.header)
    assert isinstance(body, Propose)
    if not isinstance(body.action, AdmitDepartment | AdmitNode | ReplaceNode):
        raise Malformed("admission", "the proposal does not add a node")
    file = open_enrolment(body.action.enrolment)
    file.check()
    if file.enrolment.ledger_id != record.header.ledger_id:
        raise Malformed("admission", "the enrolment is for a different ledger")
    return file


def _parse_ballot(record: Record) -> Ballot:
    if record.header.kind != "consortium.ballot":
        raise Malformed("admission", f"expected a ballot, found {record.header.kind}")
    body = decode_body(record.header)
    assert isinstance(body, Ballot)
    return body


def _check_author(record: Record, department_name: str, genesis: GenesisFile) -> None:
    """Raise BadSignature unless the department signed the record with a key from the genesis."""
    header = record.header
    keys = {
        entry.key
        for department in genesis.genesis.departments
        if department.department == department_name
        for entry in department.record_keys
    }
    if (
        header.ledger_id != genesis.ledger_id
        or header.department != department_name
        or header.key not in keys
        or not is_valid_signature(header.key, record.statement(), record.signature)
    ):
        raise BadSignature(
            "admission", f"{department_name} did not sign it with a key from the genesis"
        )
