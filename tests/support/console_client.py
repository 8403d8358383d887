"""An in-process client for a node's web console that needs no browser."""

import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TypeAlias

import httpx2

from node.roles import Role
from node.server.app import make_app
from node.tasks.department import DepartmentContext

ConsoleClient: TypeAlias = Callable[..., Awaitable[httpx2.Response]]
"""Posts the keyword arguments as a form to a path, or sends a GET if there are none."""


@asynccontextmanager
async def console_session(
    department: DepartmentContext, role: Role
) -> AsyncIterator[ConsoleClient]:
    """Sign in with this role, and yield a client that adds the CSRF token to forms."""
    secret = department.tokens.add(name="ann", role=role, expires_at_ms=2**50)
    async with httpx2.AsyncClient(
        transport=httpx2.ASGITransport(app=make_app(department)),
        base_url="http://node",
        headers={"Sec-Fetch-Site": "same-origin"},
        follow_redirects=True,
    ) as client:
        page = await client.post("/console", data={"secret": secret})
        csrf_token = re.search('name="csrf_token" value="([^"]+)"', page.text)
        assert csrf_token is not None

        async def visit(path: str, **fields: str | list[str]) -> httpx2.Response:
            if not fields:
                return await client.get(path)
            return await client.post(path, data={"csrf_token": csrf_token[1], **fields})

        yield visit
