"""The requests on a grant's page work when they are pasted into a shell."""

import asyncio
import html
import json
import os
import re
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import pytest
from msgspec.structs import replace
from support import node_pair, services, soap
from support.console_client import console_session
from support.pair_servers import add_token, serve
from support.service_pair import ServicePair, run_service_pair

from contracts.access_modes import TABLE_MODES
from node.web.console.example_requests import build_example_requests

pytestmark = pytest.mark.slow


async def paste(pair: node_pair.Pair, grant_id: bytes, value: str = "VALUE") -> str:
    """Run the only example on a grant's page, and return the body of its successful response."""
    await node_pair.catch_up(pair)
    async with console_session(pair.consumer, "steward", grant_id.hex()[:8]) as visit:
        page = await visit(f"/console/requests/{grant_id.hex()}")
    [command] = map(html.unescape, re.findall("<code>(curl .*?)</code>", page.text, re.DOTALL))
    token = add_token(pair)
    async with serve(pair, token) as http:
        command = command.replace("http://node", str(http.base_url)).replace("VALUE", value)
        shell = await asyncio.create_subprocess_shell(
            f"{command} --silent --fail-with-body",
            env={"PATH": os.environ["PATH"], "TOKEN": token},
            stdout=asyncio.subprocess.PIPE,
        )
        output, _ = await shell.communicate()
    assert shell.returncode == 0, (command, output)
    return output.decode(errors="replace")


def test_each_access_mode_of_a_table(tmp_path: Path) -> None:
    async def scenario(pair: node_pair.Pair) -> None:
        for mode in TABLE_MODES:
            description = "it's; id" if mode == "search" else f"住房 {mode}"
            grant_id = await node_pair.create_grant(
                pair, modes=(mode,), fields=("born", "name"), description=description
            )
            response = json.loads(await paste(pair, grant_id, "SYN-0001"))
            assert ("export_id" if mode == "export" else "rows") in response

    node_pair.run(tmp_path, scenario)


def test_each_operation_of_a_rest_service(tmp_path: Path) -> None:
    async def step(harness: ServicePair) -> None:
        for operation in services.OPERATIONS:
            await harness.grant([operation.name])
            await paste(harness.pair, harness.grant_id, "SYN-0007")
            assert harness.service.received.pop().method == operation.method

    run_service_pair(tmp_path, step)


def test_soap_call_passes_the_providers_text_through_the_shell(tmp_path: Path) -> None:
    operation = replace(soap.SERVICE.operations[0], soap_action="urn:$(id);id")
    description = services.describe_service(replace(soap.SERVICE, operations=(operation,)))

    async def step(harness: ServicePair) -> None:
        reply = services.Reply(soap.build_envelope(), headers={"Content-Type": "text/xml"})
        harness.service.respond = lambda _: reply
        await paste(harness.pair, harness.grant_id)
        assert operation.soap_action in harness.service.received[0].headers["soapaction"]

    run_service_pair(tmp_path, step, fields=[operation.name], description=description)


@pytest.mark.parametrize("text", ["a\\';id;#", "a’;id;#", "a&id", "%2f"])
def test_operation_that_some_shell_would_interpret_is_no_example(text: str) -> None:
    plain = soap.SERVICE.operations[0]
    grant: Any = MagicMock(request=MagicMock(fields=[plain.name], description=""))
    for change in ({}, {"soap_action": text}, {"path": text}, {"request_types": (text,)}):
        service = replace(soap.SERVICE, operations=(replace(plain, **change),))
        dataset = MagicMock(service=service, is_access_log=False, offer=MagicMock(delivery="nodes"))
        assert bool(build_example_requests(grant, dataset, "http://node")) == (not change)
