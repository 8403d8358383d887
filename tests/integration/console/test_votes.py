"""The Consortium page offers the votes that the ledger accepts, and says what each will do."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path

import httpx2
import pytest
from lxml import html
from support import event_loop
from support.cluster import Cluster
from support.console_client import console_session, is_confirmation, skip_minutes
from support.in_process_cluster import bootstrap_cluster

from contracts.governance import Ballot, Propose, Withdraw, get_proposal
from contracts.membership import Action, ChangeSetting, RenameDepartment, SuspendDepartment
from ledger.codec import Format
from ledger.genesis import Setting
from node.admin.server.wiring import run_node
from node.config import load_config
from node.replication.credentials.record_signer import UnsignedRecord
from node.replication.replica.ports import Accepted
from node.web.handlers.context import DepartmentContext

TITLES = {"health": "Health Commission", "housing": "Housing Bureau", "tax": "Tax Office"}
SETTINGS = [Setting("setting-threshold-percent", 99), Setting("proposal-validity-ms", 3_600_000)]
"""A setting needs all three departments, and anything else two."""


def read_text(page: httpx2.Response, path: str = "//main") -> str:
    return " ".join(html.fromstring(page.text).xpath(path)[0].text_content().split())


class City:
    """Three departments with running nodes."""

    def __init__(self, departments: dict[str, DepartmentContext]) -> None:
        self.departments = departments

    async def submit(self, author: str, kind: str, body: Format) -> bytes:
        """Write a record, and wait until every node has executed it."""
        department = self.departments[author]
        record = department.signer.build(UnsignedRecord(kind, body, "test"))
        outcome = await department.node.submit(record.to_bytes(), wait="certified", timeout_s=60)
        assert isinstance(outcome, Accepted), outcome
        await self.catch_up()
        return record.record_id

    async def catch_up(self) -> None:
        for each in self.departments.values():
            while await each.node.read_barrier(timeout_s=10) is None:
                await asyncio.sleep(0.05)

    async def propose(self, action: Action, *approvers: str) -> bytes:
        proposal_id = await self.submit("health", "consortium.propose", Propose(action, "agreed"))
        for name in approvers:
            await self.submit(name, "consortium.ballot", Ballot(proposal_id, True))
        return proposal_id

    async def visit(self, name: str, path: str, **form: str) -> httpx2.Response:
        """Open a page as a department's delegate. A form is not confirmed unless it says so."""
        self.departments[name].tokens.revoke("reader")
        async with console_session(self.departments[name], "delegate", "reader") as visit:
            return await visit(path, stop_at_confirmation=True, **form)

    async def list_buttons(self, name: str, proposal_id: bytes) -> list[str]:
        page = html.fromstring((await self.visit(name, "/console/consortium")).text)
        return list(page.xpath(f"//li[@id='p{proposal_id.hex()[:16]}']//button/@value"))

    async def vote(
        self, name: str, proposal_id: bytes, choice: str, **form: str
    ) -> httpx2.Response:
        form |= {"proposal": proposal_id.hex(), "approves": choice}
        page = await self.visit(name, "/console/consortium/vote", **form)
        await self.catch_up()
        return page

    def get_status(self, proposal_id: bytes) -> str:
        proposal = get_proposal(self.departments["health"].node.view(), proposal_id)
        assert proposal is not None
        return proposal.status

    async def check_refused(self, name: str, proposal_id: bytes, choice: str, cause: str) -> None:
        """Require that a vote is not offered, and that stale pages learn the cause."""
        assert choice not in await self.list_buttons(name, proposal_id)
        for step in ({}, {"confirmed": "yes"}):
            page = await self.vote(name, proposal_id, choice, **step)
            assert not is_confirmation(page)
            assert cause in read_text(page, "//*[@role='alert']")


def run(folder: Path, scenario: Callable[[City], Awaitable[None]]) -> None:
    async def play() -> None:
        cluster = Cluster(folder, TITLES)
        bootstrap_cluster(cluster, SETTINGS)
        async with asyncio.timeout(240), AsyncExitStack() as stack:
            departments = {
                name: await stack.enter_async_context(
                    run_node(load_config(each.folder / "node.toml"))
                )
                for name, each in cluster.departments.items()
            }
            for each in departments.values():
                await each.node.wait_until_caught_up()
            await scenario(City(departments))

    event_loop.run(play())


def test_vote_has_its_promised_effect_and_closed_proposal_says_how_it_ended(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(city: City) -> None:
        adopted, rejected, withdrawn, expired = [
            await city.propose(ChangeSetting("decide-days-open", days)) for days in (2, 3, 4, 5)
        ]
        assert await city.list_buttons("health", adopted) == ["no"]
        assert await city.list_buttons("housing", adopted) == ["yes", "no"]
        for name, proposal_id, choice, promise, status in (
            ("housing", adopted, "yes", "as soon as it is adopted", "open"),
            ("tax", adopted, "yes", "Your vote adopts the proposal", "decided"),
            ("housing", rejected, "no", "so it is rejected", "rejected"),
        ):
            assert promise in read_text(await city.vote(name, proposal_id, choice))
            for _ in range(2):  # a double click
                page = await city.vote(name, proposal_id, choice, confirmed="yes")
                assert page.status_code == 200 and city.get_status(proposal_id) == status

        await city.submit("health", "consortium.withdraw", Withdraw(withdrawn))
        await city.check_refused("tax", adopted, "no", "has already been adopted")
        await city.check_refused("tax", rejected, "yes", "has already been rejected")
        await city.check_refused("tax", withdrawn, "yes", "has been withdrawn")
        assert "already cast this vote" in read_text(await city.vote("health", expired, "yes"))
        skip_minutes(monkeypatch, 61)
        await city.check_refused("tax", expired, "yes", "has expired")

    run(tmp_path, scenario)


def test_vote_is_not_offered_if_the_voter_is_suspended_or_the_action_impossible(
    tmp_path: Path,
) -> None:
    async def scenario(city: City) -> None:
        overtaken = await city.propose(RenameDepartment("tax", "Revenue Office"))
        await city.propose(RenameDepartment("tax", "Revenue Office"), "housing")
        await city.check_refused("housing", overtaken, "yes", "cannot be carried out at present")
        assert await city.list_buttons("housing", overtaken) == ["no"]
        assert "already in effect" in read_text(await city.vote("housing", overtaken, "no"))

        await city.propose(RenameDepartment("tax", "Treasury"), "housing")
        closed = read_text(await city.visit("tax", "/console/consortium"), "//*[@id='closed']")
        assert re.findall(r"(Rename [\w ]+“[\w ]+”) Adopted on \d", closed) == [
            "Rename Revenue Office to “Treasury”",
            "Rename Tax Office to “Revenue Office”",
        ]
        ledger = read_text(await city.visit("tax", "/console/ledger"))
        assert "to “Treasury”. With this vote, it was adopted." in ledger

        waiting = await city.propose(ChangeSetting("decide-days-open", 2), "housing")
        await city.propose(SuspendDepartment("tax"), "housing")
        for choice in ("yes", "no"):
            await city.check_refused("tax", waiting, choice, "not an active member")

        # The suspension has made two approvals enough, so repeating one adopts the proposal.
        assert await city.list_buttons("housing", waiting) == ["yes", "no"]
        assert "Your vote adopts" in read_text(await city.vote("housing", waiting, "yes"))
        await city.vote("housing", waiting, "yes", confirmed="yes")
        assert city.get_status(waiting) == "decided"

    run(tmp_path, scenario)
