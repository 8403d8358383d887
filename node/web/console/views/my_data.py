"""The "My data" pages: a data subject's access log, verified in the browser."""

import re
from collections import defaultdict
from collections.abc import Container, Sequence
from typing import NamedTuple

from contracts.calendars import DAY_MS
from contracts.catalogue import Description
from contracts.grants import Emergency, get_grant
from node.errors import LocalizedText
from node.web.console.field_labels import get_short_label, list_meanings, load_description
from node.web.console.page_context import PUBLIC, PageContext, PageResponse, WebPage
from node.web.console.seals import claim_access
from node.web.console.subject_sessions import (
    HOME,
    StoredPeriod,
    SubjectSession,
    await_session,
    get_tagged_session,
    load_period,
    render_sign_in,
    run_in_thread,
)
from node.web.console.views.my_data_consents import ConsentsSection, build_consents_section
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.my_data import AccessLogEntry, AccessLogView, GrantNotice

# The access log


class AccessRow(NamedTuple):
    """An access log entry, which may combine one day's accesses.

    Attributes:
        number: Index in `_list_entries`.
        fields: Descriptions of the fields that were read.
        marks: What makes the access an exception, as named in `my_data_macros.html`.
    """

    number: int
    access: AccessLogEntry
    fields: list[str]
    marks: tuple[str, ...]

    @property
    def since_ms(self) -> int:
        """The time of the access or, if it combines several, the start of their day in UTC."""
        time_ms = self.access.time_ms
        return time_ms if self.access.count == 1 else time_ms - time_ms % DAY_MS

    @property
    def claim(self) -> list[object]:
        """What the browser compares with the proof."""
        is_emergency = "emergency" in self.marks or "unjustified" in self.marks
        return claim_access(self.access, is_emergency=is_emergency)


class NoticeRow(NamedTuple):
    """The searches and exports under one grant.

    Attributes:
        fields: Descriptions of the granted fields and of those that select rows, which the
            entries list too.
        row_filter: The grant's row filter in words, or an empty string.
    """

    notice: GrantNotice
    fields: list[str]
    row_filter: str


async def _show_access_log(ctx: PageContext) -> PageResponse:
    session = await await_session(ctx)
    if session is None:
        return await render_sign_in(ctx, status=200)
    stored = await load_period(ctx, session, ctx.query.get("period", ""), refresh=True)
    consents = await build_consents_section(ctx, session)
    return await run_in_thread(ctx, _render_access_log, ctx, session, stored, consents)


def _render_access_log(
    ctx: PageContext, session: SubjectSession, stored: StoredPeriod, consents: ConsentsSection
) -> PageResponse:
    """Render one period of the access log. Blocks."""
    access_log = stored.to_view()
    entries = _list_entries(access_log)
    violations = consents.find_violations(entries)
    rows = _describe_accesses(ctx, entries, violations)
    missing = [item for item in access_log.providers if item.missing and not item.index]
    codes = {item.missing.code for item in missing if item.missing}
    awaits_first_index = access_log.cutoff_ms is None and codes <= {"index-pending"}
    own_views = [item for item in access_log.entries if item.kind == "lookup"]
    # Every provider logs a view, so keep each day's largest entry.
    by_count = sorted(own_views, key=lambda item: item.count)
    views_by_day = {item.time_ms // DAY_MS: item for item in by_count}
    return ctx.render(
        "my_data.html",
        subject_session=session,
        person=access_log.person,
        uncovered=access_log.uncovered,
        period=access_log.period,
        periods=access_log.periods,
        consents=consents.entries,
        missing_consents=consents.missing,
        violations=violations,
        declined_grant=consents.find_declined(ctx.query.get("declined", "")),
        lines=group_accesses([row for row in rows if row.access.kind == "exchange"]),
        recent=access_log.recent,
        notices=_describe_notices(ctx, access_log.notices),
        providers=access_log.providers,
        is_incomplete=access_log.is_incomplete and not awaits_first_index,
        missing=missing,
        late=[item for item in access_log.providers if item.missing and item.index],
        disputed=[item for item in access_log.providers if item.index and item.index.disputed_by],
        has_more=access_log.has_more,
        own_views=[views_by_day[day] for day in sorted(views_by_day, reverse=True)],
        own_view_claims=list(map(claim_access, own_views)),
        from_ms=access_log.from_ms,
        holds=access_log.holds,
        cutoff_ms=access_log.cutoff_ms,
    )


def _list_entries(access_log: AccessLogView) -> list[AccessLogEntry]:
    """Return all entries, in an order in which a new access changes no other's index."""
    return [*access_log.entries, *reversed(access_log.recent.entries)]


def _load_descriptions(
    ctx: PageContext, entries: Sequence[AccessLogEntry | GrantNotice]
) -> dict[tuple[str, str], Description]:
    """Return the descriptions of the entries' datasets, by provider and name. Blocks."""
    names = {(entry.provider, entry.dataset) for entry in entries}
    with open_snapshot(ctx.department) as view:
        return {
            name: load_description(view, *name, ctx.translator, with_removed=True) for name in names
        }


def _describe_accesses(
    ctx: PageContext, accesses: Sequence[AccessLogEntry], violations: Container[int]
) -> list[AccessRow]:
    """Put each access's fields into words, and mark the exceptions. Blocks.

    Args:
        violations: The indexes of the accesses that followed the withdrawal of a consent.
    """
    descriptions = _load_descriptions(ctx, accesses)
    with open_snapshot(ctx.department) as view:
        grant_ids = {access.grant_id for access in accesses}
        grants = {each: get_grant(view, bytes.fromhex(each)) for each in grant_ids}
    rows = []
    for number, access in enumerate(accesses):
        description = descriptions[access.provider, access.dataset]
        fields = list_meanings(description, access.fields, ctx.translator)
        grant = grants[access.grant_id]
        emergency = None if grant is None else grant.emergency
        marks = list_marks(access, emergency, is_violation=number in violations)
        rows.append(AccessRow(number, access, fields, marks))
    return rows


def list_marks(
    access: AccessLogEntry, emergency: Emergency | None, *, is_violation: bool
) -> tuple[str, ...]:
    """Return what sets an access apart from an ordinary one, the most serious first."""
    review = None if emergency is None else emergency.review
    is_unjustified = review is not None and review.verdict == "unjustified"
    has_failed = access.outcome == "failed" and access.consent != "missing"
    applies = {
        "violation": is_violation,
        "unjustified": is_unjustified,
        "emergency": emergency is not None and not is_unjustified,
        "refused": access.consent == "missing",
        "failed": has_failed and access.mode != "write",
        "unanswered": has_failed and access.mode == "write",  # the change may have been made
        "reported": access.reported,
        "search": access.mode == "search",
    }
    return tuple(name for name, is_set in applies.items() if is_set)


def group_accesses(rows: Sequence[AccessRow]) -> list[list[AccessRow]]:
    """Return the list's lines: one for each department and reason, all newest first.

    A line's marks apply to all of its accesses, so an exception never joins ordinary accesses.
    Neither does a write, whose line says where the data went.
    """
    lines: dict[tuple[object, ...], list[AccessRow]] = defaultdict(list)
    for row in sorted(rows, key=lambda row: -row.access.time_ms):
        access = row.access
        write = (access.dataset_name, access.named_in_request) if access.mode == "write" else None
        lines[access.consumer, access.purpose, access.description, row.marks, write].append(row)
    return list(lines.values())


def _describe_notices(ctx: PageContext, notices: Sequence[GrantNotice]) -> list[NoticeRow]:
    """Put each notice's fields and row filter into words. Blocks."""
    descriptions, translator = _load_descriptions(ctx, notices), ctx.translator
    rows = []
    for notice in notices:
        description = descriptions[notice.provider, notice.dataset]
        labels = {field.name: get_short_label(field, translator) for field in description.fields}
        selecting = {description.subject_field, *(each.field for each in notice.row_filter)}
        names = [*notice.fields, *(name for name in labels if name in selecting)]
        fields = list_meanings(description, names, translator)
        row_filter = translator.format_row_filter(notice.conditions, labels)
        rows.append(NoticeRow(notice, fields, row_filter))
    return rows


# Access details


async def _get_access(ctx: PageContext, session: SubjectSession, number: str) -> AccessLogEntry:
    """Return an entry of the person's access log. Raises Problem.

    Args:
        number: Its period, index and Unix time, joined by hyphens. The time and the URL's `grant`
            find the entry if the period has gained others since the link was shown.
    """
    if match := re.fullmatch("([0-9]{1,15})-([0-9]{1,6})-([0-9]{1,15})", number):
        stored = await load_period(ctx, session, match[1])
        entries, index = _list_entries(await run_in_thread(ctx, stored.to_view)), int(match[2])
        for entry in (*entries[index : index + 1], *entries):
            is_same_grant = entry.grant_id.startswith(ctx.query.get("grant", ""))
            if is_same_grant and entry.time_ms == int(match[3]):
                return entry
    raise Problem("not-found", LocalizedText("the access log has no such entry"))


async def _show_access(ctx: PageContext) -> PageResponse:
    session, number = await get_tagged_session(ctx), ctx.path_params["number"]
    if session is None:
        return await render_sign_in(ctx)
    access = await _get_access(ctx, session, number)
    violations = {}
    if access.consent == "relied-on":
        violations = (await build_consents_section(ctx, session)).find_violations([access])
    [row] = await run_in_thread(ctx, _describe_accesses, ctx, [access], violations)
    return ctx.render(
        "my_data_access.html",
        subject_session=session,
        access=access,
        fields=row.fields,
        marks=row.marks,
        period=int(number.partition("-")[0]),
    )


PAGES = (
    WebPage(HOME, _show_access_log, roles=PUBLIC),
    WebPage(f"{HOME}/access-log/{{number}}", _show_access, roles=PUBLIC),
)
