"""Mails about what waits for people of the department: decisions, answers, votes, grants that end.

One mail has everything that is new. Each thing comes once, and once more shortly before its
deadline. Others wrote the titles, so a mail has them on one short line, and never in its headers.

If a department has several nodes, the one with the lowest id that runs sends the mails. The others
follow what it has announced, and take over some minutes after it has gone.
"""

import asyncio
import json
import re
from collections.abc import Iterator, Sequence
from email.message import EmailMessage
from email.utils import localtime, make_msgid
from typing import Literal, NamedTuple
from zoneinfo import ZoneInfo

import structlog

from contracts import consortium
from contracts.calendars import DAY_MS
from contracts.consortium import departments_in_force
from contracts.governance import open_proposals
from contracts.grants import Grant, NextAction, grant, turn
from ledger.quotas import shared
from node.config import mail_addresses
from node.console.grant_cache import OpenGrants
from node.console.i18n import N_, Translator
from node.console.inquiry_cache import KnownQuestions
from node.console.views.consortium import Titles
from node.console.views.grant_history import title_of
from node.console.views.inbox import SHOWN_MAX, SOON_MS
from node.http.pagination import snapshot_of
from node.http.routes.consortium import described
from node.privacy.inquiries import ANSWER_MS, TOPIC
from node.replica.errors import NodeError
from node.replica.ports import Alarm
from node.storage.leveldb import StateView
from node.system.files import write_whole
from node.system.periodic import run_periodically
from node.tasks.department import Department
from node.tasks.mail import deliver

LOOK_S = 300.0
"""Seconds between two looks at what waits. Each leaves one mail to each role at most."""

WAIT_S_MAX = 3_600.0
"""Longest pause before a mail server that took no mail is tried again, in seconds."""

AGAIN_MS = 3_600_000
"""Least time between two mails about things of the same department. So nobody can send many."""

LAST_MS = 2 * DAY_MS
"""Time before a deadline from which a thing is announced for the last time."""

LOOKS_MISSED = 3
"""Looks in a row that miss the node that sends the mails. At the last one, another one begins."""

TITLE_MAX = 100
"""Limit of the characters of a title."""

ANNOUNCED_FILE = "announced.json"
"""The file in the folder `node.spool`: what was announced. Without it, all comes once more."""

LINKING = re.compile(r"://|(?<=[.。．｡:/@＠\\])(?=[^\W\d])|(?<=\d\.)(?=\d+\.\d)")
"""Places of a text by which mail programs know a link, though it is in no address."""

PAGES_OF = {"steward": "/console/waiting", "delegate": "/console/consortium"}
"""The page that has everything that waits for a role."""

DECIDE = N_("A request waits for your decision")
CHANGE = N_("A change of a grant waits for your decision")
APPROVE = N_("A request for another department’s data waits for your approval, too")
ANSWER = N_("A question about your request waits for your answer")
CONFIRM = N_("An emergency waits for your confirmation")
REVIEW = N_("An emergency waits for your review")
ENDS = N_("Your grant ends soon, and no renewal was asked for")
EXPLAIN = N_("An auditor’s question waits for your answer")
TELL = N_("A person asks why your department used their data")
EXCHANGES = N_("Exchanges")
VOTE = N_("A proposal waits for your vote")
SUBJECT = N_("Waiting for you")
DEADLINE = N_("Deadline: %(day)s")
MORE = N_("%(count)s more:")
WHY = N_("You get one mail about each of these, and another one shortly before its deadline.")

log = structlog.get_logger("concordat")


class Notice(NamedTuple):
    """A thing that waits for somebody. key: the same as long as it waits. role: of those who act.

    by: the department that made it wait. due_ms: its deadline, None if there is none. path: of its
    page.
    """

    key: str
    by: str
    role: str
    sentence: str
    title: str
    due_ms: int | None
    path: str


def notices(
    view: StateView,
    grants: OpenGrants,
    questions: KnownQuestions,
    own: str,
    *,
    words: Translator,
    now_ms: int,
) -> Iterator[Notice]:
    """Yield everything that waits for people of a department. Blocks."""
    for known in grants.of(view, own, now_ms=now_ms, until_ms=now_ms + SOON_MS):
        yield from _about(view, known, own, now_ms)
    for each in questions.to(view, own):
        about = None if each.asked.grant_id is None else grant(view, each.asked.grant_id)
        title = words(EXCHANGES) if about is None else title_of(view, about)
        name, by = each.question_id.hex(), each.act.department
        page = f"/console/questions/{name}"
        is_persons = each.asked.topic == TOPIC
        said, due_ms = (TELL, each.act.time_ms + ANSWER_MS) if is_persons else (EXPLAIN, None)
        yield Notice(f"{name[:32]} explain", by, "steward", said, title, due_ms, page)
    in_force = departments_in_force(view)
    for proposer in in_force if own in in_force else ():
        for proposal in open_proposals(view, proposer, time_ms=now_ms):
            if own not in (cast.department for cast in proposal.ballots):
                deed = Titles(()).deed(words, described(proposal.action))
                key = f"{proposal.proposal_id.hex()[:32]} vote"
                page = PAGES_OF["delegate"]
                yield Notice(key, proposer, "delegate", VOTE, deed, proposal.expires_ms, page)


def _about(view: StateView, known: Grant, own: str, now_ms: int) -> Iterator[Notice]:
    """Yield the notice of a grant, if it waits for this department or ends soon."""
    found = turn(view, known, time_ms=now_ms)
    name = known.grant_id.hex()
    page, title = f"/console/requests/{name}", title_of(view, known)
    if found is not None and own in found.departments:
        # An answer begins the time of the deciders anew, and so another notice.
        since_ms = known.requested.time_ms if known.pending is None else known.pending.clock_from_ms
        key = f"{name[:32]} {found.action} {since_ms}"
        said = _sentence(known, found, own)
        yield Notice(key, known.consumer, "steward", said, title, found.due_ms, page)
        return
    until_ms = known.request.valid_until_ms
    is_own = known.consumer == own and known.status == "approved" and known.emergency is None
    if is_own and known.pending is None and now_ms < until_ms < now_ms + SOON_MS:
        yield Notice(f"{name[:32]} ends {until_ms}", own, "steward", ENDS, title, until_ms, page)


def _sentence(known: Grant, found: NextAction, own: str) -> str:
    if found.action != "decide":
        return {"answer": ANSWER, "confirm": CONFIRM, "review": REVIEW}[found.action]
    if known.request.provider != own:
        return APPROVE
    return CHANGE if known.pending is not None and known.pending.version > 1 else DECIDE


def plain(title: str) -> str:
    """Return a title of somebody else as one short line, in which mail programs see no link."""
    line = "".join(each if each.isprintable() else " " for each in title[: 4 * TITLE_MAX])
    line = " ".join(LINKING.sub(" ", line).split())
    return line if len(line) <= TITLE_MAX else f"{line[: TITLE_MAX - 1]}…"


class Notices:
    """The mails of one department from this node. grants: also those of others may share it."""

    def __init__(self, service: Department, grants: OpenGrants) -> None:
        """Read what was announced. An unreadable list begins anew."""
        self._service = service
        self._grants = grants
        self._questions = KnownQuestions()
        config = service.config
        zone = config.console.time_zone
        self._words = Translator(config.mail.language, ZoneInfo(zone) if zone else None)
        self._path = config.path(config.node.spool) / ANNOUNCED_FILE
        self._announced = self._read()
        self._missed = 0
        self._mailed: dict[tuple[str, str], int] = {}
        self._pause_s = LOOK_S

    async def run(self) -> None:
        """Send notifications periodically, until cancelled."""
        await run_periodically(self._look_with_backoff, interval_s=LOOK_S, delay_s=LOOK_S)

    async def _look_with_backoff(self) -> float:
        """Return the seconds until the next attempt, which double after each failure."""
        alarms, about = self._service.node.alarms, self._service.author.department
        try:
            await self.look()
        except NodeError as error:
            self._pause_s = min(2 * self._pause_s, WAIT_S_MAX)
            alarms.stands(Alarm("mail-unsent", f"{error}. {error.remedy}"), about=about)
        else:
            self._pause_s = LOOK_S
            alarms.is_over("mail-unsent", about=about)
        return self._pause_s

    async def look(self) -> None:
        """Send what is new, in one mail to each role. Raises NodeError if that fails.

        While the node is behind the ledger, it sends nothing: that may be decided already.
        """
        service = self._service
        sender = self._sender()
        if service.health.obstacle() is not None or sender == "unclear":
            return
        now_ms = service.node.ledger_clock.now_ms()
        found = await asyncio.to_thread(self._found, now_ms)
        stages = {each.key: _stage(each, now_ms) for each in found}
        kept = {  # a deadline may have moved away since
            key: min(stage, self._announced[key])
            for key, stage in stages.items()
            if key in self._announced
        }
        failure: NodeError | None = None
        try:
            for role, page in PAGES_OF.items():
                to = mail_addresses(getattr(service.config.mail, f"{role}s"))
                new = [
                    each
                    for each in found
                    if each.role == role
                    and kept.get(each.key, 0) < stages[each.key]
                    and now_ms - self._mailed.get((role, each.by), -AGAIN_MS) >= AGAIN_MS
                ]
                if to and new:
                    if sender == "this":
                        try:
                            await deliver(service.config, self._mail(to, new, page))
                        except NodeError as error:  # the other role gets its mail all the same
                            failure = error
                            continue
                    self._mailed |= {(role, each.by): now_ms for each in new}
                    kept |= {each.key: stages[each.key] for each in new}
        finally:
            if kept != self._announced:
                self._announced = kept
                content = json.dumps(kept, indent=1).encode()
                await asyncio.to_thread(write_whole, self._path, content, mode=0o600)
        if failure is not None:
            raise failure

    def _found(self, now_ms: int) -> list[Notice]:
        """Return what waits, the nearest deadline first. Blocks."""
        own = self._service.author.department
        with snapshot_of(self._service) as view:
            open_ = self._grants, self._questions
            found = notices(view, *open_, own, words=self._words, now_ms=now_ms)
            return sorted(found, key=_by_deadline)

    def _sender(self) -> Literal["this", "other", "unclear"]:
        """Return which node of the department sends the mails now. A guest has this one alone."""
        if self._service.is_guest:
            return "this"
        node = self._service.node
        view, own = node.executed_view(), node.identity.node_id
        before = [
            each
            for each in consortium.nodes(view)
            if each < own
            and (known := consortium.node(view, each)) is not None
            and known.department == node.department
        ]
        connected = frozenset() if node.network is None else node.network.connected
        if connected.intersection(before):
            self._missed = 0
            return "other"
        self._missed += 1
        return "unclear" if before and self._missed < LOOKS_MISSED else "this"

    def _mail(self, to: Sequence[str], new: Sequence[Notice], page: str) -> EmailMessage:
        words, config = self._words, self._service.config
        address = config.console.address.rstrip("/")
        parts = []
        for each in shared(new, SHOWN_MAX, owner_of=lambda each: each.by):
            lines = [f"{words(each.sentence)}: {plain(each.title)}"]
            if each.due_ms is not None:
                lines.append(words(DEADLINE, day=words.moment(each.due_ms - 1)))
            parts.append("\n".join([*lines, address + each.path]))
        if len(new) > SHOWN_MAX:
            more = words(MORE, count=words.number(len(new) - SHOWN_MAX))
            parts.append(f"{more}\n{address}{page}")
        mail = EmailMessage()
        mail["Subject"] = f"Concordat: {words(SUBJECT)} ({len(new)})"
        mail["From"] = config.mail.sender
        mail["To"] = ", ".join(to)
        mail["Date"] = localtime()
        mail["Message-ID"] = make_msgid(domain=config.mail.sender.rpartition("@")[2])
        mail["Auto-Submitted"] = "auto-generated"  # RFC 3834: no program answers it
        text = "\n\n".join([*parts, words(WHY)]) + "\n"
        mail.set_content(text, cte="quoted-printable")  # some servers take ASCII alone
        return mail

    def _read(self) -> dict[str, int]:
        try:
            announced: dict[str, int] = json.loads(self._path.read_bytes())
            return {str(key): int(stage) for key, stage in announced.items()}
        except (OSError, ValueError, TypeError, AttributeError):
            return {}


def _by_deadline(each: Notice) -> tuple[float, str]:
    return float("inf") if each.due_ms is None else each.due_ms, each.key


def _stage(each: Notice, now_ms: int) -> int:
    """Return 2 for the last announcement of a thing, 1 for the one before."""
    return 1 if each.due_ms is None or each.due_ms - now_ms > LAST_MS else 2
