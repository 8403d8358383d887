"""The consortium page: members, proposals, and this department's ballots."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from anyio.to_thread import run_sync

from common.i18n import N_
from common.terms.proposals import describe_retained_evidence, list_action_rows, summarize_action
from common.terms.rows import Row
from contracts.consortium import find_inactive_department_refusal, get_active_departments
from contracts.governance import Proposal, get_proposal
from contracts.refusals import Refusal
from contracts.resident_number import get_resident_number
from node.errors import LocalizedText
from node.replication.storage.ledger_view import LedgerView
from node.web.console.cells import CellBuilder
from node.web.console.confirmation import require_confirmation
from node.web.console.i18n import Translator
from node.web.console.page_context import PageContext, PageResponse, WebPage
from node.web.console.paging import select_page
from node.web.console.pending_votes import list_open_proposals
from node.web.console.tables import Cell, Table
from node.web.handlers.ballots import evaluate_ballot, find_action_refusal, list_ballot_choices
from node.web.handlers.consortium import cast_ballot, get_consortium, get_title, proposal_view
from node.web.handlers.id_resolution import resolve_id
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.proposal_checks import list_voter_warnings
from node.web.handlers.proposal_history import ProposalHistory
from node.web.handlers.schemas.consortium import MemberView, ProposalView, VoteBody
from node.web.handlers.submit import WriteOptions

CLOSED_MAX = 10
"""Closed proposals per page, newest first."""

OUTCOMES = {
    "open": N_("Open until %(day)s"),
    "decided": N_("Adopted on %(day)s"),
    "rejected": N_("Rejected on %(day)s"),
    "withdrawn": N_("Withdrawn on %(day)s"),
    "expired": N_("Expired on %(day)s"),
}

STATUSES = {
    "active": N_("active"),
    "suspended": N_("suspended"),
    "retired": N_("retired"),
}

ROLES = {
    "voter": N_("voter"),
    "joining": N_("future voter"),
    "leaving": N_("voter until the change completes"),
    "learner": N_("non-voter"),
}
"""Labels of node roles."""

CLOSED_CAUSES = {
    "decided": N_("The proposal has already been adopted."),
    "rejected": N_("The proposal has already been rejected."),
    "withdrawn": N_("The proposal has been withdrawn."),
    "open": N_("The proposal has expired."),
}
"""Why a proposal with each stored status refuses a ballot."""


class OpenProposal(NamedTuple):
    """A proposal that accepts ballots.

    Attributes:
        choices: The votes that the user's department can cast here: in favour (True) or against.
        obstacle: Why its action cannot be carried out at present.
    """

    described: DescribedProposal
    choices: list[bool]
    obstacle: Problem | None


class DescribedProposal(NamedTuple):
    """A proposal with its action in one sentence, and in full."""

    proposal: ProposalView
    summary: str
    rows: list[Row]


def describe_proposals(
    ctx: PageContext, view: LedgerView
) -> Callable[[Proposal], DescribedProposal]:
    """Return a function that describes the proposals of one page. Blocks."""
    _, history = ctx.translator, ProposalHistory(view, ctx.department.node.genesis)
    title, now_ms = partial(get_title, view, _), ctx.department.node.ledger_clock.now_ms()

    def describe(entry: Proposal) -> DescribedProposal:
        proposal = proposal_view(view, entry, history, time_ms=now_ms)
        members = proposal.model_dump()
        summary = summarize_action(_, members, title)
        return DescribedProposal(proposal, summary, list_action_rows(_, members, title))

    return describe


def describe_outcome(_: Translator, proposal: ProposalView) -> str:
    """Say how and when a proposal has ended, or until when it is open."""
    day = _.format_last_day(proposal.expires_ms)
    if proposal.status not in ("open", "expired"):
        day = "?" if proposal.closed_ms is None else _.format_date(proposal.closed_ms)
    return _(OUTCOMES[proposal.status], day=day)


def _show_consortium(ctx: PageContext, problem: Problem | None = None) -> PageResponse:
    department = ctx.department
    overview = get_consortium(department)
    now_ms = department.node.ledger_clock.now_ms()
    with open_snapshot(department) as view:
        resident_number, describe = get_resident_number(view), describe_proposals(ctx, view)
        entries = list_open_proposals(view, now_ms=now_ms)
        undecided = [
            OpenProposal(
                describe(entry),
                list_ballot_choices(department, view, entry, now_ms=now_ms),
                _find_obstacle(ctx, view, entry, now_ms),
            )
            for entry in entries
        ]
        open_ids = {entry.proposal_id for entry in entries}
        closed = [each for each in view.proposals() if each.proposal_id not in open_ids]
        closed.sort(key=lambda each: each.decided_height)
        described = select_page(ctx, "closed", closed[::-1], CLOSED_MAX).map(describe)
        members = _build_members_table(ctx, CellBuilder(ctx, view), overview.departments)
        is_active = department.name in get_active_departments(view)
    undecided.sort(key=lambda entry: -entry.described.proposal.opened_height)
    return ctx.render(
        "consortium.html",
        status=200 if problem is None else 409,
        problem=problem,
        overview=overview,
        open_proposals=undecided,
        is_active=is_active,
        closed_proposals=described,
        describe_evidence=partial(describe_retained_evidence, ctx.translator),
        describe_outcome=partial(describe_outcome, ctx.translator),
        members=members,
        resident_number=resident_number,
    )


def _build_members_table(
    ctx: PageContext, cells: CellBuilder, members: Iterable[MemberView]
) -> Table:
    _ = ctx.translator
    rows = []
    for member in members:
        nodes = [f"{node.rpc_address} {_(ROLES[node.role])}" for node in member.nodes]
        if member.host is not None:
            host = cells.department(member.host.department).value
            nodes.insert(0, _("hosted by %(name)s", name=host))
        status = _(STATUSES[member.status])
        if member.keeps_access_log:
            status = _("suspended, with its access log in service")
        rows.append(
            (
                cells.department(member.department),
                status,
                _("; ").join(nodes),
                len(member.record_keys),
                _("yes") if member.recovery_key else Cell(_("none"), is_warning=True),
            )
        )
    columns = (_("Department"), _("Status"), _("Nodes"), _("Record keys"), _("Recovery key"))
    return Table("members", _("Members"), columns, rows, shown_max=len(rows))


def _load_proposal(view: LedgerView, proposal_id: bytes) -> Proposal:
    proposal = get_proposal(view, proposal_id)
    if proposal is None:
        raise Problem("not-found", "")
    return proposal


def _find_obstacle(
    ctx: PageContext, view: LedgerView, proposal: Proposal, now_ms: int
) -> Problem | None:
    refusal = find_action_refusal(ctx.department, view, proposal.action, now_ms=now_ms)
    return None if refusal is None else Problem("refused", refusal.detail, code=refusal.code)


def _explain_refusal(
    ctx: PageContext, view: LedgerView, proposal: Proposal, refusal: Refusal, now_ms: int
) -> Problem:
    """Return a ballot's refusal, with a `cause` that says whom or what it concerns."""
    if refusal == find_inactive_department_refusal(view, ctx.department.name):
        cause = N_("Your department cannot vote, because it is not an active member.")
    elif refusal.code == "proposal-closed":
        cause = CLOSED_CAUSES[proposal.status]
    elif refusal.code == "already-voted":
        cause = N_("Your department has already cast this vote.")
    elif refusal == find_action_refusal(ctx.department, view, proposal.action, now_ms=now_ms):
        cause = N_("The vote would adopt the proposal, which cannot be carried out at present.")
        return Problem(
            "refused", refusal.detail, code=refusal.code, cause=cause, is_about_action=True
        )
    else:
        return Problem("refused", refusal.detail, code=refusal.code)
    return Problem("refused", refusal.detail, code=refusal.code, cause=cause)


def _is_vote_due(ctx: PageContext, proposal_id: bytes, approves: bool, warnings: list[str]) -> bool:
    """Return whether to cast a vote, after a dry run and the user's confirmation. Blocks.

    Returns:
        False if the user has confirmed a vote that is already recorded, as by a double click.

    Raises:
        Problem: There is no such proposal, or the ledger would refuse the vote.
    """
    department = ctx.department
    now_ms = department.node.ledger_clock.now_ms()
    with open_snapshot(department) as view:
        entry = _load_proposal(view, proposal_id)
        effect = evaluate_ballot(department, view, entry, approves=approves, now_ms=now_ms)
        if isinstance(effect, Refusal):
            recorded = {each.department: each.approves for each in entry.ballots}
            is_repeated = effect.code in ("already-voted", "proposal-closed")
            if (
                "confirmed" in ctx.form
                and is_repeated
                and recorded.get(department.name) == approves
            ):
                return False
            raise _explain_refusal(ctx, view, entry, effect, now_ms)
        if effect == "adopts" and not approves:
            cause = N_("The proposal has enough votes, so even a vote against would adopt it.")
            raise Problem("refused", "", cause=cause)
        described = describe_proposals(ctx, view)(entry)
        obstacle = _find_obstacle(ctx, view, entry, now_ms)
    require_confirmation(
        ctx,
        "confirm_vote.html",
        **described._asdict(),
        describe_evidence=partial(describe_retained_evidence, ctx.translator),
        approves=approves,
        effect=effect,
        obstacle=obstacle,
        warnings=warnings,
        cancel_url="/console/consortium",
    )
    return True


async def _vote(ctx: PageContext) -> PageResponse:
    """Cast this department's ballot and redirect to the consortium page."""
    if ctx.submitted:
        prefix = str(ctx.form.get("proposal", ""))
        choice = ctx.form.get("approves")
        if choice not in ("yes", "no"):
            raise Problem("invalid-request", LocalizedText("a vote must be in favour or against"))
        options = WriteOptions(wait="certified", dry_run=False, key=None)
        body = VoteBody(approves=choice == "yes")
        try:
            full_id = await run_sync(lambda: resolve_id(ctx.department, prefix, what="proposal"))
            proposal_id, warnings = bytes.fromhex(full_id), []
            if "confirmed" not in ctx.form:
                warnings = await list_voter_warnings(ctx.department, proposal_id)
            is_due = partial(_is_vote_due, ctx, proposal_id, body.approves, warnings)
            try:
                if await run_sync(is_due):
                    await cast_ballot(ctx.department, ctx.token, full_id, body, options)
            except Problem as problem:
                # Another record may have come between the dry run and the ballot.
                if problem.kind != "refused" or await run_sync(is_due):
                    raise
        except Problem as problem:
            return await run_sync(_show_consortium, ctx, problem)
    return ctx.redirect("/console/consortium")


PAGES = (
    WebPage("/console/consortium", _show_consortium),
    WebPage("/console/consortium/vote", _vote, roles=("delegate",)),
)
