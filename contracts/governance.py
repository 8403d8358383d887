"""Governance: proposals and ballots by which departments change the membership and settings.

    open ── approvals reach the threshold ──> decided
      │ ├── the threshold is unreachable ───> rejected
      │ └── the proposer withdraws it ──────> withdrawn
      └──── it expires (computed from the block time, never stored)

A proposal's id is the id of its `consortium.propose` record, which also counts as the author's
approval. Each department has one ballot, which a later-signed ballot replaces. Every new ballot
triggers a tally over the active departments. The proposal is decided when approvals × 100 >
threshold × active departments, and its action is then executed immediately, before the next record.
If the action is not possible at that point, the ballot is refused and may be cast again later.

A proposal to remove a co-approver is also decided as soon as that co-approver approves it.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from contracts.consortium import DEPARTMENTS_MAX, get_active_departments, get_setting
from contracts.membership import ACTIONS, Action, RemoveCoApprover, execute_action
from contracts.refusals import Refusal
from contracts.state import (
    PROPOSALS_LIST,
    Context,
    Overlay,
    View,
    open_proposals_key,
    proposal_key,
)
from ledger.codec import Decoder, Format, encode
from ledger.timestamps import format_time
from ledger.types import Hash, Identifier, Natural

OPEN_PROPOSALS_MAX = 16
"""Maximum number of open proposals per department."""

ATTEMPTS_MAX = 8
"""Maximum number of proposals, and of ballots, that one block evaluates per department.

Refusing one can cost every node 73 signature verifications.
"""

Reason = Annotated[str, Meta(min_length=1, max_length=500)]
Status = Literal["open", "decided", "rejected", "withdrawn"]


class Propose(Format, frozen=True):
    """Body of `consortium.propose`.

    The author is any active department. The record id becomes the proposal id, and the record
    counts as the author's approval.
    """

    action: Action
    reason: Reason


class Ballot(Format, frozen=True):
    """Body of `consortium.ballot`. The author is any active department.

    Attributes:
        approves: Whether the ballot is in favour of the proposal.
    """

    proposal_id: Hash
    approves: bool


class Withdraw(Format, frozen=True):
    """Body of `consortium.withdraw`. The author is the proposer."""

    proposal_id: Hash


class CastVote(Format, frozen=True):
    """A department's latest ballot on a proposal.

    Attributes:
        created_ms: Creation time of the ballot's record.
    """

    department: Identifier
    approves: bool
    created_ms: Natural


class Proposal(Format, frozen=True):
    """A proposal as stored in the state.

    Attributes:
        status: `decided` (and executed), `rejected`, `withdrawn` or `open`. An expired proposal
            remains `open`.
        decided_height: The height at which the status was set.
        expires_ms: Unix time from which ballots are no longer accepted.
        ballots: Sorted by department.
    """

    proposal_id: Hash
    proposer: Identifier
    action: Action
    reason: str
    status: Status
    opened_height: Natural
    decided_height: Natural
    expires_ms: Natural
    ballots: Annotated[tuple[CastVote, ...], Meta(max_length=DEPARTMENTS_MAX)]


_PROPOSAL: Decoder[Proposal] = Decoder(Proposal, what="proposal", bytes_max=256 * 1024)
_IDS: Decoder[tuple[Hash, ...]] = Decoder(
    tuple[Hash, ...], what="open proposals", bytes_max=64 * OPEN_PROPOSALS_MAX
)


def parse_proposal(value: bytes) -> Proposal:
    """Decode a proposal's state value. Raises Malformed if it is invalid."""
    return _PROPOSAL.decode(value)


def get_proposal(view: View, proposal_id: bytes) -> Proposal | None:
    """Return a proposal of any status, or None if it does not exist."""
    value = view.get(proposal_key(proposal_id))
    return None if value is None else _PROPOSAL.decode(value)


def is_open(proposal: Proposal, *, time_ms: int) -> bool:
    """Return True if the proposal accepts ballots at `time_ms`."""
    return proposal.status == "open" and time_ms < proposal.expires_ms


def get_open_proposals(view: View, proposer: str, *, time_ms: int) -> list[Proposal]:
    """Return a department's proposals that accept ballots at `time_ms`, oldest first."""
    value = view.get(open_proposals_key(proposer))
    result = []
    for proposal_id in () if value is None else _IDS.decode(value):
        proposal = get_proposal(view, proposal_id)
        assert proposal is not None, "a proposal is never removed"
        if is_open(proposal, time_ms=time_ms):
            result.append(proposal)
    return result


class Tally(Format, frozen=True):
    """The count of the valid ballots on a proposal.

    Attributes:
        departments: Number of active departments.
        needed: Number of approvals required.
    """

    approvals: Natural
    rejections: Natural
    departments: Natural
    needed: Natural

    @property
    def is_decided(self) -> bool:
        """Whether the approvals have reached the threshold."""
        return self.approvals >= self.needed

    @property
    def is_defeated(self) -> bool:
        """Whether the threshold can no longer be reached unless a department changes its ballot."""
        return self.departments - self.rejections < self.needed


def tally(view: View, proposal: Proposal) -> Tally:
    """Count the ballots that currently active departments have cast on a proposal."""
    active = get_active_departments(view)
    votes = [cast.approves for cast in proposal.ballots if cast.department in active]
    needed = len(active) * threshold_percent(view, proposal.action) // 100 + 1
    approvers = {cast.department for cast in proposal.ballots if cast.approves} & set(active)
    if isinstance(proposal.action, RemoveCoApprover) and proposal.action.department in approvers:
        needed = min(needed, len(approvers))
    return Tally(
        approvals=votes.count(True),
        rejections=votes.count(False),
        departments=len(active),
        needed=needed,
    )


def threshold_percent(view: View, action: Action) -> int:
    """Return the percentage of active departments that an action's approvals must exceed."""
    return get_setting(view, ACTIONS[type(action)].threshold)


def propose(context: Context, body: Propose) -> Refusal | None:
    """Open a proposal and count it as the author's approval."""
    refusal = _dry_run(context, body.action)
    if refusal is not None:
        return refusal
    own_proposals = get_open_proposals(context.state, context.department, time_ms=context.time_ms)
    open_ids = tuple(entry.proposal_id for entry in own_proposals)
    if len(open_ids) >= OPEN_PROPOSALS_MAX:
        return Refusal("too-many-proposals", f"{context.department} has {len(open_ids)} open")
    created = Proposal(
        proposal_id=context.record_id,
        proposer=context.department,
        action=body.action,
        reason=body.reason,
        status="open",
        opened_height=context.height,
        decided_height=context.height,
        expires_ms=context.time_ms + context.setting("proposal-validity-ms"),
        ballots=(CastVote(context.department, True, context.created_ms),),
    )
    ids = encode((*open_ids, context.record_id))
    context.state.put(open_proposals_key(context.department), ids)
    context.state.append(PROPOSALS_LIST, [context.record_id])
    return _apply_tally(context, created)


def cast_ballot(context: Context, body: Ballot) -> Refusal | None:
    """Record a department's ballot, replacing its previous one unless that was signed later.

    This stops anyone from replaying a refused ballot after the department has cast another one.
    """
    proposal = _get_open_proposal(context, body.proposal_id)
    if isinstance(proposal, Refusal):
        return proposal
    cast = CastVote(context.department, body.approves, context.created_ms)
    ballots = {vote.department: vote for vote in proposal.ballots}
    previous = ballots.get(context.department)
    if previous is not None and context.created_ms < previous.created_ms:
        return Refusal(
            "already-voted", f"{context.department} has already cast a more recent ballot"
        )
    ballots[context.department] = cast
    sorted_ballots = tuple(ballots[name] for name in sorted(ballots))
    changed = msgspec.structs.replace(proposal, ballots=sorted_ballots)
    if previous is not None and previous.approves == cast.approves:
        result = tally(context.state, changed)
        if not result.is_decided and not result.is_defeated:
            return Refusal("already-voted", f"{context.department}, and nothing has changed since")
    return _apply_tally(context, changed)


def withdraw(context: Context, body: Withdraw) -> Refusal | None:
    """Withdraw a proposal. The author must be the proposer."""
    proposal = _get_open_proposal(context, body.proposal_id)
    if isinstance(proposal, Refusal):
        return proposal
    if proposal.proposer != context.department:
        return Refusal("not-the-proposer", f"{proposal.proposer} proposed it")
    _put_proposal(context, proposal, "withdrawn")
    return None


def _get_open_proposal(context: Context, proposal_id: bytes) -> Proposal | Refusal:
    proposal = get_proposal(context.state, proposal_id)
    if proposal is None:
        return Refusal("unknown-proposal", proposal_id.hex())
    if proposal.status != "open":
        return Refusal("proposal-closed", f"{proposal.status} at height {proposal.decided_height}")
    if context.time_ms >= proposal.expires_ms:
        return Refusal("proposal-closed", f"expired at {format_time(proposal.expires_ms)}")
    return proposal


def _apply_tally(context: Context, proposal: Proposal) -> Refusal | None:
    """Tally the ballots, store the resulting status, and execute the action if it is decided."""
    result = tally(context.state, proposal)
    if result.is_decided:
        _put_proposal(context, proposal, "decided")
        return execute_action(context, proposal.action)
    _put_proposal(context, proposal, "rejected" if result.is_defeated else "open")
    return None


def _put_proposal(context: Context, proposal: Proposal, status: Status) -> None:
    height = proposal.decided_height if status == "open" else context.height
    changed = msgspec.structs.replace(proposal, status=status, decided_height=height)
    context.state.put(proposal_key(proposal.proposal_id), encode(changed))


def _dry_run(context: Context, action: Action) -> Refusal | None:
    """Execute the action on a throwaway overlay and return its refusal, if any."""
    return execute_action(msgspec.structs.replace(context, state=Overlay(context.state)), action)
