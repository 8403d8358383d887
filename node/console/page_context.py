"""A page, and one request of a person for it."""

import secrets
import unicodedata
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from pydantic import ValidationError
from starlette.datastructures import FormData
from starlette.requests import Request

from contracts.calendars import DAY_MS
from contracts.consortium import setting
from ledger.codec import has_long_marks, text_fault
from node.console.grant_cache import OpenGrants
from node.console.i18n import N_, Translator
from node.console.inquiry_cache import KnownQuestions
from node.console.pseudonyms import Pseudonyms
from node.console.sessions import Session
from node.credentials.tokens import Token
from node.errors import LocalizedText
from node.http.problems import Problem
from node.roles import ROLES
from node.tasks.department import Department

EVERYBODY: tuple[str, ...] = ()
"""The roles of a page that needs no sign-in."""

LONG = N_("Shorten it to %(most)s letters. It has %(count)s.")
"""The fault of a text that is too long."""


@dataclass(frozen=True, slots=True)
class PageResponse:
    """The answer of a page: a template with its values, a file, or the address to go to.

    file: its bytes, of the media type `kind`. headers: in addition to those of every page.
    """

    template: str = ""
    values: dict[str, Any] = field(default_factory=dict)
    status: int = 200
    address: str = ""
    file: bytes = b""
    kind: str = ""
    headers: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class WebPage:
    """One page. path: with `{name}` for each part that differs; `visit.named` has them.

    answer: a plain function, which runs in a thread, or a coroutine, which must not block.
    roles: those that may see it. menu: its name in the navigation, marked with `N_`; "" for none.
    """

    path: str
    answer: (
        Callable[["PageContext"], PageResponse] | Callable[["PageContext"], Awaitable[PageResponse]]
    )
    roles: tuple[str, ...] = ROLES
    menu: str = ""


@dataclass(slots=True)
class PageContext:
    """A request of a person for a page.

    service: the parts of the node for the person's department. words: translates, also as
    `visit._("…")`. people: names behind the department's pseudonyms. open_grants: grants that wait
    for somebody, or are in force. questions: on the ledger. session: None without
    sign-in. menu: pages of the navigation for this person. typed: fields of the form. sent: whether
    to act on them now. halted: whether no record can be certified now.
    """

    request: Request
    service: Department
    words: Translator
    people: Pseudonyms
    open_grants: OpenGrants
    questions: KnownQuestions
    session: Session | None = None
    menu: tuple[WebPage, ...] = ()
    typed: FormData = field(default_factory=FormData)
    sent: bool = False
    halted: bool = False

    @property
    def token(self) -> Token:
        """The person's token, as the routes take it. Only for pages that need a sign-in."""
        assert self.session is not None, "the frame lets nobody in without a session"
        return self.session.token

    @property
    def csrf_token(self) -> str:
        """The CSRF token of the session, or an empty string without one."""
        return "" if self.session is None else self.session.csrf_token

    @property
    def named(self) -> dict[str, str]:
        """The parts of the address that differ, by name."""
        return self.request.path_params

    @property
    def query(self) -> dict[str, str]:
        """The query of the address, with the last value of each name."""
        return dict(self.request.query_params)

    def _(self, text: str, **values: object) -> str:
        return self.words(text, **values)

    def too_long(self, **most: int) -> dict[str, str]:
        """Return a fault for each text of the form that is too long. most: letters, by its name.

        Browsers would cut a text that is pasted into a field with a limit, and say nothing.
        """
        counts = {name: len(str(self.typed.get(name, "")).strip()) for name in most}
        return {
            name: self._(LONG, most=limit, count=counts[name])
            for name, limit in most.items()
            if counts[name] > limit
        }

    def name_of(self, actor: str) -> str:
        """Return the name behind a pseudonym to those who decide and audit.

        Others get the pseudonym. The people of a node are its host's, so a guest sees no names.
        """
        may_know = self.token.role in ("steward", "auditor") and not self.service.is_guest
        return self.people.name(actor) if may_know else actor

    def once(self, refused: Problem | None) -> str:
        """Return the Idempotency-Key for a form, which counts once however often it is sent.

        refused: why the form was not done, if it was sent. Only an unknown outcome keeps the key.
        """
        kept = refused is None or refused.kind in ("unknown-outcome", "busy")
        return (kept and str(self.typed.get("once", ""))) or secrets.token_hex(16)

    def show(self, template: str, *, status: int = 200, **values: Any) -> PageResponse:
        """Answer with a template of `templates/`."""
        return PageResponse(template, values, status)

    def go(self, address: str) -> PageResponse:
        """Send the browser on to another page of this node, as after each form that was done."""
        return PageResponse(address=address, status=303)


def tidied(typed: FormData) -> FormData:
    """Return a form with its texts as the formats take them.

    Browsers end lines with two characters, and some keyboards send a letter apart from its accent.
    """
    return FormData([(name, _tidied(str(text))) for name, text in typed.multi_items()])


def _tidied(text: str) -> str:
    text = text.replace("\r\n", "\n")
    # Long rows of marks take very long to sort. `check_texts` refuses them.
    return text if has_long_marks(text) else unicodedata.normalize("NFC", text)


def check_texts(texts: Iterable[object]) -> None:
    """Raise Problem if a text of a form has a sign that the formats do not take."""
    if any(text_fault(str(text)) is not None for text in texts):
        raise Problem(
            "invalid-request",
            LocalizedText("a text has a sign that cannot be sent, such as a very new emoji"),
        )


def written(typed: FormData, name: str, *, most: int) -> str:
    """Return a text of a form that has to be there, with up to `most` letters. Raises Problem."""
    text = str(typed.get(name, "")).strip()
    if not text:
        raise Problem("invalid-request", LocalizedText("a text is missing that has to be there"))
    if len(text) > most:
        raise Problem(
            "invalid-request", LocalizedText("a text has more than %(most)s letters", most=most)
        )
    check_texts([text])
    return text


def end_typed(visit: PageContext, faults: dict[str, str]) -> int:
    """Return the end of a grant whose last day was typed as `until`, in Unix milliseconds.

    If none can be asked for until then, a text is put into `faults`.
    """
    now_ms = visit.service.node.ledger_clock.now_ms()
    latest_ms = now_ms + setting(visit.service.node.view(), "grant-validity-max-ms")
    until_ms = 0
    try:
        until_ms = visit.words.midnight_ms(str(visit.typed.get("until", "")), after=1)
    except OverflowError:
        until_ms = latest_ms + 1
    except (ValueError, OSError):
        faults["until"] = visit._(N_("Enter a day as year, month and day: 2030-12-31."))
    if until_ms > latest_ms:
        faults["until"] = visit._(
            N_("A grant can last until %(day)s."), day=visit.words.date(latest_ms - DAY_MS)
        )
    elif "until" not in faults and until_ms <= now_ms:
        faults["until"] = visit._(N_("This day is over."))
    return until_ms


def faulty(faults: dict[str, str]) -> Problem:
    """Return the problem of a form. faults: a text for each field that is wrong, by its name.

    The page shows each text at its field: `fault` in `templates/parts.html`.
    """
    return Problem("invalid-request", " ".join(faults.values()), faults=faults)


def fault_of(error: ValidationError) -> Problem:
    """Return the problem of a form that does not fit the model of its route."""
    first = error.errors()[0]
    if first["type"] in ("missing", "string_too_short"):
        return Problem("invalid-request", LocalizedText("a text is missing that has to be there"))
    if first["type"] == "string_too_long":
        most = first["ctx"]["max_length"]
        return Problem(
            "invalid-request", LocalizedText("a text has more than %(most)s letters", most=most)
        )
    faults = (f"{'.'.join(map(str, each['loc']))}: {each['msg']}" for each in error.errors()[:5])
    return Problem("invalid-request", "; ".join(faults)[:1_000])
