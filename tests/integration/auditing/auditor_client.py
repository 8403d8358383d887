"""Sends requests to a provider's API with an auditor's token."""

import httpx2
from support.grant_harness import Harness

from node.admin.server.app import make_app
from node.roles import Role


async def get_as_auditor(harness: Harness, path: str, *, role: Role = "auditor") -> httpx2.Response:
    """Send a request to the provider's node as an auditor."""
    department = harness.provider
    harness.sequence += 1
    until_ms = department.node.clock.now_ms() + 60_000
    secret = department.tokens.add(
        name=f"{role}-{harness.sequence}", role=role, expires_at_ms=until_ms
    )
    transport = httpx2.ASGITransport(app=make_app(department))
    async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
        return await client.get(path, headers={"Authorization": f"Bearer {secret}"})
