"""Sign-in and sign-out of people.

Each page asks for the sign-in itself, under its own address. If a session ends while somebody fills
in a form, the page for the sign-in carries along what was typed.
"""

from starlette.datastructures import FormData
from starlette.requests import Request

from node.console import csrf
from node.console.oidc import OpenIdProvider
from node.console.page_context import EVERYBODY, PageContext, PageResponse, WebPage
from node.console.sessions import COOKIE, Pauses, Session, Sessions
from node.errors import LocalizedText
from node.http.admission import client_address
from node.http.problems import Problem

OWN_FIELDS = (csrf.FIELD, "secret")
"""Fields of the frame, which no page gets."""


class Login:
    """The parts of the sign-in at one node. provider: None if people have tokens alone."""

    def __init__(self, sessions: Sessions, provider: OpenIdProvider | None) -> None:
        """Join the parts."""
        self.sessions = sessions
        self.provider = provider
        self.pauses = Pauses()

    async def with_token(self, visit: PageContext) -> Session | None:
        """Begin a session with the token that was typed. Pauses if it is wrong."""
        address = client_address(visit.request.scope)
        session = self.sessions.with_token(str(visit.typed["secret"]).strip())
        if session is None:
            await self.pauses.wrong(address)
        else:
            self.pauses.right(address)
        return session


def own(typed: FormData) -> FormData:
    """Return the fields that the page itself has."""
    return FormData([each for each in typed.multi_items() if each[0] not in OWN_FIELDS])


def ask(visit: PageContext, *, wrong: bool = False) -> PageResponse:
    """Show the page for the sign-in, with everything that was typed."""
    request = visit.request
    if request.method == "GET" and request.headers.get("sec-fetch-site") == "cross-site":
        return visit.show("opening.html", address=str(request.url.path), query=request.url.query)
    carried = [(name, str(value)) for name, value in own(visit.typed).multi_items()]
    to = request.url.path + (f"?{request.url.query}" if request.url.query else "")
    return visit.show("signin.html", status=401, wrong=wrong, to=to, carried=carried)


def cookie(value: str, *, secure: bool, seconds: int | None = None) -> tuple[str, str]:
    """Return the header that sets a session's cookie. seconds: 0 deletes it, None is for as long as
    the browser runs."""
    age = "" if seconds is None else f"; Max-Age={seconds}"
    more = "; Secure" if secure else ""
    return "Set-Cookie", f"{COOKIE}={value}; Path=/; HttpOnly; SameSite=Strict{age}{more}"


def is_secure(request: Request) -> bool:
    """Return True if the browser uses HTTPS, also if a proxy ends it."""
    origin = request.headers.get("origin") or request.headers.get("referer", "")
    return request.url.scheme == "https" or origin.startswith("https://")


def _sign_in(visit: PageContext) -> PageResponse:
    return visit.go("/console")


def _signed_in(visit: PageContext) -> PageResponse:
    """End the window in which somebody signed in again for a form in another one."""
    return visit.show("signedin.html")


def _sign_out(visit: PageContext) -> PageResponse:
    """End the session here and, if the provider wants to hear of it, there."""
    entrance: Login = visit.request.app.entrance
    if not visit.sent:
        return visit.go("/console")
    ended = visit.session
    assert ended is not None, "the page needs a session"
    entrance.sessions.end(ended)
    visit.session = None
    gone = cookie("", secure=is_secure(visit.request), seconds=0)
    there = None
    if entrance.provider is not None and not ended.kept.digest:
        there = entrance.provider.sign_out_address()
    if there is None:
        return PageResponse(address="/console", status=303, headers=(gone,))
    return PageResponse("opening.html", {"address": there, "query": ""}, headers=(gone,))


def _take_role(visit: PageContext) -> PageResponse:
    """Go on in another role of the same person."""
    entrance: Login = visit.request.app.entrance
    taken = None
    if visit.sent and visit.session is not None:
        taken = entrance.sessions.in_role(visit.session, str(visit.typed.get("role", "")))
    if taken is None:
        return visit.go("/console")
    value = entrance.sessions.cookie(taken)
    headers = (cookie(value, secure=is_secure(visit.request)),)
    return PageResponse(address="/console", status=303, headers=headers)


async def _leave(visit: PageContext) -> PageResponse:
    """Send the person to the department's provider."""
    provider = _provider(visit)
    address, state = await provider.begin(visit.query.get("to", ""))
    return PageResponse(address=address, status=303, headers=(provider.state_cookie(state),))


async def _return(visit: PageContext) -> PageResponse:
    """Begin a session for a person who comes back from the department's provider."""
    provider = _provider(visit)
    sessions: Sessions = visit.request.app.entrance.sessions
    person = await provider.finish(visit.request)
    if not person.roles:
        return visit.show("norole.html", status=403, name=person.name, claims=person.claimed)
    session = sessions.with_roles(person.actor, person.name, person.roles)
    assert session is not None, "it begins now"
    value = sessions.cookie(session)
    headers = (cookie(value, secure=provider.is_secure), provider.state_cookie(""))
    # The session's cookie is for requests from this site alone, and this one came from another.
    return PageResponse("opening.html", {"address": person.to, "query": ""}, headers=headers)


def _provider(visit: PageContext) -> OpenIdProvider:
    provider: OpenIdProvider | None = visit.request.app.entrance.provider
    if provider is None:
        raise Problem("not-found", LocalizedText("people sign in with tokens here"))
    return provider


PAGES = (
    WebPage("/console/sign-in", _sign_in),
    WebPage("/console/signed-in", _signed_in),
    WebPage("/console/sign-out", _sign_out),
    WebPage("/console/role", _take_role),
    WebPage("/console/sign-in/department", _leave, roles=EVERYBODY),
    WebPage("/console/sign-in/return", _return, roles=EVERYBODY),
)
