"""In every state of datasets, grants, emergencies and proposals, the pages keep their promises.

The test has no list of what is offered when. It reads the actions from each role's pages, takes
every one, and compares its effect with the confirmation, a real lookup and the others' Inboxes.
"""

import re
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from pathlib import Path
from typing import Any, get_args, get_type_hints

import pytest
from support import node_pair
from support.console_client import console_session, skip_minutes
from support.grants import grant_seen_by
from support.node_pair import PURPOSE
from support.notifications import configure_email, wait_for_catch_up
from support.page_actions import Offer, find_offers, open_form, read_text, submit
from support.smtp_server import mail_server
from support.state_walk import PARTIES, UPKEEP, Walk, gather_some

from contracts import governance
from contracts.calendars import DAY_MS
from contracts.catalogue import Dataset, DatasetOffer, Sharing, get_dataset
from contracts.consortium import get_setting
from contracts.governance import Ballot, Proposal, Propose, Withdraw, get_proposal
from contracts.grants import Stage, Status
from contracts.limits import Limits
from contracts.membership import Action, ChangeSetting, ResumeDepartment, SuspendDepartment
from contracts.policies import PolicyPublish
from ledger.codec import encode
from ledger.genesis import Setting
from node.roles import READER_ROLES
from node.web.console import notifications
from node.web.console.grant_cache import GrantCache
from node.web.console.views import grants, inbox
from node.web.console.views.grant_notices import DECISIONS
from node.web.handlers.grant_actions import find_action_refusals

pytestmark = pytest.mark.slow

DATASETS = ("people", "unshared", "withdrawn", "automatic")
HOUR_MS = 3_600_000

APPROVED = ("request", "provider:approve", "co-approver:approve")
CONFIRMED = ("emergency", "provider:confirm")
OPEN_PATHS = {
    ("request", "co-approver:approve"): 8,
    (*APPROVED, "consumer:amend", "provider:approve"): 10,
    (*APPROVED, "provider:suspend"): 7,
    ("emergency",): 3,
    CONFIRMED: 7,
}
"""The grants that meet a circumstance, and how many copies give each offered step its own."""

POLICY = b"""
permit(principal, action, resource);
forbid(principal, action, resource) when { context.days > 2 };
"""

_NUMBERS = count()

type Copies = dict[tuple[str, ...], list[bytes]]


def add_sources(folder: Path) -> None:
    with (folder / "registry" / "node.toml").open("a") as config:
        for name in DATASETS:
            config.write(
                f'\n[sources.{name}]\nkind = "sql"\ndataset = "{name}"\n'
                'url = "sqlite:///residents.db"\ntable = "residents"\n'
            )


async def sign_in(walk: Walk, stack: AsyncExitStack) -> None:
    for party, department in walk.departments.items():
        for role in READER_ROLES:
            session = console_session(department, role, f"user-{next(_NUMBERS)}")
            walk.consoles[party, role] = await stack.enter_async_context(session)


def get_published(walk: Walk, name: str) -> Dataset:
    dataset = get_dataset(walk.pair.provider.node.view(), "registry", name)
    assert dataset is not None
    return dataset


async def publish(walk: Walk, name: str, *, co_approvers: tuple[str, ...]) -> None:
    description = walk.pair.provider.node.view().read_description(get_published(walk, "residents"))
    offer = DatasetOffer(name, "personal", "conditional", True, co_approvers=co_approvers)
    await walk.write("provider", "dataset.publish", offer, document=encode(description))


# Grants and emergencies.


async def check_pending_items(walk: Walk, grant_ids: list[bytes]) -> None:
    """Require that an Inbox demands a decision once, and only where the page offers it."""
    for party in PARTIES:
        demanded = (await walk.read_inbox(party))["incoming"]
        for grant_id in grant_ids:
            path = f"/console/requests/{grant_id.hex()}"
            page = await walk.read(party, path)
            has_choices = bool(page.xpath(".//*[@id='decide']//input[@name='decision']"))
            counts = {1} if has_choices else {0, "refuse" in find_offers(page, path)}
            assert len(demanded[grant_id]) in counts, (party, read_text(page)[:300])


@asynccontextmanager
async def under(walk: Walk, circumstance: str, dataset: str, **terms: Any) -> AsyncIterator[Copies]:
    """Create open grants, let the block change their circumstances, and try what is offered."""
    copies = {
        path: await gather_some(walk.create(dataset, path, **terms) for _ in range(number))
        for path, number in OPEN_PATHS.items()
    }
    yield copies
    await check_pending_items(walk, [grant_ids[0] for grant_ids in copies.values()])
    for grant_ids in copies.values():
        state = walk.get_state(await walk.get_grant(grant_ids[0]))
        steps = walk.select_untried(state, await walk.discover(grant_ids[0]), circumstance)
        upkeep = [step for step in steps if step.endswith(UPKEEP)]  # it leaves the state as it is
        for batch in (upkeep, [step for step in steps if step not in upkeep]):
            await gather_some(map(walk.take, grant_ids[: len(batch)], batch, strict=True))


async def close_reviews(walk: Walk, copies: Copies) -> None:
    await gather_some(walk.close_review(each) for ids in copies.values() for each in ids)


async def check_waiting_lines(walk: Walk) -> None:
    """Require that the consumer reads what it has, beside what it waits for."""
    lines = {
        ("request", "provider:approve"): "Residents Awaiting a decision by Tax Office",
        (*APPROVED, "consumer:renew"): "Current terms still apply Awaiting a decision",
        (*APPROVED, "consumer:renew", "provider:suspend"): "Suspended Awaiting a decision",
        ("emergency",): "Residents Awaiting confirmation by Registry",
        CONFIRMED: "Access has begun, until .* Review by Tax Office due by",
        (*CONFIRMED, "provider:revoke"): "Revoked Review by Tax Office due by",
    }
    grant_ids = await gather_some(walk.create("people", path) for path in lines)
    entries = await walk.read_inbox("consumer")
    for grant_id, pattern in zip(grant_ids, lines.values(), strict=True):
        [line] = entries["outgoing"][grant_id]
        assert re.search(pattern, line), line
    await walk.create("people", ("request", "provider:approve-part", "co-approver:approve"))
    asked = ("request", "provider:ask")
    grant_ids += [
        await walk.create("people", path) for path in (asked, (*asked, "consumer:answer"))
    ]
    await check_pending_items(walk, grant_ids)
    await gather_some(map(walk.close_review, grant_ids))


async def decide_by_policy(walk: Walk) -> None:
    await walk.write("provider", "policy.publish", PolicyPublish("automatic"), document=POLICY)
    for days, outcome in ((1, "approved"), (3, "refused")):
        terms = {"disclosure": "open", "deferred_until_ms": 0, "limits": Limits()}
        until_ms = walk.now_ms + days * DAY_MS
        grant_id = await walk.create("automatic", ("request",), valid_until_ms=until_ms, **terms)
        async for _ in walk.pair.consumer.node.events.heights(-1, certified=True):
            if (await walk.get_grant(grant_id)).pending is None:
                break
        assert bool(await walk.look_up(grant_id)) == (outcome == "approved")
        walk.expect(["consumer"], grant_id, f"Your request was {outcome}:")


async def suspend_each_party(walk: Walk) -> None:
    for party in PARTIES:
        name = walk.departments[party].name
        voters = [each for each in walk.departments if each != party]
        async with under(walk, f"suspended {party}", "people") as copies:
            waiting = await propose(walk, party, change_setting())  # its proposer is suspended
            await adopt(walk, voters, SuspendDepartment(name))
            await check_votes_offered(walk, waiting, suspended=party)
            is_open = get_published(walk, "unshared").offer.sharing == "open"
            await try_dataset_actions(walk, "unshared", "conditional" if is_open else "open")
            entries = (await walk.read_inbox("consumer"))["changes"]
            for grant_ids in copies.values():
                told = [
                    text for text in entries[grant_ids[0]] if "consortium has suspended" in text
                ]
                assert len(told) == (party != "co-approver"), (party, told)
        await adopt(walk, voters, ResumeDepartment(name))
        await walk.write(party, "consortium.withdraw", Withdraw(waiting))
        await close_reviews(walk, copies)


async def let_time_pass(walk: Walk, stack: AsyncExitStack, patch: pytest.MonkeyPatch) -> None:
    """Let requests and proposals lapse, and grants and emergencies expire."""
    async with under(walk, "expired", "people", valid_until_ms=walk.now_ms + HOUR_MS):
        proposal_id = await propose(walk, "provider", change_setting())
        skip_minutes(patch, 61)
        await sign_in(walk, stack)
        await check_votes_offered(walk, proposal_id)
        for grant_id in walk.grant_ids:
            grant = grant_seen_by(walk.pair.consumer, grant_id)
            is_open = grant.open_terms and grant.request.dataset != "withdrawn"
            has_expired = grant.allowed_terms.valid_until_ms <= walk.now_ms
            if is_open and grant.emergency and grant.status == "requested":
                walk.expect(PARTIES, grant_id, "emergency request has lapsed")
            elif is_open and has_expired and grant.pending:
                walk.expect(PARTIES, grant_id, "request has lapsed, because its period ended")
            elif is_open and has_expired and grant.emergency:
                walk.expect(["consumer"], grant_id, "emergency access has expired")
        await check_inboxes(walk)  # an action can end what has lapsed, and its notice with it


# Datasets.


async def find_dataset_offers(walk: Walk, name: str) -> list[tuple[str, Offer]]:
    """Return the actions on a dataset's page with their parties. Only stewards have any."""
    await walk.catch_up("provider")
    dataset, path = get_published(walk, name), f"/console/catalogue/registry/{name}"
    walk.statuses |= {f"dataset {dataset.status}", f"dataset {dataset.offer.sharing}"}
    for role in set(READER_ROLES) - {"steward"}:
        assert not await walk.find_offers("provider", path, role), role
    return [
        (party, offer)
        for party in walk.departments
        for offer in (await walk.find_offers(party, path)).values()
    ]


async def request_grant(walk: Walk, party: str, offer: Offer) -> None:
    visit, situation = walk.consoles[party, "steward"], f"need {next(_NUMBERS)}"
    url, form = await open_form(visit, offer)
    entries = {"description": situation, "situation": situation, "until": walk.format_day(9)}
    form |= {name: text for name, text in entries.items() if name in form}
    form |= {"field": ["id_number"], "purpose": PURPOSE, "basis": "dpv:PublicInterest"}
    await submit(visit, url, form)
    [grant] = (
        each
        for each in (await walk.catch_up(party)).node.view().grants()
        if situation in (each.request.description, each.emergency and each.emergency.situation)
    )
    assert grant.consumer == walk.departments[party].name
    assert (grant.emergency is not None) == (offer.name == "emergency")
    walk.taken.add("emergency" if grant.emergency else "request")
    if party == "consumer":
        assert not await walk.look_up(grant.grant_id)
        walk.grant_ids.append(grant.grant_id)


async def try_dataset_actions(walk: Walk, name: str, sharing: Sharing) -> None:
    """Take every action on a dataset's page but its withdrawal. An edit sets the sharing class."""
    offers = await find_dataset_offers(walk, name)
    for party, offer in sorted(offers, key=lambda each: "/publish/" in each[1].url):
        if "/publish/" in offer.url:
            visit = walk.consoles[party, "steward"]
            url, form = await open_form(visit, offer)
            await submit(visit, url, form | {"sharing": sharing})
            assert get_published(walk, name).offer.sharing == sharing
            walk.taken.add("edit dataset")
        elif offer.name != "withdraw":
            await request_grant(walk, party, offer)


async def stop_sharing(walk: Walk) -> None:
    await try_dataset_actions(walk, "unshared", "open")
    async with under(walk, "not shared", "unshared") as copies:
        await try_dataset_actions(walk, "unshared", "closed")
        for path, (grant_id, *_) in copies.items():
            in_force = path == CONFIRMED or "consumer:amend" in path
            assert bool(await walk.look_up(grant_id)) == in_force, path
    await try_dataset_actions(walk, "unshared", "conditional")
    await close_reviews(walk, copies)


async def withdraw_dataset(walk: Walk) -> None:
    async with under(walk, "withdrawn dataset", "withdrawn") as copies:
        offers = await find_dataset_offers(walk, "withdrawn")
        [(party, offer)] = (each for each in offers if each[1].name == "withdraw")
        visit = walk.consoles[party, "steward"]
        url, form = await open_form(visit, offer)
        assert "releases no more data" in await submit(visit, url, form | {"reason": "replaced"})
        assert await find_dataset_offers(walk, "withdrawn") == []
        for path, grant_ids in copies.items():
            is_undecided = path[-1].endswith("approve") or path == ("emergency",)
            for grant_id in grant_ids:
                readers = ("consumer", "co-approver") if is_undecided else ("consumer",)
                walk.expect(readers, grant_id, "dataset was withdrawn.*replaced")
            assert not await walk.look_up(grant_ids[0])
    await close_reviews(walk, copies)


# Proposals.


def change_setting() -> ChangeSetting:
    return ChangeSetting("emergency-exchanges-max", 2_000 + next(_NUMBERS))


async def propose(walk: Walk, party: str, action: Action) -> bytes:
    return await walk.write(party, "consortium.propose", Propose(action, "as agreed"))


async def read_proposal(walk: Walk, proposal_id: bytes) -> Proposal:
    proposal = get_proposal((await walk.catch_up("provider")).node.view(), proposal_id)
    assert proposal is not None
    return proposal


async def find_votes(walk: Walk, party: str, role: str, proposal_id: bytes) -> dict[str, Offer]:
    page = await walk.read(party, "/console/consortium", role)
    rows = page.xpath(f".//li[@id='p{proposal_id.hex()[:16]}']")
    return find_offers(rows[0], "/console/consortium") if rows else {}


async def check_votes_offered(walk: Walk, proposal_id: bytes, suspended: str = "") -> list[str]:
    """Return the votes on offer. Require that a delegate's first page says if hers is awaited."""
    proposal, steps = await read_proposal(walk, proposal_id), []
    is_open = governance.is_open(proposal, time_ms=walk.now_ms)
    walk.statuses.add(f"proposal {proposal.status}")
    for party, department in walk.departments.items():
        votes = await find_votes(walk, party, "delegate", proposal_id)
        assert bool(votes) == (is_open and party != suspended), (party, proposal)
        steps += [f"{party}:{vote}" for vote in votes]
        has_voted = department.name in (ballot.department for ballot in proposal.ballots)
        first_page = read_text(await walk.read(party, "/console", "delegate"))
        assert ("1 proposal awaits your vote" in first_page) == (bool(votes) and not has_voted)
    for role in set(READER_ROLES) - {"delegate"}:
        assert not await find_votes(walk, "consumer", role, proposal_id), role
    return steps


async def vote(walk: Walk, proposal_id: bytes, step: str) -> None:
    party, choice = step.split(":")
    visit = walk.consoles[party, "delegate"]
    offer = (await find_votes(walk, party, "delegate", proposal_id))[choice]
    promise = await submit(visit, *await open_form(visit, offer))
    proposal = await read_proposal(walk, proposal_id)
    ballots = {ballot.department: ballot.approves for ballot in proposal.ballots}
    assert ballots[walk.departments[party].name] == (choice == "yes")
    outcomes = {"vote adopts the proposal": "decided", "so it is rejected": "rejected"}
    assert proposal.status == next((outcomes[x] for x in outcomes if x in promise), "open"), promise
    if isinstance(proposal.action, ChangeSetting):
        value = get_setting(walk.pair.provider.node.view(), proposal.action.name)
        assert (value == proposal.action.value) == (proposal.status == "decided")


async def adopt(walk: Walk, parties: list[str], action: Action) -> None:
    proposal_id = await propose(walk, parties[0], action)
    for party in parties[1:]:
        if (await read_proposal(walk, proposal_id)).status == "open":
            await vote(walk, proposal_id, f"{party}:yes")
    assert (await read_proposal(walk, proposal_id)).status == "decided"


async def explore_proposals(walk: Walk) -> None:
    """Try each offered vote at each tally, on a proposal of its own."""
    paths: list[tuple[str, ...]] = [()]
    seen: set[tuple[object, ...]] = set()
    for path in paths:  # it grows
        proposal_id = await propose(walk, "provider", change_setting())
        for step in path[:-1]:
            party, choice = step.split(":")
            await walk.write(party, "consortium.ballot", Ballot(proposal_id, choice == "yes"))
        if path:
            await vote(walk, proposal_id, path[-1])
        proposal = await read_proposal(walk, proposal_id)
        ballots = {ballot.department: ballot.approves for ballot in proposal.ballots}
        tally = tuple(sorted(ballots.values()))
        if tally not in seen:
            seen.add(tally)
            steps = {
                (ballots.get(walk.departments[step.split(":")[0]].name), step.split(":")[1]): step
                for step in await check_votes_offered(walk, proposal_id)
            }
            paths += [(*path, step) for step in steps.values()]
        if proposal.status == "open":
            await walk.write("provider", "consortium.withdraw", Withdraw(proposal_id))
        if not path:
            await check_votes_offered(walk, proposal_id)


# The Inboxes and their emails.


async def check_inboxes(walk: Walk) -> None:
    for party in walk.departments:
        entries = (await walk.read_inbox(party))["changes"]
        for texts in entries.values():  # these are about a department or a dataset, not a grant
            texts[:] = [x for x in texts if not re.match("The consortium has|A dataset that", x)]
        walk.check_notices(party, entries)


async def check_emails(walk: Walk) -> set[str]:
    """Require that the digests report what the Inboxes do, once. Return all their sentences."""
    sentences = set()
    for party in PARTIES:
        entries = (await walk.read_inbox(party))["changes"]
        shown = Counter(
            (grant_id.hex(), text.partition(":")[0])
            for grant_id, texts in entries.items()
            for text in texts
        )
        with mail_server() as server:
            department = configure_email(walk.departments[party], server)
            await wait_for_catch_up(department, walk.pair.provider)
            for _ in range(2):  # the second time, as after a restart
                await notifications.Notifier(department, GrantCache()).poll()
            [digest] = (x.get_content() for x in server.mails if "Pending items" in x["Subject"])
        items = re.findall(r"(?m)^([^:\n]+):.*\n(?:.+\n)*?.*/requests/([0-9a-f]{64})$", digest)
        sent = Counter((grant_id, sentence) for sentence, grant_id in items)
        assert {key: sent[key] for key in shown} == shown
        assert "Withheld: name" in digest
        assert ("Registry: as the provider wishes" in digest) == (party != "provider")
        assert (
            "as the consumer wishes" not in digest
        )  # the consumer's own words stay in the console
        sentences |= {sentence for _, sentence in shown}
    return sentences


@pytest.mark.timeout(900)
def test_every_offered_action_has_its_stated_effect_and_is_reported_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (inbox, notifications):
        monkeypatch.setattr(module, "SHOWN_MAX", 10_000)

    async def scenario(pair: node_pair.Pair) -> None:
        walk = Walk(pair)
        async with AsyncExitStack() as stack:
            await sign_in(walk, stack)
            for name in DATASETS:
                await publish(
                    walk, name, co_approvers=() if name == "automatic" else ("tax-office",)
                )
            await explore_proposals(walk)
            await check_waiting_lines(walk)
            await decide_by_policy(walk)
            await stop_sharing(walk)
            await withdraw_dataset(walk)
            await suspend_each_party(walk)
            await walk.explore("people", "request")
            await walk.explore("people", "emergency")
            await let_time_pass(walk, stack, monkeypatch)
            sentences = await check_emails(walk)

        wordings = [each for cases in DECISIONS.values() for each in cases.values()]
        assert sentences >= {text for each in wordings for text in each[:2] if text}
        grant = grant_seen_by(pair.consumer, pair.grant_id)
        actions = find_action_refusals(pair.consumer, pair.consumer.node.view(), grant, now_ms=0)
        assert walk.taken == {*actions, "request", "emergency", "edit dataset"}
        assert walk.statuses == {
            *(*get_args(Status), *get_args(Stage), *grants.STATUSES),
            *(f"proposal {status}" for status in get_args(governance.Status)),
            *(f"dataset {each}" for each in get_args(get_type_hints(Dataset)["status"])),
            *(f"dataset {sharing}" for sharing in get_args(Sharing)),
        }

    node_pair.run(
        tmp_path,
        scenario,
        prepare=add_sources,
        settings=(Setting("proposal-validity-ms", HOUR_MS),),
        others=("tax-office", "transport"),
        timeout_s=900,
    )
