"""The console's ASGI application: routing, templates, error pages and security headers."""

import base64
import inspect
import re
from collections.abc import Callable
from dataclasses import replace
from functools import cache, partial
from hashlib import sha256
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode

import structlog
from anyio import CapacityLimiter, to_thread
from jinja2 import Environment, FileSystemLoader, StrictUndefined
from python_multipart import FormParser
from python_multipart.multipart import parse_options_header
from starlette.datastructures import FormData
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import HTMLResponse, PlainTextResponse, RedirectResponse, Response
from starlette.routing import Route, Router
from starlette.types import Receive, Scope, Send

from common.bidi import isolate_in_html
from common.i18n import nest_quotes
from common.terms.grant_changes import CHANGE_LABELS, classify_change
from contracts.consortium import get_key_host, get_node
from contracts.issuers import get_portal
from contracts.limits import ROWS_MIN
from contracts.vocabularies import get_current_terms
from ledger.checkpoints import Certificate
from node.errors import StatsNotReady, Unavailable, describe_unavailable
from node.replication.runtime.department_rpc import list_siblings
from node.replication.runtime.ledger_time import get_standstill_end_ms
from node.replication.storage.ledger_view import LedgerView
from node.web.console import csrf, login, navigation, post_redirect, seals, tables
from node.web.console.confirmation import ConfirmationRequired
from node.web.console.grant_cache import GrantCache
from node.web.console.i18n import (
    LANGUAGES,
    Translator,
    negotiate_language,
)
from node.web.console.next_step import find_next_step
from node.web.console.oidc import ConsoleOpenIdClient
from node.web.console.page_context import PUBLIC, PageContext, PageResponse, WebPage, normalize_form
from node.web.console.post_redirect import RenderedPage, RenderedPageStore
from node.web.console.pseudonyms import Pseudonyms
from node.web.console.quorum_svg import draw_seal
from node.web.console.sessions import SESSION_COOKIE, Session, Sessions
from node.web.console.single_sign_on import SingleSignOn
from node.web.console.static_files import STATIC_FILES
from node.web.console.subject_sessions import HOME as MY_DATA_HOME
from node.web.console.subject_sessions import SubjectSessions
from node.web.console.views import PAGES
from node.web.console.views.grant_history import dataset_title, grant_purpose
from node.web.console.widgets import Widgets
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grant_descriptions import (
    get_department_title,
    get_grant_dataset,
    has_my_data,
    list_grant_terms,
    load_field_titles,
)
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import PROBLEMS, Problem

PACKAGE_DIR = Path(__file__).parent

PAGE_HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
    "img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; "
    "frame-ancestors 'none'",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Permissions-Policy": "camera=(), geolocation=(), microphone=()",
    "Referrer-Policy": "same-origin",
    "Vary": "Cookie, Accept-Language, Sec-Fetch-Site",
}
"""Headers that every page gets in addition to those that `node.web.http.middleware` sets."""

LANGUAGE_COOKIE = "concordat-language"
LANGUAGE_COOKIE_AGE_S = 365 * 24 * 3_600

MEDIA_TYPES = {
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".json": "application/json",
    ".svg": "image/svg+xml",
}
"""Media types of the files in `static/`, by suffix."""

FORM_MEDIA_TYPE = "application/x-www-form-urlencoded"
FORM_FIELDS_MAX = 16_000  # The review of a service has several for each operation.
MULTIPART_FIELDS_MAX = 16

ANONYMOUS_THREADS_MAX = 2
"""Worker threads for anonymous requests. Signed-in users share those of the API."""

log = structlog.get_logger("concordat")


COOKIE_BYTES_MAX = 4_096
"""Size of the largest cookie that browsers are required to store (RFC 6265 §6.1)."""


class Console:
    """The ASGI application that serves the pages. `node.web.http.admission` dispatches to it."""

    def __init__(self, department: DepartmentContext) -> None:
        """Load templates, translations and static files. Takes a fraction of a second."""
        self._node = department.node
        self._owner = department  # only for requests without a session
        config = department.node.config
        sessions = Sessions(department)
        self._pseudonyms = Pseudonyms(config.path(config.node.spool), department.signer.identity)
        self._open_grants = GrantCache()
        self._rendered_pages = RenderedPageStore()
        self._anonymous_threads = CapacityLimiter(ANONYMOUS_THREADS_MAX)
        sso = None
        if config.console.issuer:
            client = ConsoleOpenIdClient(
                config,
                self._pseudonyms,
                sessions.signer,
                department.shared.outgoing,
                department.shared.issuer_keys,
            )
            sso = SingleSignOn(client, sessions)
        self.authenticator = login.Authenticator(sessions, sso)
        self.subject_sessions = SubjectSessions(sessions.signer)
        self._translators = {tag: Translator(tag, config.console.zone) for tag in LANGUAGES}
        names = sorted(name for name in STATIC_FILES if Path(name).suffix in MEDIA_TYPES)
        self._files = {name: STATIC_FILES[name].read_bytes() for name in names}
        version = sha256(b"".join(self._files.values())).hexdigest()[:12]
        self._root_path = config.console.root_path
        self._static_url = f"{self._root_path}/console/static/{version}/"
        self._templates = {
            tag: self._build_environment(translator)
            for tag, translator in self._translators.items()
        }
        routes = [
            Route(page.path, partial(self._serve_page, page), methods=["GET", "POST"])
            for page in PAGES
        ]
        routes.append(Route("/console/static/{version}/{name}", self._serve_static))
        self._router = Router(routes, redirect_slashes=False)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve a page request."""
        try:
            scope["app"] = self  # makes the router raise HTTPException instead of responding itself
            await self._router(scope, receive, send)
        except HTTPException as error:
            kind = {404: "not-found", 405: "method-not-allowed"}.get(error.status_code)
            detail = "" if kind else str(error.detail)
            problem = Problem(kind or "invalid-request", detail, headers=error.headers)
            await self.send_error_page(problem, scope, receive, send)

    async def send_error_page(
        self, problem: Problem, scope: Scope, receive: Receive, send: Send
    ) -> None:
        """Respond with an error page."""
        ctx = self._build_context(Request(scope, receive))
        response = await self.run_in_thread(ctx, self._build_response, ctx, _problem_page(problem))
        await response(scope, receive, send)

    async def send_plain_error(
        self, problem: Problem, scope: Scope, receive: Receive, send: Send
    ) -> None:
        """Respond to a transient problem in plain text, without using a worker thread."""
        ctx = self._build_context(Request(scope, receive))
        problem_type = PROBLEMS[problem.kind]
        reason = ctx.translator.format_message(problem_type.meaning).striptags()
        text = " ".join((reason, ctx._("Try again a moment later.")))
        response = self._with_headers(ctx, PlainTextResponse(text, problem_type.status))
        response.headers["Retry-After"] = "1"
        await response(scope, receive, send)

    def get_session(self, cookies: str) -> Session | None:
        """Return the session in a Cookie header (RFC 6265 §4.2.1), even if it has lapsed, or None.

        This runs before admission control, so it parses no other cookie: a client may send
        thousands.
        """
        _, is_present, rest = f"; {cookies}".rpartition(f"; {SESSION_COOKIE}=")
        cookie = rest[:COOKIE_BYTES_MAX].partition(";")[0].strip('"')
        return self.authenticator.sessions.find(cookie) if is_present else None

    def _build_context(self, request: Request) -> PageContext:
        """Build the context of a request, with its language and session."""
        preferred = request.query_params.get("lang") or request.cookies.get(LANGUAGE_COOKIE)
        tag = negotiate_language(preferred, request.headers.get("accept-language", ""))
        translator = self._translators[tag]
        ctx = PageContext(
            request,
            self._owner,
            translator,
            self._pseudonyms,
            self._open_grants,
        )
        session: Session | None = request.scope.get("state", {}).get("session")
        if session is not None and not is_my_data_request(request):
            _attach_session(ctx, session)
        ctx.is_halted = ctx.department.health.not_ready_reason() is not None
        return ctx

    async def _serve_page(self, page: WebPage, request: Request) -> Response:
        ctx = self._build_context(request)
        if ctx.lapsed_session is not None and page.roles != PUBLIC:
            try:
                if session := await self.authenticator.resume(ctx.lapsed_session):
                    _attach_session(ctx, session)
            except Problem:
                ctx.is_provider_down = True
        if ctx.session is not None and request.method == "GET":
            key = ctx.query.get(post_redirect.QUERY_PARAMETER, "")
            stored = self._rendered_pages.find(key, ctx.session.content.session_id)
            if stored is not None:
                return self._with_headers(ctx, HTMLResponse(stored.body, stored.status))
        try:
            result = await self._dispatch(page, ctx)
            return await self.run_in_thread(ctx, self._build_response, ctx, result)
        except ConfirmationRequired as step:
            result = step.page
        except Problem as problem:
            result = _problem_page(problem)
        except StatsNotReady:
            result = _problem_page(Problem("statistics-not-ready", ""))
        except Unavailable as error:
            code, _ = describe_unavailable(error)
            result = _problem_page(Problem(code, ""))
        except ClientDisconnect:
            raise
        except Exception as error:
            log.exception("page handler failed", page=page.path, error=str(error))
            result = _problem_page(Problem("internal-error", ""))
        return await self.run_in_thread(ctx, self._build_response, ctx, result)

    def _redirect_to_result(self, ctx: PageContext, result: PageResponse, body: bytes) -> Response:
        """Store the page rendered for a form submission and redirect to it (Post/Redirect/Get)."""
        assert ctx.session is not None, "responses to anonymous clients are not stored"
        content = ctx.session.content
        rendered = RenderedPage(content.user, content.session_id, result.status, body)
        query = urlencode(
            [*_page_query(ctx), (post_redirect.QUERY_PARAMETER, self._rendered_pages.add(rendered))]
        )
        return RedirectResponse(f"{self._root_path}{ctx.request.url.path}?{query}", 303)

    async def _dispatch(self, page: WebPage, ctx: PageContext) -> PageResponse:
        """Parse the form, check session, CSRF token and role, and call the page's handler.

        Raises:
            Problem: A check or the handler failed.
        """
        if ctx.request.method == "POST":
            csrf.check_origin(ctx.request, self._node.config.console.public_url)
            content_type = ctx.request.headers.get("content-type", "").lower()
            if "multipart" not in content_type:
                body = await ctx.request.body() if content_type.startswith(FORM_MEDIA_TYPE) else b""
                ctx.form = await self.run_in_thread(ctx, _parse_form, body)
            elif page.accepts_files and (ctx.session or ctx.lapsed_session):
                header, body = ctx.request.headers["content-type"], await ctx.request.body()
                ctx.form = await self.run_in_thread(ctx, _parse_multipart_form, header, body)
            else:
                raise Problem("invalid-request", "")
            ctx.submitted = True
        headers: tuple[tuple[str, str], ...] = ()
        if page.roles != PUBLIC:
            if "secret" in ctx.form:  # the sign-in form posts to the URL of the requested page
                session = await self.authenticator.sign_in_with_token(ctx)
                if session is None:
                    return login.render_sign_in(ctx, invalid_token=True)
                cookie = self.authenticator.sessions.cookie(session)
                secure = login.is_secure(ctx.request)
                headers = (login.session_cookie_header(ctx, cookie, secure=secure),)
                _attach_session(ctx, session)
            if ctx.session is None:
                return login.render_sign_in(ctx)
            # A form with an earlier session's CSRF token is redisplayed with its input.
            ctx.submitted = ctx.submitted and csrf.has_valid_token(ctx.form, ctx.csrf_token)
            ctx.form = login.strip_reserved_fields(ctx.form)
            if headers and not ctx.form:  # just signed in, with no input to redisplay
                url = ctx.request.url.path + (f"?{ctx.request.url.query}" if ctx.query else "")
                return PageResponse(location=url, status=303, headers=headers)
            if ctx.token.role not in page.roles:
                raise Problem("wrong-role", "", roles=page.roles)
        if ctx.submitted and "revise" in ctx.form:
            ctx.submitted, ctx.is_revising = False, True
        if inspect.iscoroutinefunction(page.handler):
            result: PageResponse = await page.handler(ctx)
        else:
            handler: Callable[[PageContext], Any] = page.handler
            result = await self.run_in_thread(ctx, handler, ctx)
        return replace(result, headers=(*headers, *result.headers))

    async def run_in_thread[Result](
        self, ctx: PageContext, function: Callable[..., Result], *arguments: Any
    ) -> Result:
        """Run a blocking function in a worker thread."""
        limiter = self._anonymous_threads if ctx.session is None else None
        return await to_thread.run_sync(function, *arguments, limiter=limiter)

    def _build_response(self, ctx: PageContext, result: PageResponse) -> Response:
        """Convert a handler's result to an HTTP response, rendering its template. Blocks."""
        result = tables.apply_download(ctx, result)
        response: Response
        if result.location:
            prefix = self._root_path if result.location.startswith("/") else ""
            response = RedirectResponse(prefix + result.location, result.status)
        elif result.media_type:
            response = Response(result.content, media_type=result.media_type)
        else:
            template = self._templates[ctx.translator.tag].get_template(result.template)
            with open_snapshot(ctx.department) as view:
                text = template.render(self._template_context(ctx, view) | result.context)
            body = isolate_in_html(text).encode()
            if ctx.session is not None and ctx.request.method == "POST":
                response = self._redirect_to_result(ctx, result, body)
            else:
                response = HTMLResponse(body, result.status)
        for name, value in result.headers:
            response.headers.append(name, value)
        return self._with_headers(ctx, response)

    def _with_headers(self, ctx: PageContext, response: Response) -> Response:
        """Add the security and language headers."""
        for name, value in (*PAGE_HEADERS.items(), ("Content-Language", ctx.translator.tag)):
            response.headers[name] = value
        if is_my_data_request(ctx.request):
            response.headers["Cache-Control"] = "no-store"
        if ctx.request.query_params.get("lang") == ctx.translator.tag:
            response.set_cookie(
                LANGUAGE_COOKIE,
                ctx.translator.tag,
                LANGUAGE_COOKIE_AGE_S,
                path=self._root_path or "/",
                secure=login.is_secure(ctx.request),
                httponly=True,
                samesite="lax",
            )
        return response

    def _template_context(self, ctx: PageContext, view: LedgerView) -> dict[str, Any]:
        """Return the variables that are available in every template."""
        local_node = self._node

        def language_url(tag: str) -> str:
            return f"?{urlencode([*_page_query(ctx), ('lang', tag)])}"

        def download_url(name: str) -> str:
            return f"?{urlencode([*_page_query(ctx), (tables.QUERY_PARAMETER, name)])}"

        # My data links to the verifier.
        is_public_verifier = ctx.session is None and ctx.request.url.path == "/verify"
        is_for_residents = is_my_data_request(ctx.request) or is_public_verifier
        ledger_ms = local_node.ledger_clock.now_ms()
        department_title = partial(get_department_title, view, language=ctx.translator)
        return {
            "ctx": ctx,
            "home_url": MY_DATA_HOME if is_for_residents else "/console",
            "is_my_data": is_my_data_request(ctx.request),
            "is_for_residents": is_for_residents,
            "portal_url": next(iter(local_node.config.console.return_origin_list), ""),
            "session": ctx.session,
            "form": ctx.form,
            "is_redisplayed": bool(ctx.form) and not (ctx.submitted or ctx.is_revising),
            "csrf_field": csrf.hidden_field(ctx.csrf_token),
            "find_next_step": partial(find_next_step, ctx, view),
            "has_oidc": self.authenticator.sso is not None,
            "menu": navigation.build_menu(PAGES, ctx.token.role) if ctx.session else [],
            "current_path": navigation.find_current_tab(ctx.request.url.path),
            "now_ms": local_node.clock.now_ms(),
            "standstill_end_ms": get_standstill_end_ms(local_node),
            "own_department": ctx.department.name,
            "has_siblings": lambda: bool(list_siblings(local_node, ctx.department.name)),
            "department": department_title,
            "departments": lambda names: ctx._(", ").join(map(department_title, names)),
            "dataset_title": lambda dataset_id: dataset_title(view, dataset_id, ctx.translator),
            "key_host": partial(get_key_host, view),
            "grant_change": lambda grant: classify_change(grant, get_grant_dataset(view, grant)),
            "grant_purpose": partial(grant_purpose, view, ctx.translator),
            "grant_terms": partial(list_grant_terms, view, ctx.translator, time_ms=ledger_ms),
            "has_my_data": partial(has_my_data, view, time_ms=ledger_ms),
            "has_portal": lambda: get_portal(view).department is not None,
            "field_titles": cache(partial(load_field_titles, view, language=ctx.translator)),
            "application_titles": lambda department, names: ctx.translator.format_applications(
                department, names, get_current_terms(view)
            ),
            "consortium": ctx.translator.localize(local_node.genesis.genesis),
            "certificate": local_node.certificate,
            "signatures": partial(self._signatures, view),
            "other_consoles": sorted(local_node.config.consoles.items()),
            "languages": LANGUAGES,
            "language_url": language_url,
            "download_url": download_url,
        }

    def _signatures(self, view: LedgerView, certificate: Certificate) -> dict[str, bool]:
        """Return, for each current voting department by name, whether it signed a certificate."""
        signers = {signer.node_id for signer in certificate.signers}
        signatures: dict[str, bool] = {}
        for node_id in self._node.tip().voters.voters:
            voter = get_node(view, node_id)
            if voter is not None:
                name = voter.department
                signatures[name] = signatures.get(name, False) or node_id in signers
        return dict(sorted(signatures.items()))

    def _build_environment(self, translator: Translator) -> Environment:
        environment = Environment(
            loader=FileSystemLoader(PACKAGE_DIR / "templates"),
            autoescape=True,
            undefined=StrictUndefined,
            auto_reload=False,
            trim_blocks=True,
            lstrip_blocks=True,
            extensions=["jinja2.ext.i18n"],
        )
        environment.install_gettext_translations(  # type: ignore[attr-defined]
            translator.translations, newstyle=True
        )
        environment.policies["ext.i18n.trimmed"] = True
        environment.policies["json.dumps_kwargs"] = {"sort_keys": True, "ensure_ascii": False}
        environment.globals.update(
            translator=translator,
            root_path=self._root_path,
            logo=draw_seal([True] * 5, checked=True),
            draw_seal=draw_seal,
            seals=seals,
            change_labels=CHANGE_LABELS,
            smallest_count=ROWS_MIN,
            widgets=Widgets(translator),
            static=lambda name: self._static_url + name,
        )
        environment.filters.update(
            ago=translator.format_relative,
            datetime=translator.format_datetime,
            day=translator.format_day,
            end=translator.format_end,
            failure_reason=translator.format_failure,
            first_day=translator.format_date,
            iso_day=translator.format_iso_date,
            label=translator.format_label,
            last_day=translator.format_last_day,
            minute=translator.format_minute,
            modes=translator.format_modes,
            row_filter=translator.format_row_filter,
            localize=translator.localize,
            meaning=_problem_title,
            message=translator.format_message,
            month=translator.format_month,
            nest_quotes=nest_quotes,
            number=translator.format_number,
            quoted=translator.quote,
            remedy=_problem_remedy,
            term=lambda name, text="": translator.format_term(
                name, get_current_terms(self._node.view()), text
            ),
            time=translator.format_time,
            unverified=seals.mark_unverified,
            weekday=translator.format_weekday,
        )
        return environment

    async def _serve_static(self, request: Request) -> Response:
        """Serve a file from `static/`. The URL contains a content hash, which allows caching."""
        name = request.path_params["name"]
        content = self._files.get(name)
        if content is None:
            raise HTTPException(404)
        headers = {
            "Cache-Control": "public, max-age=31536000, immutable",
            "Content-Type": MEDIA_TYPES[Path(name).suffix],
        }
        return Response(content, headers=headers)


def is_my_data_request(request: Request) -> bool:
    """Return whether a request is for "My data", which ignores console sessions.

    A data subject may share a browser with an official who is signed in to the console.
    """
    return f"{request.url.path}/".startswith(f"{MY_DATA_HOME}/")


def _page_query(ctx: PageContext) -> list[tuple[str, str]]:
    """Return the query parameters, without those that the console itself handles."""
    items = ctx.request.query_params.multi_items()
    reserved = ("lang", post_redirect.QUERY_PARAMETER)
    return [(name, value) for name, value in items if name not in reserved]


def _parse_form(raw: bytes) -> FormData:
    """Parse a URL-encoded form (WHATWG URL §5.2). Blocks. Raises Problem if it is invalid."""
    if re.search(rb"%(?![0-9A-Fa-f]{2})", raw):  # malformed escapes: 1 MB takes a second to decode
        raise Problem("invalid-request", "a percent sign in a form must be encoded as %25")
    try:
        fields = parse_qsl(
            raw.decode("latin-1"), keep_blank_values=True, max_num_fields=FORM_FIELDS_MAX
        )
    except ValueError:
        raise Problem(
            "invalid-request", f"a form may have at most {FORM_FIELDS_MAX} fields"
        ) from None
    return normalize_form(FormData([*fields]))


def _parse_multipart_form(content_type: str, raw: bytes) -> FormData:
    """Parse a form with files (RFC 7578) in memory. Blocks. Raises Problem if it is invalid.

    Starlette's parser is not used, because it lets the client pick any Python codec.
    """
    fields: list[tuple[str, str]] = []

    def add(name: bytes | None, value: bytes | None) -> None:
        if len(fields) == MULTIPART_FIELDS_MAX:
            raise ValueError
        fields.append(((name or b"").decode(), (value or b"").decode()))

    def add_file(file: Any) -> None:
        add(file.field_name, base64.b64encode(file.file_object.getvalue()))

    try:
        parser = FormParser(
            "multipart/form-data",
            on_field=lambda field: add(field.field_name, field.value),
            on_file=add_file,
            boundary=parse_options_header(content_type)[1].get(b"boundary"),
            config={"MAX_MEMORY_FILE_SIZE": len(raw)},
        )
        parser.write(raw)
        parser.finalize()
    except ValueError:
        raise Problem("invalid-request", "") from None
    return normalize_form(FormData([*fields]))


def _attach_session(ctx: PageContext, session: Session) -> None:
    """Attach a session and, unless it has lapsed, its department to the context."""
    if session.has_lapsed:
        ctx.lapsed_session = session
        return
    ctx.session, ctx.lapsed_session = session, None
    ctx.department = session.department
    if session.department.is_hosted:
        ctx.pseudonyms = None


def _problem_title(problem: Problem) -> str:
    return str(problem.content()["title"])


def _problem_remedy(problem: Problem) -> str:
    return str(problem.content()["remedy"])


def _problem_page(problem: Problem) -> PageResponse:
    problem_type = PROBLEMS[problem.kind]
    context = {"problem": problem, "problem_type": problem_type}
    headers = tuple(problem.get_headers().items())
    return PageResponse("error.html", context, problem_type.status, headers=headers)
