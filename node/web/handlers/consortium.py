"""Describes the consortium's members and proposals, and casts this department's ballots."""

from functools import partial
from typing import Any

from msgspec.structs import asdict

from common.i18n import Language
from common.terms.proposals import summarize_action
from contracts import governance
from contracts.catalogue import get_dataset
from contracts.consortium import (
    Host,
    Member,
    get_active_departments,
    get_member,
    get_next_rules,
    get_node,
    get_record_key,
    get_setting,
    get_supported_rules,
    get_target_voters,
    settings_for_rules,
)
from contracts.governance import tally
from contracts.issuers import get_issuers, get_portal
from contracts.membership import (
    ACTIONS,
    Action,
    AdmitNode,
    ChangeVoters,
    RenameDepartment,
    ReplaceNode,
    RetireDepartment,
    RetireNode,
    RevokeKey,
    action_from_json,
    list_deregistered_issuers,
)
from contracts.resident_number import get_resident_number
from contracts.retained_evidence import find_retained_evidence
from contracts.state import View
from ledger.blocks import VoterSets
from ledger.errors import LedgerError
from ledger.genesis import SignedEnrolment, open_enrolment
from node.replication.storage.ledger_view import LedgerView
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.proposal_checks import list_voter_warnings
from node.web.handlers.proposal_history import ProposalHistory, read_document
from node.web.handlers.schemas import consortium as models
from node.web.handlers.schemas.sharing import DryRunResult, WriteResult
from node.web.handlers.serializers import to_jsonable
from node.web.handlers.submit import WriteOptions, write
from node.web.tokens import Token


def get_consortium(department: DepartmentContext) -> models.Consortium:
    """Get the consortium: departments, nodes, keys, voters and settings."""
    local_node = department.node
    with open_snapshot(department) as view:
        voters = local_node.tip().voters
        target = get_target_voters(view)
        return models.Consortium(
            ledger_id=local_node.ledger_id.hex(),
            title=local_node.genesis.genesis.title,
            translations=dict(local_node.genesis.genesis.translations),
            fingerprint=local_node.genesis.fingerprint,
            departments=list_members(view, voters),
            voters=[node_id.hex() for node_id in voters.voters],
            incoming=[node_id.hex() for node_id in voters.incoming],
            target_voters=[node_id.hex() for node_id in target],
            settings={
                name: get_setting(view, name)
                for name in settings_for_rules(get_setting(view, "rules"))
            },
            next_rules=_next_rules(view),
            resident_number=to_jsonable(get_resident_number(view)),
            portal=get_portal(view).department,
            issuers=[models.IssuerJson(**asdict(issuer)) for issuer in get_issuers(view)],
            time_ms=local_node.tip().time_ms,
        )


def list_members(view: LedgerView, voters: VoterSets) -> list[models.MemberView]:
    """Describe every department that is or was a member. Blocks."""
    target = get_target_voters(view)

    def role(node_id: bytes) -> str:
        votes = node_id in voters.voters
        if votes and node_id in target:
            return "voter"
        if votes:
            return "leaving"
        return "joining" if node_id in target or node_id in voters.incoming else "learner"

    def member(name: str, parsed: Member) -> models.MemberView:
        return models.MemberView(
            department=name,
            title=parsed.title,
            translations=dict(parsed.translations),
            status=parsed.status,
            keeps_access_log=parsed.keeps_access_log,
            nodes=[_node_view(view, node_id, role(node_id)) for node_id in parsed.nodes],
            record_keys=[record_key.hex() for record_key in parsed.record_keys],
            recovery_key=_hex(parsed.recovery_key),
            host=_host_view(parsed.host),
        )

    return [member(name, each) for name, each in view.read_members().items()]


async def cast_ballot(
    department: DepartmentContext,
    token: Token,
    proposal_id: str,
    payload: models.VoteBody,
    options: WriteOptions,
) -> WriteResult | DryRunResult:
    """Cast or change this department's ballot. The ballot that decides a proposal executes it."""
    body = governance.Ballot(bytes.fromhex(proposal_id), payload.approves)
    result = await write(department, token, options, kind="consortium.ballot", body=body)
    if options.dry_run:
        result.warnings += await list_voter_warnings(department, body.proposal_id)
    return result


def parse_action(payload: models.ActionJson) -> Action:
    """Convert a request's action to the contract's type. Raises Problem if it is invalid."""
    try:
        return action_from_json(payload.model_dump())
    except LedgerError as error:
        raise Problem("invalid-request", str(error)) from None


def _node_view(view: LedgerView, node_id: bytes, role: str) -> models.NodeView:
    state = get_node(view, node_id)
    assert state is not None, "a member's nodes are in the state"
    return models.NodeView(
        node_id=node_id.hex(),
        rpc_address=state.description.rpc_address,
        role=role,
        since_height=state.since_height,
        rules=get_supported_rules(view, node_id),
    )


def _host_view(host: Host | None) -> models.HostView | None:
    if host is None:
        return None
    return models.HostView(department=host.department, key=host.key.hex())


def _next_rules(view: LedgerView) -> models.NextRulesView | None:
    upgrade = get_next_rules(view)
    if upgrade is None:
        return None
    earliest_ms = upgrade.decided_ms + get_setting(view, "rules-notice-ms")
    return models.NextRulesView(number=upgrade.number, earliest_ms=earliest_ms)


def get_status(proposal: governance.Proposal, *, time_ms: int) -> str:
    """Return a proposal's status at a Unix time. Unlike the stored one, it can be "expired"."""
    is_expired = proposal.status == "open" and not governance.is_open(proposal, time_ms=time_ms)
    return "expired" if is_expired else proposal.status


def proposal_view(
    view: LedgerView, value: governance.Proposal, history: ProposalHistory, *, time_ms: int
) -> models.ProposalView:
    """Convert a proposal to its response schema, with its status at `time_ms`."""
    votes = tally(view, value)
    status = get_status(value, time_ms=time_ms)
    active_departments = get_active_departments(view)
    deregistered = list_deregistered_issuers(
        value.action, portal=get_portal(view).department, trusted=get_issuers(view)
    )
    is_open = status == "open"
    closed_ms = (
        value.expires_ms if status == "expired" else view.find_block_time(value.decided_height)
    )
    evidence = None
    if is_open and isinstance(value.action, RetireDepartment):
        name = value.action.department
        evidence = find_retained_evidence(view.reader.get, view, name, time_ms=time_ms)
    return models.ProposalView(
        proposal_id=value.proposal_id.hex(),
        proposer=value.proposer,
        action=action_to_json(value.action),
        reason=value.reason,
        status=status,
        opened_height=value.opened_height,
        decided_height=value.decided_height,
        expires_ms=value.expires_ms,
        ballots=[
            models.BallotView(
                department=ballot.department,
                approves=ballot.approves,
                counts=ballot.department in active_departments,
            )
            for ballot in value.ballots
        ],
        approvals=votes.approvals,
        rejections=votes.rejections,
        needed=votes.needed,
        departments=votes.departments,
        ends_consents_of=deregistered if is_open else [],
        retained_evidence=models.RetainedEvidenceView(**evidence._asdict()) if evidence else None,
        previous=history.find_previous(value, time_ms=time_ms),
        document=read_document(view, value.action),
        owners=find_owners(view, value.action),
        closed_ms=None if is_open else closed_ms,
    )


def find_owners(view: View, action: Action) -> dict[str, models.OwnerView]:
    """Return whose each node and record key is that an action names, even if it has ended."""
    owners = {}
    if isinstance(action, RevokeKey) and (key := get_record_key(view, action.key)):
        owners[action.key.hex()] = models.OwnerView(department=key.department, label=key.holder)
    node_ids = (*action.joining, *action.leaving) if isinstance(action, ChangeVoters) else ()
    for node_id in (action.node_id,) if isinstance(action, RetireNode | ReplaceNode) else node_ids:
        if node := get_node(view, node_id):
            address = node.description.rpc_address
            owners[node_id.hex()] = models.OwnerView(department=node.department, label=address)
    return owners


def summarize_proposal(view: LedgerView, language: Language, action: Action) -> str:
    """Describe an action in one sentence, without the values that it replaced. Blocks."""
    proposal = {
        "action": action_to_json(action),
        "document": read_document(view, action),
        "owners": {key: dict(owner) for key, owner in find_owners(view, action).items()},
    }
    return summarize_action(language, proposal, partial(get_title, view, language))


def get_title(view: View, language: Language, name: str) -> str:
    """Return the current title of a department or a "publisher/dataset", or else its name."""
    titled = get_dataset(view, *name.split("/")) if "/" in name else get_member(view, name)
    return (titled and language.localize(titled)) or name


def action_to_json(action: Action) -> dict[str, Any]:
    """Convert an action to JSON. An enrolment becomes what it enrols, and its fingerprint."""
    result: dict[str, Any] = {"action": ACTIONS[type(action)].name}
    for name in action.__struct_fields__:
        result[name] = _field_to_json(getattr(action, name))
    if isinstance(action, RenameDepartment):
        result["translations"] = dict(action.translations)
    if isinstance(action, AdmitNode | ReplaceNode):  # the ledger ignores this enrolment's title
        del result["enrolment"]["title"], result["enrolment"]["translations"]
    return result


def _hex(key: bytes | None) -> str | None:
    return None if key is None else key.hex()


def _field_to_json(value: Any) -> Any:
    if isinstance(value, SignedEnrolment):
        file = open_enrolment(value)
        return to_jsonable(file.enrolment.department) | {"fingerprint": file.fingerprint}
    return to_jsonable(value)
