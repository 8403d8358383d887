"""Key rotation, key recovery and node address changes, which need no governance vote.

A department adds and revokes record keys with records signed by one of its active keys. Both keys
are valid between the two records, so a rotation has an overlap. The new key also signs, as proof of
possession. A department cannot revoke its last key; that requires a governance vote.

A department without a node delegates a key to a *host* department, whose node signs the hosted
department's exchanges and grants with it. Only keys that the department holds itself can cast its
ballots and manage its keys. A new host key replaces the previous one, and can be revoked like any
other key.

A department whose keys are lost, stolen or revoked uses its recovery key, even while suspended. A
single record adds a new record key and revokes all others, so an attacker with stolen record keys
can neither block nor undo the recovery. Any member may submit that record, because the department
may be unable to sign it. Without a recovery key, a new record key requires an enrolment approved by
a governance vote.
"""

from typing import Annotated

from msgspec import Meta
from msgspec.structs import replace

from contracts.consortium import (
    find_inactive_department_refusal,
    get_member,
    get_node,
    get_record_key,
)
from contracts.membership import add_key, revoke_key
from contracts.refusals import Refusal
from contracts.state import NODES, Context, node_key, recovered_key
from ledger.codec import Format
from ledger.errors import BadKey
from ledger.genesis import Address, RecordKey
from ledger.signatures import check_public_key, is_valid_signature
from ledger.statements import key_recovery_statement, record_key_statement
from ledger.types import Identifier, Natural, NodeId, PublicKey, Signature


class KeyAdd(Format, frozen=True):
    """Body of `key.add`. The author is the department that the key is added to.

    Attributes:
        signature: The new key's signature over the `record-key` statement.
        host: The department whose node holds the key and serves the author from now on, or None if
            the author holds the key itself.
    """

    key: RecordKey
    signature: Signature
    host: Identifier | None = None


class KeyRecover(Format, frozen=True):
    """Body of `key.recover`. The author is any department.

    Attributes:
        department: The department whose keys are all replaced by `key`.
        signed_ms: Unix time of the signatures. Must be later than that of the department's previous
            recovery.
        signature: The new key's signature over the `key-recovery` statement.
        recovery_signature: The recovery key's signature over the same statement.
    """

    department: Identifier
    key: RecordKey
    signed_ms: Natural
    signature: Signature
    recovery_signature: Signature


class KeyRevoke(Format, frozen=True):
    """Body of `key.revoke`.

    The author is the key's department. A key may sign its own revocation.
    """

    key: PublicKey
    reason: Annotated[str, Meta(min_length=1, max_length=500)]


class NodeMove(Format, frozen=True):
    """Body of `node.move`. The author is the node's department.

    Attributes:
        rpc_address: The new host:port at which peers reach the node.
    """

    node_id: NodeId
    rpc_address: Address


def add(context: Context, body: KeyAdd) -> Refusal | None:
    """Add a record key to the author's department."""
    name, key = context.department, body.key.key
    statement = record_key_statement(context.ledger_id, department=name, key=key)
    return _add_signed_key(context, name, body.key, statement, body.signature, host=body.host)


def recover(context: Context, body: KeyRecover) -> Refusal | None:
    """Replace all of a department's record keys with a new one, authorized by its recovery key."""
    name = body.department
    refusal = find_inactive_department_refusal(context.state, name)
    if refusal is not None and refusal.code != "department-suspended":
        return refusal
    owner = get_member(context.state, name)
    assert owner is not None
    recovery_key = owner.recovery_key
    if recovery_key is None:
        return Refusal("unknown-key", f"{name} has no recovery key")
    new_key = body.key
    statement = key_recovery_statement(
        context.ledger_id,
        department=name,
        key=new_key.key,
        holder=new_key.holder,
        signed_ms=body.signed_ms,
    )
    if not is_valid_signature(recovery_key, statement, body.recovery_signature):
        return Refusal("invalid-enrolment", f"the recovery key {recovery_key.hex()} did not sign")
    refusal = _advance_recovery_time(context, name, body.signed_ms)
    if refusal is not None:
        return refusal
    for key in (*owner.record_keys, *(() if owner.host is None else (owner.host.key,))):
        revoke_key(context, key)
    return _add_signed_key(context, name, new_key, statement, body.signature)


def _advance_recovery_time(context: Context, name: str, signed_ms: int) -> Refusal | None:
    """Store the signing time of a recovery, or refuse it unless it is later than the previous one.

    Otherwise an old recovery that was never submitted could undo a newer one years later.
    """
    ahead_ms = signed_ms - context.time_ms
    if ahead_ms > context.setting("record-skew-ms"):
        return Refusal("not-yet-valid", f"{ahead_ms} ms ahead")
    key, signed = recovered_key(name), signed_ms.to_bytes(8, "big")
    if signed <= (context.state.get(key) or b""):
        return Refusal("recovery-superseded", name)
    context.state.put(key, signed)
    return None


def _add_signed_key(
    context: Context,
    name: str,
    new_key: RecordKey,
    statement: bytes,
    signature: bytes,
    *,
    host: str | None = None,
) -> Refusal | None:
    key = new_key.key
    try:
        check_public_key(key)
    except BadKey as error:
        return Refusal("invalid-enrolment", str(error))
    if not is_valid_signature(key, statement, signature):
        return Refusal("invalid-enrolment", f"the new key {key.hex()} did not sign")
    return add_key(context, name, key, new_key.holder, host=host)


def revoke(context: Context, body: KeyRevoke) -> Refusal | None:
    """Revoke one of the author's record keys."""
    key_state = get_record_key(context.state, body.key)
    if key_state is None or key_state.department != context.department:
        return Refusal("unknown-key", f"{body.key.hex()} for {context.department}")
    owner = get_member(context.state, context.department)
    assert owner is not None
    if owner.record_keys == (body.key,):
        return Refusal("last-key", body.key.hex())
    return revoke_key(context, body.key)


def move_node(context: Context, body: NodeMove) -> Refusal | None:
    """Change the address of an active node."""
    node_state = get_node(context.state, body.node_id)
    if (
        node_state is None
        or node_state.retired_height is not None
        or node_state.department != context.department
    ):
        return Refusal("unknown-node", f"{body.node_id.hex()} of {context.department}")
    if node_state.description.rpc_address == body.rpc_address:
        return Refusal("nothing-to-change", f"the node's address is {body.rpc_address}")
    description = replace(node_state.description, rpc_address=body.rpc_address)
    context.state.put_value(node_key(body.node_id), replace(node_state, description=description))
    roster = context.state.get(NODES)
    assert roster is not None
    context.state.put(NODES, roster)  # this write makes nodes reload all peer addresses
    return None
