"""`/my-data`: a person sees who used their data, her browser checks the list, and she asks why.

She signs in at an issuer that the ledger names for this department's portal. Her ID token goes to
the offices, which check it themselves (`node.http.routes.my_data`, `node.privacy.inquiries`). Their
answers stay in this node's memory until the token counts no more, and nowhere else.

A browser has one person at a time. Addresses and forms below the list name the sign-in that they
are from. So a window that somebody else left open shows nothing of the next person.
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
from contracts.catalogue import Description, dataset, parse_description
from contracts.inquiries import QuestionAsk
from contracts.issuers import issuers
from ledger.quotas import FairEvictionIndex
from ledger.store_keys import read_document
from node.console import csrf
from node.console.inquiry_cache import KnownQuestions
from node.console.login import is_secure
from node.console.oidc import ClientRegistration, OpenIdClient, issuer_of
from node.console.page_context import EVERYBODY, PageContext, PageResponse, WebPage, written
from node.console.sessions import CookieSigner
from node.console.views.city import iso_day
from node.credentials.tokens import Token
from node.errors import LocalizedText
from node.http.pagination import snapshot_of
from node.http.problems import Problem
from node.http.routes import my_data
from node.http.schemas.my_data import AccessLogRequest, ListedUseView, PersonsUsesView
from node.http.submit import WriteOptions, write
from node.peers.rpc import PeerUnavailable, RpcError
from node.privacy.id_token import SIGN_IN_MS
from node.privacy.inquiries import (
    ANSWER_MS,
    QUESTIONS_MAX,
    TEXT_MAX,
    TOPIC,
    AskedQuestion,
    PersonsQuestion,
)
from node.tasks.department import Department

HOME = "/my-data"
COOKIE = "concordat-my-data"

MAX_AGE_S = 60
"""How long ago a person may have signed in at the issuer. So most of SIGN_IN_MS is left to her."""

CLIENTS_MAX = 100
"""Limit of cached OpenID Connect clients. The ledger names few issuers at a time."""

LISTS_MAX = 5_000
LISTS_BYTES_MAX = 256 * 1024 * 1024
"""Limits of the lists in memory."""

YEAR_DAYS = 365

NEWEST = 5
"""Uses of an office that stand on the page. The others are folded below them."""

FORMAT = '{"format":"concordat/uses/1",'
"""Beginning of the file that a person takes away. `client/browser/uses.js` checks it."""

Result = TypeVar("Result")


@dataclass(slots=True)
class HeldList:
    """The list of a person who is signed in.

    key: in her cookie. mark: in addresses, no secret. csrf_token: in her forms.
    name: hers, as the issuer says. issuer: its URL. by: stands for her, as in `VerifiedSubject`.
    until_ms: until when her sign-in counts. file: the answer of the offices, JSON. questions: hers,
    by office. sent: questions by the form from which they came, so that each counts once. asking:
    the task that asks the offices.
    """

    name: str
    issuer: str
    sign_in: str
    by: str
    until_ms: int
    file: bytes = b""
    asking: asyncio.Task[None] | None = None
    key: str = field(default_factory=lambda: secrets.token_urlsafe(32))
    mark: str = field(default_factory=lambda: secrets.token_hex(4))
    csrf_token: str = field(default_factory=lambda: secrets.token_urlsafe(16))
    questions: dict[str, Sequence[AskedQuestion]] = field(default_factory=dict)
    sent: dict[str, PersonsQuestion] = field(default_factory=dict)

    @property
    def view(self) -> PersonsUsesView:
        """The answer of the offices."""
        return PersonsUsesView.model_validate_json(self.file)


class Lists:
    """The lists that this node holds, and the sign-in for them.

    signer: signs cookies. questions: on the ledger.
    """

    def __init__(self, signer: CookieSigner, questions: KnownQuestions) -> None:
        """Begin without lists."""
        self.signer = signer
        self.questions = questions
        self._held: dict[str, HeldList] = {}
        self._shares: FairEvictionIndex[str, str] = FairEvictionIndex(
            count_max=LISTS_MAX, size_max=LISTS_BYTES_MAX
        )
        self._clients: LRUCache[ClientRegistration, OpenIdClient] = LRUCache(CLIENTS_MAX)
        self._clients_lock = Lock()

    def client(self, known: ClientRegistration) -> OpenIdClient:
        """Return this portal at an issuer."""
        with self._clients_lock:
            if known not in self._clients:
                self._clients[known] = OpenIdClient(known, self.signer)
            return self._clients[known]

    def keep(self, held: HeldList) -> None:
        """Keep a list, in place of the person's oldest if she has many. Raises Problem if there is
        no room."""
        self._held[held.key] = held
        for key in self._shares.add(held.key, held.by, len(held.file)):
            self._held.pop(key, None)
        if held.key not in self._held:
            raise Problem("busy", "many people look at their data now", retry_after_ms=60_000)

    def find(self, key: str, now_ms: int) -> HeldList | None:
        """Return the list of a cookie, or None if it has ended."""
        held = self._held.get(key)
        return held if held is not None and held.until_ms > now_ms else None

    def end(self, key: str) -> None:
        """Forget the list of a cookie, if it is there."""
        self._shares.remove(key)
        self._held.pop(key, None)


def _lists(visit: PageContext) -> Lists:
    lists: Lists = visit.request.app.lists
    return lists


async def _in_thread(visit: PageContext, work: Callable[..., Result], *arguments: Any) -> Result:
    """Call a function in one of the few threads for people without a session of the department."""
    found: Result = await visit.request.app.in_thread(visit, work, *arguments)
    return found


def _held(visit: PageContext) -> HeldList | None:
    """Return the list of the person who is signed in here, or None."""
    now_ms = visit.service.node.clock.now_ms()
    return _lists(visit).find(visit.request.cookies.get(COOKIE, ""), now_ms)


def _cookie(visit: PageContext, value: str, seconds: int) -> tuple[str, str]:
    address = visit.service.node.config.console.address
    more = "; Secure" if address.startswith("https://") or is_secure(visit.request) else ""
    said = f"{COOKIE}={value}; Path={HOME}; HttpOnly; SameSite=Strict; Max-Age={seconds}"
    return "Set-Cookie", said + more


# Sign-in


def _issuers(service: Department) -> list[ClientRegistration]:
    """Return this department's portal at each issuer that the ledger names for it."""
    config = service.node.config
    secret = config.console.my_data_secret_file
    return [
        ClientRegistration(
            issuer=known.url,
            client_id=portal.client_id,
            secret_file=config.base / secret if secret else None,
            scope="openid profile",
            address=config.console.address,
            home=HOME,
            max_age_s=MAX_AGE_S,
        )
        for known in issuers(service.node.view())
        for portal in known.portals
        if portal.department == service.author.department and config.console.address
    ]


def _client(visit: PageContext, issuer: str) -> OpenIdClient:
    for known in _issuers(visit.service):
        if issuer in ("", known.issuer):
            return _lists(visit).client(known)
    raise Problem("not-found", LocalizedText("nobody can sign in here to see the uses of her data"))


@contextlib.contextmanager
def _for_people() -> Iterator[None]:
    """Say in words for people of the city that a sign-in did not work."""
    try:
        yield
    except Problem as problem:
        if problem.kind not in ("provider-failed", "sign-in-failed", "sign-in-refused"):
            raise
        raise Problem("own-sign-in-failed", problem.detail, code=problem.code) from None


async def _leave(visit: PageContext) -> PageResponse:
    """Send the person to her issuer."""
    client = _client(visit, visit.query.get("issuer", ""))
    with _for_people():
        address, state = await client.begin(HOME)
    return PageResponse(address=address, status=303, headers=(client.state_cookie(state),))


async def _return(visit: PageContext) -> PageResponse:
    """Begin to ask the offices for a person who comes back from her issuer."""
    lists = _lists(visit)
    client = _client(visit, issuer_of(visit.request, lists.signer) or "unknown")
    with _for_people():
        found = await client.returned(visit.request)
        person = my_data.person_of(visit.service, found.token)
    name = str(found.claims.get("name") or "")[:100]
    held = HeldList(name, found.claims["iss"], found.token, person.by, person.ends_ms)
    lists.keep(held)
    left_s = (held.until_ms - visit.service.node.clock.now_ms()) / 1000
    asyncio.get_running_loop().call_later(left_s, lists.end, held.key)
    held.asking = asyncio.create_task(_fetch(visit.service, lists, held))
    headers = (_cookie(visit, held.key, SIGN_IN_MS // 1000), client.state_cookie(""))
    # The cookie is for requests from this site alone, and this one came from another.
    return PageResponse("opening.html", {"address": HOME, "query": ""}, headers=headers)


async def _fetch(service: Department, lists: Lists, held: HeldList) -> None:
    """Ask the offices for a person's list, and for their answers to her. Raises Problem."""
    clock = service.node.clock
    shown = await my_data.uses(
        service, _portal(clock.now_ms()), AccessLogRequest(sign_in=held.sign_in)
    )
    held.file = (FORMAT + shown.model_dump_json()[1:]).encode()
    await _hear(service, held, await run_sync(_asked, service, lists.questions))
    if lists.find(held.key, clock.now_ms()) is held:  # else she has signed out meanwhile
        lists.keep(held)


def _portal(now_ms: int) -> Token:
    return Token("my-data", "portal", "", now_ms + SIGN_IN_MS)


def _sign_out(visit: PageContext) -> PageResponse:
    """End the list here, and the sign-in at the issuer: the next person may sit at this browser."""
    held = _held(visit)
    if held is None or not _is_from(visit, held):
        return visit.go(HOME)
    _lists(visit).end(held.key)
    gone = (_cookie(visit, "", 0), ("Clear-Site-Data", '"cache"'))
    there = None
    with contextlib.suppress(Problem):  # ballots may have ended the issuer
        there = _client(visit, held.issuer).sign_out_address()
    if there is None:
        return PageResponse(address=HOME, status=303, headers=gone)
    return PageResponse("opening.html", {"address": there, "query": ""}, headers=gone)


def _is_from(visit: PageContext, held: HeldList) -> bool:
    """Return True if a form is from this person's page."""
    return visit.sent and csrf.has_valid_token(visit.typed, held.csrf_token)


# The list


class ShownUse(NamedTuple):
    """One use, or a day's. number: in the whole list. fields: in the words of the dataset."""

    number: int
    use: ListedUseView
    fields: list[str]


class ShownOffice(NamedTuple):
    """An office that used the data. times: how often. year: where they stand in the last year, as a
    path of SVG."""

    name: str
    times: int
    year: str
    uses: list[ShownUse]


async def _page(visit: PageContext) -> PageResponse:
    held = await _answered(visit)
    if held is None:
        return await _ended(visit, status=200)
    return await _in_thread(visit, _listed, visit, held)


async def _answered(visit: PageContext) -> HeldList | None:
    """Return the person's list once the offices have answered. Raises Problem if they cannot."""
    held = _held(visit)
    if held is not None and held.asking is not None:
        try:
            await asyncio.shield(held.asking)
        except Exception:
            _lists(visit).end(held.key)
            raise
    return _held(visit)  # she may have signed out meanwhile


def _listed(visit: PageContext, held: HeldList) -> PageResponse:
    """Show the list, by office. Blocks."""
    view, now_ms = held.view, visit.service.node.clock.now_ms()
    by_office: dict[str, list[ShownUse]] = {}
    for shown in _in_words(visit.service, view.uses):
        if shown.use.kind == "use":
            by_office.setdefault(shown.use.consumer, []).append(shown)
    indexes = [each.index for each in view.offices if each.index is not None]
    looks = [each for each in view.uses if each.kind == "look"]
    looked: dict[str, int] = {}  # each look is a use of each office's data
    for each in looks:
        day = visit.words.date(each.time_ms)
        looked[day] = max(looked.get(day, 0), each.count)
    return visit.show(
        "my-data.html",
        held=held,
        person=view.person,
        offices=[
            ShownOffice(name, sum(each.use.count for each in uses), _year(uses, now_ms), uses)
            for name, uses in by_office.items()
        ],
        providers=view.offices,
        missing=[each for each in view.offices if each.missing and not each.index],
        late=[each for each in view.offices if each.missing and each.index],
        disputed=[each for each in view.offices if each.index and each.index.disputed_by],
        more=view.more,
        looks=looked,
        look_receipts=" ".join(one.record_id[:16] for each in looks for one in each.receipts),
        complete_ms=min((each.until_ms for each in indexes), default=None),
        questions=sorted(
            ((office, each) for office, asked in held.questions.items() for each in asked),
            key=lambda one: -one[1].question.asked_ms,
        ),
        answer_ms=ANSWER_MS,
        newest_count=NEWEST,
    )


def _in_words(service: Department, uses: Sequence[ListedUseView]) -> list[ShownUse]:
    """Say in the words of each dataset what was read. Blocks.

    The office had to know the person's number before. So it is named only if it read nothing else.
    """
    described: dict[tuple[str, str], Description] = {}
    with snapshot_of(service) as view:
        for name in {(each.provider, each.dataset) for each in uses}:
            known = dataset(view, *name)
            assert known is not None, "a use has its dataset"
            described[name] = parse_description(read_document(view.reader.get, known.document))
    found = []
    for number, each in enumerate(uses):
        about, asked = described[each.provider, each.dataset], each.fields or []
        words = {known.name: known.meaning or known.name for known in about.fields}
        others = [name for name in asked if name != about.subject_field]
        found.append(ShownUse(number, each, [words.get(name, name) for name in others or asked]))
    return found


def _year(uses: Sequence[ShownUse], now_ms: int) -> str:
    """Draw a line for each day of the last year with a use, on a base of one unit a day."""
    days = {(now_ms - each.use.time_ms) // DAY_MS for each in uses}
    return "".join(f"M{YEAR_DAYS - day} 3V21" for day in sorted(days) if 0 <= day < YEAR_DAYS)


async def _file(visit: PageContext) -> PageResponse:
    """Give the list with its proofs to the person whose page asks for it."""
    held = await _named(visit)
    if held is None:
        raise Problem("not-found", LocalizedText("this list has ended; sign in again"))
    day = iso_day(visit.service.node.clock.now_ms())
    disposition = ("Content-Disposition", f'attachment; filename="my-data-{day}.json"')
    return PageResponse(file=held.file, kind="application/json", headers=(disposition,))


async def _named(visit: PageContext) -> HeldList | None:
    """Return the person's list if the address is from her own page, and not from an earlier one."""
    held = await _answered(visit)
    return held if held is not None and visit.query.get("of") == held.mark else None


# One use, and questions about it


async def _use(visit: PageContext) -> PageResponse:
    """Show one use, or ask the office about it."""
    held = await _named(visit)
    if held is None or (visit.sent and not _is_from(visit, held)):
        return await _ended(visit)
    uses = (await _in_thread(visit, lambda: held.view)).uses
    number = visit.named["number"]
    if not number.isdecimal() or len(number) > 6 or int(number) >= len(uses):
        raise Problem("not-found", LocalizedText("this list has no such use"))
    use, refused = uses[int(number)], None
    [shown] = await _in_thread(visit, _in_words, visit.service, [use])
    if visit.sent:
        try:
            await _ask(visit, held, use)
        except Problem as problem:
            if problem.kind == "sign-in-refused":
                return await _ended(visit)
            refused = problem
        else:
            return visit.go(f"{HOME}#questions")
    return visit.show(
        "my-data-use.html",
        status=200 if refused is None else 409,
        held=held,
        use=use,
        fields=shown.fields,
        number=number,
        refused=refused,
        once=visit.once(refused),
    )


async def _ended(visit: PageContext, status: int = 401) -> PageResponse:
    """Ask the person to sign in, and show her what she typed."""
    text = str(visit.typed.get("text", ""))
    known = await _in_thread(visit, _issuers, visit.service)
    return visit.show("my-data-sign-in.html", status=status, issuers=known, text=text)


_REFUSED = {
    "looked-too-often": "asked-too-often",
    "representation-ended": "sign-in-refused",
    "sign-in-old": "sign-in-refused",
    "sign-in-refused": "sign-in-refused",
}
"""Kinds of problems by the code with which an office refuses a question."""


async def _ask(visit: PageContext, held: HeldList, use: ListedUseView) -> None:
    """Give a question to the office, and note on the ledger that it was asked. Raises Problem."""
    text = written(visit.typed, "text", most=TEXT_MAX)
    once = str(visit.typed.get("once", ""))[:100]
    receipt, service = use.receipts[0], visit.service
    question = PersonsQuestion(
        why="wrong" if visit.typed.get("why") == "wrong" else "why",
        text=text,
        grant_id=bytes.fromhex(use.grant_id),
        record_id=bytes.fromhex(receipt.record_id),
        exchange_id=None if receipt.exchange_id is None else bytes.fromhex(receipt.exchange_id),
        used_ms=use.time_ms,
        asked_ms=service.node.clock.now_ms(),
        blinding=secrets.token_bytes(32),
    )
    known = held.sent.get(once)
    if known is None or known.text != text:
        if len(held.sent) >= QUESTIONS_MAX:
            held.sent.clear()
        held.sent[once] = known = question
    try:
        said = await service.asking.ask(use.consumer, held.sign_in, known)
    except PeerUnavailable:
        raise Problem("office-silent", f"{use.consumer_title} does not answer") from None
    except RpcError as error:
        raise Problem(_REFUSED.get(error.code, "office-silent"), error.detail) from None
    body = QuestionAsk(use.consumer, TOPIC, None, 0, said)
    options = WriteOptions(wait="certified", dry_run=False, key=once or None)
    portal = _portal(service.node.clock.now_ms())
    await write(service, portal, options, kind="question.ask", body=body)
    await _hear(service, held, [use.consumer])


async def _hear(service: Department, held: HeldList, offices: Sequence[str]) -> None:
    """Fetch the person's questions and their answers from offices."""
    answers = await asyncio.gather(
        *(service.asking.answers(each, held.sign_in) for each in offices)
    )
    held.questions.update(zip(offices, answers, strict=True))


def _asked(service: Department, questions: KnownQuestions) -> list[str]:
    """Return all offices that people asked here. Blocks.

    A choice by the uses of her data would tell an office that it has her among rows without names.
    """
    with snapshot_of(service) as view:
        return questions.offices(view, service.author.department)


PAGES = (
    WebPage(HOME, _page, roles=EVERYBODY),
    WebPage(f"{HOME}/sign-in", _leave, roles=EVERYBODY),
    WebPage(f"{HOME}/sign-in/return", _return, roles=EVERYBODY),
    WebPage(f"{HOME}/sign-out", _sign_out, roles=EVERYBODY),
    WebPage(f"{HOME}/list.json", _file, roles=EVERYBODY),
    WebPage(f"{HOME}/uses/{{number}}", _use, roles=EVERYBODY),
)
