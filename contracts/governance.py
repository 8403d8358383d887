"""Proposals and ballots, by which departments together change the members and the settings.

    open ── ballots reach the threshold ──> decided
      │ ├── they no longer can ───────────> rejected
      │ └── its proposer takes it back ───> withdrawn
      └──── its time is over (computed from the block's time, never written)

A proposal's id is the record id of `consortium.propose`, which is also its author's ballot for it.
Each department has one ballot, and one that it signs later replaces it. Each new ballot causes a
count, in which only departments in force count. The proposal is decided if approvals × 100 >
threshold × departments in force. It is then executed at once, before the next record. If the action
is not possible just then, the ballot is refused and may be cast again later.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from contracts.consortium import DEPARTMENTS_MAX, departments_in_force, setting
from contracts.membership import ACTIONS, Action, perform
from contracts.refusals import Refusal, moment
from contracts.state import (
    PROPOSALS_LIST,
    Context,
    Overlay,
    View,
    open_proposals_key,
    proposal_key,
)
from ledger.codec import Decoder, Format, encode
from ledger.types import Hash, Identifier, Natural

OPEN_PROPOSALS_MAX = 16
"""Limit of the proposals that one department has open at a time."""

TRIES_MAX = 8
"""Limit of the proposals, and of the ballots, that a block judges for one department.

To refuse one may cost the check of 73 signatures at every node.
"""

Reason = Annotated[str, Meta(min_length=1, max_length=500)]
Status = Literal["open", "decided", "rejected", "withdrawn"]


class Propose(Format, frozen=True):
    """Body of `consortium.propose`.

    The author is any department in force. The record's id is the proposal's, and the record is its
    author's ballot for it.
    """

    action: Action
    reason: Reason


class Ballot(Format, frozen=True):
    """Body of `consortium.ballot`. The author is any department in force.

    approves: whether the ballot is for the proposal or against it.
    """

    proposal_id: Hash
    approves: bool


class Withdraw(Format, frozen=True):
    """Body of `consortium.withdraw`. The author is the proposer."""

    proposal_id: Hash


class CastVote(Format, frozen=True):
    """A department's newest ballot on a proposal. created_ms: of its record."""

    department: Identifier
    approves: bool
    created_ms: Natural


class Proposal(Format, frozen=True):
    """A proposal in the state.

    status: `decided` and executed, `rejected` by ballots, `withdrawn` by its proposer, or `open`,
    also after its time. decided_height: the height at which it got its status. expires_ms: the
    first moment at which it takes no more ballots. ballots: sorted by department.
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
    """Read a proposal from its state value. Raises Malformed."""
    return _PROPOSAL.decode(value)


def proposal(view: View, proposal_id: bytes) -> Proposal | None:
    """Return a proposal of any status, or None if there is none."""
    value = view.get(proposal_key(proposal_id))
    return None if value is None else _PROPOSAL.decode(value)


def is_open(value: Proposal, *, time_ms: int) -> bool:
    """Return True if the proposal takes ballots at `time_ms`."""
    return value.status == "open" and time_ms < value.expires_ms


def open_proposals(view: View, proposer: str, *, time_ms: int) -> list[Proposal]:
    """Return the proposals of a department that take ballots at `time_ms`, the oldest first."""
    value = view.get(open_proposals_key(proposer))
    found = []
    for proposal_id in () if value is None else _IDS.decode(value):
        known = proposal(view, proposal_id)
        assert known is not None, "a proposal is never removed"
        if is_open(known, time_ms=time_ms):
            found.append(known)
    return found


class Tally(Format, frozen=True):
    """The count of the valid ballots on a proposal.

    departments: those in force. needed: approvals that decide.
    """

    approvals: Natural
    rejections: Natural
    departments: Natural
    needed: Natural

    @property
    def decided(self) -> bool:
        """True if the approvals reach the threshold."""
        return self.approvals >= self.needed

    @property
    def hopeless(self) -> bool:
        """True if the approvals cannot reach the threshold any more, unless a ballot changes."""
        return self.departments - self.rejections < self.needed


def tally(view: View, value: Proposal) -> Tally:
    """Count the ballots on a proposal that are valid in this state."""
    in_force = departments_in_force(view)
    counted = [cast.approves for cast in value.ballots if cast.department in in_force]
    percent = threshold_percent(view, value.action)
    return Tally(
        approvals=counted.count(True),
        rejections=counted.count(False),
        departments=len(in_force),
        needed=len(in_force) * percent // 100 + 1,
    )


def threshold_percent(view: View, action: Action) -> int:
    """Return the percentage of departments in force that approvals of an action must exceed."""
    return setting(view, ACTIONS[type(action)].threshold)


def propose(context: Context, body: Propose) -> Refusal | None:
    """Open a proposal. The same record is its author's approval."""
    refusal = _attempt(context, body.action)
    if refusal is not None:
        return refusal
    opened = open_proposals(context.state, context.department, time_ms=context.time_ms)
    still_open = tuple(each.proposal_id for each in opened)
    if len(still_open) >= OPEN_PROPOSALS_MAX:
        return Refusal("too-many-proposals", f"{context.department} has {len(still_open)} open")
    made = Proposal(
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
    ids = encode((*still_open, context.record_id))
    context.state.put(open_proposals_key(context.department), ids)
    context.state.append(PROPOSALS_LIST, [context.record_id])
    return _settle(context, made)


def ballot(context: Context, body: Ballot) -> Refusal | None:
    """Record a department's ballot. It replaces one that was signed earlier, and no other.

    So nobody can hand in a refused ballot again once the department has cast another one.
    """
    known = _open(context, body.proposal_id)
    if isinstance(known, Refusal):
        return known
    cast = CastVote(context.department, body.approves, context.created_ms)
    ballots = {each.department: each for each in known.ballots}
    before = ballots.get(context.department)
    if before is not None and context.created_ms < before.created_ms:
        return Refusal("already-voted", f"{context.department} has signed another ballot later")
    ballots[context.department] = cast
    newest = tuple(ballots[name] for name in sorted(ballots))
    changed = msgspec.structs.replace(known, ballots=newest)
    if before is not None and before.approves == cast.approves:
        counted = tally(context.state, changed)
        if not counted.decided and not counted.hopeless:
            return Refusal("already-voted", f"{context.department}, and nothing has changed since")
    return _settle(context, changed)


def withdraw(context: Context, body: Withdraw) -> Refusal | None:
    """Withdraw a proposal, as its proposer."""
    known = _open(context, body.proposal_id)
    if isinstance(known, Refusal):
        return known
    if known.proposer != context.department:
        return Refusal("not-the-proposer", f"{known.proposer} proposed it")
    _put(context, known, "withdrawn")
    return None


def _open(context: Context, proposal_id: bytes) -> Proposal | Refusal:
    known = proposal(context.state, proposal_id)
    if known is None:
        return Refusal("unknown-proposal", proposal_id.hex())
    if known.status != "open":
        return Refusal("proposal-closed", f"{known.status} at height {known.decided_height}")
    if context.time_ms >= known.expires_ms:
        return Refusal("proposal-closed", f"its time was over at {moment(known.expires_ms)}")
    return known


def _settle(context: Context, value: Proposal) -> Refusal | None:
    """Count the ballots, execute the proposal if they decide it, and store its status."""
    counted = tally(context.state, value)
    if counted.decided:
        _put(context, value, "decided")
        return perform(context, value.action)
    _put(context, value, "rejected" if counted.hopeless else "open")
    return None


def _put(context: Context, value: Proposal, status: Status) -> None:
    height = value.decided_height if status == "open" else context.height
    changed = msgspec.structs.replace(value, status=status, decided_height=height)
    context.state.put(proposal_key(value.proposal_id), encode(changed))


def _attempt(context: Context, action: Action) -> Refusal | None:
    """Try the action without writing anything. Returns the refusal, if any."""
    return perform(msgspec.structs.replace(context, state=Overlay(context.state)), action)
