"""Submits data subjects' requests and lists the replies, through the HTTP API."""

from typing import Any

import httpx2

from node.handlers.context import DepartmentContext
from node.roles import Role
from node.server.app import make_app
from support import id_tokens
from support.residents import ADA

REQUESTS = "/v1/subject-requests"


class Caller:
    """Calls a department's API with a token of one role."""

    def __init__(self, department: DepartmentContext, role: Role) -> None:
        secret = department.tokens.add(name=role, role=role, expires_at_ms=2**50)
        self.client = httpx2.AsyncClient(
            transport=httpx2.ASGITransport(app=make_app(department)),
            base_url="http://node",
            headers={"Authorization": f"Bearer {secret}"},
        )

    async def __call__(self, path: str, **body: Any) -> Any:
        """Send a POST request if there is a body, or else a GET request, and return the JSON."""
        return (await (self.client.post(path, json=body) if body else self.client.get(path))).json()


async def submit(portal: Caller, id_token: str = "", **changes: Any) -> Any:
    """Report Ada's name as wrong."""
    body = {"kind": "rectification", "addressee": "registry", "dataset": "residents"}
    body |= {"text": "My name is misspelled.", "id_token": id_token or id_tokens.token(ADA)}
    return await portal("/v1/my-data/requests", **{"fields": ["name"], **body, **changes})


async def list_replies(portal: Caller, id_token: str) -> list[str | None]:
    listed = await portal("/v1/my-data/requests/list", id_token=id_token)
    return [each["reply"] for each in listed["items"]]
