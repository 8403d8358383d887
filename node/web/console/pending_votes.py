"""Finds the proposals that await a department's vote, for its delegates' pages and emails."""

from contracts.consortium import get_active_departments
from contracts.governance import Proposal, get_open_proposals
from node.replication.storage.ledger_view import LedgerView


def list_open_proposals(view: LedgerView, *, now_ms: int) -> list[Proposal]:
    """Return the proposals that accept ballots, even if their proposer is suspended. Blocks."""
    return [
        proposal
        for proposer in view.read_members()
        for proposal in get_open_proposals(view, proposer, time_ms=now_ms)
    ]


def list_pending_votes(view: LedgerView, department: str, *, now_ms: int) -> list[Proposal]:
    """Return the open proposals on which a department can vote and has not. Blocks."""
    if department not in get_active_departments(view):
        return []
    return [
        proposal
        for proposal in list_open_proposals(view, now_ms=now_ms)
        if all(ballot.department != department for ballot in proposal.ballots)
    ]
