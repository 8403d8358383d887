"""Sign-in to "My data" with OpenID Connect, and sign-out.

The data subject signs in at an issuer that the ledger lists for this department's portal. The ID
token is forwarded to the departments, which validate it themselves
(`node.web.http.routes.my_data`).
"""

import asyncio
import contextlib
from dataclasses import replace

from node.privacy.oidc.id_token import SIGN_IN_AGE_MS_MAX
from node.web.console.login import is_secure, render_signed_out
from node.web.console.oidc import pending_issuer
from node.web.console.page_context import PUBLIC, PageContext, PageResponse, WebPage, redirect_page
from node.web.console.subject_sessions import (
    HOME,
    SESSION_COOKIE,
    SubjectSession,
    SubjectSessions,
    citizen_errors,
    get_client,
    get_current_session,
    get_sessions,
    has_valid_csrf_token,
    list_registrations,
)
from node.web.console.views.my_data_consents import record_decision
from node.web.handlers import my_data
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem


def _cookie_header(ctx: PageContext, value: str, max_age_s: int) -> tuple[str, str]:
    url = ctx.department.node.config.console.public_url
    secure_flag = "; Secure" if url.startswith("https://") or is_secure(ctx.request) else ""
    path = ctx.root_path + HOME
    header = (
        f"{SESSION_COOKIE}={value}; Path={path}; HttpOnly; SameSite=Strict; Max-Age={max_age_s}"
    )
    return "Set-Cookie", header + secure_flag


async def _start_oidc(ctx: PageContext) -> PageResponse:
    """Redirect to the issuer."""
    client = get_client(ctx, ctx.query.get("issuer", ""))
    with citizen_errors():
        url, state = await client.start_sign_in(ctx.query.get("next", HOME))
    return PageResponse(location=url, status=303, headers=(client.state_cookie_header(state),))


async def _oidc_callback(ctx: PageContext) -> PageResponse:
    """Handle the OpenID Connect callback, and start fetching the access log."""
    sessions = get_sessions(ctx)
    client = get_client(ctx, pending_issuer(ctx.request, sessions.signer) or "unknown")
    with citizen_errors():
        tokens = await client.handle_callback(ctx.request)
        subject = await my_data.authenticate_person(ctx.department, tokens.id_token)
    if tokens.payload and (page := await record_decision(ctx, tokens, subject)):
        return replace(page, headers=(client.state_cookie_header(""),))
    name = str(tokens.claims.get("name") or "")[:100]
    session = SubjectSession(
        name, tokens.claims["iss"], tokens.id_token, subject.principal, subject.expires_ms
    )
    sessions.add(session)
    remaining_s = (session.until_ms - ctx.department.node.clock.now_ms()) / 1000
    asyncio.get_running_loop().call_later(remaining_s, sessions.remove, session.key)
    session.fetch_task = asyncio.create_task(_fetch_access_log(ctx.department, sessions, session))
    headers = (
        _cookie_header(ctx, session.key, SIGN_IN_AGE_MS_MAX // 1000),
        client.state_cookie_header(""),
    )
    # The cookie is SameSite=Strict and this request is cross-site, so redirect from a page.
    return redirect_page(tokens.next_url, headers=headers)


async def _fetch_access_log(
    department: DepartmentContext, sessions: SubjectSessions, session: SubjectSession
) -> None:
    """Fetch the first page of the access log from the departments. Raises Problem."""
    await sessions.fetch_period(department, session, None)


async def _sign_out(ctx: PageContext) -> PageResponse:
    """End the session here and at the issuer, because the browser may be shared."""
    session = get_current_session(ctx)
    if not ctx.submitted or (session is not None and not has_valid_csrf_token(ctx, session)):
        return ctx.redirect(HOME)
    logout_url = None
    if session is not None:
        get_sessions(ctx).remove(session.key)
    with contextlib.suppress(Problem):  # a governance vote may have removed the issuer
        if session is not None:
            logout_url = get_client(ctx, session.issuer).sign_out_url(session.id_token)
        elif len(list_registrations(ctx.department)) == 1:  # the session there outlasts this one
            logout_url = get_client(ctx, "").sign_out_url(None)
    headers = (_cookie_header(ctx, "", 0), ("Clear-Site-Data", '"cache"'))
    return render_signed_out(logout_url, headers=headers)


PAGES = (
    WebPage(f"{HOME}/sign-in", _start_oidc, roles=PUBLIC),
    WebPage(f"{HOME}/sign-in/callback", _oidc_callback, roles=PUBLIC),
    WebPage(f"{HOME}/sign-out", _sign_out, roles=PUBLIC),
)
