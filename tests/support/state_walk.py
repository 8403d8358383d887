"""Takes the actions that grants' pages offer, and checks their effects and the Inboxes.

A grant's `State` is reached by a *path* of steps such as "provider:approve". Paths are replayed as
records, which is fast. Only the step under test goes through the console.
"""

import asyncio
import re
from collections import defaultdict
from collections.abc import Awaitable, Iterable, Iterator
from datetime import UTC, datetime
from itertools import count
from typing import Any, NamedTuple

from lxml.html import HtmlElement
from msgspec.structs import replace

from contracts.calendars import DAY_MS
from contracts.emergencies import EmergencyStart
from contracts.grants import Grant, GrantAmend, GrantApprove, GrantRequest, PartialApproval
from contracts.limits import Limits
from ledger.codec import Format
from node.admin.dev import _submit
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.roles import READER_ROLES
from node.web.console.views.grant_history import get_action, iter_history
from node.web.console.views.grants import get_grant_status
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grant_actions import build_action_records
from support.console_client import ConsoleClient
from support.grants import grant_seen_by
from support.node_pair import PURPOSE, Pair
from support.page_actions import Offer, find_offers, open_form, parse_main, read_text, submit

PARTIES = ("provider", "consumer", "co-approver")
FIELDS, ADDED, WITHHELD = ("id_number", "name", "registered"), "born", "name"

CONCURRENCY = 8
"""Actions in progress at once. Each spends most of its time waiting for a block."""

VARIANTS = {"approve": ("approve", "approve-part"), "amend": ("amend", "renew")}
"""The ways to fill in the forms that take terms."""

UPKEEP = ("hold", "release", "defer")
"""Actions that do not depend on a pending version, and so are tried once per status."""

TOLD = {
    "approve": "{} was approved:",
    "approve-part": "{} was approved in part:",
    "refuse": "{}( request)? was refused",
    "retract": "{} was withdrawn",
    "withdraw": "given up its grant|request was withdrawn",
    "suspend": "grant was suspended",
    "resume": "suspension .* was lifted",
    "revoke": "grant was revoked",
    "defer": "date of disclosure was changed",
    "hold": "hold was placed",
    "release": "hold was released",
    "confirm": "emergency was confirmed",
    "justified": "ruled justified",
    "unjustified": "ruled unjustified",
}
"""What the other parties read about each decision. The other actions make an item pending."""

type Path = tuple[str, ...]


class State(NamedTuple):
    """What the actions on a grant depend on."""

    status: str
    is_emergency: bool
    stage: str
    subject: str
    approved_by: tuple[str, ...]
    suspended_by: tuple[str, ...]
    held_by: tuple[str, ...]
    is_reviewed: bool

    def identify(self, step: str, circumstance: str) -> tuple[object, ...]:
        """Return what makes a step in this state differ from the same step in another."""
        action = step.partition(":")[2]
        if action in UPKEEP:
            return circumstance or self.status, step
        key = (circumstance, self.status, self.is_emergency, step)
        if action.startswith("approve"):
            return *key, self.subject, self.approved_by
        if action in ("refuse", "retract"):
            return *key, self.subject if self.status == "approved" else self.stage
        if action in ("suspend", "resume"):
            return *key, self.suspended_by
        return *key, self.stage if action in ("accept", "ask", "answer") else ""


async def gather_some[Result](jobs: Iterable[Awaitable[Result]]) -> list[Result]:
    """Like `asyncio.gather`, with at most `CONCURRENCY` jobs at a time."""
    slots = asyncio.Semaphore(CONCURRENCY)

    async def run(job: Awaitable[Result]) -> Result:
        async with slots:
            return await job

    return await asyncio.gather(*map(run, jobs))


class Walk:
    """The staff of a grant's three parties and of a third department, at their consoles.

    Attributes:
        consoles: By party and role.
        expected: By party and grant, a pattern for each notice that its Inbox must have.
        paths: The shortest path to each state that was reached.
        statuses: Every status and stage that was seen, on the ledger or on a page.
        taken: The actions that were taken in the console.
    """

    def __init__(self, pair: Pair) -> None:
        self.pair = pair
        departments = (pair.provider, pair.consumer, *pair.others)
        self.departments = dict(zip((*PARTIES, "third party"), departments, strict=True))
        self.consoles: dict[tuple[str, str], ConsoleClient] = {}
        self.expected: defaultdict[tuple[str, bytes], list[str]] = defaultdict(list)
        self.grant_ids: list[bytes] = []
        self.paths: dict[State, Path] = {}
        self.statuses: set[str] = set()
        self.taken: set[str] = set()
        self._tried: set[tuple[object, ...]] = set()
        self._numbers = count()

    @property
    def now_ms(self) -> int:
        return self.pair.consumer.node.ledger_clock.now_ms()

    def format_day(self, days: int) -> str:
        return str(datetime.fromtimestamp((self.now_ms + days * DAY_MS) / 1000, UTC).date())

    async def catch_up(self, party: str) -> DepartmentContext:
        await self.departments[party].node.read_barrier(timeout_s=60)
        return self.departments[party]

    async def read(self, party: str, path: str, role: str = "steward") -> HtmlElement:
        await self.catch_up(party)
        return parse_main(await self.consoles[party, role](path))

    async def find_offers(self, party: str, path: str, role: str = "steward") -> dict[str, Offer]:
        """Return the actions on a page. A role that may not open it has none."""
        await self.catch_up(party)
        page = await self.consoles[party, role](path)
        return {} if page.status_code == 403 else find_offers(parse_main(page), path)

    async def write(self, party: str, kind: str, body: Format, **options: Any) -> bytes:
        return await _submit(self.departments[party], kind, body, None, **options)

    async def get_grant(self, grant_id: bytes) -> Grant:
        return grant_seen_by(await self.catch_up("consumer"), grant_id)

    def get_state(self, grant: Grant) -> State:
        view, pending = self.pair.consumer.node.view(), grant.pending
        self.statuses |= {grant.status, get_grant_status(view, grant, self.now_ms)}
        self.statuses |= {pending.stage} if pending else set()
        return State(
            status=grant.status,
            is_emergency=grant.emergency is not None,
            stage=pending.stage if pending else "",
            subject=_name_subject(grant),
            approved_by=pending.approved_by if pending else (),
            suspended_by=tuple(sorted(grant.suspended_by)),
            held_by=tuple(each.event.department for each in grant.holds),
            is_reviewed=bool(grant.emergency and grant.emergency.review),
        )

    # Reaching a state.

    async def create(self, dataset: str, path: Path, **changes: Any) -> bytes:
        """Create a grant by a path that starts with "request" or "emergency"."""
        terms = GrantRequest(
            *("registry", dataset, FIELDS, PURPOSE, f"task {next(self._numbers)}"),
            *("dpv:PublicInterest", "", self.now_ms, self.now_ms + DAY_MS),
            *(Limits(exchanges_max=100), False),
        )
        if path[0] == "emergency":
            start = EmergencyStart(replace(terms, **changes), "a fire")
            grant_id = await self.write("consumer", "emergency.start", start)
        else:
            terms = replace(terms, disclosure="deferred", deferred_until_ms=self.now_ms + DAY_MS)
            grant_id = await self.write("consumer", "grant.request", replace(terms, **changes))
        self.grant_ids.append(grant_id)
        for step in path[1:]:
            await self.replay(grant_id, step)
        return grant_id

    async def replay(self, grant_id: bytes, step: str) -> None:
        (party, action), grant = step.split(":"), await self.get_grant(grant_id)
        version, terms = (grant.pending or grant).version, grant.allowed_terms
        reason = f"as the {party} wishes"
        kept = tuple(name for name in terms.fields if name != WITHHELD)
        part = PartialApproval(kept, terms.valid_until_ms, terms.limits, onward=False)
        wider = replace(terms, fields=tuple(sorted({*terms.fields, ADDED})))
        longer = replace(terms, valid_until_ms=terms.valid_until_ms + DAY_MS)
        records = build_action_records(
            grant_id, version=version, comment=reason, deferred_until_ms=self.now_ms + 2 * DAY_MS
        ) | {
            "approve-part": ("grant.approve", GrantApprove(grant_id, version, part)),
            "amend": ("grant.amend", GrantAmend(grant_id, wider)),
            "renew": ("grant.amend", GrantAmend(grant_id, longer)),
        }
        await self.write(party, *records[action])
        self._expect_notices(grant, await self.get_grant(grant_id), step, reason)

    # Trying what is offered.

    async def discover(self, grant_id: bytes, *, with_all_roles: bool = False) -> list[str]:
        """Return the steps that a grant's page offers to each steward. Other roles have none."""
        steps, path = [], f"/console/requests/{grant_id.hex()}"
        for party in self.departments:
            for name in await self.find_offers(party, path):
                steps += [f"{party}:{action}" for action in VARIANTS.get(name, (name,))]
        for role in set(READER_ROLES) - {"steward"} if with_all_roles else ():
            for party in ("provider", "consumer"):
                assert not await self.find_offers(party, path, role), (party, role)
        return steps

    def select_untried(self, state: State, steps: list[str], circumstance: str = "") -> list[str]:
        keys = {state.identify(step, circumstance): step for step in steps}
        untried = [step for key, step in keys.items() if key not in self._tried]
        self._tried |= set(keys)
        return untried

    async def explore(self, dataset: str, start: str) -> None:
        """Try every offered step on a grant of its own, until no step leads to a new state."""
        level: list[Path] = [(start,)]
        while level:
            branches: list[tuple[Path, str]] = []
            for path, state, steps in await gather_some(self._inspect(dataset, x) for x in level):
                self.paths[state] = path
                branches += [(path, step) for step in self.select_untried(state, steps)]
            reached = await gather_some(self._branch(dataset, *each) for each in branches)
            first_paths = dict(reversed(reached))  # a full approval precedes that of a part
            level = [path for state, path in first_paths.items() if state not in self.paths]

    async def _inspect(self, dataset: str, path: Path) -> tuple[Path, State, list[str]]:
        grant_id = await self.create(dataset, path)
        state = self.get_state(await self.get_grant(grant_id))
        is_new = all(state[:2] != known[:2] for known in self.paths)  # by status and kind
        steps = await self.discover(grant_id, with_all_roles=is_new)
        await self.close_review(grant_id)
        return path, state, steps

    async def _branch(self, dataset: str, path: Path, step: str) -> tuple[State, Path]:
        grant_id = await self.create(dataset, path)
        await self.take(grant_id, step)
        state = self.get_state(await self.get_grant(grant_id))
        await self.close_review(grant_id)
        return state, (*path, step)

    async def close_review(self, grant_id: bytes) -> None:
        """Review a confirmed emergency, because only a few can await their review."""
        emergency = (await self.get_grant(grant_id)).emergency
        if emergency is not None and emergency.confirmed and not emergency.review:
            await self.replay(grant_id, "co-approver:unjustified")

    async def take(self, grant_id: bytes, step: str) -> None:
        """Take a step in the console, and compare its effect with the confirmation's promise."""
        (party, action), before = step.split(":"), await self.get_grant(grant_id)
        readable = await self.look_up(grant_id)
        name = next((name for name in VARIANTS if action in VARIANTS[name]), action)
        offer = (await self.find_offers(party, f"/console/requests/{grant_id.hex()}"))[name]
        reason = f"reason {next(self._numbers)}."
        promise = await self.fill_in(party, offer, action, reason)
        after = await self.get_grant(grant_id)
        context = (step, self.get_state(before), promise)

        records = iter_history(self.pair.consumer.node.view(), after)
        assert name == next(get_action(x) for x in records if x.header.kind != "subjects.key")
        assert after.events != before.events, context
        if re.search("gets access", promise):
            fields = set(before.allowed_terms.fields)
            readable = fields - {WITHHELD} if action == "approve-part" else fields
        elif re.search("loses the access|access ends immediately", promise):
            readable = set()
        elif re.search("applies again", promise) and not after.suspended_by:
            readable = set(before.request.fields)
        assert await self.look_up(grant_id) == readable, context
        if "request is closed" in promise:
            assert after.pending is None and after.status != "requested", context
        self.taken.add(name)
        self._expect_notices(before, after, step, reason)

    async def fill_in(self, party: str, offer: Offer, action: str, reason: str) -> str:
        visit = self.consoles[party, "steward"]
        url, form = await open_form(visit, offer)
        entries = {action: reason, "deferred_until": self.format_day(3)}
        form |= {name: text for name, text in entries.items() if name in form}
        if action == "approve-part":
            form["field"] = [name for name in form["field"] if name != WITHHELD]
        elif action == "amend":
            form["field"] = [*form["field"], ADDED]
            form["until"] = self.format_day(5)
        elif action == "renew":
            form["until"] = self.format_day(5)
        return await submit(visit, url, form)

    async def look_up(self, grant_id: bytes) -> set[str]:
        """Return the fields that a lookup under a grant gets from the provider's node."""
        await self.catch_up("provider")
        query = {"where": {"id_number": "SYN-0001"}}
        request = DataRequest(grant_id, PURPOSE, "case", query, None, "tester")
        try:
            response = await self.pair.consumer.consumer.exchange(request, timeout_s=60)
        except ExchangeRefused as refusal:
            if re.match("grant-|dataset-withdrawn|department-", refusal.code):
                return set()
            raise
        chunk = response.read_chunk()
        response.close()
        assert len(chunk.rows) == 1
        return set(chunk.fields)

    # The Inboxes.

    def _expect_notices(self, before: Grant, after: Grant, step: str, reason: str) -> None:
        author, action = step.split(":")
        is_approval = action.startswith("approve")
        if action not in TOLD or (is_approval and after.pending is not None):
            return
        if is_approval:
            action = "approve" if after.original_request is None else "approve-part"
        pattern = f"({TOLD[action].format(_name_subject(before))})"
        if action == "approve-part":
            pattern += f".*Withheld\\W*{WITHHELD}"
        elif action not in ("approve", "confirm"):
            pattern += f".*{re.escape(reason)}"
        # A co-approver is not involved in an emergency until it has to review it.
        is_providers_own = action in ("confirm", "refuse") and after.emergency is not None
        readers = {"consumer"} if is_providers_own else set(PARTIES) - {author}
        self.expect(readers, after.grant_id, pattern)

    def expect(self, parties: Iterable[str], grant_id: bytes, pattern: str) -> None:
        for party in parties:
            self.expected[party, grant_id].append(pattern)

    async def read_inbox(self, party: str) -> dict[str, dict[bytes, list[str]]]:
        """Return the texts of an Inbox's entries, by section and grant."""
        sections: dict[str, dict[bytes, list[str]]] = defaultdict(lambda: defaultdict(list))
        for section, grant_id, text in _iter_entries(await self.read(party, "/console/inbox")):
            sections[section][grant_id].append(text)
        return sections

    def check_notices(self, party: str, entries: dict[bytes, list[str]]) -> None:
        """Require one entry for each decision by another party, and no other entry."""
        for grant_id in self.grant_ids:
            left = list(entries.get(grant_id, ()))
            for pattern in self.expected[party, grant_id]:
                match = next((text for text in left if re.search(pattern, text)), None)
                assert match is not None, (party, pattern, entries.get(grant_id))
                left.remove(match)
            assert not left, party


def _name_subject(grant: Grant) -> str:
    """Name what awaits a decision. Every amendment of the walk asks for another field."""
    if grant.pending is None:
        return "emergency" if grant.emergency else ""
    if grant.status == "requested":
        return "request"
    return "renewal" if grant.latest_request.fields == grant.request.fields else "amendment"


def _iter_entries(inbox: HtmlElement) -> Iterator[tuple[str, bytes, str]]:
    for section in inbox.iterfind("section"):
        for link in section.xpath(".//li/a[starts-with(@href, '/console/requests/')]"):
            grant_id = bytes.fromhex(link.get("href").rpartition("/")[2])
            yield section.get("id"), grant_id, read_text(link.getparent())
