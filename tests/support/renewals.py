"""A consumer and a provider with several grants, and their stewards' command lines."""

import asyncio
import json
import shlex
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from click.testing import CliRunner, Result
from msgspec.structs import replace

from cli.grant import grant as grant_commands
from contracts.calendars import DAY_MS
from contracts.grants import Grant, GrantAmend, GrantReply
from node.admin.dev import _submit
from node.admin.server.http_server import HttpServer
from node.admin.server.main import bind_http_socket
from node.web.handlers.context import DepartmentContext
from support import node_pair
from support.api_caller import Caller
from support.grants import grant_seen_by

Command = Callable[[str], Awaitable[Result]]


@asynccontextmanager
async def steward_commands(department: DepartmentContext) -> AsyncIterator[Command]:
    """Serve a department's API, and yield a function that runs `concordat grant` as its steward."""
    token = Caller(department, "steward").secret
    with bind_http_socket("127.0.0.1:0") as listener:
        listener.listen()
        access = ["--url", f"http://127.0.0.1:{listener.getsockname()[1]}", "--token", token]
        server = HttpServer(department, listener)
        serving = asyncio.create_task(server.serve())

        async def run_command(line: str) -> Result:
            # The root command handles signals, so it cannot run in a thread. Commands cache their
            # help option, so they must get the same names as under it.
            invoke = partial(CliRunner().invoke, help_option_names=["-h", "--help"])
            words = [*shlex.split(line), *access]
            return await asyncio.to_thread(invoke, grant_commands, words, catch_exceptions=False)

        try:
            yield run_command
        finally:
            server.stop()
            await serving


def read_outcomes(result: Result) -> dict[str, str]:
    """Return the code or else the outcome of each grant in JSON output, by its description."""
    return {
        each["description"]: each["code"] or each["outcome"] for each in json.loads(result.stdout)
    }


@dataclass
class Season:
    """Grants from the registry to the service desk, which the tests name by their descriptions."""

    pair: node_pair.Pair
    ids: dict[str, bytes]

    @property
    def now_ms(self) -> int:
        return self.pair.consumer.node.ledger_clock.now_ms()

    async def add(self, *names: str, **terms: Any) -> None:
        """Create approved grants, by default for 20 days."""
        terms = {"valid_until_ms": self.now_ms + 20 * DAY_MS} | terms
        created = (node_pair.create_grant(self.pair, description=name, **terms) for name in names)
        self.ids |= zip(names, await asyncio.gather(*created), strict=True)
        await node_pair.catch_up(self.pair)

    async def get(self, name: str) -> Grant:
        await node_pair.catch_up(self.pair)
        return grant_seen_by(self.pair.provider, self.ids[name])

    async def amend(self, name: str, **terms: Any) -> None:
        """Ask for another year with these changes, instead of any pending version."""
        grant = await self.get(name)
        if grant.pending is not None:
            reply = GrantReply(grant.grant_id, "replaced", grant.pending.version)
            await _submit(self.pair.consumer, "grant.retract", reply, None)
        request = replace(grant.request, valid_until_ms=self.now_ms + 365 * DAY_MS, **terms)
        await _submit(self.pair.consumer, "grant.amend", GrantAmend(grant.grant_id, request), None)
        await node_pair.catch_up(self.pair)

    async def list_pending(self) -> set[str]:
        return {name for name in self.ids if (await self.get(name)).pending is not None}


def run(folder: Path, scenario: Callable[[Season], Awaitable[None]], **options: Any) -> None:
    """Like `node_pair.run`. The pair's own grant, which lasts a year, has the name "sample"."""
    node_pair.run(folder, lambda pair: scenario(Season(pair, {"sample": pair.grant_id})), **options)
