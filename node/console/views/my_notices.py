"""The download of the proof that a correction left out no recipient (`notice_macros.html`)."""

import re

from node.console.page_context import PUBLIC, PageContext, PageResponse, WebPage, file_response
from node.console.subject_sessions import HOME, get_tagged_session, portal_token
from node.errors import LocalizedText
from node.handlers.problems import Problem
from node.handlers.schemas.subject_requests import IdTokenBody
from node.http.routes.notices import prove_my_notices


async def _download(ctx: PageContext) -> PageResponse:
    session, request_id = await get_tagged_session(ctx), ctx.request.path_params["request_id"]
    if session is None or not re.fullmatch("[0-9a-f]{64}", request_id):
        raise Problem("not-found", LocalizedText("your session has expired; sign in again"))
    token = portal_token(ctx.department.node.clock.now_ms())
    body = IdTokenBody(id_token=session.id_token)
    proof = await prove_my_notices(ctx.department, token, request_id, body)
    return file_response(bytes(proof.body), "application/json", f"notices-{request_id[:8]}.json")


PAGES = (WebPage(f"{HOME}/requests/{{request_id}}/notices.json", _download, roles=PUBLIC),)
