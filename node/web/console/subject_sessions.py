"""Sessions of data subjects in "My data".

A session holds the ID token and one period of the access log, only in memory and only until the
sign-in expires. A browser has one session at a time. URLs and forms below the main page carry its
tag (`subject_urls`), so a window that one user left open shows nothing about the next user.

A person who signs in to decide on a consent gets a session with a cookie of its own, which serves
only to confirm that decision.
"""

import asyncio
import contextlib
import re
import secrets
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from threading import Lock
from typing import Any
from urllib.parse import quote, urlencode

from cachetools import LRUCache

from contracts.issuers import get_issuers, get_portal
from ledger.quotas import FairEvictionIndex
from node.errors import LocalizedText
from node.privacy.oidc.id_token import SIGN_IN_AGE_MS_MAX
from node.web.console import csrf
from node.web.console.oidc import ClientRegistration, OpenIdClient, TokenResponse
from node.web.console.page_context import PageContext, PageResponse
from node.web.console.sessions import CookieSigner
from node.web.console.subject_urls import HOME as HOME
from node.web.console.subject_urls import TAG, create_tag, is_own_tag
from node.web.handlers import my_data
from node.web.handlers.context import DepartmentContext, SharedComponents
from node.web.handlers.disconnects import cancel_on_disconnect
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.my_data import AccessLogRequest, AccessLogView
from node.web.tokens import Token

SESSION_COOKIE = "concordat-my-data"
DECISION_COOKIE = "concordat-my-data-decision"

CLIENTS_MAX = 100
"""Maximum number of cached OpenID Connect clients.

The ledger lists only a few issuers at a time.
"""

SESSIONS_MAX = 5_000
SESSIONS_BYTES_MAX = 256 * 1024 * 1024
"""Limits on the sessions in memory and on the total size of their access logs."""

REFRESH_AFTER_MS = 40_000
"""Age at which the main page fetches its period again. It leaves quota for a new sign-in."""

HISTORY_BUILDS_MAX = 2
"""Maximum number of whole histories that are built at once. Further ones wait."""

RETURN_URL_LENGTH_MAX = 1_000
"""Maximum length of `return_to`, which must fit in the cookie of a sign-in."""


@dataclass(frozen=True, slots=True)
class StoredPeriod:
    """One period of an access log: its JSON without the proof, and its compressed proof file."""

    number: int
    view_json: bytes
    compressed_proof: bytes

    @classmethod
    def from_view(cls, view: AccessLogView) -> StoredPeriod:
        """Serialize a response. Blocks. `compressed_proof` is empty if it has no proof."""
        proof = zlib.compress(view.proof.encode(), level=1) if view.proof else b""
        view_json = view.model_copy(update={"proof": None}).model_dump_json().encode()
        return cls(view.period.number, view_json, proof)

    def to_view(self) -> AccessLogView:
        """Parse the access log. Blocks."""
        return AccessLogView.model_validate_json(self.view_json)


@dataclass(slots=True)
class SubjectSession:
    """A data subject's session and access log.

    Attributes:
        name: Display name from the ID token.
        issuer: URL of the issuer.
        owner: Identifies the signed-in user, as in `VerifiedSubject`.
        tag_key: Recognizes the tags of this and of the same person's other sessions.
        until_ms: When the sign-in expires.
        decision: The decision on a consent that awaits confirmation, if the session is for that.
        period: The period that was viewed last.
        fetched_ms: When it was fetched.
        default_period: The number of the period that is shown first.
        fetch_task: The task that fetches it after the sign-in.
        history: The file of the whole history, once it is built.
        history_task: The task that builds it.
        key: Secret session key, stored in the cookie.
        url_tag: Identifies the session in URLs. Not secret.
    """

    name: str
    issuer: str
    id_token: str
    owner: str
    tag_key: bytes
    until_ms: int
    decision: TokenResponse | None = None
    period: StoredPeriod | None = None
    fetched_ms: int = 0
    default_period: int | None = None
    fetch_task: asyncio.Task[None] | None = None
    fetch_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    history: my_data.History | None = None
    history_task: asyncio.Task[None] | None = None
    key: str = field(default_factory=lambda: secrets.token_urlsafe(32))
    url_tag: str = field(init=False)
    csrf_token: str = field(default_factory=lambda: secrets.token_urlsafe(16))

    def __post_init__(self) -> None:
        self.url_tag = create_tag(self.tag_key)

    @property
    def size_bytes(self) -> int:
        """The size of the stored period and history."""
        size = 0 if self.history is None else len(self.history.file)
        if self.period is not None:
            size += len(self.period.view_json) + len(self.period.compressed_proof)
        return size


class SubjectSessions:
    """The data subjects' sessions at this node, and their OpenID Connect clients."""

    def __init__(self, signer: CookieSigner) -> None:
        """Create an empty store."""
        self.signer = signer
        self.history_builds = asyncio.Semaphore(HISTORY_BUILDS_MAX)
        self._sessions: dict[str, SubjectSession] = {}
        self._quotas: FairEvictionIndex[str, str] = FairEvictionIndex(
            count_max=SESSIONS_MAX, size_max=SESSIONS_BYTES_MAX
        )
        self._clients: LRUCache[ClientRegistration, OpenIdClient] = LRUCache(CLIENTS_MAX)
        self._clients_lock = Lock()

    def client(self, registration: ClientRegistration, shared: SharedComponents) -> OpenIdClient:
        """Return the cached client for a registration."""
        with self._clients_lock:
            if registration not in self._clients:
                self._clients[registration] = OpenIdClient(
                    registration, self.signer, shared.outgoing, shared.issuer_keys
                )
            return self._clients[registration]

    def add(self, session: SubjectSession) -> None:
        """Store a session, evicting the user's oldest if they have many. Raises Problem if full."""
        self._sessions[session.key] = session
        for key in self._quotas.add(session.key, session.owner, session.size_bytes):
            self.remove(key)
        if session.key not in self._sessions:
            raise Problem(
                "busy", "too many users are viewing their data at the moment", retry_after_ms=60_000
            )

    def find(self, key: str, now_ms: int) -> SubjectSession | None:
        """Return the session with a key, or None if it has ended."""
        session = self._sessions.get(key)
        return session if session is not None and session.until_ms > now_ms else None

    def remove(self, key: str) -> None:
        """Remove a session, if it exists, and stop the work for it."""
        self._quotas.remove(key)
        if (session := self._sessions.pop(key, None)) is not None:
            for task in (session.fetch_task, session.history_task):
                if task is not None and task is not asyncio.current_task():
                    task.cancel()

    def is_building_history(self, owner: str) -> bool:
        """Return True if a history is being built, or waiting, in any of a user's sessions."""
        return any(
            each.owner == owner and each.history_task is not None and not each.history_task.done()
            for each in self._sessions.values()
        )

    async def fetch_period(
        self, department: DepartmentContext, session: SubjectSession, number: int | None
    ) -> StoredPeriod:
        """Fetch a period, or with None the default one, and keep only that. Raises Problem."""
        clock = department.node.clock
        previous = session.period
        async with session.fetch_lock:
            wanted = session.default_period if number is None else number
            # A concurrent request may have fetched it while this one was waiting.
            if not session.period or session.period is previous or session.period.number != wanted:
                request = AccessLogRequest(id_token=session.id_token, period=number)
                token = portal_token(clock.now_ms())
                view = await my_data.get_access_log(department, token, request)
                session.period = await asyncio.to_thread(StoredPeriod.from_view, view)
                session.fetched_ms = clock.now_ms()
                if number is None:
                    session.default_period = view.period.number
                if self.find(session.key, clock.now_ms()) is session:  # unless signed out meanwhile
                    self.add(session)
            return session.period


def get_sessions(ctx: PageContext) -> SubjectSessions:
    """Return this node's session store."""
    sessions: SubjectSessions = ctx.request.app.subject_sessions
    return sessions


async def run_in_thread[Result](
    ctx: PageContext, function: Callable[..., Result], *arguments: Any
) -> Result:
    """Run a function in one of the few worker threads for requests without a console session."""
    result: Result = await ctx.request.app.run_in_thread(ctx, function, *arguments)
    return result


def find_session(ctx: PageContext, cookie_name: str) -> SubjectSession | None:
    """Return the session in one of the request's cookies, or None."""
    now_ms = ctx.department.node.clock.now_ms()
    return get_sessions(ctx).find(ctx.request.cookies.get(cookie_name, ""), now_ms)


def get_current_session(ctx: PageContext) -> SubjectSession | None:
    """Return the session whose data a page may show, or None.

    Another site's link never leads into a session: its user may be somebody else. Nor does a URL
    with another person's tag.
    """
    if ctx.request.headers.get("sec-fetch-site") == "cross-site":
        return None
    session, tag = find_session(ctx, SESSION_COOKIE), ctx.query.get(TAG)
    return session if session and (tag is None or is_own_tag(session.tag_key, tag)) else None


async def await_session(ctx: PageContext) -> SubjectSession | None:
    """Return the session once its access log has been fetched. Raises Problem if that failed."""
    session = get_current_session(ctx)
    if session is not None and await _needs_new_sign_in(ctx, session):
        get_sessions(ctx).remove(session.key)
    elif session is not None and session.fetch_task is not None:
        task = session.fetch_task
        await asyncio.wait([task])
        if not task.cancelled() and (error := task.exception()) is not None:
            get_sessions(ctx).remove(session.key)
            raise error
    return get_current_session(ctx)  # the user may have signed out meanwhile


async def _needs_new_sign_in(ctx: PageContext, session: SubjectSession) -> bool:
    """Return True if the token is no longer accepted, as after a vote for stronger sign-ins."""
    try:
        await my_data.authenticate_person(ctx.department, session.id_token)
    except Problem as problem:
        return problem.kind == "sign-in-refused"
    return False


async def get_tagged_session(ctx: PageContext) -> SubjectSession | None:
    """Like `await_session`, for the pages that require a tag in their URL."""
    return await await_session(ctx) if TAG in ctx.query else None


async def load_period(
    ctx: PageContext, session: SubjectSession, period: str, *, refresh: bool = False
) -> StoredPeriod:
    """Return the period with a number from a URL, or with "" the default one. Raises Problem.

    Args:
        refresh: Whether to fetch it again if the stored copy is `REFRESH_AFTER_MS` old.
    """
    if not re.fullmatch("[0-9]{0,15}", period):
        raise Problem("not-found", LocalizedText("the access log has no such entry"))
    number = int(period) if period else session.default_period
    stored = session.period if session.period and session.period.number == number else None
    is_stale = ctx.department.node.clock.now_ms() - session.fetched_ms >= REFRESH_AFTER_MS
    if stored is not None and not (refresh and is_stale):
        return stored
    work = get_sessions(ctx).fetch_period(ctx.department, session, number if period else None)
    try:
        with citizen_errors():
            return await cancel_on_disconnect(ctx.request, work)
    except Problem as problem:
        if stored is None or problem.kind != "lookup-rate-limited":
            raise
        return stored  # the page states its time


def has_valid_csrf_token(ctx: PageContext, session: SubjectSession) -> bool:
    """Return whether a form was submitted with this session's CSRF token."""
    return ctx.submitted and csrf.has_valid_token(ctx.form, session.csrf_token)


def parse_return_url(ctx: PageContext) -> str:
    """Return the query parameter `return_to`, an application's URL, or "" if it is absent.

    Raises:
        Problem: Its origin is not in `console.return_origins`, which prevents open redirects.
    """
    url = ctx.query.get("return_to", "")
    origins = ctx.department.node.config.console.return_origin_list
    match = re.fullmatch(r"(https?://[^/?]+)([/?][!-~]*)?", url)
    if url and not (match and match[1] in origins and len(url) <= RETURN_URL_LENGTH_MAX):
        detail = LocalizedText("the site that sent you here is not registered with this portal")
        raise Problem("invalid-request", detail)
    return url


def portal_token(now_ms: int) -> Token:
    """Return the token under which the portal acts for a data subject."""
    return Token("my-data", "portal", "", now_ms + SIGN_IN_AGE_MS_MAX)


def list_registrations(department: DepartmentContext) -> list[ClientRegistration]:
    """Return the portal's client at each issuer, or nothing if the department is not the portal.

    It is a public client at every issuer but `console.my_data_issuer`.
    """
    config = department.node.config
    view = department.node.view()
    if not config.console.public_url or get_portal(view).department != department.name:
        return []
    read_secret = partial(config.read_secret, "console.my_data_secret_file")
    registrations = []
    for issuer in get_issuers(view):
        has_secret = issuer.url == config.console.my_data_issuer
        registrations.append(
            ClientRegistration(
                issuer=issuer.url,
                client_id=issuer.client_id,
                read_secret=read_secret if has_secret else lambda: "",
                scope=issuer.scope,
                base_url=config.console.base_url,
                home=HOME,
                reauthenticate=True,  # the browser may be shared
                secret_source=config.console.my_data_secret_file if has_secret else "",
                acr_values=issuer.acr_values,
            )
        )
    return registrations


def get_client(ctx: PageContext, issuer: str) -> OpenIdClient:
    """Return the client for an issuer, or for the first if `issuer` is empty. Raises Problem."""
    registrations = list_registrations(ctx.department)
    if registrations and not ctx.department.node.config.console.my_data_issuer:
        detail = LocalizedText("the portal’s operator must first set console.my_data_issuer")
        raise Problem("citizen-sign-in-failed", detail)
    for registration in registrations:
        if issuer in ("", registration.issuer):
            return get_sessions(ctx).client(registration, ctx.department.shared)
    raise Problem("not-found", LocalizedText("sign-in to My data is not available on this node"))


@contextlib.contextmanager
def citizen_errors() -> Iterator[None]:
    """Convert sign-in problems to the kind whose message is written for citizens."""
    try:
        yield
    except Problem as problem:
        if problem.kind not in ("identity-provider-failed", "sign-in-failed", "sign-in-refused"):
            raise
        raise Problem("citizen-sign-in-failed", problem.detail, code=problem.code) from None


def get_requested_url(ctx: PageContext) -> str:
    """Return the request's path and query, without the parameters that apply only once.

    A cookie keeps the language, and `declined` tells of a decision that may be another person's.
    """
    items = ctx.request.query_params.multi_items()
    query = urlencode([item for item in items if item[0] not in ("lang", "declined")])
    return quote(ctx.request.scope["path"]) + (f"?{query}" if query else "")


async def render_sign_in(
    ctx: PageContext, status: int = 401, *, is_withdrawing: bool = False, cancelled_url: str = ""
) -> PageResponse:
    """Render the sign-in page, which leads back to the requested URL.

    Args:
        is_withdrawing: Whether the request was to withdraw a consent, which has not happened.
        cancelled_url: Where a cancelled sign-in was to lead. The page leads there instead.
    """
    registrations = await run_in_thread(ctx, list_registrations, ctx.department)
    portal = await run_in_thread(ctx, get_portal, ctx.department.node.view())
    return ctx.render(
        "my_data_sign_in.html",
        status=status,
        issuers=registrations,
        portal=portal.department,
        next_url=cancelled_url or get_requested_url(ctx),
        is_cancelled=bool(cancelled_url),
        is_withdrawing=is_withdrawing,
    )
