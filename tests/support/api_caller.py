"""Calls the API of a node in this process with a newly created token."""

import secrets
from typing import Any

import httpx2

from node.admin.server.app import make_app
from node.roles import Role
from node.web.handlers.context import DepartmentContext


class Caller:
    """A new token of a department, and requests with it."""

    def __init__(self, department: DepartmentContext, role: Role, **restrictions: Any) -> None:
        self.name = f"{role}-{secrets.token_hex(3)}"
        self.secret = department.tokens.add(
            name=self.name, role=role, expires_at_ms=2**50, **restrictions
        )
        self.app = make_app(department)

    def connect(self) -> httpx2.AsyncClient:
        transport = httpx2.ASGITransport(app=self.app)
        return httpx2.AsyncClient(transport=transport, base_url="http://node")

    async def send(self, method: str, path: str, **options: Any) -> httpx2.Response:
        headers = {"Authorization": f"Bearer {self.secret}", **options.pop("headers", {})}
        async with self.connect() as client:
            return await client.request(method, path, headers=headers, **options)

    async def get(self, path: str) -> Any:
        response = await self.send("GET", path)
        assert response.status_code == 200, response.text
        return response.json()

    async def status(self, path: str) -> int:
        return (await self.send("GET", path)).status_code
