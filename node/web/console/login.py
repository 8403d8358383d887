"""Sign-in and sign-out for the console.

The sign-in form is served at the URL of the requested page. If a session expires or lapses while
the user fills in a form, the sign-in form carries the input along in hidden fields.
"""

from urllib.parse import urlencode

from starlette.datastructures import FormData
from starlette.requests import Request

from node.errors import LocalizedText
from node.web.console import csrf
from node.web.console.login_throttle import LoginThrottle
from node.web.console.page_context import PUBLIC, PageContext, PageResponse, WebPage, redirect_page
from node.web.console.sessions import SESSION_COOKIE, Session, Sessions
from node.web.console.single_sign_on import SingleSignOn
from node.web.handlers.client_address import client_address
from node.web.handlers.problems import Problem

RESERVED_FIELDS = (csrf.FIELD, "secret")
"""Form fields that the console handles itself and never passes to a view."""


class Authenticator:
    """The components that authenticate console users."""

    def __init__(self, sessions: Sessions, sso: SingleSignOn | None) -> None:
        """Combine the components. `sso` is None if only token sign-in is configured."""
        self.sessions = sessions
        self.sso = sso
        self.throttle = LoginThrottle()

    async def sign_in_with_token(self, ctx: PageContext) -> Session | None:
        """Start a session with the submitted token. An invalid token delays the response."""
        address = client_address(ctx.request.scope)
        session = self.sessions.start_with_token(str(ctx.form["secret"]).strip())
        if session is None:
            await self.throttle.record_failure(address)
        else:
            self.throttle.record_success(address)
        return session

    async def resume(self, lapsed: Session) -> Session | None:
        """Return a lapsed session if the identity provider confirms it. Raises Problem."""
        assert self.sso is not None, "only single sign-on sessions lapse"
        await self.sso.refresh(lapsed)
        session = self.sessions.find(self.sessions.cookie(lapsed))  # it may have ended meanwhile
        return None if session is None or session.has_lapsed else session


def strip_reserved_fields(form: FormData) -> FormData:
    """Return a form without the reserved fields."""
    items = form.multi_items()
    return FormData([(name, value) for name, value in items if name not in RESERVED_FIELDS])


def render_sign_in(ctx: PageContext, *, invalid_token: bool = False) -> PageResponse:
    """Render the sign-in form, preserving any submitted input."""
    request = ctx.request
    if request.method == "GET" and request.headers.get("sec-fetch-site") == "cross-site":
        # The browser withheld the SameSite=Strict cookie. It sends it after a same-site redirect.
        return ctx.render("redirect.html", url=str(request.url.path), query=request.url.query)
    next_url = request.url.path + (f"?{request.url.query}" if request.url.query else "")
    hidden_fields = [
        (name, str(value)) for name, value in strip_reserved_fields(ctx.form).multi_items()
    ]
    if (lapsed := ctx.lapsed_session) is not None:
        is_navigation = request.headers.get("sec-fetch-mode", "navigate") == "navigate"
        if request.method == "GET" and is_navigation and _require_sso(ctx).claim_redirect(lapsed):
            return redirect_page(f"/console/sign-in/department?{urlencode({'to': next_url})}")
        if csrf.has_valid_token(ctx.form, lapsed.csrf_token):  # valid again if the session resumes
            hidden_fields.append((csrf.FIELD, lapsed.csrf_token))
    return ctx.render(
        "sign_in.html",
        status=401,
        invalid_token=invalid_token,
        next_url=next_url,
        hidden_fields=hidden_fields,
    )


def session_cookie_header(
    ctx: PageContext, value: str, *, secure: bool, max_age_s: int | None = None
) -> tuple[str, str]:
    """Return the Set-Cookie header for a session.

    Args:
        max_age_s: 0 deletes the cookie. None keeps it until the browser closes.
    """
    age = "" if max_age_s is None else f"; Max-Age={max_age_s}"
    secure_flag = "; Secure" if secure else ""
    path = ctx.root_path or "/"
    return (
        "Set-Cookie",
        f"{SESSION_COOKIE}={value}; Path={path}; HttpOnly; SameSite=Strict{age}{secure_flag}",
    )


def is_secure(request: Request) -> bool:
    """Return whether the browser uses HTTPS, even if a proxy terminates TLS."""
    origin = request.headers.get("origin") or request.headers.get("referer", "")
    return request.url.scheme == "https" or origin.startswith("https://")


def _sign_in(ctx: PageContext) -> PageResponse:
    """Redirect a signed-in user. Anyone else gets the sign-in form before this view is called."""
    return ctx.redirect("/console")


def _signed_in(ctx: PageContext) -> PageResponse:
    """Render the last page of a sign-in that was opened in a new window to preserve a form."""
    return ctx.render("signed_in.html")


async def _sign_out(ctx: PageContext) -> PageResponse:
    """End the session, and also the identity provider's session if it supports that.

    This needs no CSRF token, because an older tab has that of an earlier session. The provider's
    session is ended even if the console's has expired, because it would sign the next user in.
    """
    authenticator: Authenticator = ctx.request.app.authenticator
    if not ctx.submitted:
        return ctx.redirect("/console")
    session = ctx.session or ctx.lapsed_session
    if session is not None:
        authenticator.sessions.revoke(session)
    ctx.session = None
    delete_cookie = session_cookie_header(ctx, "", secure=is_secure(ctx.request), max_age_s=0)
    if authenticator.sso is None or (session is not None and session.content.digest):
        return PageResponse(location="/console", status=303, headers=(delete_cookie,))
    return render_signed_out(authenticator.sso.sign_out(session), headers=(delete_cookie,))


def render_signed_out(
    logout_url: str | None, *, headers: tuple[tuple[str, str], ...]
) -> PageResponse:
    """Send the browser to the provider's logout URL, or say that its session there continues.

    A page forwards the browser, because the CSP's `form-action 'self'` also blocks an HTTP redirect
    to another origin after a form submission.
    """
    if logout_url is None:
        return PageResponse("signed_out.html", {}, headers=headers)
    return redirect_page(logout_url, headers=headers)


def _switch_role(ctx: PageContext) -> PageResponse:
    """Switch the session to another of the user's roles."""
    authenticator: Authenticator = ctx.request.app.authenticator
    switched = None
    if ctx.submitted and ctx.session is not None:
        switched = authenticator.sessions.switch_role(ctx.session, str(ctx.form.get("role", "")))
    if switched is None:
        return ctx.redirect("/console")
    value = authenticator.sessions.cookie(switched)
    headers = (session_cookie_header(ctx, value, secure=is_secure(ctx.request)),)
    return PageResponse(location="/console", status=303, headers=headers)


async def _start_oidc(ctx: PageContext) -> PageResponse:
    """Redirect to the department's identity provider."""
    client = _require_sso(ctx).client
    sessions: Sessions = ctx.request.app.authenticator.sessions
    # The callback is cross-site, so it does not get the SameSite=Strict cookie.
    previous = ctx.session or ctx.lapsed_session
    payload = b"" if previous is None else sessions.cookie(previous).encode()
    url, state = await client.start_sign_in(ctx.query.get("to", ""), payload=payload)
    return PageResponse(location=url, status=303, headers=(client.state_cookie_header(state),))


async def _oidc_callback(ctx: PageContext) -> PageResponse:
    """Handle the OpenID Connect callback, and start or resume a session."""
    sso = _require_sso(ctx)
    sessions: Sessions = ctx.request.app.authenticator.sessions
    tokens = await sso.client.handle_callback(ctx.request)
    user = await sso.client.get_user(tokens)
    session = sso.sign_in(user, tokens, previous=sessions.find(tokens.payload.decode()))
    ctx.session = None  # the page must not show a session that has just been replaced
    if session is None:
        return ctx.render("no_role.html", status=403, user=user)
    headers = (
        session_cookie_header(ctx, sessions.cookie(session), secure=sso.client.is_secure),
        sso.client.state_cookie_header(""),
    )
    # The cookie is SameSite=Strict and this request is cross-site, so redirect from a page.
    return redirect_page(tokens.next_url, headers=headers)


def _require_sso(ctx: PageContext) -> SingleSignOn:
    sso: SingleSignOn | None = ctx.request.app.authenticator.sso
    if sso is None:
        raise Problem("not-found", LocalizedText("this node supports sign-in with tokens only"))
    return sso


PAGES = (
    WebPage("/console/sign-in", _sign_in),
    WebPage("/console/signed-in", _signed_in),
    WebPage("/console/sign-out", _sign_out, roles=PUBLIC),
    WebPage("/console/role", _switch_role),
    WebPage("/console/sign-in/department", _start_oidc, roles=PUBLIC),
    WebPage("/console/sign-in/callback", _oidc_callback, roles=PUBLIC),
)
