"""Policy pauses: a revocation or suspension returns a consumer's requests to the stewards.

A pause concerns one consumer and one dataset, whichever approver caused it and whatever the
grant's purpose, applications or fields were.

1. It stands while any of the consumer's grants on the dataset is suspended.
2. It also stands from a revocation until all approvers have next approved a request or amendment.
   Withdrawing a suspended grant and an emergency that is ruled unjustified count as revocations.
3. A policy approves no version that was requested before the pause was lifted.
"""

from contracts.grants import Grant, Status
from contracts.state import Context, View, policy_pause_key, read
from ledger.codec import Decoder, Format
from ledger.types import Natural


class PolicyPause(Format, frozen=True):
    """The pause of a dataset's policy for one consumer. It may have been lifted.

    Attributes:
        suspended_grants: Number of the consumer's grants on the dataset that are suspended.
        is_revoked: Whether one was revoked, and no version has been approved since.
        changed_height: The height at which the pause last began or was lifted.
    """

    suspended_grants: Natural
    is_revoked: bool
    changed_height: Natural


_PAUSE: Decoder[PolicyPause] = Decoder(PolicyPause, what="pause", bytes_max=256)
_NO_PAUSE = PolicyPause(suspended_grants=0, is_revoked=False, changed_height=0)


def needs_steward(view: View, grant: Grant) -> bool:
    """Return True if a pause forbids the automatic approval of the pending version."""
    pause = _get_pause(view, grant)
    stands = pause.is_revoked or pause.suspended_grants > 0
    return stands or predates_pause(view, grant)


def predates_pause(view: View, grant: Grant) -> bool:
    """Return True if a pause began or was lifted since the pending version was requested."""
    assert grant.pending is not None, "the grant has a pending version"
    return grant.pending.requested.height <= _get_pause(view, grant).changed_height


def record_status_change(context: Context, grant: Grant, status: Status) -> None:
    """Update the pause for a grant that is about to get another status."""
    was_suspended, is_suspended = grant.status == "suspended", status == "suspended"
    is_revoked = status == "revoked" or (was_suspended and status == "withdrawn")
    if not (was_suspended or is_suspended or is_revoked):
        return
    pause = _get_pause(context.state, grant)
    suspended_grants = pause.suspended_grants + int(is_suspended) - int(was_suspended)
    updated = PolicyPause(suspended_grants, pause.is_revoked or is_revoked, context.height)
    context.state.put_value(_get_key(grant), updated)


def record_approval(context: Context, grant: Grant) -> None:
    """Lift the pause of an earlier revocation, now that a version has all its approvals."""
    pause = _get_pause(context.state, grant)
    if pause.is_revoked:
        lifted = PolicyPause(pause.suspended_grants, False, context.height)
        context.state.put_value(_get_key(grant), lifted)


def _get_pause(view: View, grant: Grant) -> PolicyPause:
    return read(view, _get_key(grant), _PAUSE) or _NO_PAUSE


def _get_key(grant: Grant) -> bytes:
    return policy_pause_key(grant.consumer, grant.request.provider, grant.request.dataset)
