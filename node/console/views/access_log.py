"""The access log page: who read this department's data in a period, how often and why."""

from contracts.calendars import DAY_MS
from contracts.catalogue import get_dataset
from contracts.grants import get_grant
from node.console.i18n import N_
from node.console.page_context import PageContext, PageResponse, WebPage
from node.console.views.service_levels import get_usage_stats
from node.http.pagination import open_snapshot

PERIODS = {1: N_("24 hours"), 7: N_("7 days"), 30: N_("30 days"), 365: N_("12 months")}
"""Labels of the selectable periods, by length in days."""

SHOWN_MAX = 100
"""Maximum number of grants on the page. Those with the most exchanges come first."""


def _show_access_log(ctx: PageContext) -> PageResponse:
    """Show the usage of each grant on this department's data, and the grants that are failing."""
    days_param = ctx.query.get("days", "")
    days = int(days_param) if days_param in map(str, PERIODS) else 7
    now_ms = ctx.department.node.ledger_clock.now_ms()
    shift_ms = DAY_MS if days > 1 else 0  # longer periods are whole days, ending with today
    since_ms = now_ms - days * DAY_MS + shift_ms
    previous_period = (since_ms - days * DAY_MS, since_ms - shift_ms + 1)
    own_department, stats = ctx.department.name, get_usage_stats(ctx)
    all_usages = stats.summary(since_ms, now_ms + 1, provider=own_department)
    changes = stats.changes(previous_period, (since_ms, now_ms + 1))
    usages = [usage for usage in all_usages if usage.counts.exchanges]
    failing = [usage for usage in all_usages if usage.counts.is_failing and usage.grant.consumer]
    previous_counts = {change.grant.grant_id: change.before.exchanges for change in changes}
    dataset_titles, grant_requests = {}, {}
    with open_snapshot(ctx.department) as view:
        for usage in all_usages[:SHOWN_MAX]:
            publisher, _, name = usage.grant.dataset.partition("/")
            published = get_dataset(view, publisher, name) if name else None
            dataset_titles[usage.grant.dataset] = (
                usage.grant.dataset if published is None else published.title
            )
            grant = get_grant(view, bytes.fromhex(usage.grant.grant_id))
            if grant is not None:
                grant_requests[usage.grant.grant_id] = grant.request
    return ctx.render(
        "access_log.html",
        days=days,
        periods=PERIODS,
        usages=usages[:SHOWN_MAX],
        omitted_count=max(0, len(usages) - SHOWN_MAX),
        exchanges=sum(usage.counts.exchanges for usage in usages),
        consumer_count=len({usage.grant.consumer for usage in usages}),
        failing=failing[:SHOWN_MAX],
        previous_counts=previous_counts,
        titles=dataset_titles,
        grant_requests=grant_requests,
    )


PAGES = (
    WebPage(
        "/console/access-log",
        _show_access_log,
        roles=("steward", "auditor"),
        menu_label=N_("Access log"),
    ),
)
