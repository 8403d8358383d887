"""Routes of the consortium: its members, its proposals, and this department's ballots and keys."""

from typing import Annotated, Any, Literal

import msgspec
from fastapi import APIRouter, Query

from contracts import governance, keys
from contracts.consortium import (
    Host,
    departments_in_force,
    next_rules,
    node,
    parse_member,
    setting,
    settings_under,
    supported_rules,
    target_voters,
)
from contracts.governance import parse_proposal, proposal, tally
from contracts.issuers import Issuer, issuer_values, issuers
from contracts.membership import ACTIONS, Action, read_action
from ledger import store_keys
from ledger.errors import LedgerError
from ledger.genesis import RecordKey, SignedEnrolment, open_enrolment
from node.http.authorization import Delegate, KeyPath, ProposalPath, Reader, ServiceDep
from node.http.pagination import Consistent, CursorQuery, LimitQuery, page, snapshot_of
from node.http.problems import Problem
from node.http.routing import StrictRoute
from node.http.schemas import consortium as models
from node.http.schemas.sharing import Decision, DryRunResult, WriteResult
from node.http.submit import Options, write
from node.storage.leveldb import StateView

router = APIRouter(tags=["consortium"], route_class=StrictRoute)

_PROPOSALS = store_keys.STATE_VALUE + b"proposal/"
_DEPARTMENTS = store_keys.STATE_VALUE + b"department/"


@router.get("/consortium", dependencies=[Consistent])
def consortium(service: ServiceDep, _: Reader) -> models.Consortium:
    """Get the consortium: departments, nodes, keys, voters and settings."""
    known = service.node
    with snapshot_of(service) as view:
        voters = known.tip().voters
        target = target_voters(view)

        def role(node_id: bytes) -> str:
            votes = node_id in voters.voters
            if votes and node_id in target:
                return "voter"
            if votes:
                return "leaving"
            return "joining" if node_id in target or node_id in voters.incoming else "learner"

        def member(key: bytes, value: bytes) -> models.MemberView:
            parsed = parse_member(value)
            return models.MemberView(
                department=key.removeprefix(_DEPARTMENTS).decode("ascii"),
                title=parsed.title,
                status=parsed.status,
                nodes=[_node_view(view, node_id, role(node_id)) for node_id in parsed.nodes],
                record_keys=[each.hex() for each in parsed.record_keys],
                recovery_key=_hex(parsed.recovery_key),
                host=_host_view(parsed.host),
            )

        departments = [
            member(key, value)
            for key, value in view.reader.scan(_DEPARTMENTS, _DEPARTMENTS[:-1] + b"0")
        ]
        return models.Consortium(
            ledger_id=known.ledger_id.hex(),
            title=known.genesis.genesis.title,
            fingerprint=known.genesis.fingerprint,
            departments=departments,
            voters=[each.hex() for each in voters.voters],
            incoming=[each.hex() for each in voters.incoming],
            target_voters=[each.hex() for each in target],
            settings={name: setting(view, name) for name in settings_under(setting(view, "rules"))},
            next_rules=_next_rules(view),
            issuers=[models.IssuerJson(**issuer_values(each)) for each in issuers(view)],
        )


@router.get("/proposals", dependencies=[Consistent])
def list_proposals(
    service: ServiceDep,
    _: Reader,
    status: Annotated[
        Literal["open", "expired", "decided", "rejected", "withdrawn"] | None, Query()
    ] = None,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> models.ProposalPage:
    """List the proposals, each with its ballots."""
    now_ms = service.node.ledger_clock.now_ms()
    with snapshot_of(service) as view:

        def parse(_: bytes, value: bytes) -> models.ProposalView | None:
            shown = proposal_view(view, parse_proposal(value), time_ms=now_ms)
            return shown if status in (None, shown.status) else None

        items, following = page(service, view, _PROPOSALS, cursor, limit, parse)
    return models.ProposalPage(items=items, next=following)


@router.get("/proposals/{proposal_id}", dependencies=[Consistent])
def show_proposal(service: ServiceDep, _: Reader, proposal_id: ProposalPath) -> models.ProposalView:
    """Get one proposal, its ballots, and how many approvals it needs."""
    with snapshot_of(service) as view:
        known = proposal(view, bytes.fromhex(proposal_id))
        if known is None:
            raise Problem("not-found", f"there is no proposal {proposal_id}")
        return proposal_view(view, known, time_ms=service.node.ledger_clock.now_ms())


@router.post("/proposals", status_code=201)
async def propose(
    service: ServiceDep,
    token: Delegate,
    wanted: models.ProposalBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Make a proposal and approve it. The record id in the answer is the proposal's id."""
    body = governance.Propose(action_of(wanted.action), wanted.reason)
    return await write(service, token, options, kind="consortium.propose", body=body)


@router.post("/proposals/{proposal_id}/ballot")
async def cast_ballot(
    service: ServiceDep,
    token: Delegate,
    proposal_id: ProposalPath,
    wanted: models.VoteBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Cast or change this department's ballot. The ballot that decides a proposal executes it."""
    body = governance.Ballot(bytes.fromhex(proposal_id), wanted.approves)
    return await write(service, token, options, kind="consortium.ballot", body=body)


@router.post("/proposals/{proposal_id}/withdraw")
async def withdraw_proposal(
    service: ServiceDep,
    token: Delegate,
    proposal_id: ProposalPath,
    options: Options,
) -> WriteResult | DryRunResult:
    """Withdraw this department's proposal. The request has no body."""
    body = governance.Withdraw(bytes.fromhex(proposal_id))
    return await write(service, token, options, kind="consortium.withdraw", body=body)


@router.post("/keys", status_code=201)
async def add_key(
    service: ServiceDep,
    token: Delegate,
    wanted: models.AddKeyBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Add a record key of this department. Its present keys stay valid, except an earlier host's.

    `host` names the department whose node has the key and serves this one from now on.
    """
    key = RecordKey(bytes.fromhex(wanted.key), wanted.holder)
    body = keys.KeyAdd(key, bytes.fromhex(wanted.signature), wanted.host)
    return await write(service, token, options, kind="key.add", body=body)


@router.post("/keys/recover", status_code=201)
async def recover_key(
    service: ServiceDep,
    token: Delegate,
    wanted: models.KeyRecoveryBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Replace all record keys of any department, signed by that department's recovery key."""
    body = keys.KeyRecover(
        wanted.department,
        RecordKey(bytes.fromhex(wanted.key), wanted.holder),
        wanted.signed_ms,
        bytes.fromhex(wanted.signature),
        bytes.fromhex(wanted.recovery_signature),
    )
    return await write(service, token, options, kind="key.recover", body=body)


@router.post("/keys/{key}/revoke")
async def revoke_key(
    service: ServiceDep,
    token: Delegate,
    key: KeyPath,
    decision: Decision,
    options: Options,
) -> WriteResult | DryRunResult:
    """Revoke a record key of this department, but not the one with which this node signs."""
    if bytes.fromhex(key) == service.author.identity.record_key:
        raise Problem("own-key", f"{key[:16]}…")
    body = keys.KeyRevoke(bytes.fromhex(key), decision.reason)
    return await write(service, token, options, kind="key.revoke", body=body)


def action_of(wanted: models.ActionWanted) -> Action:
    """Convert the action of a request body. Raises Problem."""
    try:
        return read_action(wanted.model_dump())
    except LedgerError as error:
        raise Problem("invalid-request", str(error)) from None


def _node_view(view: StateView, node_id: bytes, role: str) -> models.NodeView:
    known = node(view, node_id)
    assert known is not None, "a member's nodes are in the state"
    return models.NodeView(
        node_id=node_id.hex(),
        rpc_address=known.description.rpc_address,
        role=role,
        since_height=known.since_height,
        rules=supported_rules(view, node_id),
    )


def _host_view(host: Host | None) -> models.HostView | None:
    if host is None:
        return None
    return models.HostView(department=host.department, key=host.key.hex())


def _next_rules(view: StateView) -> models.NextRulesView | None:
    decided = next_rules(view)
    if decided is None:
        return None
    earliest_ms = decided.decided_ms + setting(view, "rules-notice-ms")
    return models.NextRulesView(number=decided.number, earliest_ms=earliest_ms)


def proposal_view(
    view: StateView, value: governance.Proposal, *, time_ms: int
) -> models.ProposalView:
    """Return a proposal as people and programs read it, with its count at `time_ms`."""
    counted = tally(view, value)
    expired = value.status == "open" and time_ms >= value.expires_ms
    in_force = departments_in_force(view)
    return models.ProposalView(
        proposal_id=value.proposal_id.hex(),
        proposer=value.proposer,
        action=described(value.action),
        reason=value.reason,
        status="expired" if expired else value.status,
        opened_height=value.opened_height,
        decided_height=value.decided_height,
        expires_ms=value.expires_ms,
        ballots=[
            models.BallotView(
                department=cast.department,
                approves=cast.approves,
                counts=cast.department in in_force,
            )
            for cast in value.ballots
        ],
        approvals=counted.approvals,
        rejections=counted.rejections,
        needed=counted.needed,
        departments=counted.departments,
    )


def described(action: Action) -> dict[str, Any]:
    """Convert an action to plain values. Of an enrolment it keeps the parts that people compare."""
    shown: dict[str, Any] = {"action": ACTIONS[type(action)].name}
    for name in action.__struct_fields__:
        shown[name] = _plain(getattr(action, name))
    return shown


def _hex(key: bytes | None) -> str | None:
    return None if key is None else key.hex()


def _plain(value: Any) -> Any:
    if isinstance(value, SignedEnrolment):
        file = open_enrolment(value)
        department = file.enrolment.department
        return {
            "department": department.department,
            "title": department.title,
            "fingerprint": file.fingerprint,
            "nodes": [
                {"node_id": each.node_id.hex(), "rpc_address": each.rpc_address}
                for each in department.nodes
            ],
            "record_keys": [each.key.hex() for each in department.record_keys],
            "recovery_key": _hex(department.recovery_key),
        }
    if isinstance(value, Issuer):
        return issuer_values(value)
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, tuple):
        return [_plain(each) for each in value]
    return msgspec.to_builtins(value)
