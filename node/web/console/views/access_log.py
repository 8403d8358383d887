"""The access log page: who read this department's data in a period, how often and why."""

from node.web.console.dashboard import get_breakdown, get_usage_stats
from node.web.console.page_context import PageContext, PageResponse, WebPage
from node.web.console.paging import select_page
from node.web.console.periods import get_period_choice
from node.web.console.usage_tables import build_usage_table
from node.web.statistics.reader import Selection

FAILING_MAX = 100
"""Failing grants per page."""


def _show_access_log(ctx: PageContext) -> PageResponse:
    """Show the usage of each grant on this department's data, and the grants that are failing."""
    choice, provider = get_period_choice(ctx), ctx.department.name
    selection = Selection(provider=provider)
    consumers = get_breakdown(ctx, selection, choice, by="consumer")
    usages = get_usage_stats(ctx).summary(choice.since_ms, choice.until_ms, provider=provider)
    failing = [
        usage
        for usage in usages
        if usage.counts.is_failing and ctx.token.covers(usage.grant.dataset)
    ]
    return ctx.render(
        "access_log.html",
        choice=choice,
        served=sum(row.totals.served for row in consumers),
        consumer_count=sum(1 for row in consumers if row.totals.served),
        failing=select_page(
            ctx, "failing", failing, FAILING_MAX, owner_of=lambda each: each.grant.consumer
        ),
        table=build_usage_table(
            ctx, "access-log", ctx._("Access by department"), selection, choice
        ),
    )


PAGES = (WebPage("/console/access-log", _show_access_log, roles=("steward", "auditor")),)
