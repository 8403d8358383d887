"""Reads a grant's terms as an approver does, and waits for its decision."""

import re
from datetime import UTC
from functools import partial
from html import unescape
from typing import Any
from unittest.mock import patch

import pytest
from click.testing import CliRunner
from support.api_caller import Caller
from support.console_client import ConsoleClient, is_confirmation
from support.grants import grant_seen_by

from cli.main import main
from contracts.grants import (
    Grant,
    get_grant,
)
from node.replication.runtime.node import Node
from node.web.handlers.context import DepartmentContext


def extract_terms(page: str) -> str:
    [terms] = re.findall('<dl class="facts terms">(.*?)</dl>', page, re.DOTALL)
    return " ".join(unescape(re.sub("<[^>]+>", " ", terms)).split())


async def run_grant_show(department: DepartmentContext, grant_id: bytes) -> str:
    details = await Caller(department, "steward").get(f"/v1/grants/{grant_id.hex()}")
    with patch("cli.grant.connect") as connect:
        connect().zone = UTC
        connect().get.return_value = details
        result = CliRunner().invoke(main, ["grant", "show", grant_id.hex()], catch_exceptions=False)
    return " ".join(result.output.split())


async def read_everywhere(
    provider: DepartmentContext, visit: ConsoleClient, grant_id: bytes
) -> list[str]:
    """Return a pending version's terms on its page, its confirmation and the command line."""
    await provider.node.read_barrier(timeout_s=10.0)
    grant, url = grant_seen_by(provider, grant_id), f"/console/requests/{grant_id.hex()}"
    confirmation = await visit(
        url,
        stop_at_confirmation=True,
        decision="approve",
        version=str(grant.versions),
        field=list(grant.latest_request.fields),
    )
    assert is_confirmation(confirmation)
    pages = ((await visit(url)).text, confirmation.text)
    return [*map(extract_terms, pages), await run_grant_show(provider, grant_id)]


async def wait_for_decision(department: DepartmentContext, grant_id: bytes) -> Grant:
    """Wait until the grant has no pending decision, and return it."""
    async for _ in department.node.events.heights(-1, certified=True):
        known = get_grant(department.node.view(), grant_id)
        if known is not None and known.pending is None:
            return known
    raise AssertionError("the node stopped")


def lag_until_read_barrier(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Hold back the messages to a node's replica until it starts a read barrier."""
    held: list[tuple[Any, ...]] = []
    patches = pytest.MonkeyPatch()

    async def catch_up(*, timeout_s: float) -> int | None:
        patches.undo()
        for message in held:
            node._driver.feed(partial(node.replica.receive, *message))
        return await node.read_barrier(timeout_s=timeout_s)

    monkeypatch.setattr(Node, "cut_off_reason", None)  # however slow the test is
    patches.setattr(node.replica, "receive", lambda *message: held.append(message))
    patches.setattr(node, "read_barrier", catch_up)
