"""Disaster recovery: a successor for a ledger that has lost its voters or too many departments.

The successor starts at the predecessor's last certified block and inherits its leaves, heights and
state, so datasets, grants, keys and settings carry over. Only two things change: the voters are
replaced, and departments that can no longer act are suspended until a governance vote resumes them.
Everything else is derived from the predecessor's state, which every node and auditor verifies.
"""

from collections.abc import Sequence
from itertools import pairwise

from contracts.consortium import (
    SETTINGS,
    check_genesis,
    get_active_departments,
    get_member,
    get_node,
    get_record_key,
    get_setting,
)
from contracts.membership import SuspendDepartment, execute_action
from contracts.state import TARGET_VOTERS, Context, Overlay, View
from ledger.blocks import VoterSets
from ledger.checkpoints import Certificate, Checkpoint, check_certificate
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.genesis import (
    EnrolledDepartment,
    Genesis,
    GenesisFile,
    Predecessor,
    RecordKey,
    parse_genesis,
)
from ledger.types import NodeId

_FIXED_SETTINGS = frozenset(name for name, rule in SETTINGS.items() if rule.is_fixed) - {"rules"}
"""The settings that only genesis can set. The successor's genesis repeats them."""


def build_successor_genesis(
    before: GenesisFile,
    view: View,
    certificate: Certificate,
    *,
    voters: Sequence[NodeId],
    suspended: Sequence[str] = (),
    created_ms: int,
) -> GenesisFile:
    """Build the unsigned genesis of a successor ledger.

    Args:
        before: The predecessor's genesis.
        view: The state after the predecessor's last certified block.
        certificate: The certificate of that block.
        created_ms: Unix time.

    Raises:
        LedgerError: The resulting genesis would be invalid.
    """
    genesis = Genesis(
        version=1,
        title=before.genesis.title,
        translations=before.genesis.translations,
        created_ms=created_ms,
        departments=tuple(
            _describe_department(view, name) for name in get_active_departments(view)
        ),
        voters=tuple(sorted(voters)),
        settings=tuple(entry for entry in before.genesis.settings if entry.name in _FIXED_SETTINGS),
        continues=Predecessor(
            certificate,
            before.ledger_ids[:-1],
            tuple(sorted(suspended)),
        ),
    )
    data = encode(genesis)
    parse_genesis(data)
    check_genesis(genesis)
    return GenesisFile(genesis, data, (), before)


def successor_state_writes(genesis: GenesisFile, view: View) -> dict[bytes, bytes]:
    """Return the writes that turn the predecessor's final state into the successor's initial state.

    Args:
        view: The predecessor's final state.

    Raises:
        Malformed: The genesis is inconsistent with that state.
    """
    successor = genesis.genesis
    continues, before = successor.continues, genesis.predecessor
    assert continues is not None and before is not None, "it is a successor ledger"
    expected = build_successor_genesis(
        before,
        view,
        continues.certificate,
        voters=successor.voters,
        suspended=continues.suspended,
        created_ms=successor.created_ms,
    ).genesis
    mismatched = [
        name
        for name in successor.__struct_fields__
        if getattr(successor, name) != getattr(expected, name)
    ]
    if mismatched:
        raise Malformed(
            "genesis", f"its {', '.join(mismatched)} do not match the predecessor ledger"
        )
    state = Overlay(view)
    context = Context(
        ledger_id=genesis.ledger_id,
        voters=VoterSets(successor.voters),
        state=state,
        department="",
        actor="",
        record_id=bytes(32),
        created_ms=successor.created_ms,
        time_ms=successor.created_ms,
        height=successor.height,
        rules=get_setting(view, "rules"),
        document=None,
        items=0,
    )
    for name in continues.suspended:
        state.begin()
        refusal = execute_action(context, SuspendDepartment(name))
        if refusal is not None:
            raise Malformed("genesis", f"{name} cannot be suspended: {refusal.code}")
    state.put(TARGET_VOTERS, encode(successor.voters))
    return state.writes


def check_predecessor_end(
    genesis: GenesisFile, end: Checkpoint, voter_sets: Sequence[Sequence[NodeId]]
) -> None:
    """Verify that the predecessor ends at the block that the successor's genesis references.

    Args:
        end: The predecessor's checkpoint at that height.
        voter_sets: The voter sets that had to sign it.

    Raises:
        Malformed: The genesis references a different block.
        CertificateRefused: The certificate in the genesis is invalid.
    """
    continues, before = genesis.genesis.continues, genesis.predecessor
    assert continues is not None and before is not None, "it is a successor ledger"
    if continues.certificate.checkpoint != end:
        raise Malformed(
            "genesis", f"its certificate does not match block {end.height} of this ledger"
        )
    check_certificate(
        continues.certificate,
        ledger_id=before.ledger_id,
        voter_sets=voter_sets,
        byzantine_voters=before.genesis.byzantine_voters,
    )


def latest_approved_successor(
    genesis: GenesisFile, ledger_id: bytes, view: View
) -> GenesisFile | None:
    """Return the last ledger in an unbroken chain of approved successors, or None.

    The sender of the file may have appended unapproved ledgers to the lineage.

    Args:
        ledger_id: The ledger of a node that has not yet switched to a successor.
        view: That node's state.
    """
    latest = None
    for before, after in pairwise(genesis.lineage):
        is_next = before.ledger_id == ledger_id or before is latest
        if is_next and is_approved(after, view):
            latest = after
    return latest


def is_approved(genesis: GenesisFile, view: View) -> bool:
    """Return True if more than half of the departments active in `view` signed a genesis.

    `view` is the state of a node that has not yet switched, and the only membership list it trusts.
    """
    signers = set()
    for entry in genesis.signatures:
        owner = get_member(view, entry.department)
        if owner is not None and entry.key in (*owner.record_keys, owner.recovery_key):
            signers.add(entry.department)
    active = get_active_departments(view)
    return 2 * len(signers.intersection(active)) > len(active)


def _describe_department(view: View, name: str) -> EnrolledDepartment:
    """Describe a department for the successor's genesis.

    A department without keys cannot sign, but still counts towards the total. A governance vote may
    since have given it a new key, with which it could approve a rival successor from a later block.
    """
    entry = get_member(view, name)
    assert entry is not None, "it is active"
    keys = []
    for key in entry.record_keys:
        state = get_record_key(view, key)
        assert state is not None, "a department's key is in the state"
        keys.append(RecordKey(key, state.holder))
    nodes = [get_node(view, node_id) for node_id in entry.nodes]
    return EnrolledDepartment(
        department=name,
        title=entry.title,
        translations=entry.translations,
        record_keys=tuple(keys),
        nodes=tuple(state.description for state in nodes if state is not None),
        recovery_key=entry.recovery_key,
    )
