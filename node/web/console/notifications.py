"""Email notifications about decisions, votes, changes of access and of datasets, and health.

Each email is a digest of all new items. An item is announced to each recipient once, and again
shortly before its deadline. A recipient whom the mail server refuses is retried alone.

Titles are untrusted, so they are reduced to one short line and never appear in headers.
A grant's terms are listed in full, but without the consumer's free text, which might name people.

If a department has several nodes, the running node with the lowest id sends the emails. The others
track what it has announced, and take over a few minutes after it disappears. Health
warnings are the exception: each node sends its own, even while it is cut off from the ledger.
"""

import json
import re
import socket
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from email.message import EmailMessage
from email.utils import localtime, make_msgid
from functools import partial
from typing import Literal, NamedTuple

import msgspec
import structlog

from common.i18n import N_
from common.terms.proposals import summarize_action
from common.terms.rows import Row
from contracts import consortium
from contracts.calendars import DAY_MS
from contracts.grants import Grant, NextAction, find_lapse_refusal, get_next_action
from contracts.text_formatting import is_printable
from ledger.quotas import select_fairly
from node.alarms import Alarm
from node.errors import NodeError
from node.outbound.mail import RecipientsRefused, Reply, deliver
from node.replication.storage.ledger_view import LedgerView
from node.system.files import write_atomically
from node.system.periodic import run_periodically
from node.system.threads import in_thread
from node.web.console.grant_cache import GrantCache
from node.web.console.i18n import Translator
from node.web.console.pending_votes import list_pending_votes
from node.web.console.views.access_changes import list_notices
from node.web.console.views.dataset_changes import describe_dataset_change
from node.web.console.views.grant_history import grant_title
from node.web.console.views.grant_notices import FILTER_CHANGED, Notice, list_decided_terms
from node.web.console.views.inbox import SHOWN_MAX, is_task_of
from node.web.console.views.renewals import (
    AMENDMENT_LAPSED,
    format_renewal_command,
    list_grants_to_renew,
)
from node.web.handlers.consortium import action_to_json, find_owners, get_title
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grant_descriptions import get_department_title, list_grant_terms
from node.web.handlers.ledger_reads import open_snapshot
from node.web.health.checks import HealthCheck

POLL_INTERVAL_S = 300.0
"""Interval between polls for pending items. A poll sends at most one email per role and address."""

BACKOFF_S_MAX = 3_600.0
"""Longest backoff after the mail server failed to accept an email, or rejected an address."""

COOLDOWN_MS = 3_600_000
"""Minimum interval between emails about items from one department, which prevents flooding."""

REMINDER_MS = 2 * DAY_MS
"""How long before its deadline an item's reminder is sent."""

TAKEOVER_POLLS = 3
"""Consecutive polls without a connection to the sending node, after which this one takes over."""

TITLE_MAX = 100
"""Maximum length of a title, in characters."""

LINE_MAX = 400
"""Maximum length of a reason, or of a line about what has changed, in characters."""

FINDING_MAX = 2_000
"""Maximum length of a health check's text, in characters."""

ANNOUNCED_FILE = "announced.json"
"""File in the `node.spool` directory that records announced items. If lost, all are resent."""

LINK_BREAKS = re.compile(r"://|(?<=[.。．｡:/@＠\\])(?=[^\W\d])|(?<=\d\.)(?=\d+\.\d)")
"""Positions at which a space stops email clients from turning text into a link."""

ROLE_PAGES = {
    "operator": "/console/node",
    "steward": "/console/inbox",
    "delegate": "/console/consortium",
}
"""The page that lists all pending items of each role."""

DECIDE = N_("A request is awaiting your decision")
CHANGE = N_("A grant amendment is awaiting your decision")
APPROVE = N_("A request for another department’s data is awaiting your co-approval")
ANSWER = N_("A question about your request is awaiting your reply")
CONFIRM = N_("An emergency request is awaiting your confirmation")
REVIEW = N_("An emergency access is awaiting your review")
EXPIRES = N_("Your grant expires soon, and no renewal has been requested")
EXPIRED = N_("Your grant has expired while it was in use")
RENEW = N_("Renew it on its page, or with:")
VOTE = N_("A proposal is awaiting your vote")
EMAIL_SUBJECT = N_("Pending items")
WARNINGS_SUBJECT = N_("Node warnings")
WARNINGS_INTRO = N_("The node of %(node)s needs attention. Run the commands on its server.")
DEADLINE = N_("Deadline: %(day)s")
FREE_TEXT = N_("The consumer’s own words, and changes to them, are shown only in the console.")
MORE = N_("%(count)s more:")
FOOTER = N_("You receive one email for each item, and a reminder shortly before its deadline.")

log = structlog.get_logger("concordat")


class Notification(NamedTuple):
    """An item that awaits someone's action.

    Attributes:
        key: Identifier that is stable while the item is pending.
        origin: The department that caused the item.
        role: The role that has to act.
        due_ms: The deadline, if any.
        path: URL path of the item's page.
        detail: An untrusted line that says who decided the item, and why.
        grant: The grant whose terms the email lists, if any.
        notice: If set, the email describes what it has changed about `grant` instead.
        remedy: A trusted line that says what to do.
        check: If set, the email describes this health warning instead.
    """

    key: str
    origin: str
    role: str
    sentence: str
    title: str
    due_ms: int | None
    path: str
    detail: str = ""
    grant: Grant | None = None
    notice: Notice | None = None
    remedy: str = ""
    check: HealthCheck | None = None


def pending_notifications(
    view: LedgerView,
    grants: GrantCache,
    own_department: str,
    *,
    translator: Translator,
    now_ms: int,
) -> Iterator[Notification]:
    """Yield all pending items of a department. Blocks."""
    for open_grant in grants.for_department(view, own_department, now_ms=now_ms, until_ms=0):
        yield from _grant_notifications(view, open_grant, own_department, translator, now_ms)
    for ending in list_grants_to_renew(view, grants, own_department, now_ms=now_ms):
        if get_next_action(view, ending, time_ms=now_ms) is None or ending.end_ms <= now_ms:
            yield _renewal_notification(view, ending, translator, now_ms)
    for grant, notice in list_notices(view, grants, own_department, now_ms=now_ms):
        yield _decision_notification(view, grant, notice, own_department, translator)
    for proposal in list_pending_votes(view, own_department, now_ms=now_ms):
        owners = {key: dict(owner) for key, owner in find_owners(view, proposal.action).items()}
        members = {"action": action_to_json(proposal.action), "status": "open", "owners": owners}
        description = summarize_action(translator, members, partial(get_title, view, translator))
        key, page = f"{proposal.proposal_id.hex()[:32]} vote", ROLE_PAGES["delegate"]
        yield Notification(
            key, proposal.proposer, "delegate", VOTE, description, proposal.expires_ms, page
        )


def _grant_notifications(
    view: LedgerView, grant: Grant, own_department: str, translator: Translator, now_ms: int
) -> Iterator[Notification]:
    """Yield a notification if a grant awaits this department's action."""
    awaited = get_next_action(view, grant, time_ms=now_ms)
    grant_id = grant.grant_id.hex()
    page, title = f"/console/requests/{grant_id}", grant_title(view, grant, translator)
    if awaited is not None and is_task_of(view, awaited, own_department):
        # An answer restarts the approvers' deadline, which causes a new notification.
        since_ms = grant.requested.time_ms if grant.pending is None else grant.pending.clock_from_ms
        if awaited.action == "review" and grant.end_ms <= now_ms:  # so does an emergency's end
            since_ms = grant.end_ms
        key = f"{grant_id[:32]} {awaited.action} {since_ms}"
        sentence = _action_sentence(grant, awaited, own_department)
        yield Notification(
            key, grant.consumer, "steward", sentence, title, awaited.due_ms, page, grant=grant
        )


def _decision_notification(
    view: LedgerView, grant: Grant, notice: Notice, own_department: str, translator: Translator
) -> Notification:
    grant_id = grant.grant_id.hex()
    name = partial(get_department_title, view, language=translator)
    title, detail = grant_title(view, grant, translator), ", ".join(map(name, notice.authors))
    is_own = grant.consumer == own_department
    has_free_text = bool(notice.reason) and not is_own and notice.department == grant.consumer
    if notice.reason and not has_free_text:
        detail += f": {notice.reason}"
    return Notification(
        key=f"{grant_id[:32]} access {notice.time_ms} {notice.department} cause {notice.cause}",
        origin=notice.department or own_department,
        role="steward",
        sentence=notice.get_sentence(grant, own_department),
        title=title if is_own else f"{name(grant.consumer)}: {title}",
        due_ms=None,
        path=f"/console/requests/{grant_id}",
        detail=detail,
        grant=grant,
        notice=notice,
        remedy=translator(FREE_TEXT) if has_free_text else "",
    )


def _renewal_notification(
    view: LedgerView, grant: Grant, translator: Translator, now_ms: int
) -> Notification:
    grant_id, until_ms = grant.grant_id.hex(), grant.request.valid_until_ms
    has_expired = until_ms <= now_ms
    remedy = f"{translator(RENEW)} {format_renewal_command(grant)}"
    if grant.pending is not None:
        remedy = translator(AMENDMENT_LAPSED) if find_lapse_refusal(grant, time_ms=now_ms) else ""
    return Notification(
        key=f"{grant_id[:32]} {'ended' if has_expired else 'ends'} {until_ms}",
        origin=grant.consumer,
        role="steward",
        sentence=EXPIRED if has_expired else EXPIRES,
        title=grant_title(view, grant, translator),
        due_ms=None if has_expired else until_ms,
        path=f"/console/requests/{grant_id}",
        remedy=remedy,
    )


def _health_notification(check: HealthCheck, own_department: str) -> Notification:
    return Notification(
        key=check.key,
        origin=own_department,
        role="operator",
        sentence=check.title,
        title="",
        due_ms=check.due_ms,
        path=ROLE_PAGES["operator"],
        check=check,
    )


def _action_sentence(grant: Grant, awaited: NextAction, own_department: str) -> str:
    if awaited.action != "decide":
        return {"answer": ANSWER, "confirm": CONFIRM, "review": REVIEW}[awaited.action]
    if grant.request.provider != own_department:
        return APPROVE
    return CHANGE if grant.pending is not None and grant.pending.version > 1 else DECIDE


def sanitize_title(title: str) -> str:
    """Reduce an untrusted title to one short line that email clients will not turn into a link."""
    return _truncate(_sanitize_line(title[: 4 * TITLE_MAX]), TITLE_MAX)


def _truncate(line: str, length_max: int) -> str:
    return line if len(line) <= length_max else f"{line[: length_max - 1]}…"


def _sanitize_line(text: str) -> str:
    return " ".join(LINK_BREAKS.sub(" ", _to_printable(text)).split())


def _to_printable(text: str) -> str:
    return "".join(character if is_printable(character) else " " for character in text)


class _Refusal(NamedTuple):
    """Why the mail server refused an address, and when, on the monotonic clock."""

    reply: Reply
    time_s: float


class Notifier:
    """Sends one department's notification emails from this node."""

    def __init__(self, department: DepartmentContext, grants: GrantCache) -> None:
        """Load the announced items, or start with none if their file is unreadable.

        Args:
            grants: May be shared with the notifiers of other departments.
        """
        self._department = department
        self._grants = grants
        config = department.config
        self._translator = Translator(config.mail.language, config.console.zone)
        self._path = config.path(config.node.spool) / ANNOUNCED_FILE
        self._announced = self._load_announced()
        self._saved = dict(self._announced)
        self._missed_polls = 0
        self._last_sent_ms: dict[tuple[str, str], int] = {}  # by `_recipient_key` and origin
        self._refusals: dict[str, _Refusal] = {}  # by address
        self._interval_s = POLL_INTERVAL_S

    async def run(self) -> None:
        """Send notifications periodically, until cancelled."""
        await run_periodically(
            self._poll_with_backoff, interval_s=POLL_INTERVAL_S, delay_s=POLL_INTERVAL_S
        )

    async def _poll_with_backoff(self) -> float:
        """Poll once and return the seconds until the next poll (exponential backoff on failure)."""
        rejected = [
            address
            for address, (reply, time_s) in self._refusals.items()
            if not reply.is_transient and time.monotonic() - time_s < BACKOFF_S_MAX
        ]
        try:
            # A refused address has its own schedule, and must not delay the others' emails.
            with suppress(RecipientsRefused):
                await self.poll(skip=rejected)
        except NodeError as error:
            self._interval_s = min(2 * self._interval_s, BACKOFF_S_MAX)
            problem = f"{error}. {error.remedy}"
        else:
            self._interval_s = POLL_INTERVAL_S
            # Without the reply's text: its queue id would make this a new warning every time.
            problem = "; ".join(
                f"{self._department.config.mail.server} {reply.verb} {address} ({reply.code})"
                for address, (reply, _) in sorted(self._refusals.items())
            )
        alarms, department_name = self._department.node.alarms, self._department.name
        if problem:
            alarms.activate(Alarm("email-failed", problem, department_name), about=department_name)
        else:
            alarms.clear("email-failed", about=department_name)
        return self._interval_s

    async def poll(self, *, skip: Collection[str] = ()) -> None:
        """Send the new items, in one email for the recipients of a role who lack the same ones.

        While the node is behind the ledger, it sends only health warnings, because the other items
        may be outdated.

        Args:
            skip: Addresses whose items wait for a later poll.

        Raises:
            RecipientsRefused: The mail server refused every recipient of a role.
            NodeError: An email could not be delivered for another reason.
        """
        department = self._department
        now_ms, sender = department.node.ledger_clock.now_ms(), self._current_sender()
        visible = {check.key for check in department.health_checks}
        warnings = [
            _health_notification(check, department.name)
            for check in department.health.warning_tracker.select(department.health.checks)
            if check.key in visible
        ]
        self._refusals = {each: self._refusals[each] for each in self._refusals if each in skip}
        announce = partial(self._announce, now_ms=now_ms, skip=skip)
        try:
            failures = await announce("operator", warnings, sends=True)
            if department.health.not_ready_reason() is None and sender != "unclear":
                pending = await in_thread(self._pending, now_ms)
                for role in ("steward", "delegate"):
                    items = [each for each in pending if each.role == role]
                    failures += await announce(role, items, sends=sender == "this")
        finally:
            await self._save_announced()
        if failures:  # preferably one that calls for a backoff
            raise min(failures, key=lambda each: isinstance(each, RecipientsRefused))

    async def _announce(
        self,
        role: str,
        pending: Sequence[Notification],
        *,
        now_ms: int,
        skip: Collection[str],
        sends: bool,
    ) -> list[NodeError]:
        """Email a role's new items, and forget those that are no longer pending.

        Args:
            sends: False if another node sends the email, so that this one only keeps track.

        Returns:
            Why emails could not be delivered. Other roles may still get theirs.
        """
        everyone = dict.fromkeys(self._department.config.mail.recipients[role])
        items = {each.key: each for each in sorted(pending, key=_by_deadline)}
        stages = {key: _stage(item, now_ms) for key, item in items.items()}
        self._prune_announced(role, everyone, stages)
        addresses_by_keys: dict[tuple[str, ...], list[str]] = {}
        for address in everyone:
            keys = self._select_new(_recipient_key(role, address), items, stages)
            if keys and address not in skip:
                addresses_by_keys.setdefault(keys, []).append(address)

        def record(new: Sequence[Notification], addresses: Sequence[str]) -> None:
            for recipient in (_recipient_key(role, address) for address in addresses):
                self._last_sent_ms |= {(recipient, each.origin): _monotonic_ms() for each in new}
                announced = self._announced[recipient]
                self._announced[recipient] = announced | {
                    each.key: stages[each.key] for each in new
                }

        failures: list[NodeError] = []
        for keys, addresses in addresses_by_keys.items():
            new = [items[key] for key in keys]
            if not sends:
                record(new, addresses)
                continue
            try:
                email = await in_thread(self._build_email, role, new)
                await self._send(email, addresses, partial(record, new))
            except RecipientsRefused as error:
                if everyone.keys() <= self._refusals.keys():
                    failures.append(error)
            except NodeError as error:
                failures.append(error)
            await self._save_announced()  # the next email may take minutes
        return failures

    async def _send(
        self,
        email: EmailMessage,
        addresses: Sequence[str],
        on_sent: Callable[[Sequence[str]], None],
    ) -> None:
        """Send an email to the addresses that the server accepts, and pass those to `on_sent`.

        Raises:
            NodeError: Nobody got the email.
        """
        config = self._department.config
        while True:  # each refusal shortens the list
            try:
                return await deliver(config, email, addresses, on_sent=partial(on_sent, addresses))
            except RecipientsRefused as error:
                for address, reply in error.replies.items():
                    log.warning(
                        "the mail server refused a recipient", address=address, reply=str(reply)
                    )
                    self._refusals[address] = _Refusal(reply, time.monotonic())
                addresses = [each for each in addresses if each not in error.replies]
                if not addresses:
                    raise

    def _prune_announced(
        self, role: str, addresses: Collection[str], stages: Mapping[str, int]
    ) -> None:
        """Keep only a role's current addresses, and their items that are still pending."""
        before = self._announced
        self._announced = {name: before[name] for name in before if name.partition(" ")[0] != role}
        for recipient in (_recipient_key(role, address) for address in addresses):
            known = before.get(recipient, before.get(role, {}))  # 0.5.0 stored one list per role
            self._announced[recipient] = {  # min() rearms the reminder of a postponed deadline
                key: min(before_stage, stage)
                for key, stage in stages.items()
                # 0.5.0 stored the key of a notice without its cause.
                if (before_stage := known.get(key) or known.get(key.partition(" cause ")[0]))
            }

    def _select_new(
        self, recipient: str, items: Mapping[str, Notification], stages: Mapping[str, int]
    ) -> tuple[str, ...]:
        """Return the keys of the items that are due to be announced to a recipient."""
        cooled_ms = _monotonic_ms() - COOLDOWN_MS
        return tuple(
            key
            for key, item in items.items()
            if self._announced[recipient].get(key, 0) < stages[key]
            and self._last_sent_ms.get((recipient, item.origin), cooled_ms) <= cooled_ms
        )

    def _pending(self, now_ms: int) -> list[Notification]:
        """Return the pending items on the ledger. Blocks."""
        with open_snapshot(self._department) as view:
            pending = pending_notifications(
                view,
                self._grants,
                self._department.name,
                translator=self._translator,
                now_ms=now_ms,
            )
            return list(pending)

    def _current_sender(self) -> Literal["this", "other", "unclear"]:
        """Determine which node sends the emails: "unclear" while a takeover is pending.

        A hosted department has only this node.
        """
        if self._department.is_hosted:
            return "this"
        node = self._department.node
        view, own_id = node.executed_view(), node.identity.node_id
        lower_ids = [
            node_id
            for node_id in consortium.get_active_nodes(view)
            if node_id < own_id
            and not node.peer_monitor.is_on_hold(node_id)
            and (peer := consortium.get_node(view, node_id)) is not None
            and peer.department == node.department
        ]
        connected = frozenset() if node.network is None else node.network.connected
        if connected.intersection(lower_ids):
            self._missed_polls = 0
            return "other"
        self._missed_polls += 1
        return "unclear" if lower_ids and self._missed_polls < TAKEOVER_POLLS else "this"

    def _build_email(self, role: str, notifications: Sequence[Notification]) -> EmailMessage:
        translator, config = self._translator, self._department.config
        url = config.console.base_url + ROLE_PAGES[role]
        shown = select_fairly(
            notifications,
            SHOWN_MAX,
            # A department's many requests or changed datasets must not crowd out its revocation.
            owner_of=lambda each: (each.origin, each.sentence),
        )
        parts, subject = ["\n".join(self._describe(each)) for each in shown], EMAIL_SUBJECT
        omitted = Counter(each.sentence for each in notifications)
        omitted -= Counter(each.sentence for each in shown)
        if omitted:
            more = translator(MORE, count=translator.format_number(omitted.total()))
            kinds = [
                f"  {translator(sentence)} ({translator.format_number(count)})"
                for sentence, count in omitted.items()
            ]
            parts.append("\n".join([more, *kinds, url]))
        if role == "operator":
            intro = translator(WARNINGS_INTRO, node=self._describe_node())
            parts, subject = [f"{intro}\n{url}", *parts], WARNINGS_SUBJECT
        email = EmailMessage()
        email["Subject"] = f"Concordat: {translator(subject)} ({len(notifications)})"
        email["From"] = config.mail.sender
        email["To"] = ", ".join(config.mail.recipients[role])
        email["Date"] = localtime()
        email["Message-ID"] = make_msgid(domain=config.mail.sender.rpartition("@")[2])
        email["Auto-Submitted"] = "auto-generated"  # suppresses auto-replies (RFC 3834)
        text = "\n\n".join([*parts, translator(FOOTER)]) + "\n"
        email.set_content(text, cte="quoted-printable")  # some servers accept only ASCII
        return email

    def _describe_node(self) -> str:
        """Name this node, so that the operator can tell it from the department's others."""
        node = self._department.node
        if self._department.is_hosted:
            return node.department
        return f"{node.department} ({socket.gethostname()}, {node.identity.node_id.hex()[:16]})"

    def _describe(self, item: Notification) -> Iterator[str]:
        """Yield the lines of an email's item. Blocks."""
        translator = self._translator
        if item.check is not None:
            # File names and addresses must stay intact, so only URLs are broken up.
            finding = translator.translate_message(item.check.text).replace("://", ": //")
            yield f"{translator(item.sentence)}: {_truncate(_to_printable(finding), FINDING_MAX)}"
            yield _to_printable(translator.translate_message(item.check.remedy))
            return
        yield f"{translator(item.sentence)}: {sanitize_title(item.title)}"
        if item.detail:
            yield _truncate(_sanitize_line(item.detail), LINE_MAX)
        if item.grant is not None and item.notice is not None:
            yield from self._describe_notice(item.grant, item.notice)
        elif item.grant is not None:
            yield from self._list_terms(item.grant)
        if item.due_ms is not None:
            yield translator(DEADLINE, day=translator.format_end(item.due_ms))
        if item.remedy:
            yield item.remedy
        yield self._department.config.console.base_url + item.path

    def _describe_notice(self, grant: Grant, notice: Notice) -> Iterator[str]:
        """Yield the lines that say what a notice has changed. Blocks."""
        view, translator = self._department.node.view(), self._translator
        if notice.dataset_change is not None:
            effect, rows = describe_dataset_change(view, translator, grant, notice.dataset_change)
            yield effect
        else:
            rows = list_decided_terms(view, translator, grant, notice, with_free_text=False)
        if notice.has_new_filter and grant.consumer == self._department.name:
            yield translator(FILTER_CHANGED)
        yield from (_truncate(line, LINE_MAX) for line in self._format_rows(rows))

    def _list_terms(self, grant: Grant) -> Iterator[str]:
        """Yield the terms that await action as indented lines. Blocks."""
        node, translator, pending = self._department.node, self._translator, grant.pending
        terms = grant.allowed_terms
        now_ms = node.ledger_clock.now_ms()
        rows = list_grant_terms(
            node.view(),
            translator,
            grant,
            terms,
            time_ms=now_ms,
            is_pending=pending is not None,
            with_free_text=False,
        )
        yield from self._format_rows(rows)
        yield f"  {translator(FREE_TEXT)}"

    def _format_rows(self, rows: Sequence[Row]) -> Iterator[str]:
        for row in rows:
            yield f"  {row.label}{self._translator(': ')}{_sanitize_line(row.text)}"
            yield from (f"    {_sanitize_line(line)}" for line in row.changes)

    def _load_announced(self) -> dict[str, dict[str, int]]:
        """Return the stage of each announced item, by `_recipient_key` and the item's key."""
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=dict[str, dict[str, int]])
        except OSError, msgspec.DecodeError:
            return {}

    async def _save_announced(self) -> None:
        if self._announced != self._saved:
            content = json.dumps(self._announced, indent=1).encode()
            await in_thread(write_atomically, self._path, content, mode=0o600)
            self._saved = dict(self._announced)


def _recipient_key(role: str, address: str) -> str:
    return f"{role} {address}"


def _monotonic_ms() -> int:
    return time.monotonic_ns() // 1_000_000  # ledger time can stand still


def _by_deadline(notification: Notification) -> tuple[float, bool, str]:
    """Return the sort key. Among notices, those that stop, restore or deny access come first."""
    due_ms, notice = notification.due_ms, notification.notice
    is_routine = notice is not None and notice.wording.effect is None
    return float("inf") if due_ms is None else due_ms, is_routine, notification.key


def _stage(notification: Notification, now_ms: int) -> int:
    """Return 1 if an item is due for its first announcement, or 2 for its final reminder."""
    is_urgent = notification.due_ms is not None and notification.due_ms - now_ms <= REMINDER_MS
    return 2 if is_urgent else 1
