"""The interface between the console and its views, and helpers for form validation."""

import secrets
import unicodedata
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from pydantic import ValidationError
from starlette.datastructures import FormData
from starlette.requests import Request

from common.i18n import N_
from contracts.calendars import DAY_MS
from contracts.consortium import get_setting
from ledger.codec import has_long_marks, text_error
from node.errors import LocalizedText
from node.roles import ROLES
from node.web.console.grant_cache import GrantCache
from node.web.console.i18n import Translator
from node.web.console.pending_votes import list_pending_votes
from node.web.console.pseudonyms import Pseudonyms
from node.web.console.sessions import Session
from node.web.handlers.context import DepartmentContext
from node.web.handlers.downloads import Download
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.tokens import Token

PUBLIC: tuple[str, ...] = ()
"""The `roles` of a page that requires no sign-in."""

TOO_LONG = N_("Enter at most %(most)s characters. You entered %(count)s.")
"""Error message for a field whose input is too long."""


@dataclass(frozen=True, slots=True)
class PageResponse:
    """The result of a view: a template to render, a file, or a redirect.

    Attributes:
        context: Template variables.
        location: Target of a redirect: an absolute URL, or a path without the node's sub-path.
        content: Bytes of a file of the type `media_type`.
        headers: Additional response headers.
    """

    template: str = ""
    context: dict[str, Any] = field(default_factory=dict)
    status: int = 200
    location: str = ""
    content: bytes = b""
    media_type: str = ""
    headers: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class WebPage:
    """A route of the console.

    Attributes:
        path: URL path, with `{name}` for each path parameter.
        handler: A function, which runs in a worker thread, or a coroutine, which must not block.
        roles: The roles that may access the page.
        accepts_files: Whether a signed-in user may post a multipart form. A file's field then has
            its content in Base64.
    """

    path: str
    handler: (
        Callable[[PageContext], PageResponse] | Callable[[PageContext], Awaitable[PageResponse]]
    )
    roles: tuple[str, ...] = ROLES
    accepts_files: bool = False


@dataclass(slots=True)
class PageContext:
    """The request and the dependencies that a view receives.

    Attributes:
        department: The signed-in user's department, or else the node's own.
        translator: For the user's language. `ctx._("…")` is a shorthand.
        pseudonyms: Maps the department's pseudonyms to names. None for a hosted department,
            because the node's identity provider and its users are the host's.
        session: None if the user is not signed in.
        lapsed_session: The browser's session if it waits for the identity provider's confirmation.
        form: The posted fields.
        submitted: Whether the view should act on the form, instead of only redisplaying it.
        is_revising: Whether the user has gone back from the form's confirmation page.
        is_halted: Whether the node currently cannot get records certified.
        is_provider_down: Whether the identity provider could not be asked about `lapsed_session`.
    """

    request: Request
    department: DepartmentContext
    translator: Translator
    pseudonyms: Pseudonyms | None
    open_grants: GrantCache
    session: Session | None = None
    lapsed_session: Session | None = None
    form: FormData = field(default_factory=FormData)
    submitted: bool = False
    is_revising: bool = False
    is_halted: bool = False
    is_provider_down: bool = False

    @property
    def token(self) -> Token:
        """The user's token, for calling API route functions. Requires a session."""
        assert self.session is not None, "non-public pages require a session"
        return self.session.token

    @property
    def csrf_token(self) -> str:
        """The CSRF token of the session, or an empty string without one."""
        return "" if self.session is None else self.session.csrf_token

    @property
    def root_path(self) -> str:
        """The node's sub-path, or "". Views omit it from paths, and templates prepend it."""
        return str(self.request.scope.get("root_path", ""))

    @property
    def path_params(self) -> dict[str, str]:
        """The path parameters, by name."""
        return self.request.path_params

    def count_pending_votes(self) -> int:
        """Return the number of proposals that await the department's vote. Blocks."""
        now_ms = self.department.node.ledger_clock.now_ms()
        with open_snapshot(self.department) as view:
            return len(list_pending_votes(view, self.department.name, now_ms=now_ms))

    def path_name(self, name: str) -> str:
        """Return a path parameter that is a name on the ledger. Raises Problem unless ASCII."""
        if not self.path_params[name].isascii():
            raise Problem("not-found", "")
        return self.path_params[name]

    @property
    def query(self) -> dict[str, str]:
        """The query parameters, with the last value of each."""
        return dict(self.request.query_params)

    def _(self, text: str, **values: object) -> str:
        return self.translator(text, **values)

    def text_errors(self, /, *required: str, **limits: int) -> dict[str, str]:
        """Return an error message for each invalid text field.

        Args:
            required: Names of the fields that must not be empty.
            limits: Maximum length by field name, in characters. This replaces the `maxlength`
                attribute, with which browsers silently truncate pasted text.
        """
        errors = {}
        for name in (*required, *limits):
            text = str(self.form.get(name, "")).strip()
            if name in required and not text:
                errors[name] = self._(N_("This field is required."))
            elif name in limits and len(text) > limits[name]:
                errors[name] = self._(TOO_LONG, most=limits[name], count=len(text))
            elif text_error(text) is not None:
                errors[name] = self._(
                    N_(
                        "The text contains an unsupported character, %(character)s. "
                        "If you cannot see it, type the text instead of pasting it."
                    ),
                    character=_name_invalid_character(text),
                )
        return errors

    def display_name(self, actor: str) -> str:
        """Resolve a pseudonym to a name for stewards and auditors. Others get the pseudonym."""
        if self.pseudonyms is None or self.token.role not in ("steward", "auditor"):
            return actor
        return self.pseudonyms.name(actor)

    def idempotency_key(self, problem: Problem | None) -> str:
        """Return the idempotency key for a form, so that resubmitting it has no further effect.

        Args:
            problem: Why the previous submission failed, if it did. The key is renewed unless the
                outcome is unknown or the node was busy.
        """
        reuse = problem is None or problem.kind in ("unknown-outcome", "busy")
        return (reuse and str(self.form.get("idempotency_key", ""))) or secrets.token_hex(16)

    def render(self, template: str, *, status: int = 200, **context: Any) -> PageResponse:
        """Respond with a template from `templates/`."""
        return PageResponse(template, context, status)

    def attach(self, download: Download) -> PageResponse:
        """Respond with a file to download."""
        return file_response(download.content, download.media_type, download.file_name)

    def redirect(self, url: str) -> PageResponse:
        """Redirect to another page of this node, typically after a successful submission."""
        return PageResponse(location=url, status=303)


def file_response(content: bytes, media_type: str, file_name: str) -> PageResponse:
    """Respond with a file to download. `file_name` must be ASCII, without quotation marks."""
    disposition = ("Content-Disposition", f'attachment; filename="{file_name}"')
    return PageResponse(content=content, media_type=media_type, headers=(disposition,))


def redirect_page(url: str, *, headers: tuple[tuple[str, str], ...] = ()) -> PageResponse:
    """Respond with a page that forwards the browser, for when an HTTP redirect would not work."""
    return PageResponse("redirect.html", {"url": url, "query": ""}, headers=headers)


def normalize_form(form: FormData) -> FormData:
    """Normalize a form's values to LF line endings and Unicode NFC, as records require.

    Browsers send CRLF, and some keyboards send a letter and its accent separately.
    """
    return FormData([(name, _normalize_text(str(text))) for name, text in form.multi_items()])


def _normalize_text(text: str) -> str:
    text = text.replace("\r\n", "\n")
    # Normalizing long runs of combining marks is very slow. `validate_characters` rejects them.
    return text if has_long_marks(text) else unicodedata.normalize("NFC", text)


def validate_characters(fields: Iterable[tuple[str, object]]) -> None:
    """Raise Problem if a (name, value) pair has a character that records do not allow."""
    for name, value in fields:
        if text_error(str(value)) is not None:
            detail = LocalizedText(
                "the field `%(field)s` contains an unsupported character, %(character)s",
                field=name,
                character=_name_invalid_character(str(value)),
            )
            raise Problem("invalid-request", detail)


def _name_invalid_character(text: str) -> str:
    """Return the first code point that is invalid by itself, or else that of a combining mark."""
    character = next(filter(text_error, text), None) or max(text, key=unicodedata.combining)
    return f"U+{ord(character):04X}"


def parse_end_date(ctx: PageContext, field_errors: dict[str, str]) -> int:
    """Parse the `until` field, a grant's last day, into an exclusive end in Unix milliseconds.

    If the date is invalid or out of range, adds a message to `field_errors`.
    """
    now_ms = ctx.department.node.ledger_clock.now_ms()
    latest_ms = now_ms + get_setting(ctx.department.node.view(), "grant-validity-max-ms")
    until_ms = 0
    try:
        until_ms = ctx.translator.midnight_ms(str(ctx.form.get("until", "")), after=1)
    except OverflowError:
        until_ms = latest_ms + 1
    except ValueError, OSError:
        field_errors["until"] = ctx._(
            N_("Enter a date as year, month and day, such as 2030-12-31.")
        )
    if until_ms > latest_ms:
        field_errors["until"] = ctx._(
            N_("The latest possible end date is %(day)s."),
            day=ctx.translator.format_date(latest_ms - DAY_MS),
        )
    elif "until" not in field_errors and until_ms <= now_ms:
        field_errors["until"] = ctx._(N_("This date is in the past."))
    return until_ms


def invalid_form(field_errors: dict[str, str]) -> Problem:
    """Return the problem for an invalid form, given an error message per field name.

    In `templates/macros.html`, `error_summary` lists the messages and `field_error` shows each
    beside its field.
    """
    return Problem("invalid-request", " ".join(field_errors.values()), field_errors=field_errors)


def validation_problem(error: ValidationError) -> Problem:
    """Convert a validation error of an API request model to a problem."""
    first = error.errors()[0]
    if first["type"] in ("missing", "string_too_short"):
        return Problem("invalid-request", LocalizedText("a required field is empty"))
    if first["type"] == "string_too_long":
        length_max = first["ctx"]["max_length"]
        return Problem(
            "invalid-request",
            LocalizedText("a field has more than %(most)s characters", most=length_max),
        )
    messages = (
        f"{'.'.join(map(str, detail['loc']))}: {detail['msg']}" for detail in error.errors()[:5]
    )
    return Problem("invalid-request", "; ".join(messages)[:1_000])
