"""The page of readers: who read this department's data in a period, how much, and why."""

from contracts.calendars import DAY_MS
from contracts.catalogue import dataset
from contracts.grants import grant
from node.console.i18n import N_
from node.console.page_context import PageContext, PageResponse, WebPage
from node.http.pagination import snapshot_of

PERIODS = {1: N_("24 hours"), 7: N_("7 days"), 30: N_("30 days"), 365: N_("12 months")}
"""Periods to choose from, by their days."""

SHOWN_MAX = 100
"""Grants on the page; those with most exchanges come first."""


def _readers(visit: PageContext) -> PageResponse:
    """Show the use of each grant on this department's data, and what stands still."""
    asked = visit.query.get("days", "")
    days = int(asked) if asked in map(str, PERIODS) else 7
    now_ms = visit.service.node.ledger_clock.now_ms()
    rest_ms = DAY_MS if days > 1 else 0  # longer periods have whole days, and today is the last
    since_ms = now_ms - days * DAY_MS + rest_ms
    before_ms = (since_ms - days * DAY_MS, since_ms - rest_ms + 1)
    own, tallies = visit.service.author.department, visit.service.tallies
    assert tallies is not None, "a node with pages counts"
    uses = tallies.uses(since_ms, now_ms + 1, provider=own)
    changes = tallies.changes(before_ms, (since_ms, now_ms + 1))
    read = [use for use in uses if use.tally.exchanges]
    before = {each.line.grant_id: each.before.exchanges for each in changes}
    titles, asked_for = {}, {}
    with snapshot_of(visit.service) as view:
        for use in uses[:SHOWN_MAX]:
            publisher, _, name = use.line.dataset.partition("/")
            known = dataset(view, publisher, name) if name else None
            titles[use.line.dataset] = use.line.dataset if known is None else known.title
            under = grant(view, bytes.fromhex(use.line.grant_id))
            if under is not None:
                asked_for[use.line.grant_id] = under.request
    return visit.show(
        "readers.html",
        days=days,
        periods=PERIODS,
        read=read[:SHOWN_MAX],
        more=max(0, len(read) - SHOWN_MAX),
        exchanges=sum(use.tally.exchanges for use in read),
        readers=len({use.line.consumer for use in read}),
        still=[use for use in uses if use.tally.stands_still and use.line.consumer][:SHOWN_MAX],
        before=before,
        titles=titles,
        asked_for=asked_for,
    )


PAGES = (WebPage("/console/readers", _readers, roles=("steward", "auditor"), menu=N_("Readers")),)
