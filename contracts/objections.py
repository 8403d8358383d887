"""Objections: a revocation or suspension returns a consumer's requests to the stewards.

An objection concerns one consumer and one dataset, whichever approver raised it and whatever the
grant's purpose, applications or fields were.

1. It stands while any of the consumer's grants on the dataset is suspended.
2. It also stands from a revocation until all approvers have next approved a request or amendment.
   Withdrawing a suspended grant and an emergency that is ruled unjustified count as revocations.
3. A policy approves no version that was requested before the objection was lifted.
"""

from contracts.grants import Grant, Status
from contracts.state import Context, View, objection_key, read
from ledger.codec import Decoder, Format
from ledger.types import Natural


class Objection(Format, frozen=True):
    """The approvers' objection to a consumer's use of a dataset. It may have been lifted.

    Attributes:
        suspended_grants: Number of the consumer's grants on the dataset that are suspended.
        is_revoked: Whether one was revoked, and no version has been approved since.
        changed_height: The height at which the objection was last raised or lifted.
    """

    suspended_grants: Natural
    is_revoked: bool
    changed_height: Natural


_OBJECTION: Decoder[Objection] = Decoder(Objection, what="objection", bytes_max=256)
_NO_OBJECTION = Objection(suspended_grants=0, is_revoked=False, changed_height=0)


def needs_steward(view: View, grant: Grant) -> bool:
    """Return True if an objection forbids the automatic approval of the pending version."""
    objection = _get_objection(view, grant)
    stands = objection.is_revoked or objection.suspended_grants > 0
    return stands or predates_objection(view, grant)


def predates_objection(view: View, grant: Grant) -> bool:
    """Return True if an objection was raised or lifted since the pending version was requested."""
    assert grant.pending is not None, "the grant has a pending version"
    return grant.pending.requested.height <= _get_objection(view, grant).changed_height


def record_status_change(context: Context, grant: Grant, status: Status) -> None:
    """Update the objection for a grant that is about to get another status."""
    was_suspended, is_suspended = grant.status == "suspended", status == "suspended"
    is_revoked = status == "revoked" or (was_suspended and status == "withdrawn")
    if not (was_suspended or is_suspended or is_revoked):
        return
    objection = _get_objection(context.state, grant)
    suspended_grants = objection.suspended_grants + int(is_suspended) - int(was_suspended)
    updated = Objection(suspended_grants, objection.is_revoked or is_revoked, context.height)
    context.state.put_value(_get_key(grant), updated)


def record_approval(context: Context, grant: Grant) -> None:
    """Lift the objection of an earlier revocation, now that a version has all its approvals."""
    objection = _get_objection(context.state, grant)
    if objection.is_revoked:
        lifted = Objection(objection.suspended_grants, False, context.height)
        context.state.put_value(_get_key(grant), lifted)


def _get_objection(view: View, grant: Grant) -> Objection:
    return read(view, _get_key(grant), _OBJECTION) or _NO_OBJECTION


def _get_key(grant: Grant) -> bytes:
    return objection_key(grant.consumer, grant.request.provider, grant.request.dataset)
