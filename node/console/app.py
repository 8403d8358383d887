"""The frame of all pages: addresses, languages, templates, errors, and the headers of answers."""

import inspect
import re
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import parse_qsl, urlencode
from zoneinfo import ZoneInfo

import structlog
from anyio import CapacityLimiter, to_thread
from jinja2 import Environment, FileSystemLoader, StrictUndefined
from starlette.datastructures import FormData
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import HTMLResponse, PlainTextResponse, RedirectResponse, Response
from starlette.routing import Route, Router
from starlette.types import Receive, Scope, Send

from contracts.consortium import member, node
from ledger.checkpoints import Certificate
from node.console import csrf, login, post_redirect
from node.console.grant_cache import OpenGrants
from node.console.i18n import LANGUAGES, Translator, choose, in_order, inside
from node.console.inquiry_cache import KnownQuestions
from node.console.oidc import OpenIdProvider
from node.console.page_context import EVERYBODY, PageContext, PageResponse, WebPage, tidied
from node.console.post_redirect import FormAnswers, WrittenPage
from node.console.pseudonyms import Pseudonyms
from node.console.quorum_svg import seal
from node.console.sessions import COOKIE, Session, Sessions
from node.console.views import PAGES, my_data
from node.console.views.city import iso_day
from node.errors import StatsNotReady, Unavailable
from node.http.pagination import snapshot_of
from node.http.problems import PROBLEMS, Problem
from node.storage.leveldb import StateView
from node.tasks.department import Department

HERE = Path(__file__).parent

HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
    "img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; "
    "frame-ancestors 'none'",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Permissions-Policy": "camera=(), geolocation=(), microphone=()",
    "Referrer-Policy": "same-origin",
    "Vary": "Cookie, Accept-Language, Sec-Fetch-Site",
}
"""Headers of every page, beside those of every answer (`node.http.problems.SAFE_HEADERS`)."""

LANGUAGE_COOKIE = "concordat-language"
LANGUAGE_S = 365 * 24 * 3_600

KINDS = {
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".json": "application/json",
    ".svg": "image/svg+xml",
}
"""Media types of the files in `static/`."""

FORM_TYPE = "application/x-www-form-urlencoded"
FORM_FIELDS_MAX = 2_000

ANONYMOUS_THREADS_MAX = 2
"""Worker threads for anonymous requests. Signed-in users share those of the API."""

log = structlog.get_logger("concordat")

Result = TypeVar("Result")

COOKIE_BYTES_MAX = 4_096
"""Size up to which browsers keep a cookie (RFC 6265 §6.1)."""


class Console:
    """The ASGI application of the pages. `node.http.admission` dispatches to it."""

    def __init__(self, service: Department) -> None:
        """Read templates, words and static files. Takes a fraction of a second."""
        self._service = service
        config = service.node.config
        sessions = Sessions(service)
        self._people = Pseudonyms(config.path(config.node.spool), service.author.identity)
        self._open_grants = OpenGrants()
        self._questions = KnownQuestions()
        self._answers = FormAnswers()
        self._anonymous_threads = CapacityLimiter(ANONYMOUS_THREADS_MAX)
        provider = None
        if config.console.issuer:
            provider = OpenIdProvider(config, self._people, sessions.signer)
        self.entrance = login.Login(sessions, provider)
        self.lists = my_data.Lists(sessions.signer, self._questions)
        zone = config.console.time_zone
        self._words = {tag: Translator(tag, ZoneInfo(zone) if zone else None) for tag in LANGUAGES}
        files = [path for path in sorted((HERE / "static").iterdir()) if path.suffix in KINDS]
        self._files = {path.name: path.read_bytes() for path in files}
        version = sha256(b"".join(self._files.values())).hexdigest()[:12]
        self._static = f"/console/static/{version}/"
        self._templates = {tag: self._environment(words) for tag, words in self._words.items()}
        routes = [
            Route(page.path, partial(self._page, page), methods=["GET", "POST"]) for page in PAGES
        ]
        routes.append(Route("/console/static/{version}/{name}", self._file))
        self._router = Router(routes, redirect_slashes=False)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve a request for a page."""
        try:
            scope["app"] = self  # so that the router raises its errors to here
            await self._router(scope, receive, send)
        except HTTPException as error:
            kind = {404: "not-found", 405: "wrong-method"}.get(error.status_code)
            problem = Problem(kind, "") if kind else Problem("invalid-request", str(error.detail))
            await self.refuse(problem, scope, receive, send)

    async def refuse(self, problem: Problem, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a problem as a page."""
        visit = self._visit(Request(scope, receive))
        answer = await self.in_thread(visit, self._written, visit, _problem_page(visit, problem))
        if problem.retry_after_ms is not None:
            answer.headers["Retry-After"] = str(max(1, problem.retry_after_ms // 1000))
        await answer(scope, receive, send)

    async def refuse_briefly(
        self, problem: Problem, scope: Scope, receive: Receive, send: Send
    ) -> None:
        """Answer a problem that soon passes by a short text, without a thread."""
        visit = self._visit(Request(scope, receive))
        known = PROBLEMS[problem.kind]
        reason = visit.words.told(known.meaning).striptags()
        text = f"{reason} {visit._('Try again a moment later.')}"
        answer = self._with_headers(visit, PlainTextResponse(text, known.status))
        answer.headers["Retry-After"] = "1"
        await answer(scope, receive, send)

    def visitor(self, cookies: str) -> Session | None:
        """Return the session in a Cookie header (RFC 6265 §4.2.1), or None.

        It runs before admission, so it parses no other cookie: a client may send thousands.
        """
        _, has_one, rest = f"; {cookies}".rpartition(f"; {COOKIE}=")
        cookie = rest[:COOKIE_BYTES_MAX].partition(";")[0].strip('"')
        return self.entrance.sessions.find(cookie) if has_one else None

    def _visit(self, request: Request) -> PageContext:
        """Describe a request: who asks, and in which language."""
        wanted = request.query_params.get("lang") or request.cookies.get(LANGUAGE_COOKIE)
        tag = choose(wanted, request.headers.get("accept-language", ""))
        words = self._words[tag]
        own = self._people, self._open_grants, self._questions
        visit = PageContext(request, self._service, words, *own)
        visit.halted = self._service.health.obstacle() is not None
        session: Session | None = request.scope.get("state", {}).get("session")
        if session is not None and not is_persons(request):
            _let_in(visit, session)
        return visit

    async def _page(self, page: WebPage, request: Request) -> Response:
        visit = self._visit(request)
        if visit.session is not None and request.method == "GET":
            key = visit.query.get(post_redirect.NAME, "")
            kept = self._answers.find(key, visit.session.kept.session_id)
            if kept is not None:
                return self._with_headers(visit, HTMLResponse(kept.page, kept.status))
        try:
            shown = await self._answer(page, visit)
            return await self.in_thread(visit, self._written, visit, shown)
        except Problem as problem:
            shown = _problem_page(visit, problem)
        except StatsNotReady:
            shown = _problem_page(visit, Problem("not-counted", ""))
        except Unavailable:
            shown = _problem_page(visit, Problem("disk-unavailable", ""))
        except ClientDisconnect:
            raise
        except Exception as error:
            log.exception("a page failed", page=page.path, error=str(error))
            shown = _problem_page(visit, Problem("internal-error", ""))
        return await self.in_thread(visit, self._written, visit, shown)

    def _later(self, visit: PageContext, shown: PageResponse, page: bytes) -> Response:
        """Send the browser to the answer to its form."""
        assert visit.session is not None, "strangers get their answers at once"
        kept = visit.session.kept
        answer = WrittenPage(kept.person, kept.session_id, shown.status, page)
        query = urlencode([*_query(visit), (post_redirect.NAME, self._answers.keep(answer))])
        return RedirectResponse(f"{visit.request.url.path}?{query}", 303)

    async def _answer(self, page: WebPage, visit: PageContext) -> PageResponse:
        """Let the page answer if the person may see it. Raises Problem."""
        if visit.request.method == "POST":
            csrf.check_origin(visit.request)
            kind = visit.request.headers.get("content-type", "").lower()
            if "multipart" in kind:
                # No page sends such a form. Its sender could choose any of Python's codecs.
                raise Problem("invalid-request", "")
            raw = await visit.request.body() if kind.startswith(FORM_TYPE) else b""
            visit.typed = await self.in_thread(visit, _parse_form, raw)
            visit.sent = True
        headers: tuple[tuple[str, str], ...] = ()
        if page.roles != EVERYBODY:
            if "secret" in visit.typed:
                session = await self.entrance.with_token(visit)
                if session is None:
                    return login.ask(visit, wrong=True)
                secure = login.is_secure(visit.request)
                headers = (login.cookie(self.entrance.sessions.cookie(session), secure=secure),)
                _let_in(visit, session)
            if visit.session is None:
                return login.ask(visit)
            # A form of an earlier session is shown again, with everything that was typed.
            visit.sent = visit.sent and csrf.has_valid_token(visit.typed, visit.csrf_token)
            visit.typed = login.own(visit.typed)
            if headers and not visit.typed:
                to = visit.request.url.path + (f"?{visit.request.url.query}" if visit.query else "")
                return PageResponse(address=to, status=303, headers=headers)
            if visit.token.role not in page.roles:
                raise Problem("wrong-role", "", roles=page.roles)
        if inspect.iscoroutinefunction(page.answer):
            shown: PageResponse = await page.answer(visit)
        else:
            answer: Callable[[PageContext], Any] = page.answer
            shown = await self.in_thread(visit, answer, visit)
        return replace(shown, headers=(*headers, *shown.headers))

    async def in_thread(
        self, visit: PageContext, work: Callable[..., Result], *arguments: Any
    ) -> Result:
        """Run a blocking function in a worker thread."""
        limiter = self._anonymous_threads if visit.session is None else None
        return await to_thread.run_sync(work, *arguments, limiter=limiter)

    def _written(self, visit: PageContext, shown: PageResponse) -> Response:
        """Write the answer of a page. Blocks."""
        answer: Response
        if shown.address:
            answer = RedirectResponse(shown.address, shown.status)
        elif shown.kind:
            answer = Response(shown.file, media_type=shown.kind)
        else:
            template = self._templates[visit.words.tag].get_template(shown.template)
            with snapshot_of(self._service) as view:
                text = template.render(self._common(visit, view) | shown.values)
            page = in_order(text).encode()
            if visit.session is not None and visit.request.method == "POST":
                answer = self._later(visit, shown, page)
            else:
                answer = HTMLResponse(page, shown.status)
        for name, value in shown.headers:
            answer.headers.append(name, value)
        return self._with_headers(visit, answer)

    def _with_headers(self, visit: PageContext, answer: Response) -> Response:
        """Add the headers of every page."""
        for name, value in (*HEADERS.items(), ("Content-Language", visit.words.tag)):
            answer.headers[name] = value
        if is_persons(visit.request):
            answer.headers["Cache-Control"] = "no-store"
        if visit.request.query_params.get("lang") == visit.words.tag:
            answer.set_cookie(
                LANGUAGE_COOKIE,
                visit.words.tag,
                LANGUAGE_S,
                secure=login.is_secure(visit.request),
                httponly=True,
                samesite="lax",
            )
        return answer

    def _common(self, visit: PageContext, view: StateView) -> dict[str, Any]:
        """Return the values that every template has."""
        node_ = self._service.node

        def in_language(tag: str) -> str:
            return f"?{urlencode([*_query(visit), ('lang', tag)])}"

        def department(name: str) -> str:
            known = member(view, name)
            return name if known is None else known.title or name

        return {
            "visit": visit,
            "first_page": my_data.HOME if is_persons(visit.request) else "/console",
            "session": visit.session,
            "typed": visit.typed,
            "again": visit.request.method == "POST" and not visit.sent and bool(visit.typed),
            "csrf_field": csrf.hidden_field(visit.csrf_token),
            "provider": self.entrance.provider is not None,
            "here": next((page.path for page in visit.menu if _is_below(visit, page)), ""),
            "now_ms": node_.clock.now_ms(),
            "home": visit.service.author.department,
            "department": department,
            "departments": lambda names: visit._(", ").join(map(department, names)),
            "consortium": node_.genesis.genesis.title,
            "newest": node_.certificate,
            "signed": partial(self._signed, view),
            "elsewhere": sorted(node_.config.consoles.items()),
            "languages": LANGUAGES,
            "in_language": in_language,
        }

    def _signed(self, view: StateView, certificate: Certificate) -> dict[str, bool]:
        """Return for each voting department of today whether it signed a certificate, by title."""
        signers = {each.node_id for each in certificate.signers}
        found: dict[str, bool] = {}
        for node_id in self._service.node.tip().voters.voters:
            known = node(view, node_id)
            if known is not None:
                name = known.department
                found[name] = found.get(name, False) or node_id in signers
        return dict(sorted(found.items()))

    def _environment(self, words: Translator) -> Environment:
        templates = Environment(
            loader=FileSystemLoader(HERE / "templates"),
            autoescape=True,
            undefined=StrictUndefined,
            auto_reload=False,
            trim_blocks=True,
            lstrip_blocks=True,
            extensions=["jinja2.ext.i18n"],
        )
        templates.install_gettext_translations(  # type: ignore[attr-defined]
            words.translations, newstyle=True
        )
        templates.policies["ext.i18n.trimmed"] = True
        templates.globals.update(
            words=words,
            mark=seal([True] * 5, checked=True),
            ring=seal,
            static=lambda name: self._static + name,
        )
        names = (
            "ago clock date day last_day limits moment month number quoted reason span term told "
            "weekday"
        )
        templates.filters.update({name: getattr(words, name) for name in [*names.split(), "word"]})
        templates.filters.update(inside=inside, iso_day=iso_day, meaning=_meaning, remedy=_remedy)
        return templates

    async def _file(self, request: Request) -> Response:
        """Serve a file of `static/`. Its address changes with its content, so browsers keep it."""
        name = request.path_params["name"]
        content = self._files.get(name)
        if content is None:
            raise HTTPException(404)
        headers = {
            "Cache-Control": "public, max-age=31536000, immutable",
            "Content-Type": KINDS[Path(name).suffix],
        }
        return Response(content, headers=headers)


def is_persons(request: Request) -> bool:
    """Return True if a page is about the person who looks at it, and not for the department.

    She may share the browser with somebody who has a session of the department.
    """
    return f"{request.url.path}/".startswith(f"{my_data.HOME}/")


def _query(visit: PageContext) -> list[tuple[str, str]]:
    """Return what the address asks of the page itself."""
    items = visit.request.query_params.multi_items()
    return [each for each in items if each[0] not in ("lang", post_redirect.NAME)]


def _parse_form(raw: bytes) -> FormData:
    """Read a form as browsers encode it (WHATWG URL §5.2). Blocks. Raises Problem."""
    if re.search(rb"%(?![0-9A-Fa-f]{2})", raw):  # a megabyte of these takes a second to read
        raise Problem("invalid-request", "a form spells a percent sign as %25")
    try:
        fields = parse_qsl(
            raw.decode("latin-1"), keep_blank_values=True, max_num_fields=FORM_FIELDS_MAX
        )
    except ValueError:
        raise Problem("invalid-request", f"a form has at most {FORM_FIELDS_MAX} fields") from None
    return tidied(FormData([*fields]))


def _let_in(visit: PageContext, session: Session) -> None:
    """Give a visit what belongs to its session."""
    visit.session = session
    visit.service = session.service
    visit.menu = tuple(page for page in PAGES if page.menu and session.token.role in page.roles)


def _is_below(visit: PageContext, page: WebPage) -> bool:
    path = visit.request.url.path
    return path == page.path or path.startswith(page.path + "/")


def _meaning(problem: Problem) -> str:
    return str(problem.content()["title"])


def _remedy(problem: Problem) -> str:
    return str(problem.content()["remedy"])


def _problem_page(visit: PageContext, problem: Problem) -> PageResponse:
    known = PROBLEMS[problem.kind]
    return visit.show("problem.html", status=known.status, problem=problem, known=known)
