"""The download of a data subject's whole access log, which is built in the background.

The file stays in the session's memory. The work stops when the session ends.
"""

import asyncio
from dataclasses import replace

from node.errors import LocalizedText
from node.web.console.page_context import PUBLIC, PageContext, PageResponse, WebPage, file_response
from node.web.console.subject_sessions import (
    HOME,
    SubjectSession,
    SubjectSessions,
    citizen_errors,
    get_sessions,
    get_tagged_session,
    has_valid_csrf_token,
    portal_token,
    render_sign_in,
)
from node.web.console.subject_urls import HISTORY, RESUME, TAG, resume_url
from node.web.console.views.my_data_downloads import render_download
from node.web.handlers.context import DepartmentContext
from node.web.handlers.my_data import prove_history
from node.web.handlers.problems import Problem

REFRESH_S = 3
"""Interval at which the page reloads until the file is ready."""


async def _show_history(ctx: PageContext) -> PageResponse:
    """Start building the file, or show whether it is ready."""
    session = await get_tagged_session(ctx)
    if session is None:
        return await render_sign_in(ctx)
    if ctx.submitted and ctx.query[TAG] == session.url_tag:
        if has_valid_csrf_token(ctx, session) and not _is_building(session):
            _start_build(ctx, session)
        return ctx.redirect(f"{HISTORY}?{TAG}={session.url_tag}")
    is_resumed = RESUME in ctx.query or ctx.query[TAG] != session.url_tag
    if session.history_task is None and not is_resumed:
        return ctx.redirect(HOME)
    return _render_progress(ctx, session) or ctx.render(
        "my_data_history.html", subject_session=session, history=session.history
    )


def _is_building(session: SubjectSession) -> bool:
    return session.history_task is not None and not session.history_task.done()


def _render_progress(ctx: PageContext, session: SubjectSession) -> PageResponse | None:
    """Build the file unless that has begun, and return a page until it is ready. Raises Problem."""
    if session.history_task is None:
        _start_build(ctx, session)
    elif session.history_task.done():
        session.history_task.result()  # raises the error of a failed build
        return None
    page = ctx.render("my_data_history.html", subject_session=session, history=None)
    return replace(page, headers=(("Refresh", str(REFRESH_S)),))


def _start_build(ctx: PageContext, session: SubjectSession) -> None:
    sessions = get_sessions(ctx)
    if sessions.is_building_history(session.owner):
        detail = LocalizedText("your file is already being prepared in another session")
        raise Problem("busy", detail, retry_after_ms=60_000)
    session.history = None
    session.history_task = asyncio.create_task(_build(ctx.department, sessions, session))


async def _build(
    department: DepartmentContext, sessions: SubjectSessions, session: SubjectSession
) -> None:
    """Build the file and store it in the session. Raises Problem."""
    problem = None
    try:
        async with sessions.history_builds:
            token = portal_token(department.node.clock.now_ms())
            with citizen_errors():
                session.history = await prove_history(department, token, session.id_token)
        sessions.add(session)
    except Problem as error:
        problem = error.with_traceback(None)  # its frames would keep the logs in memory
    if problem is not None:
        session.history = None
        sessions.add(session)  # the session outlasts a file that did not fit
        raise problem


async def _download(ctx: PageContext) -> PageResponse:
    session = await get_tagged_session(ctx)
    if session is None:
        return await render_sign_in(ctx)
    if page := _render_progress(ctx, session):  # the file ended with her previous session
        return (
            page
            if RESUME in ctx.query
            else ctx.redirect(resume_url(ctx.request.url.path, session.url_tag))
        )
    assert session.history is not None, "the build has succeeded"
    if RESUME in ctx.query:
        return render_download(ctx, session, lacks_recent=session.history.lacks_recent)
    day = ctx.translator.format_iso_date(ctx.department.node.clock.now_ms())
    return file_response(session.history.file, "application/json", f"my-data-{day}.json")


PAGES = (
    WebPage(HISTORY, _show_history, roles=PUBLIC),
    WebPage(f"{HISTORY}.json", _download, roles=PUBLIC),
)
