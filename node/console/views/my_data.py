"""The "My data" pages: a data subject's access log, verified in the browser."""

import re
import zlib
from collections.abc import Sequence
from typing import NamedTuple

from contracts.catalogue import Description
from ledger.timestamps import format_date
from node.console.field_labels import list_meanings, load_description
from node.console.page_context import PUBLIC, PageContext, PageResponse, WebPage, file_response
from node.console.subject_sessions import (
    HOME,
    StoredPeriod,
    SubjectSession,
    await_session,
    get_tagged_session,
    in_thread,
    load_period,
    render_sign_in,
)
from node.console.views.my_data_consents import ConsentsSection, build_consents_section
from node.errors import LocalizedText
from node.handlers.ledger_reads import open_snapshot
from node.handlers.problems import Problem
from node.handlers.schemas.my_data import AccessLogEntry, GrantNotice, PeriodView

TIMELINE_WIDTH = 365
"""Width of a period's timeline in SVG units."""

EXPANDED_MAX = 5
"""Entries shown per department. Older ones are collapsed."""

# The access log


class AccessRow(NamedTuple):
    """An access log entry, which may combine one day's accesses.

    Attributes:
        number: Index in the period's entries.
        fields: Descriptions of the fields that were read.
    """

    number: int
    access: AccessLogEntry
    fields: list[str]


class NoticeRow(NamedTuple):
    """The searches and exports under one grant.

    Attributes:
        fields: Descriptions of the granted fields.
        row_filter: The grant's row filter in words, or an empty string.
    """

    notice: GrantNotice
    fields: list[str]
    row_filter: str


class ConsumerSection(NamedTuple):
    """The accesses by one consumer.

    Attributes:
        access_count: Number of accesses, without lookups that were refused for lack of consent.
        timeline: SVG path that marks them on a timeline of the period.
    """

    name: str
    access_count: int
    timeline: str
    rows: list[AccessRow]


async def _show_access_log(ctx: PageContext) -> PageResponse:
    session = await await_session(ctx)
    if session is None:
        return await render_sign_in(ctx, status=200)
    stored = await load_period(ctx, session, ctx.query.get("period", ""))
    consents = await build_consents_section(ctx, session)
    return await in_thread(ctx, _render_access_log, ctx, session, stored, consents)


def _render_access_log(
    ctx: PageContext, session: SubjectSession, stored: StoredPeriod, consents: ConsentsSection
) -> PageResponse:
    """Render one period of the access log, grouped by consumer. Blocks."""
    access_log = stored.to_view()
    by_consumer: dict[str, list[AccessRow]] = {}
    for row in _describe_fields(ctx, access_log.entries):
        if row.access.kind == "exchange":
            by_consumer.setdefault(row.access.consumer, []).append(row)
    indexes = [item.index for item in access_log.providers if item.index is not None]
    own_views = [item for item in access_log.entries if item.kind == "lookup"]
    views_by_day: dict[str, int] = {}  # every provider logs a view, so take the maximum
    for item in own_views:
        day = ctx.translator.format_date(item.time_ms)
        views_by_day[day] = max(views_by_day.get(day, 0), item.count)
    return ctx.render(
        "my_data.html",
        subject_session=session,
        person=access_log.person,
        period=access_log.period,
        periods=access_log.periods,
        consents=consents.entries,
        consent_gaps=consents.gaps,
        violations=consents.find_violations(access_log.entries),
        consumers=[
            ConsumerSection(
                name,
                sum(item.access.count for item in rows if item.access.consent != "missing"),
                _draw_timeline(rows, access_log.period),
                rows,
            )
            for name, rows in by_consumer.items()
        ],
        notices=_describe_notices(ctx, access_log.notices),
        providers=access_log.providers,
        is_incomplete=access_log.is_incomplete,
        missing=[item for item in access_log.providers if item.missing and not item.index],
        late=[item for item in access_log.providers if item.missing and item.index],
        disputed=[item for item in access_log.providers if item.index and item.index.disputed_by],
        has_more=access_log.has_more,
        own_views=views_by_day,
        own_view_receipts=" ".join(
            entry.record_id[:16] for item in own_views for entry in item.receipts
        ),
        from_ms=access_log.from_ms,
        holds=access_log.holds,
        complete_ms=min((item.until_ms for item in indexes), default=None),
        expanded_max=EXPANDED_MAX,
    )


def _load_descriptions(
    ctx: PageContext, entries: Sequence[AccessLogEntry | GrantNotice]
) -> dict[tuple[str, str], Description]:
    """Return the descriptions of the entries' datasets, by provider and name. Blocks."""
    names = {(entry.provider, entry.dataset) for entry in entries}
    with open_snapshot(ctx.department) as view:
        return {name: load_description(view, *name, ctx.translator) for name in names}


def _describe_fields(ctx: PageContext, accesses: Sequence[AccessLogEntry]) -> list[AccessRow]:
    """Replace field names with their descriptions from the dataset. Blocks."""
    descriptions = _load_descriptions(ctx, accesses)
    return [
        AccessRow(
            number, each, list_meanings(descriptions[each.provider, each.dataset], each.fields)
        )
        for number, each in enumerate(accesses)
    ]


def _describe_notices(ctx: PageContext, notices: Sequence[GrantNotice]) -> list[NoticeRow]:
    """Put each notice's fields and row filter into words. Blocks."""
    descriptions = _load_descriptions(ctx, notices)
    return [
        NoticeRow(
            each,
            list_meanings(descriptions[each.provider, each.dataset], each.fields),
            ctx.translator.format_row_filter(
                each.conditions,
                {
                    field.name: field.title
                    for field in descriptions[each.provider, each.dataset].fields
                },
            ),
        )
        for each in notices
    ]


def _draw_timeline(rows: Sequence[AccessRow], period: PeriodView) -> str:
    """Return an SVG path with a tick at the time of each access in the period."""
    length_ms = period.end_ms - period.start_ms
    ticks = {(row.access.time_ms - period.start_ms) * TIMELINE_WIDTH // length_ms for row in rows}
    return "".join(f"M{tick} 3V21" for tick in sorted(ticks))


async def _download(ctx: PageContext) -> PageResponse:
    """Serve one period of the access log as a proof file."""
    session = await get_tagged_session(ctx)
    if session is None:
        raise Problem("not-found", LocalizedText("your session has expired; sign in again"))
    stored = await load_period(ctx, session, ctx.query.get("period", ""))
    if not stored.compressed_proof:
        raise Problem("not-found", LocalizedText("the proof could not be built; sign in again"))
    day = format_date(ctx.department.node.clock.now_ms())
    proof = await in_thread(ctx, zlib.decompress, stored.compressed_proof)
    return file_response(proof, "application/json", f"my-data-{day}-period-{stored.number}.json")


# Access details


async def get_access(ctx: PageContext, session: SubjectSession, number: str) -> AccessLogEntry:
    """Return an entry of the person's access log. Raises Problem.

    Args:
        number: Its period, index and Unix time, joined by hyphens. The time prevents a mix-up if
            the period has gained entries since the link was shown.
    """
    if match := re.fullmatch("([0-9]{1,15})-([0-9]{1,6})-([0-9]{1,15})", number):
        stored = await load_period(ctx, session, match[1])
        entries, index = (await in_thread(ctx, stored.to_view)).entries, int(match[2])
        if index < len(entries) and entries[index].time_ms == int(match[3]):
            return entries[index]
    raise Problem("not-found", LocalizedText("the access log has no such entry"))


async def _show_access(ctx: PageContext) -> PageResponse:
    session, number = await get_tagged_session(ctx), ctx.path_params["number"]
    if session is None:
        return await render_sign_in(ctx)
    access = await get_access(ctx, session, number)
    [row] = await in_thread(ctx, _describe_fields, ctx, [access])
    return ctx.render(
        "my_data_access.html",
        subject_session=session,
        access=access,
        fields=row.fields,
        number=number,
        period=number.partition("-")[0],
    )


PAGES = (
    WebPage(HOME, _show_access_log, roles=PUBLIC),
    WebPage(f"{HOME}/list.json", _download, roles=PUBLIC),
    WebPage(f"{HOME}/access-log/{{number}}", _show_access, roles=PUBLIC),
)
