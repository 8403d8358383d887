"""A ledger that continues another one, whose voters are lost or whose departments are too few.

The new ledger begins at the last certified block of the old one, with its leaves, its heights and
its state. So datasets, grants, keys and settings go on as they are. Only two things change: the
voters, and departments that are suspended because nobody is left to decide for them. Ballots resume
them. All else follows from the old state, and every node and auditor derives it again.
"""

from collections.abc import Sequence
from itertools import pairwise

from contracts.consortium import (
    SETTINGS,
    check_genesis,
    departments_in_force,
    member,
    node,
    record_key,
    setting,
)
from contracts.membership import SuspendDepartment, perform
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

_FIXED = frozenset(name for name, rule in SETTINGS.items() if rule.is_fixed) - {"rules"}
"""The settings that no ballots change. The new genesis repeats them."""


def continuing_genesis(
    before: GenesisFile,
    view: View,
    certificate: Certificate,
    *,
    voters: Sequence[NodeId],
    suspended: Sequence[str] = (),
    created_ms: int,
) -> GenesisFile:
    """Make the unsigned genesis of a ledger that continues another one. Raises a LedgerError.

    before: the old ledger. certificate: of its last certified block. view: the state after that
    block. created_ms: Unix time.
    """
    genesis = Genesis(
        version=1,
        title=before.genesis.title,
        created_ms=created_ms,
        departments=tuple(_enrolled(view, name) for name in departments_in_force(view)),
        voters=tuple(sorted(voters)),
        settings=tuple(each for each in before.genesis.settings if each.name in _FIXED),
        continues=Predecessor(
            certificate,
            tuple(file.ledger_id for file in before.lineage[:-1]),
            tuple(sorted(suspended)),
        ),
    )
    data = encode(genesis)
    parse_genesis(data)
    check_genesis(genesis)
    return GenesisFile(genesis, data, (), before)


def carried_state(genesis: GenesisFile, view: View) -> dict[bytes, bytes]:
    """Return the state values with which a ledger begins otherwise than the one before ended.

    view: the state at the end of that one. Raises Malformed if the genesis does not follow from it.
    """
    founded = genesis.genesis
    continues, before = founded.continues, genesis.before
    assert continues is not None and before is not None, "it continues a ledger"
    right = continuing_genesis(
        before,
        view,
        continues.certificate,
        voters=founded.voters,
        suspended=continues.suspended,
        created_ms=founded.created_ms,
    ).genesis
    wrong = [
        name for name in founded.__struct_fields__ if getattr(founded, name) != getattr(right, name)
    ]
    if wrong:
        raise Malformed(
            "genesis", f"its {', '.join(wrong)} are not those of the ledger that it continues"
        )
    state = Overlay(view)
    context = Context(
        ledger_id=genesis.ledger_id,
        voters=VoterSets(founded.voters),
        state=state,
        department="",
        actor="",
        record_id=bytes(32),
        created_ms=founded.created_ms,
        time_ms=founded.created_ms,
        height=founded.height,
        rules=setting(view, "rules"),
        document=None,
        items=0,
    )
    for name in continues.suspended:
        state.begin()
        refusal = perform(context, SuspendDepartment(name))
        if refusal is not None:
            raise Malformed("genesis", f"{name} cannot be suspended: {refusal.code}")
    state.put(TARGET_VOTERS, encode(founded.voters))
    return state.writes


def check_end(
    genesis: GenesisFile, end: Checkpoint, voter_sets: Sequence[Sequence[NodeId]]
) -> None:
    """Check that a ledger ends where its continuation says. Raises Malformed, CertificateRefused.

    end: the old ledger's checkpoint at that height. voter_sets: those that had to sign it.
    """
    continues, before = genesis.genesis.continues, genesis.before
    assert continues is not None and before is not None, "it continues a ledger"
    if continues.certificate.checkpoint != end:
        raise Malformed(
            "genesis", f"its certificate is on another block {end.height} than this ledger has"
        )
    check_certificate(
        continues.certificate,
        ledger_id=before.ledger_id,
        voter_sets=voter_sets,
        lying_voters=before.genesis.lying_voters,
    )


def newest_approved(genesis: GenesisFile, ledger_id: bytes, view: View) -> GenesisFile | None:
    """Return the newest ledger of a lineage that departments of this one have approved, one after
    the other, or None.

    ledger_id, view: of a node that has not followed. The sender of the file can have added
    ledgers of its own at the end.
    """
    newest = None
    for before, after in pairwise(genesis.lineage):
        is_next = before.ledger_id == ledger_id or before is newest
        if is_next and is_approved(after, view):
            newest = after
    return newest


def is_approved(genesis: GenesisFile, view: View) -> bool:
    """Return True if more than half of the departments in force in `view` signed a genesis.

    view: the state of a node that has not followed. It believes no other list of departments.
    """
    signed = set()
    for entry in genesis.signatures:
        owner = member(view, entry.department)
        if owner is not None and entry.key in (*owner.record_keys, owner.recovery_key):
            signed.add(entry.department)
    in_force = departments_in_force(view)
    return 2 * len(signed.intersection(in_force)) > len(in_force)


def _enrolled(view: View, name: str) -> EnrolledDepartment:
    """Return a department as a genesis describes it.

    One without any key cannot sign, and counts nevertheless. Ballots may have given it a new key
    since, and then it could help others to continue the ledger from a later block.
    """
    known = member(view, name)
    assert known is not None, "it is in force"
    keys = []
    for key in known.record_keys:
        state = record_key(view, key)
        assert state is not None, "a department's key is in the state"
        keys.append(RecordKey(key, state.holder))
    nodes = [node(view, node_id) for node_id in known.nodes]
    return EnrolledDepartment(
        department=name,
        title=known.title,
        record_keys=tuple(keys),
        nodes=tuple(state.description for state in nodes if state is not None),
        recovery_key=known.recovery_key,
    )
