"""The download of the proof that a correction left out no recipient (`notice_macros.html`)."""

import re

from node.console.page_context import PUBLIC, PageContext, PageResponse, WebPage, file_response
from node.console.subject_sessions import HOME, get_tagged_session, portal_token
from node.errors import LocalizedText
from node.handlers.disconnects import cancel_on_disconnect
from node.handlers.notices import prove_my_notices
from node.handlers.problems import Problem


async def _download(ctx: PageContext) -> PageResponse:
    session, request_id = await get_tagged_session(ctx), ctx.request.path_params["request_id"]
    if session is None or not re.fullmatch("[0-9a-f]{64}", request_id):
        raise Problem("not-found", LocalizedText("your session has expired; sign in again"))
    token = portal_token(ctx.department.node.clock.now_ms())
    work = prove_my_notices(ctx.department, token, request_id, session.id_token)
    proof = await cancel_on_disconnect(ctx.request, work)
    return file_response(proof, "application/json", f"notices-{request_id[:8]}.json")


PAGES = (WebPage(f"{HOME}/requests/{{request_id}}/notices.json", _download, roles=PUBLIC),)
