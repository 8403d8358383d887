"""The start pages of a new consortium lead each role to its first exchange."""

from pathlib import Path
from uuid import uuid4

import pytest
from lxml import html
from support import event_loop
from support.console_client import console_session
from support.minimal_consortium import single_node
from support.node_pair import Pair, exchange_for_case, run
from support.residents import ADA
from support.subject_portal import enable_portal

from contracts.catalogue import DatasetOffer, Description, Field
from ledger.codec import encode
from node.admin.dev import _submit
from node.roles import Role
from node.web.handlers.context import DepartmentContext


async def read_step(department: DepartmentContext, role: Role) -> tuple[str, list[str]]:
    """Return the title and links of the step on a role's start page. Each link must open."""
    async with console_session(department, role, name=f"user-{uuid4().hex[:8]}") as visit:
        response = await visit("/console")
        while response.status_code == 503:  # until the usage statistics are open
            response = await visit("/console")
        page = html.fromstring(response.text)
        links = page.xpath("//*[@id='next-step']//a/@href")
        for link in links:
            assert (await visit(link)).status_code == 200
        return page.xpath("string(//*[@id='next-step']//h3)"), links


@pytest.mark.slow
def test_founder_connects_a_source_and_then_admits_a_department(tmp_path: Path) -> None:
    async def main() -> None:
        async with single_node(tmp_path) as founder:
            title = "Connect a data source"
            assert await read_step(founder, "steward") == (title, ["/console/publish-service"])
            assert await read_step(founder, "operator") == (title, [])
            assert await read_step(founder, "delegate") == ("Admit another department", [])
            assert await read_step(founder, "auditor") == ("", [])

            description = Description("Parks", "", (Field("name", "text", "its name"),), None)
            offer = DatasetOffer("parks", "public", "open", True)
            await _submit(founder, "dataset.publish", offer, None, document=encode(description))
            assert await read_step(founder, "steward") == ("Admit another department", [])
            assert await read_step(founder, "operator") == ("", [])

    event_loop.run(main())


def test_steps_end_with_the_first_exchange(tmp_path: Path) -> None:
    def add_source(folder: Path) -> None:
        (folder / "tourism" / "trees.csv").write_text("species\nlime\n", encoding="utf-8")
        with (folder / "tourism" / "node.toml").open("a", encoding="utf-8") as file:
            file.write('\n[sources.trees]\nkind = "csv"\ndataset = "trees"\npath = "trees.csv"\n')

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)  # its automatic grants do not count
        tourism, water = pair.others
        assert await read_step(tourism, "steward") == (
            "Publish your data",
            ["/console/publish/trees"],
        )
        assert await read_step(water, "steward") == ("Request data", ["/console/catalogue"])
        assert await read_step(water, "operator") == ("", [])
        link = f"/console/requests/{pair.grant_id.hex()}"
        assert await read_step(pair.consumer, "steward") == ("Use your grant", [link])
        await exchange_for_case(pair, ADA, case="the first")
        for department in (pair.provider, pair.consumer):
            assert await read_step(department, "steward") == ("", [])

    run(tmp_path, scenario, prepare=add_source, others=("tourism", "water"))
