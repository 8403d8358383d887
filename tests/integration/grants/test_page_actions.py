"""A grant's page offers exactly the actions that the contracts accept, and each of them works."""

import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from itertools import product
from pathlib import Path
from typing import Any, get_args, get_type_hints

import pytest
from msgspec.structs import replace
from support import grant_variants, node_pair
from support.api_caller import Caller
from support.console_client import ConsoleClient, console_session, is_confirmation
from support.grants import grant_seen_by
from support.html_forms import read_form

from cli.grant_text import format_status
from contracts.admission import find_admission_refusal
from contracts.calendars import DAY_MS
from contracts.catalogue import DatasetWithdraw
from contracts.emergencies import EmergencyStart
from contracts.grants import Grant, Stage, Status
from contracts.membership import SuspendDepartment
from contracts.refusals import REFUSALS
from contracts.registry import CONTRACTS
from contracts.state_machine import Candidate
from ledger.codec import Format, encode
from node.admin.dev import _submit
from node.replication.credentials.record_signer import UnsignedRecord
from node.web.handlers.context import DepartmentContext

pytestmark = pytest.mark.slow

WRITTEN_BY_NODES = {
    "grant.permit",
    "grant.forbid",
    "subjects.key",
    "retention.expire",
    "consent.give",
    "write.request",
}
"""Kinds that name a grant, but that no steward writes."""

BODY_TYPES = {kind: get_type_hints(each.execute)["body"] for kind, each in CONTRACTS.items()}
STEWARD_KINDS = [
    kind
    for kind, body_type in BODY_TYPES.items()
    if "grant_id" in body_type.__struct_fields__ and kind not in WRITTEN_BY_NODES
]

APPROVED = "provider:approve co-approver:approve"
LIVES = (
    f"provider:accept co-approver:ask consumer:answer {APPROVED} provider:defer consumer:amend "
    "provider:suspend co-approver:suspend provider:ask provider:resume co-approver:resume "
    "consumer:retract consumer:amend co-approver:approve provider:revoke",
    f"{APPROVED} consumer:hold provider:hold provider:suspend consumer:amend provider:refuse "
    "consumer:withdraw consumer:release",
    "provider:ask co-approver:refuse",
    "consumer:retract",
)
EMERGENCY_LIVES = (
    "provider:confirm provider:suspend co-approver:revoke co-approver:justified",
    "provider:confirm co-approver:unjustified",
    "consumer:withdraw",
)

AHEAD_MS = ContextVar("ahead_ms", default=0)
"""Moves ledger time for the test's own requests, but not for the nodes' tasks."""


def generate_records(grant: Grant, now_ms: int) -> Iterator[tuple[str, str, Format]]:
    """Yield an action's name, kind and body, for all combinations of plausible field values."""
    values: dict[str, Any] = {
        "grant_id": [grant.grant_id],
        "version": range(1, grant.versions + 1),
        "reason": ["a reason"],
        "findings": ["findings"],
        "verdict": ["justified", "unjustified"],
        "part": [None],
        "until_ms": [now_ms + DAY_MS],
        "request": [replace(grant.request, valid_until_ms=now_ms + DAY_MS)],
    }
    for kind in STEWARD_KINDS:
        for fields in product(*(values[name] for name in BODY_TYPES[kind].__struct_fields__)):
            body = BODY_TYPES[kind](*fields)
            yield getattr(body, "verdict", kind.partition(".")[2]), kind, body


def list_accepted(department: DepartmentContext, grant: Grant) -> set[str]:
    """Return the actions that the node would submit, and the next block would accept."""
    now_ms = department.node.ledger_clock.now_ms()
    accepted = set()
    for action, kind, body in generate_records(grant, now_ms):
        record = department.signer.build(UnsignedRecord(kind=kind, body=body, actor="ann"))
        candidate = Candidate(record, "", signature_valid=True)
        chain = department.node.replica.chain
        refusal = chain.find_record_refusal(candidate, time_ms=now_ms)
        if (refusal or find_admission_refusal(chain.view, kind, body, time_ms=now_ms)) is None:
            accepted.add(action)
    return accepted


class Stewards:
    """A steward of each party to a grant, and of a third department, at their consoles."""

    def __init__(self, pair: node_pair.Pair) -> None:
        self.pair = pair
        roles = ("provider", "consumer", "co-approver", "third party")
        self.nodes = dict(zip(roles, (pair.provider, pair.consumer, *pair.others), strict=True))
        self.consoles: dict[str, ConsoleClient] = {}
        self.grant_id = b""
        self.states: set[str] = set()

    @property
    def path(self) -> str:
        return f"/console/requests/{self.grant_id.hex()}"

    async def request(self, *, is_emergency: bool = False) -> None:
        consumer = self.pair.consumer
        now_ms = consumer.node.ledger_clock.now_ms()
        terms = replace(grant_variants.build_full_request(now_ms), dataset="people")
        if is_emergency:
            terms = replace(terms, modes=("lookup",), onward=False, valid_until_ms=now_ms + DAY_MS)
            start = EmergencyStart(replace(terms, disclosure="open", deferred_until_ms=0), "flood")
            self.grant_id = await _submit(consumer, "emergency.start", start, None)
        else:
            self.grant_id = await _submit(consumer, "grant.request", terms, None)

    async def fill_in(self, step: str) -> Callable[[], Awaitable[Any]]:
        """Fill in the form for "role:action", and return a function that submits it."""
        role, action = step.split(":")
        visit, node = self.consoles[role], self.nodes[role].node
        path = f"{self.path}/amend" if action == "amend" else self.path
        await node.read_barrier(timeout_s=20)
        form = read_form(await visit(path), "" if action == "amend" else action)
        day = str(datetime.now(UTC).date() + timedelta(days=50))
        entries = {action: "as agreed", "deferred_until": day}
        form |= {name: text for name, text in entries.items() if name in form}

        async def submit() -> Any:
            await node.read_barrier(timeout_s=20)
            return await visit(path, **form)

        return submit

    async def act(self, steps: str) -> None:
        for step in steps.split():
            submit = await self.fill_in(step)
            department = self.nodes[step.partition(":")[0]]
            before = grant_seen_by(department, self.grant_id)
            for _ in range(2):  # a repeated submission succeeds, and has no further effect
                page = await submit()
                assert page.status_code == 200, (step, page.text)
            assert grant_seen_by(department, self.grant_id).events.count > before.events.count

    async def compare(self, state: str) -> None:
        """Compare each steward's page with the contracts: now, after expiry, after disclosure."""
        for role, department in self.nodes.items():
            await department.node.read_barrier(timeout_s=20)
            grant = grant_seen_by(department, self.grant_id)
            self.states |= {grant.status, grant.pending.stage if grant.pending else grant.status}
            for days in (60, 35, 0):
                AHEAD_MS.set(days * DAY_MS)
                page = (await self.consoles[role](self.path)).text
                assert f">{self.grant_id.hex()}<" in page
                offered = re.findall('name="decision" value="([a-z]+)"', page)
                offered += re.findall(f'href="{self.path}/(amend)"', page)
                accepted = list_accepted(department, grant)
                assert sorted(offered) == sorted(accepted), (state, role, days)


def run(folder: Path, scenario: Callable[[Stewards], Awaitable[None]]) -> None:
    async def play(pair: node_pair.Pair) -> None:
        offer = replace(grant_variants.OFFER, name="people", co_approvers=("tax-office",))
        document = encode(grant_variants.DESCRIPTION)
        await _submit(pair.provider, "dataset.publish", offer, None, document=document)
        stewards = Stewards(pair)
        clock = type(pair.provider.node.ledger_clock)
        now_ms = clock.now_ms
        async with AsyncExitStack() as stack:
            patch = stack.enter_context(pytest.MonkeyPatch.context())
            patch.setattr(clock, "now_ms", lambda self: now_ms(self) + AHEAD_MS.get())
            for role, department in stewards.nodes.items():
                session = console_session(department, "steward")
                stewards.consoles[role] = await stack.enter_async_context(session)
            await scenario(stewards)

    node_pair.run(folder, play, others=("tax-office", "transport"), timeout_s=240)


def test_page_offers_what_the_contracts_accept_in_every_state(tmp_path: Path) -> None:
    async def scenario(stewards: Stewards) -> None:
        taken = set()
        for life in LIVES + EMERGENCY_LIVES:
            await stewards.request(is_emergency=life in EMERGENCY_LIVES)
            await stewards.compare("requested")
            for step in life.split():
                await stewards.act(step)
                await stewards.compare(step)
                taken.add(step.partition(":")[2])
        grant = grant_seen_by(stewards.pair.consumer, stewards.grant_id)
        assert taken == {action for action, _, _ in generate_records(grant, 0)}
        assert stewards.states == {*get_args(Status), *get_args(Stage)}

    run(tmp_path, scenario)


def test_page_follows_the_status_of_departments_and_datasets(tmp_path: Path) -> None:
    async def scenario(stewards: Stewards) -> None:
        pair = stewards.pair
        await stewards.request()
        page = await stewards.consoles["consumer"]("/console/catalogue/registry/people")
        assert "Requires approval by all of: Registry, Tax Office." in page.text
        await stewards.act(f"{APPROVED} consumer:amend")
        await node_pair.pass_proposal(pair, SuspendDepartment("tax-office"))
        await stewards.compare("suspended co-approver")

    run(tmp_path, scenario)


WAITING = (
    ("", "provider:approve"),
    ("", "provider:accept"),
    ("", "provider:ask"),
    ("provider:ask", "consumer:answer"),
    (f"{APPROVED} consumer:amend", "provider:approve"),
    (f"{APPROVED} provider:suspend", "provider:resume"),
    ("", "provider:confirm"),
)
"""The steps that lead to each state in which a grant waits, and a step that would advance it."""


@pytest.mark.parametrize(
    ("code", "blocked"),
    [
        ("dataset-withdrawn", {"approve", "accept", "ask", "answer", "resume", "confirm"}),
        ("department-suspended", {"approve", "resume", "confirm"}),
    ],
)
def test_step_without_effect_is_refused_with_its_cause(
    tmp_path: Path, code: str, blocked: set[str]
) -> None:
    async def scenario(stewards: Stewards) -> None:
        pair, opened = stewards.pair, []
        for before, step in WAITING:
            role, action = step.split(":")
            if action in blocked:
                await stewards.request(is_emergency=action == "confirm")
                await stewards.act(before)
                await stewards.nodes[role].node.read_barrier(timeout_s=20)
                form = read_form(await stewards.consoles[role](stewards.path), action)
                opened.append((stewards.grant_id, role, action, form | {action: "as agreed"}))
        await stewards.request(is_emergency=True)
        await stewards.act("provider:confirm")
        used_id = stewards.grant_id.hex()
        if is_closed := code == "dataset-withdrawn":
            await _submit(pair.provider, "dataset.withdraw", DatasetWithdraw("people", "old"), None)
        else:
            await node_pair.pass_proposal(pair, SuspendDepartment(pair.consumer.name))
        for stewards.grant_id, role, action, form in opened:
            department, visit = stewards.nodes[role], stewards.consoles[role]
            await department.node.read_barrier(timeout_s=20)
            before = grant_seen_by(department, stewards.grant_id)
            page = await visit(stewards.path, stop_at_confirmation=True, **form)
            assert not is_confirmation(page) and REFUSALS[code].meaning in page.text, action
            offered = re.findall('name="decision" value="([a-z]+)"', page.text)
            assert set(offered) <= {"hold", "defer"} if is_closed else action not in offered
            api, grant_id = Caller(department, "steward"), stewards.grant_id.hex()
            response = await api.send(
                "POST",
                f"/v1/{'emergencies' if action == 'confirm' else 'grants'}/{grant_id}/{action}",
                params={} if action in ("resume", "confirm") else {"version": before.versions},
                json={"reason": "as agreed"} if action in ("ask", "answer", "resume") else None,
            )
            assert response.json()["code"] == code, response.text
            assert grant_seen_by(department, stewards.grant_id) == before
            shown = await api.get(f"/v1/grants/{grant_id}")
            assert shown["ended"] == is_closed
            if is_closed:
                assert shown["next_action"] is None and not (shown["pending"] or {}).get("due_ms")
                assert format_status(shown) == "ended (the dataset is withdrawn)"
        used = await Caller(pair.provider, "steward").get(f"/v1/grants/{used_id}")
        assert used["next_action"]["action"] == "review"

    run(tmp_path, scenario)


def test_edits_by_the_other_party_block_no_action(tmp_path: Path) -> None:
    async def scenario(stewards: Stewards) -> None:
        await stewards.request()
        steps = f"provider:ask consumer:answer {APPROVED} provider:suspend provider:resume "
        steps += "provider:defer consumer:amend provider:refuse consumer:withdraw"
        for step in steps.split():
            submit = await stewards.fill_in(step)
            other = "provider" if step.startswith("consumer") else "consumer"
            await stewards.act(f"{other}:hold {other}:release")
            assert (await submit()).status_code == 200, step

    run(tmp_path, scenario)


def test_outdated_form_does_not_apply_to_a_newer_target(tmp_path: Path) -> None:
    async def scenario(stewards: Stewards) -> None:
        await stewards.request()
        for before, step, meanwhile in (
            ("provider:ask", "consumer:answer", "consumer:answer provider:ask"),
            (f"consumer:answer {APPROVED}", "consumer:amend", f"consumer:amend {APPROVED}"),
            ("consumer:amend", "provider:approve", "consumer:retract consumer:amend"),
            ("provider:suspend", "provider:resume", "provider:resume provider:suspend"),
            ("provider:hold", "provider:release", "provider:release provider:hold"),
        ):
            await stewards.act(before)
            submit = await stewards.fill_in(step)
            await stewards.act(meanwhile)
            assert "has changed since the page was opened" in (await submit()).text, step

    run(tmp_path, scenario)
