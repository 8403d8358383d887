"""Consortium routes: members, proposals, and this department's ballots and keys."""

from typing import Annotated, Literal

from fastapi import APIRouter, Query

from contracts import governance, keys
from contracts.governance import Proposal
from ledger.genesis import RecordKey
from node.web.handlers import consortium
from node.web.handlers.consortium import get_status, parse_action, proposal_view
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.pagination import paginate
from node.web.handlers.problems import Problem
from node.web.handlers.proposal_history import ProposalHistory
from node.web.handlers.schemas import consortium as models
from node.web.handlers.schemas.sharing import Decision, DryRunResult, WriteResult
from node.web.handlers.submit import write
from node.web.http.authorization import (
    Delegate,
    DepartmentDep,
    KeyPath,
    ProposalPath,
    Reader,
    ReaderOrReporter,
)
from node.web.http.parameters import Consistent, CursorQuery, LimitQuery, Options
from node.web.http.routing import StrictRoute

router = APIRouter(tags=["consortium"], route_class=StrictRoute)


@router.get("/consortium", dependencies=[Consistent])
def get_consortium(department: DepartmentDep, _: ReaderOrReporter) -> models.Consortium:
    """Get the consortium: departments, nodes, keys, voters and settings."""
    return consortium.get_consortium(department)


@router.get("/proposals", dependencies=[Consistent])
def list_proposals(
    department: DepartmentDep,
    _: Reader,
    status: Annotated[
        Literal["open", "expired", "decided", "rejected", "withdrawn"] | None, Query()
    ] = None,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> models.ProposalPage:
    """List the proposals, each with its ballots."""
    now_ms = department.node.ledger_clock.now_ms()
    with open_snapshot(department) as view:
        history = ProposalHistory(view, department.node.genesis)

        def convert(proposal: Proposal) -> models.ProposalView | None:
            if status not in (None, get_status(proposal, time_ms=now_ms)):
                return None
            return proposal_view(view, proposal, history, time_ms=now_ms)

        items, next_cursor = paginate(department, view.proposals(), cursor, limit, convert)
    return models.ProposalPage(items=items, next=next_cursor)


@router.get("/proposals/{proposal_id}", dependencies=[Consistent])
def get_proposal(
    department: DepartmentDep, _: Reader, proposal_id: ProposalPath
) -> models.ProposalView:
    """Get one proposal, its ballots, and how many approvals it needs."""
    with open_snapshot(department) as view:
        state = governance.get_proposal(view, bytes.fromhex(proposal_id))
        if state is None:
            raise Problem("not-found", f"there is no proposal {proposal_id}")
        history = ProposalHistory(view, department.node.genesis)
        return proposal_view(view, state, history, time_ms=department.node.ledger_clock.now_ms())


@router.post("/proposals", status_code=201)
async def create_proposal(
    department: DepartmentDep,
    token: Delegate,
    payload: models.ProposalBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Create a proposal and approve it. The record ID in the response is the proposal's ID."""
    body = governance.Propose(parse_action(payload.action), payload.reason)
    return await write(department, token, options, kind="consortium.propose", body=body)


@router.post("/proposals/{proposal_id}/ballot")
async def cast_ballot(
    department: DepartmentDep,
    token: Delegate,
    proposal_id: ProposalPath,
    payload: models.VoteBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Cast or change this department's ballot. The ballot that decides a proposal executes it."""
    return await consortium.cast_ballot(department, token, proposal_id, payload, options)


@router.post("/proposals/{proposal_id}/withdraw")
async def withdraw_proposal(
    department: DepartmentDep,
    token: Delegate,
    proposal_id: ProposalPath,
    options: Options,
) -> WriteResult | DryRunResult:
    """Withdraw this department's proposal. The request has no body."""
    body = governance.Withdraw(bytes.fromhex(proposal_id))
    return await write(department, token, options, kind="consortium.withdraw", body=body)


@router.post("/keys", status_code=201)
async def add_key(
    department: DepartmentDep,
    token: Delegate,
    payload: models.AddKeyBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Add a record key for this department. Existing keys stay valid, except a previous host's.

    `host` is the department whose node holds the key and will host this department from now on.
    """
    key = RecordKey(bytes.fromhex(payload.key), payload.holder)
    body = keys.KeyAdd(key, bytes.fromhex(payload.signature), payload.host)
    return await write(department, token, options, kind="key.add", body=body)


@router.post("/keys/recover", status_code=201)
async def recover_key(
    department: DepartmentDep,
    token: Delegate,
    payload: models.KeyRecoveryBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Replace all record keys of any department, authorized by that department's recovery key."""
    body = keys.KeyRecover(
        payload.department,
        RecordKey(bytes.fromhex(payload.key), payload.holder),
        payload.signed_ms,
        bytes.fromhex(payload.signature),
        bytes.fromhex(payload.recovery_signature),
    )
    return await write(department, token, options, kind="key.recover", body=body)


@router.post("/keys/{key}/revoke")
async def revoke_key(
    department: DepartmentDep,
    token: Delegate,
    key: KeyPath,
    decision: Decision,
    options: Options,
) -> WriteResult | DryRunResult:
    """Revoke a record key of this department, other than the one that this node signs with."""
    if bytes.fromhex(key) == department.signer.identity.record_key:
        raise Problem("key-in-use", f"{key[:16]}…")
    body = keys.KeyRevoke(bytes.fromhex(key), decision.reason)
    return await write(department, token, options, kind="key.revoke", body=body)
