"""The download of one period of an access log, and the page that resumes any download.

A link to a file has no `download` attribute. The browser then shows the sign-in page or an error,
instead of saving it as the file or failing silently.
"""

import zlib

from starlette.datastructures import URL

from node.errors import LocalizedText
from node.web.console.page_context import PUBLIC, PageContext, PageResponse, WebPage, file_response
from node.web.console.subject_sessions import (
    SubjectSession,
    get_requested_url,
    get_tagged_session,
    load_period,
    render_sign_in,
    run_in_thread,
)
from node.web.console.subject_urls import HOME, RESUME
from node.web.handlers.problems import Problem


def render_download(
    ctx: PageContext, session: SubjectSession, *, lacks_recent: bool = False
) -> PageResponse:
    """Render the page that starts the requested download after a sign-in, and offers to sign out.

    Args:
        lacks_recent: Whether the log has entries that are not yet proven, and so not in the file.
    """
    return ctx.render(
        "my_data_download.html",
        subject_session=session,
        file_url=str(URL(get_requested_url(ctx)).remove_query_params(RESUME)),
        lacks_recent=lacks_recent,
    )


async def _download_period(ctx: PageContext) -> PageResponse:
    session = await get_tagged_session(ctx)
    if session is None:
        return await render_sign_in(ctx)
    stored = await load_period(ctx, session, ctx.query.get("period", ""))
    if not stored.compressed_proof:
        raise Problem("not-found", LocalizedText("the proof could not be built; sign in again"))
    if RESUME in ctx.query:
        access_log = await run_in_thread(ctx, stored.to_view)
        return render_download(ctx, session, lacks_recent=bool(access_log.recent.entries))
    day = ctx.translator.format_iso_date(ctx.department.node.clock.now_ms())
    proof = await run_in_thread(ctx, zlib.decompress, stored.compressed_proof)
    return file_response(proof, "application/json", f"my-data-{day}-period-{stored.number}.json")


PAGES = (WebPage(f"{HOME}/list.json", _download_period, roles=PUBLIC),)
