"""Sign-in to "My data" with OpenID Connect, and sign-out.

The data subject signs in at an issuer that the ledger lists for this department's portal. The ID
token is forwarded to the departments, which validate it themselves
(`node.web.http.routes.my_data`).

A portal ends the session by sending the browser through `/my-data/end-session`. OpenID Connect's
own notifications would not do. Front-channel logout needs third-party cookies. Back-channel logout
needs an issuer that has sessions, and may reach another of the department's nodes.
"""

import asyncio
import contextlib
from dataclasses import replace
from urllib.parse import urlencode

from contracts.issuers import get_portal
from node.privacy.oidc.id_token import (
    SIGN_IN_AGE_MS_MAX,
    TOO_WEAK,
    VerifiedSubject,
    find_token_response_error,
)
from node.web.console.login import is_secure, render_signed_out
from node.web.console.oidc import TokenResponse, pending_issuer, pending_target
from node.web.console.page_context import PUBLIC, PageContext, PageResponse, WebPage, redirect_page
from node.web.console.subject_sessions import (
    DECISION_COOKIE,
    HOME,
    SESSION_COOKIE,
    SubjectSession,
    SubjectSessions,
    citizen_errors,
    find_session,
    get_client,
    get_sessions,
    has_valid_csrf_token,
    list_registrations,
    parse_return_url,
    render_sign_in,
)
from node.web.console.subject_urls import (
    TAG,
    derive_tag_key,
    is_for_another_person,
    parse_next_url,
    resume_url,
)
from node.web.console.views.my_data_consents import (
    describe_decision,
    get_decision_query,
    get_request_url,
    record_decision,
    render_cancelled_decision,
    render_expired_decision,
)
from node.web.handlers import my_data
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem

CONFIRM = f"{HOME}/consents/confirm"

COOKIES = (SESSION_COOKIE, DECISION_COOKIE)


def _cookie_header(ctx: PageContext, name: str, value: str) -> tuple[str, str]:
    """Return the header that sets a session's cookie, or deletes it if `value` is empty.

    It is SameSite=Lax, so that redirects from a portal or an issuer can end the session.
    """
    url = ctx.department.node.config.console.public_url
    secure_flag = "; Secure" if url.startswith("https://") or is_secure(ctx.request) else ""
    path = ctx.root_path + HOME
    max_age_s = SIGN_IN_AGE_MS_MAX // 1000 if value else 0
    header = f"{name}={value}; Path={path}; HttpOnly; SameSite=Lax; Max-Age={max_age_s}"
    return "Set-Cookie", header + secure_flag


def _list_sessions(ctx: PageContext) -> list[SubjectSession]:
    """Return the sessions of this browser."""
    return [session for name in COOKIES if (session := find_session(ctx, name))]


async def _start_oidc(ctx: PageContext) -> PageResponse:
    """Redirect to the issuer."""
    client = get_client(ctx, ctx.query.get("issuer", ""))
    next_url = parse_next_url(ctx.query.get("next", ""), ctx.root_path)
    with citizen_errors():
        url, state = await client.start_sign_in(next_url)
    return PageResponse(location=url, status=303, headers=(client.state_cookie_header(state),))


async def _oidc_callback(ctx: PageContext) -> PageResponse:
    """Handle the OpenID Connect callback, and start a session."""
    sessions = get_sessions(ctx)
    next_url, payload = pending_target(ctx.request, sessions.signer)
    if ctx.query.get("error") == "access_denied":  # she cancelled (RFC 6749 §4.1.2.1)
        if payload:
            return render_cancelled_decision(ctx, payload)
        # A redirect could open a session that the previous user has left in this browser.
        return await render_sign_in(ctx, cancelled_url=next_url or HOME)
    client = get_client(ctx, pending_issuer(ctx.request, sessions.signer) or "unknown")
    try:
        with citizen_errors():
            tokens = await client.handle_callback(ctx.request)
            _check_token_response(ctx.department, tokens)
            subject = await my_data.authenticate_person(ctx.department, tokens.id_token)
    except Problem as problem:
        if problem.code != TOO_WEAK:
            raise
        return ctx.render(
            "my_data_weak_sign_in.html",
            status=403,
            is_decision=bool(payload),
            again_url=get_request_url(payload) if payload else next_url or HOME,
        )
    if is_for_another_person(tokens.next_url, derive_tag_key(ctx.department, subject)):
        tokens = tokens._replace(next_url=HOME, payload=b"")
    session, cookie = _start_session(ctx, tokens, subject)
    if session.decision:
        url = _get_confirmation_url(session, tokens)
    else:
        url = resume_url(tokens.next_url, session.url_tag)
    # This request is cross-site, and an HTTP redirect would be too (`get_current_session`).
    return redirect_page(url, headers=(cookie, client.state_cookie_header("")))


def _get_confirmation_url(session: SubjectSession, tokens: TokenResponse) -> str:
    return f"{CONFIRM}?{urlencode({TAG: session.url_tag, **get_decision_query(tokens)})}"


def _check_token_response(department: DepartmentContext, tokens: TokenResponse) -> None:
    """Raise Problem, and tell the operator, if the issuer's other tokens make it unsafe."""
    url = tokens.claims["iss"]
    registered = get_portal(department.node.view()).find_issuer(url)
    if registered is None:  # a vote has just removed it, so its ID token is refused next
        return
    error = find_token_response_error(registered.issuer, tokens.access_token, tokens.refresh_token)
    if error is not None:
        department.shared.issuer_keys.record_sign_in(url, claim_error=error)
        raise Problem("identity-provider-failed", f"the identity provider is unsafe: {error}")


def _start_session(
    ctx: PageContext, tokens: TokenResponse, subject: VerifiedSubject
) -> tuple[SubjectSession, tuple[str, str]]:
    """Start a session, and return it with its Set-Cookie header. Raises Problem.

    This ends the session that it replaces, and any that another person has left in the browser.
    """
    sessions = get_sessions(ctx)
    cookie_name = DECISION_COOKIE if tokens.payload else SESSION_COOKIE
    for other in _list_sessions(ctx):
        if other.owner != subject.principal or other.key == ctx.request.cookies.get(cookie_name):
            sessions.remove(other.key)
    session = SubjectSession(
        name=str(tokens.claims.get("name") or "")[:100],
        issuer=tokens.claims["iss"],
        id_token=tokens.id_token,
        owner=subject.principal,
        tag_key=derive_tag_key(ctx.department, subject),
        until_ms=subject.expires_ms,
        decision=tokens if tokens.payload else None,
    )
    sessions.add(session)
    remaining_s = (session.until_ms - ctx.department.node.clock.now_ms()) / 1000
    asyncio.get_running_loop().call_later(remaining_s, sessions.remove, session.key)
    if session.decision is None:
        fetch = _fetch_access_log(ctx.department, sessions, session)
        session.fetch_task = asyncio.create_task(fetch)
    return session, _cookie_header(ctx, cookie_name, session.key)


async def _fetch_access_log(
    department: DepartmentContext, sessions: SubjectSessions, session: SubjectSession
) -> None:
    """Fetch the first page of the access log from the departments. Raises Problem."""
    await sessions.fetch_period(department, session, None)


async def _confirm_decision(ctx: PageContext) -> PageResponse:
    """Name the person who has signed in to decide on a consent, and record what they confirm.

    An issuer may sign in whoever used the browser last without asking, despite `prompt=login`.
    """
    expired = render_expired_decision(ctx)
    session = find_session(ctx, DECISION_COOKIE)
    if session is None or session.decision is None or ctx.query.get(TAG) != session.url_tag:
        return expired
    tokens = session.decision
    try:
        person = await my_data.authenticate_person(ctx.department, session.id_token)
    except Problem:
        return expired
    if "confirmed" not in ctx.form or not has_valid_csrf_token(ctx, session):
        return ctx.render(
            "confirm_consent.html",
            is_stale=False,
            subject_session=session,
            person=person,
            action_url=_get_confirmation_url(session, tokens),
            hidden_fields=(),
            **await describe_decision(ctx, tokens),
        )
    page = await record_decision(ctx, tokens, person)
    is_signed_in = find_session(ctx, DECISION_COOKIE) is session
    get_sessions(ctx).remove(session.key)
    headers = [_cookie_header(ctx, DECISION_COOKIE, "")]
    if page is None and is_signed_in:
        _, cookie = _start_session(ctx, tokens._replace(payload=b""), person)
        headers.append(cookie)
    page = page or redirect_page(resume_url(tokens.next_url, session.url_tag))
    return replace(page, headers=tuple(headers))


def _end_sessions(ctx: PageContext) -> tuple[tuple[str, str], ...]:
    """End this browser's sessions, and return the headers that make it forget them."""
    for session in _list_sessions(ctx):
        get_sessions(ctx).remove(session.key)
    deleted = [_cookie_header(ctx, name, "") for name in COOKIES if name in ctx.request.cookies]
    return (*deleted, ("Clear-Site-Data", '"cache"')) if deleted else ()


async def _sign_out(ctx: PageContext) -> PageResponse:
    """End the session here and at the issuer, because the browser may be shared.

    This needs no CSRF token, because an older tab has that of an earlier session.
    """
    if not ctx.submitted:
        return ctx.redirect(HOME)
    sessions, logout_url = _list_sessions(ctx), None
    headers = _end_sessions(ctx)
    with contextlib.suppress(Problem):  # a governance vote may have removed the issuer
        if sessions:
            logout_url = get_client(ctx, sessions[0].issuer).sign_out_url(sessions[0].id_token)
        elif len(list_registrations(ctx.department)) == 1:  # the session there outlasts this one
            logout_url = get_client(ctx, "").sign_out_url(None)
    return render_signed_out(logout_url, headers=headers)


async def _end_session(ctx: PageContext) -> PageResponse:
    """End the session for a portal whose user has changed, and return to the portal.

    The issuer's session is left alone, because it may be that of the portal's new user.
    """
    headers = _end_sessions(ctx)  # first, so that a wrong `return_to` leaves nobody signed in
    return PageResponse(location=parse_return_url(ctx) or HOME, status=303, headers=headers)


async def _check_session(ctx: PageContext) -> PageResponse:
    """Tell an open page whether its session still exists (`static/private-page.js`)."""
    is_open = any(session.url_tag == ctx.query.get(TAG) for session in _list_sessions(ctx))
    return PageResponse(content=b"true" if is_open else b"false", media_type="application/json")


PAGES = (
    WebPage(f"{HOME}/sign-in", _start_oidc, roles=PUBLIC),
    WebPage(f"{HOME}/sign-in/callback", _oidc_callback, roles=PUBLIC),
    WebPage(CONFIRM, _confirm_decision, roles=PUBLIC),
    WebPage(f"{HOME}/sign-out", _sign_out, roles=PUBLIC),
    WebPage(f"{HOME}/end-session", _end_session, roles=PUBLIC),
    WebPage(f"{HOME}/session", _check_session, roles=PUBLIC),
)
