"""The page on which a recipient reads and confirms a notice that its data was corrected."""

from itertools import islice

from anyio.to_thread import run_sync

from node.console.confirmation import require_confirmation
from node.console.page_context import PageContext, PageResponse, WebPage
from node.console.views.grant_history import dataset_title
from node.handlers.notices import confirm_notice, log_notice_access
from node.handlers.problems import Problem
from node.handlers.scope import iter_unconfirmed_notices
from node.privacy.notices import ReceivedNotice

NOTICES_PATH = "/console/data-protection/notices"

SHOWN_MAX = 50
"""Maximum number of notices in a list."""


def list_unconfirmed(ctx: PageContext) -> list[tuple[ReceivedNotice, str]]:
    """Return the oldest unconfirmed notices, each with its dataset's title. Blocks."""
    notices = iter_unconfirmed_notices(ctx.department, ctx.token)
    return [(notice, _get_title(ctx, notice)) for notice in islice(notices, SHOWN_MAX)]


def _get_title(ctx: PageContext, notice: ReceivedNotice) -> str:
    return dataset_title(
        ctx.department.node.view(), f"{notice.provider}/{notice.dataset}", ctx.translator
    )


async def _handle_notice(ctx: PageContext) -> PageResponse:
    """Show a notice, with whom it is about only after a logged POST, or confirm it."""
    notice = await run_sync(ctx.department.notices.get_received, ctx.path_id("notice_id"))
    if notice is None:
        raise Problem("not-found", "")
    title, path = await run_sync(_get_title, ctx, notice), ctx.request.url.path
    if ctx.submitted and "confirm" in ctx.form:
        require_confirmation(
            ctx, "confirm_notice.html", notice=notice, title=title, cancel_url=path
        )
        await confirm_notice(ctx.department, ctx.token, notice.notice_id)
        return ctx.redirect(path)
    if ctx.submitted:
        await log_notice_access(ctx.department, ctx.token, [notice])
    return ctx.render(
        "notice.html",
        notice=notice,
        title=title,
        is_open=ctx.submitted or not notice.identifiers,
    )


PAGES = (WebPage(NOTICES_PATH + "/{notice_id}", _handle_notice, roles=("steward", "dpo")),)
