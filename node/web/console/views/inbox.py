"""The inbox. Stewards see their grants and health warnings, and delegates what needs a vote."""

from functools import partial
from typing import NamedTuple

from anyio.from_thread import run_sync

from common.terms.rules_versions import list_benefits
from contracts.consortium import find_available_rules, get_active_departments, get_setting
from contracts.grants import (
    Grant,
    NextAction,
    find_grant_usability_refusal,
    find_lapse_refusal,
    get_next_action,
)
from contracts.membership import UpgradeRules
from node.alarms import ALARMS
from node.replication.storage.ledger_view import LedgerView, StoredRecord
from node.web.console.page_context import PageContext, PageResponse, WebPage
from node.web.console.paging import ListPage, select_page
from node.web.console.pending_votes import list_open_proposals
from node.web.console.views.access_changes import list_notices
from node.web.console.views.dataset_changes import describe_dataset_change
from node.web.console.views.grant_history import find_last_message
from node.web.console.views.grant_notices import FILTER_CHANGED, Notice, list_decided_terms
from node.web.console.views.grants import STATUSES, get_grant_status
from node.web.console.views.renewals import (
    AMENDMENT_LAPSED,
    GRANT_WARNING_MS,
    format_renewal_command,
    list_grants_to_renew,
)
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.renewals import is_ready_for_approval

SHOWN_MAX = 50
"""Number of rows on one page of each list."""


class InboxItem(NamedTuple):
    """A grant that awaits an action, with its `get_grant_status` and latest message."""

    grant: Grant
    status: str
    awaited: NextAction
    last_message: StoredRecord | None


def _show_inbox(ctx: PageContext) -> PageResponse:
    return _show_delegate_inbox(ctx) if ctx.token.role == "delegate" else _show_steward_inbox(ctx)


def _show_delegate_inbox(ctx: PageContext) -> PageResponse:
    """Count the proposals that await a vote, and describe the rules that nobody has proposed."""
    now_ms = ctx.department.node.ledger_clock.now_ms()
    with open_snapshot(ctx.department) as view:
        proposals = list_open_proposals(view, now_ms=now_ms)
        rules, available = get_setting(view, "rules"), find_available_rules(view)
        may_vote = ctx.department.name in get_active_departments(view)
    is_proposed = available and any(each.action == UpgradeRules(available) for each in proposals)
    if is_proposed or not may_vote:
        available = None
    return ctx.render(
        "inbox_delegate.html",
        vote_count=ctx.count_pending_votes(),
        rules=rules,
        available=available,
        benefits=list_benefits(ctx.translator, available) if available else [],
    )


def _show_steward_inbox(ctx: PageContext) -> PageResponse:
    """List what awaits this department, what it awaits from others, and what expires soon."""
    own_department = ctx.department.name
    now_ms = ctx.department.node.ledger_clock.now_ms()
    checks = run_sync(lambda: ctx.department.health_checks)
    incoming: list[tuple[Grant, NextAction]] = []
    outgoing: list[tuple[Grant, NextAction]] = []
    with open_snapshot(ctx.department) as view:
        to_renew = list_grants_to_renew(view, ctx.open_grants, own_department, now_ms=now_ms)
        expired = [grant for grant in to_renew if grant.request.valid_until_ms <= now_ms]
        commands = {grant.grant_id: format_renewal_command(grant) for grant in to_renew}
        expiring = to_renew[len(expired) :]
        for grant in ctx.open_grants.for_department(
            view, own_department, now_ms=now_ms, until_ms=now_ms + GRANT_WARNING_MS
        ):
            awaited = get_next_action(view, grant, time_ms=now_ms)
            if awaited is not None and is_task_of(view, awaited, own_department):
                incoming.append((grant, awaited))
            elif awaited is not None and grant.consumer == own_department:
                outgoing.append((grant, awaited))
            if _is_expiring(view, grant, now_ms) and grant.grant_id not in commands:
                expiring.append(grant)
        incoming.sort(key=_by_deadline)
        outgoing.sort(key=_by_deadline)
        expiring.sort(key=lambda grant: (grant.request.valid_until_ms, grant.grant_id))
        deadlines = [awaited.due_ms for _, awaited in incoming if awaited.due_ms]
        incoming_page = select_page(
            ctx,
            "incoming",
            incoming,
            SHOWN_MAX,
            # A consumer's many requests must not crowd out another's, nor its own emergency.
            owner_of=lambda item: (item[0].consumer, item[1].action),
        )
        outgoing_page = select_page(ctx, "outgoing", outgoing, SHOWN_MAX)
        return ctx.render(
            "inbox.html",
            has_renewals=any(
                is_ready_for_approval(view, grant, own_department, now_ms=now_ms)
                for grant, _ in incoming
            ),
            has_overdue=any(deadline_ms < now_ms for deadline_ms in deadlines),
            incoming=incoming_page.map(lambda item: _build_item(view, *item, now_ms)),
            outgoing=outgoing_page.map(lambda item: _build_item(view, *item, now_ms)),
            expired=select_page(ctx, "expired", expired[::-1], SHOWN_MAX),
            expiring=select_page(ctx, "expiring", expiring, SHOWN_MAX),
            renewal_commands=commands,
            find_lapse=partial(find_lapse_refusal, time_ms=now_ms),
            amendment_lapsed=AMENDMENT_LAPSED,
            warnings=[check for check in checks if check.state != "ok"],
            alarms=ALARMS,
            changes=_list_changes(ctx, view, now_ms),
            describe_dataset_change=partial(
                describe_dataset_change, ctx.department.node.view(), ctx.translator
            ),
            list_decided_terms=partial(
                list_decided_terms, ctx.department.node.view(), ctx.translator
            ),
            filter_changed=FILTER_CHANGED,
            statuses=STATUSES,
            now_ms=now_ms,
        )


def is_task_of(view: LedgerView, awaited: NextAction, department: str) -> bool:
    """Return True if a department is awaited and can respond. Suspended, it can only say no."""
    return department in awaited.departments and (
        awaited.action != "review" or department in get_active_departments(view)
    )


def _is_expiring(view: LedgerView, grant: Grant, now_ms: int) -> bool:
    ends_soon = grant.request.valid_until_ms < now_ms + GRANT_WARNING_MS
    is_renewable = grant.emergency is None  # an emergency is listed with its review
    return (
        ends_soon
        and is_renewable
        and find_grant_usability_refusal(view, grant, time_ms=now_ms) is None
    )


def _list_changes(
    ctx: PageContext, view: LedgerView, now_ms: int
) -> ListPage[tuple[Grant, str, Notice]]:
    """Return the notices to show, each with its grant's status."""
    page = select_page(
        ctx,
        "changes",
        list_notices(view, ctx.open_grants, ctx.department.name, now_ms=now_ms),
        SHOWN_MAX,
        # A provider's many approvals or changed datasets must not crowd out its revocation.
        owner_of=lambda item: (item[1].department, item[1].wording),
    )
    return page.map(lambda item: (item[0], get_grant_status(view, item[0], now_ms), item[1]))


def _by_deadline(item: tuple[Grant, NextAction]) -> tuple[int, bytes]:
    """Return the sort key. Questions have no deadline but block others, so they come first."""
    grant, awaited = item
    return awaited.due_ms or 0, grant.grant_id


def _build_item(view: LedgerView, grant: Grant, awaited: NextAction, now_ms: int) -> InboxItem:
    return InboxItem(
        grant, get_grant_status(view, grant, now_ms), awaited, find_last_message(view, grant)
    )


PAGES = (WebPage("/console/inbox", _show_inbox, roles=("steward", "delegate")),)
