"""The consortium page: members, proposals, and this department's ballots."""

from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

from anyio.to_thread import run_sync

from common.i18n import N_
from common.terms.proposals import describe_retained_evidence, format_setting, list_action_rows
from contracts.consortium import SETTINGS, find_inactive_department_refusal, get_active_departments
from contracts.governance import Proposal, get_open_proposals, get_proposal, is_open
from contracts.refusals import Refusal
from contracts.resident_number import get_resident_number
from contracts.state import PROPOSALS_LIST
from ledger.translations import to_translations
from node.errors import LocalizedText
from node.replication.storage.ledger_view import LedgerView
from node.web.console.cells import CellBuilder
from node.web.console.confirmation import require_confirmation
from node.web.console.i18n import Translator
from node.web.console.page_context import PageContext, PageResponse, WebPage
from node.web.console.paging import select_page
from node.web.console.tables import Cell, Table
from node.web.handlers.ballots import evaluate_ballot, find_action_refusal, list_ballot_choices
from node.web.handlers.consortium import cast_ballot, get_consortium, proposal_view
from node.web.handlers.id_resolution import resolve_id
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.proposal_checks import list_voter_warnings
from node.web.handlers.schemas.consortium import MemberView, ProposalView, VoteBody
from node.web.handlers.submit import WriteOptions

CLOSED_MAX = 10
"""Closed proposals per page, newest first."""

ACTIONS = {
    "admit-department": N_("Admit %(what)s"),
    "suspend-department": N_("Suspend %(what)s"),
    "resume-department": N_("Reinstate %(what)s"),
    "retire-department": N_("Retire %(what)s permanently"),
    "rename-department": N_("Rename %(what)s to %(title)s"),
    "admit-node": N_("Admit another node of %(what)s"),
    "retire-node": N_("Retire a node permanently: %(what)s"),
    "replace-node": N_("Replace a node of %(what)s"),
    "change-voters": N_("Change the voters: %(what)s"),
    "revoke-key": N_("Revoke a record key: %(what)s"),
    "change-setting": N_("%(what)s: change to %(value)s"),
    "adopt-document": N_("Adopt the %(what)s"),
    "upgrade-rules": N_("Upgrade to rules version %(what)s"),
    "add-issuer": N_("Allow sign-in to My data at %(who)s with %(what)s"),
    "remove-issuer": N_("Disable sign-in with %(what)s"),
    "remove-co-approver": N_("Remove %(what)s as a co-approver of %(dataset)s"),
    "set-resident-number": N_("Declare the resident number: %(what)s"),
}
"""Descriptions of proposal actions."""

DOCUMENTS = {
    "calendar": N_("working-day calendar of %(who)s"),
    "vocabulary": N_("purposes and legal bases of %(who)s"),
}
"""Descriptions of the documents that proposals can adopt."""

STATUSES = {
    "decided": N_("adopted"),
    "rejected": N_("rejected"),
    "withdrawn": N_("withdrawn"),
    "expired": N_("expired"),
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

    proposal: ProposalView
    choices: list[bool]
    obstacle: Problem | None


class DepartmentTitles:
    """Looks up department titles by department name, node id or record key."""

    def __init__(self, departments: Iterable[MemberView], translator: Translator) -> None:
        self._translator = translator
        self._titles: dict[str, str] = {}
        for member in departments:
            names = (
                member.department,
                *member.record_keys,
                *(node.node_id for node in member.nodes),
            )
            title = translator.select(to_translations(member.translations), member.title)
            self._titles |= dict.fromkeys(names, title or member.department)

    def title(self, name: str) -> str:
        """Return the department's title. For a node id or key, append its first characters."""
        title = self._titles.get(name, name[:16])
        return f"{title} ({name[:8]}…)" if len(name) == 64 else title

    def describe_target(self, action: Mapping[str, Any]) -> str:
        """Describe the target of a proposal's action."""
        match action:
            case {"action": "admit-node" | "replace-node", "enrolment": enrolment}:
                return self.title(enrolment["department"])
            case {"enrolment": titled} | {"resident_number": titled}:
                translations = to_translations(titled["translations"])
                return self._translator.select(translations, titled["title"])
            case {"joining": joining, "leaving": leaving}:
                joined = [f"+ {self.title(key)}" for key in joining]
                return ", ".join([*joined, *(f"− {self.title(key)}" for key in leaving)])
            case {"holders": holders}:
                return ", ".join(map(self.title, holders))
            case {"url": url}:
                return str(url)
        name = next(
            action[key] for key in ("department", "node_id", "key", "number") if key in action
        )
        return self.title(str(name))

    def describe_action(self, action: Mapping[str, Any]) -> str:
        """Describe a proposal's action in one sentence."""
        translator, sentence = self._translator, ACTIONS[action["action"]]
        match action:
            case {"cancel": True, "number": number}:
                return translator(N_("Cancel the upgrade to rules version %(what)s"), what=number)
            case {"keep_access_log": True}:
                sentence = N_("Suspend %(what)s, but keep its access log in service")
            case {"abandon_evidence": True}:
                sentence = N_("Retire %(what)s permanently, and abandon its evidence")
            case {"department": name, "title": title, "translations": translations}:
                new_title = translator.select(to_translations(translations), title)
                # Once the proposal is adopted, only the ID still tells which department it was.
                old_title = name if self.title(name) == new_title else self.title(name)
                return translator(sentence, what=old_title, title=translator.quote(new_title))
            case {"name": name, "value": value}:
                setting = translator(SETTINGS[name].meaning) if name in SETTINGS else name
                return translator(
                    sentence, what=setting, value=format_setting(translator, name, value)
                )
            case {"dataset": name, "publisher": publisher, "department": department}:
                return translator(
                    sentence, what=self.title(department), dataset=f"{publisher}/{name}"
                )
            case {"portal": portal, "issuer": {"url": url}}:
                return translator(sentence, who=self.title(portal), what=url)
            case {"kind": kind, "publisher": publisher}:
                return translator(
                    sentence, what=translator(DOCUMENTS[kind], who=self.title(publisher))
                )
        return translator(sentence, what=self.describe_target(action))


def _show_consortium(ctx: PageContext, problem: Problem | None = None) -> PageResponse:
    department = ctx.department
    overview = get_consortium(department)
    titles = DepartmentTitles(overview.departments, ctx.translator)
    now_ms = department.node.ledger_clock.now_ms()
    with open_snapshot(department) as view:
        resident_number = get_resident_number(view)
        undecided = [
            OpenProposal(
                proposal_view(view, entry, time_ms=now_ms),
                list_ballot_choices(department, view, entry, now_ms=now_ms),
                _find_obstacle(ctx, view, entry, now_ms),
            )
            for member in overview.departments
            for entry in get_open_proposals(view, member.department, time_ms=now_ms)
        ]
        closed = select_page(ctx, "closed", list(_closed_proposals(view, now_ms)), CLOSED_MAX).map(
            lambda entry: proposal_view(view, entry, time_ms=now_ms)
        )
        members = _build_members_table(ctx, CellBuilder(ctx, view), overview.departments)
        is_active = department.name in get_active_departments(view)
    undecided.sort(key=lambda entry: -entry.proposal.opened_height)

    def describe(proposal: ProposalView) -> str:
        return titles.describe_action(proposal.action)

    return ctx.render(
        "consortium.html",
        status=200 if problem is None else 409,
        problem=problem,
        overview=overview,
        open_proposals=undecided,
        is_active=is_active,
        closed_proposals=closed,
        describe=describe,
        action_rows=partial(list_action_rows, ctx.translator, consortium=overview.model_dump()),
        describe_evidence=partial(describe_retained_evidence, ctx.translator),
        statuses=STATUSES,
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


def _closed_proposals(view: LedgerView, now_ms: int) -> Iterator[Proposal]:
    """Yield the proposals that no longer accept ballots, newest first."""
    for proposal_id in reversed(view.list_items(PROPOSALS_LIST)):
        proposal = get_proposal(view, proposal_id)
        if proposal is not None and not is_open(proposal, time_ms=now_ms):
            yield proposal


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
    else:
        return Problem("refused", refusal.detail, code=refusal.code)
    return Problem("refused", refusal.detail, code=refusal.code, cause=cause)


def _check_vote(ctx: PageContext, proposal_id: bytes, approves: bool, warnings: list[str]) -> bool:
    """Dry-run a vote, and require its confirmation. Blocks.

    Returns:
        False if the user has confirmed a vote that is already recorded, as by a double click.

    Raises:
        Problem: There is no such proposal, or the ledger would refuse the vote.
    """
    department = ctx.department
    overview = get_consortium(department)
    titles = DepartmentTitles(overview.departments, ctx.translator)
    now_ms = department.node.ledger_clock.now_ms()
    with open_snapshot(department) as view:
        entry = get_proposal(view, proposal_id)
        if entry is None:
            raise Problem("not-found", "")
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
        proposal = proposal_view(view, entry, time_ms=now_ms)
        obstacle = _find_obstacle(ctx, view, entry, now_ms)
    require_confirmation(
        ctx,
        "confirm_vote.html",
        proposal=proposal,
        summary=titles.describe_action(proposal.action),
        action_rows=partial(list_action_rows, ctx.translator, consortium=overview.model_dump()),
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
            check = partial(_check_vote, ctx, proposal_id, body.approves, warnings)
            try:
                if await run_sync(check):
                    await cast_ballot(ctx.department, ctx.token, full_id, body, options)
            except Problem as problem:
                # Another record may have come between the dry run and the ballot.
                if problem.kind != "refused" or await run_sync(check):
                    raise
        except Problem as problem:
            return await run_sync(_show_consortium, ctx, problem)
    return ctx.redirect("/console/consortium")


PAGES = (
    WebPage("/console/consortium", _show_consortium),
    WebPage("/console/consortium/vote", _vote, roles=("delegate",)),
)
