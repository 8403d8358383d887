"""Finds what a department's ballot would do to a proposal, by dry-running the contracts."""

from typing import Literal

from msgspec.structs import replace

from contracts.consortium import get_key_host, get_setting
from contracts.governance import Ballot, CastVote, Proposal, tally
from contracts.membership import Action, execute_action
from contracts.refusals import Refusal
from contracts.state import Context, Overlay, View
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grant_actions import find_dry_run_refusal

BallotEffect = Literal["adopts", "rejects", "stays-open"]


def evaluate_ballot(
    department: DepartmentContext, view: View, proposal: Proposal, *, approves: bool, now_ms: int
) -> BallotEffect | Refusal:
    """Return the effect of a ballot that this node would sign for the department, or its refusal.

    After a suspension, the earlier approvals may be enough. Then even a vote against "adopts".
    """
    body = Ballot(proposal.proposal_id, approves)
    refusal = find_dry_run_refusal(department, view, "consortium.ballot", body, now_ms=now_ms)
    if refusal is not None:
        return refusal
    if host := get_key_host(view, department.signer.identity.record_key):
        return Refusal("host-key-not-allowed", f"{host} holds the key of {department.name}")
    others = [each for each in proposal.ballots if each.department != department.name]
    ballots = (*others, CastVote(department.name, approves, now_ms))
    votes = tally(view, replace(proposal, ballots=ballots))
    return "adopts" if votes.is_decided else "rejects" if votes.is_defeated else "stays-open"


def list_ballot_choices(
    department: DepartmentContext, view: View, proposal: Proposal, *, now_ms: int
) -> list[bool]:
    """Return the values of `approves` that the ledger would accept, and that do what they say."""
    return [
        approves
        for approves, intended in ((True, "adopts"), (False, "rejects"))
        if evaluate_ballot(department, view, proposal, approves=approves, now_ms=now_ms)
        in (intended, "stays-open")
    ]


def find_action_refusal(
    department: DepartmentContext, view: View, action: Action, *, now_ms: int
) -> Refusal | None:
    """Return why a proposed action could not be carried out if it were adopted now."""
    tip = department.node.tip()
    context = Context(
        ledger_id=department.node.genesis.ledger_id,
        voters=tip.voters,
        state=Overlay(view),
        department=department.name,
        actor="",
        record_id=bytes(32),
        created_ms=now_ms,
        time_ms=now_ms,
        height=tip.height + 1,
        rules=get_setting(view, "rules"),
        document=None,
        items=0,
    )
    return execute_action(context, action)
