"""The "My data" pages: a data subject's access log, verified in the browser, and inquiries.

The data subject signs in at an issuer that the ledger lists for this department's portal. The ID
token is forwarded to the departments, which validate it themselves (`node.http.routes.my_data`,
`node.privacy.inquiries`). Their responses are held only in memory, until the sign-in expires.

A browser has one session at a time. URLs and forms below the main page identify their session, so
a window that one user left open shows nothing about the next user.
"""

import asyncio
import contextlib
import secrets
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from threading import Lock
from typing import Any, NamedTuple, TypeVar

from anyio.to_thread import run_sync
from cachetools import LRUCache

from contracts.calendars import DAY_MS
from contracts.catalogue import Description, get_dataset, parse_description
from contracts.inquiries import InquiryOpen
from contracts.issuers import get_issuers
from ledger.quotas import FairEvictionIndex
from ledger.store_keys import read_document
from node.console import csrf
from node.console.inquiry_cache import InquiryCache
from node.console.login import is_secure, render_signed_out
from node.console.oidc import ClientRegistration, OpenIdClient, pending_issuer
from node.console.page_context import PUBLIC, PageContext, PageResponse, WebPage, required_text
from node.console.sessions import CookieSigner
from node.console.views.city import iso_day
from node.credentials.tokens import Token
from node.errors import LocalizedText
from node.http.pagination import open_snapshot
from node.http.problems import Problem
from node.http.routes import my_data
from node.http.schemas.my_data import AccessLogEntry, AccessLogRequest, AccessLogView, GrantNotice
from node.http.submit import WriteOptions, write
from node.peers.rpc import PeerUnavailable, RpcError
from node.privacy.id_token import SIGN_IN_AGE_MS_MAX
from node.privacy.inquiries import (
    INQUIRIES_MAX,
    REPLY_DEADLINE_MS,
    TEXT_LENGTH_MAX,
    TOPIC,
    InquiryThread,
    SubjectInquiry,
)
from node.tasks.department import DepartmentContext, SharedComponents

HOME = "/my-data"
SESSION_COOKIE = "concordat-my-data"

CLIENTS_MAX = 100
"""Maximum number of cached OpenID Connect clients.

The ledger lists only a few issuers at a time.
"""

SESSIONS_MAX = 5_000
SESSIONS_BYTES_MAX = 256 * 1024 * 1024
"""Limits on the sessions in memory and on the total size of their access logs."""

YEAR_DAYS = 365

EXPANDED_MAX = 5
"""Entries shown per department. Older ones are collapsed."""

Result = TypeVar("Result")


@dataclass(slots=True)
class SubjectSession:
    """A data subject's session and access log.

    Attributes:
        name: Display name from the ID token.
        issuer: URL of the issuer.
        owner: Identifies the signed-in user, as in `VerifiedSubject`.
        until_ms: When the sign-in expires.
        file: The departments' combined responses, as JSON.
        fetch_task: The task that queries the departments.
        key: Secret session key, stored in the cookie.
        url_tag: Identifies the session in URLs. Not secret.
        inquiries: The data subject's inquiries, by department.
        submitted: Inquiries by idempotency key, so that a resubmission sends the same one.
    """

    name: str
    issuer: str
    id_token: str
    owner: str
    until_ms: int
    file: bytes = b""
    fetch_task: asyncio.Task[None] | None = None
    key: str = field(default_factory=lambda: secrets.token_urlsafe(32))
    url_tag: str = field(default_factory=lambda: secrets.token_hex(4))
    csrf_token: str = field(default_factory=lambda: secrets.token_urlsafe(16))
    inquiries: dict[str, Sequence[InquiryThread]] = field(default_factory=dict)
    submitted: dict[str, SubjectInquiry] = field(default_factory=dict)

    @property
    def access_log(self) -> AccessLogView:
        """The parsed access log."""
        return AccessLogView.model_validate_json(self.file)


class SubjectSessions:
    """The data subjects' sessions at this node, and their OpenID Connect clients."""

    def __init__(self, signer: CookieSigner, inquiries: InquiryCache) -> None:
        """Create an empty store."""
        self.signer = signer
        self.inquiries = inquiries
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
        for key in self._quotas.add(session.key, session.owner, len(session.file)):
            self._sessions.pop(key, None)
        if session.key not in self._sessions:
            raise Problem(
                "busy", "too many users are viewing their data at the moment", retry_after_ms=60_000
            )

    def find(self, key: str, now_ms: int) -> SubjectSession | None:
        """Return the session with a key, or None if it has ended."""
        session = self._sessions.get(key)
        return session if session is not None and session.until_ms > now_ms else None

    def remove(self, key: str) -> None:
        """Remove a session, if it exists."""
        self._quotas.remove(key)
        self._sessions.pop(key, None)


def _get_sessions(ctx: PageContext) -> SubjectSessions:
    sessions: SubjectSessions = ctx.request.app.subject_sessions
    return sessions


async def _in_thread(ctx: PageContext, function: Callable[..., Result], *arguments: Any) -> Result:
    """Run a function in one of the few worker threads for requests without a console session."""
    result: Result = await ctx.request.app.run_in_thread(ctx, function, *arguments)
    return result


def _current_session(ctx: PageContext) -> SubjectSession | None:
    """Return the session of the request's cookie, or None."""
    now_ms = ctx.department.node.clock.now_ms()
    return _get_sessions(ctx).find(ctx.request.cookies.get(SESSION_COOKIE, ""), now_ms)


def _cookie_header(ctx: PageContext, value: str, max_age_s: int) -> tuple[str, str]:
    url = ctx.department.node.config.console.public_url
    secure_flag = "; Secure" if url.startswith("https://") or is_secure(ctx.request) else ""
    header = (
        f"{SESSION_COOKIE}={value}; Path={HOME}; HttpOnly; SameSite=Strict; Max-Age={max_age_s}"
    )
    return "Set-Cookie", header + secure_flag


# Sign-in


def _registrations(department: DepartmentContext) -> list[ClientRegistration]:
    """Return this portal's registration at each issuer that the ledger lists for it."""
    config = department.node.config
    secret = config.console.my_data_secret_file
    return [
        ClientRegistration(
            issuer=issuer.url,
            client_id=portal.client_id,
            secret_file=config.base / secret if secret else None,
            scope="openid profile",
            base_url=config.console.public_url,
            home=HOME,
            reauthenticate=True,  # the browser may be shared
        )
        for issuer in get_issuers(department.node.view())
        for portal in issuer.portals
        if portal.department == department.name and config.console.public_url
    ]


def _get_client(ctx: PageContext, issuer: str) -> OpenIdClient:
    for registration in _registrations(ctx.department):
        if issuer in ("", registration.issuer):
            return _get_sessions(ctx).client(registration, ctx.department.shared)
    raise Problem("not-found", LocalizedText("sign-in to My data is not available on this node"))


@contextlib.contextmanager
def _citizen_errors() -> Iterator[None]:
    """Convert sign-in problems to the kind whose message is written for citizens."""
    try:
        yield
    except Problem as problem:
        if problem.kind not in ("identity-provider-failed", "sign-in-failed", "sign-in-refused"):
            raise
        raise Problem("citizen-sign-in-failed", problem.detail, code=problem.code) from None


async def _start_oidc(ctx: PageContext) -> PageResponse:
    """Redirect to the issuer."""
    client = _get_client(ctx, ctx.query.get("issuer", ""))
    with _citizen_errors():
        url, state = await client.start_sign_in(HOME)
    return PageResponse(location=url, status=303, headers=(client.state_cookie_header(state),))


async def _oidc_callback(ctx: PageContext) -> PageResponse:
    """Handle the OpenID Connect callback, and start fetching the access log."""
    sessions = _get_sessions(ctx)
    client = _get_client(ctx, pending_issuer(ctx.request, sessions.signer) or "unknown")
    with _citizen_errors():
        tokens = await client.handle_callback(ctx.request)
        subject = await my_data.authenticate_person(ctx.department, tokens.id_token)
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
    return PageResponse("redirect.html", {"url": HOME, "query": ""}, headers=headers)


async def _fetch_access_log(
    department: DepartmentContext, sessions: SubjectSessions, session: SubjectSession
) -> None:
    """Fetch the access log and the replies to inquiries from the departments. Raises Problem."""
    clock = department.node.clock
    access_log = await my_data.get_access_log(
        department, _portal_token(clock.now_ms()), AccessLogRequest(sign_in=session.id_token)
    )
    session.file = access_log.model_dump_json().encode()
    await _fetch_replies(
        department, session, await run_sync(_inquiry_recipients, department, sessions.inquiries)
    )
    if sessions.find(session.key, clock.now_ms()) is session:  # unless signed out meanwhile
        sessions.add(session)


def _portal_token(now_ms: int) -> Token:
    return Token("my-data", "portal", "", now_ms + SIGN_IN_AGE_MS_MAX)


def _sign_out(ctx: PageContext) -> PageResponse:
    """End the session here and at the issuer, because the browser may be shared."""
    session = _current_session(ctx)
    if not ctx.submitted or (session is not None and not _has_valid_csrf_token(ctx, session)):
        return ctx.redirect(HOME)
    logout_url = None
    if session is not None:
        _get_sessions(ctx).remove(session.key)
    with contextlib.suppress(Problem):  # a governance vote may have removed the issuer
        if session is not None:
            logout_url = _get_client(ctx, session.issuer).sign_out_url(session.id_token)
        elif len(_registrations(ctx.department)) == 1:  # the session there outlasts this one
            logout_url = _get_client(ctx, "").sign_out_url(None)
    headers = (_cookie_header(ctx, "", 0), ("Clear-Site-Data", '"cache"'))
    return render_signed_out(logout_url, headers=headers)


def _has_valid_csrf_token(ctx: PageContext, session: SubjectSession) -> bool:
    """Return whether a form was submitted with this session's CSRF token."""
    return ctx.submitted and csrf.has_valid_token(ctx.form, session.csrf_token)


# The access log


class AccessRow(NamedTuple):
    """An access log entry, which may combine one day's accesses.

    Attributes:
        number: Index in the whole access log.
        fields: Descriptions of the fields that were read.
    """

    number: int
    access: AccessLogEntry
    fields: list[str]


class NoticeRow(NamedTuple):
    """The searches and exports under one grant.

    Attributes:
        fields: Descriptions of the granted fields.
        row_filter: The grant's row filter in words, or an empty string.
    """

    notice: GrantNotice
    fields: list[str]
    row_filter: str


class ConsumerSection(NamedTuple):
    """The accesses by one consumer.

    Attributes:
        access_count: Total number of accesses.
        year_path: SVG path that marks them on a timeline of the last year.
    """

    name: str
    access_count: int
    year_path: str
    rows: list[AccessRow]


async def _show_access_log(ctx: PageContext) -> PageResponse:
    session = await _await_session(ctx)
    if session is None:
        return await _render_sign_in(ctx, status=200)
    return await _in_thread(ctx, _render_access_log, ctx, session)


async def _await_session(ctx: PageContext) -> SubjectSession | None:
    """Return the session once its access log has been fetched. Raises Problem if that failed."""
    session = _current_session(ctx)
    if session is not None and session.fetch_task is not None:
        try:
            await asyncio.shield(session.fetch_task)
        except Exception:
            _get_sessions(ctx).remove(session.key)
            raise
    return _current_session(ctx)  # the user may have signed out meanwhile


def _render_access_log(ctx: PageContext, session: SubjectSession) -> PageResponse:
    """Render the access log, grouped by consumer. Blocks."""
    access_log, now_ms = session.access_log, ctx.department.node.clock.now_ms()
    by_consumer: dict[str, list[AccessRow]] = {}
    for row in _describe_fields(ctx.department, access_log.entries):
        if row.access.kind == "exchange":
            by_consumer.setdefault(row.access.consumer, []).append(row)
    indexes = [item.index for item in access_log.providers if item.index is not None]
    own_views = [item for item in access_log.entries if item.kind == "lookup"]
    views_by_day: dict[str, int] = {}  # every provider logs a view, so take the maximum
    for item in own_views:
        day = ctx.translator.format_date(item.time_ms)
        views_by_day[day] = max(views_by_day.get(day, 0), item.count)
    return ctx.render(
        "my_data.html",
        subject_session=session,
        person=access_log.person,
        consumers=[
            ConsumerSection(
                name,
                sum(item.access.count for item in rows),
                _year_path(rows, now_ms),
                rows,
            )
            for name, rows in by_consumer.items()
        ],
        notices=_describe_notices(ctx, access_log.notices),
        providers=access_log.providers,
        missing=[item for item in access_log.providers if item.missing and not item.index],
        late=[item for item in access_log.providers if item.missing and item.index],
        disputed=[item for item in access_log.providers if item.index and item.index.disputed_by],
        has_more=access_log.has_more,
        own_views=views_by_day,
        own_view_receipts=" ".join(
            entry.record_id[:16] for item in own_views for entry in item.receipts
        ),
        complete_ms=min((item.until_ms for item in indexes), default=None),
        inquiries=sorted(
            (
                (recipient, item)
                for recipient, inquiries in session.inquiries.items()
                for item in inquiries
            ),
            key=lambda entry: -entry[1].inquiry.asked_ms,
        ),
        reply_period_ms=REPLY_DEADLINE_MS,
        expanded_max=EXPANDED_MAX,
    )


def _load_descriptions(
    department: DepartmentContext, entries: Sequence[AccessLogEntry | GrantNotice]
) -> dict[tuple[str, str], Description]:
    """Return the descriptions of the entries' datasets, by provider and name. Blocks."""
    descriptions = {}
    with open_snapshot(department) as view:
        for name in {(entry.provider, entry.dataset) for entry in entries}:
            dataset = get_dataset(view, *name)
            assert dataset is not None, "every access log entry refers to a dataset"
            descriptions[name] = parse_description(read_document(view.reader.get, dataset.document))
    return descriptions


def _list_meanings(description: Description, names: Sequence[str]) -> list[str]:
    """Return the meanings of fields, in the dataset's order. Removed fields keep their names."""
    known = {each.name: each.meaning or each.title or each.name for each in description.fields}
    removed = [name for name in names if name not in known]
    return [meaning for name, meaning in known.items() if name in names] + removed


def _describe_fields(
    department: DepartmentContext, accesses: Sequence[AccessLogEntry]
) -> list[AccessRow]:
    """Replace field names with their descriptions from the dataset. Blocks."""
    descriptions = _load_descriptions(department, accesses)
    return [
        AccessRow(
            number, each, _list_meanings(descriptions[each.provider, each.dataset], each.fields)
        )
        for number, each in enumerate(accesses)
    ]


def _describe_notices(ctx: PageContext, notices: Sequence[GrantNotice]) -> list[NoticeRow]:
    """Put each notice's fields and row filter into words. Blocks."""
    descriptions = _load_descriptions(ctx.department, notices)
    return [
        NoticeRow(
            each,
            _list_meanings(descriptions[each.provider, each.dataset], each.fields),
            ctx.translator.format_row_filter(each.conditions),
        )
        for each in notices
    ]


def _year_path(rows: Sequence[AccessRow], now_ms: int) -> str:
    """Return an SVG path with one tick per day of access in the last year (1 unit per day)."""
    days = {(now_ms - row.access.time_ms) // DAY_MS for row in rows}
    return "".join(f"M{YEAR_DAYS - day} 3V21" for day in sorted(days) if 0 <= day < YEAR_DAYS)


async def _download(ctx: PageContext) -> PageResponse:
    """Serve the access log as a proof file."""
    session = await _tagged_session(ctx)
    if session is None:
        raise Problem("not-found", LocalizedText("your session has expired; sign in again"))
    proof = (await _in_thread(ctx, lambda: session.access_log)).proof
    if proof is None:
        raise Problem("not-found", LocalizedText("the proof could not be built; sign in again"))
    day = iso_day(ctx.department.node.clock.now_ms())
    disposition = ("Content-Disposition", f'attachment; filename="my-data-{day}.json"')
    return PageResponse(
        content=proof.encode(), media_type="application/json", headers=(disposition,)
    )


async def _tagged_session(ctx: PageContext) -> SubjectSession | None:
    """Return the session if the URL carries its tag, and not that of an earlier session."""
    session = await _await_session(ctx)
    return session if session is not None and ctx.query.get("session") == session.url_tag else None


# Access details and inquiries


async def _handle_access(ctx: PageContext) -> PageResponse:
    """Show one access log entry, or handle an inquiry about it."""
    session = await _tagged_session(ctx)
    if session is None or (ctx.submitted and not _has_valid_csrf_token(ctx, session)):
        return await _render_sign_in(ctx)
    accesses = (await _in_thread(ctx, lambda: session.access_log)).entries
    number = ctx.path_params["number"]
    if not number.isdecimal() or len(number) > 6 or int(number) >= len(accesses):
        raise Problem("not-found", LocalizedText("the access log has no such entry"))
    access, problem = accesses[int(number)], None
    [row] = await _in_thread(ctx, _describe_fields, ctx.department, [access])
    if ctx.submitted:
        try:
            await _submit_inquiry(ctx, session, access)
        except Problem as error:
            if error.kind == "sign-in-refused":
                return await _render_sign_in(ctx)
            problem = error
        else:
            return ctx.redirect(f"{HOME}#inquiries")
    return ctx.render(
        "my_data_access.html",
        status=200 if problem is None else 409,
        subject_session=session,
        access=access,
        fields=row.fields,
        number=number,
        problem=problem,
        idempotency_key=ctx.idempotency_key(problem),
    )


async def _render_sign_in(ctx: PageContext, status: int = 401) -> PageResponse:
    """Render the sign-in page, with any submitted text so that it is not lost."""
    text = str(ctx.form.get("text", ""))
    registrations = await _in_thread(ctx, _registrations, ctx.department)
    return ctx.render("my_data_sign_in.html", status=status, issuers=registrations, text=text)


_PROBLEM_KINDS = {
    "lookup-rate-limited": "inquiry-rate-limited",
    "representation-expired": "sign-in-refused",
    "sign-in-expired": "sign-in-refused",
    "sign-in-refused": "sign-in-refused",
}
"""Problem kinds, by the error code with which a department rejects an inquiry."""


async def _submit_inquiry(
    ctx: PageContext, session: SubjectSession, access: AccessLogEntry
) -> None:
    """Send an inquiry to the consumer and record it on the ledger. Raises Problem."""
    text = required_text(ctx.form, "text", length_max=TEXT_LENGTH_MAX)
    idempotency_key = str(ctx.form.get("idempotency_key", ""))[:100]
    receipt, department = access.receipts[0], ctx.department
    inquiry = SubjectInquiry(
        why="wrong" if ctx.form.get("why") == "wrong" else "why",
        text=text,
        grant_id=bytes.fromhex(access.grant_id),
        record_id=bytes.fromhex(receipt.record_id),
        exchange_id=None if receipt.exchange_id is None else bytes.fromhex(receipt.exchange_id),
        used_ms=access.time_ms,
        asked_ms=department.node.clock.now_ms(),
        blinding=secrets.token_bytes(32),
    )
    stored = session.submitted.get(idempotency_key)
    if stored is None or stored.text != text:
        if len(session.submitted) >= INQUIRIES_MAX:
            session.submitted.clear()
        session.submitted[idempotency_key] = stored = inquiry
    try:
        reference = await department.inquiries.send_inquiry(
            access.consumer, session.id_token, stored
        )
    except PeerUnavailable:
        raise Problem(
            "department-unavailable", f"{access.consumer_title} did not respond"
        ) from None
    except RpcError as error:
        raise Problem(
            _PROBLEM_KINDS.get(error.code, "department-unavailable"), error.detail
        ) from None
    body = InquiryOpen(access.consumer, TOPIC, None, 0, reference)
    options = WriteOptions(wait="certified", dry_run=False, key=idempotency_key or None)
    portal_token = _portal_token(department.node.clock.now_ms())
    await write(department, portal_token, options, kind="inquiry.open", body=body)
    await _fetch_replies(department, session, [access.consumer])


async def _fetch_replies(
    department: DepartmentContext, session: SubjectSession, recipients: Sequence[str]
) -> None:
    """Fetch the data subject's inquiries and their replies from some departments."""
    replies = await asyncio.gather(
        *(
            department.inquiries.fetch_replies(recipient, session.id_token)
            for recipient in recipients
        )
    )
    session.inquiries.update(zip(recipients, replies, strict=True))


def _inquiry_recipients(department: DepartmentContext, inquiries: InquiryCache) -> list[str]:
    """Return all departments that have received any inquiry through this portal. Blocks.

    Querying only those in the subject's access log would reveal to a department that the subject is
    among rows that it received without identifiers.
    """
    with open_snapshot(department) as view:
        return inquiries.recipients(view, department.name)


PAGES = (
    WebPage(HOME, _show_access_log, roles=PUBLIC),
    WebPage(f"{HOME}/sign-in", _start_oidc, roles=PUBLIC),
    WebPage(f"{HOME}/sign-in/callback", _oidc_callback, roles=PUBLIC),
    WebPage(f"{HOME}/sign-out", _sign_out, roles=PUBLIC),
    WebPage(f"{HOME}/list.json", _download, roles=PUBLIC),
    WebPage(f"{HOME}/access-log/{{number}}", _handle_access, roles=PUBLIC),
)
