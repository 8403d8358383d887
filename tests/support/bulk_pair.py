"""Two nodes in this process that accept streams of reports and acknowledgements."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import httpx2

from contracts.access_modes import TABLE_MODES
from contracts.grants import Grant, get_grant
from node.admin.dev import YEAR_MS, _set_up_sample_grant
from node.admin.server.app import make_app
from node.admin.server.wiring import run_node
from node.config import load_config
from node.web.handlers.context import DepartmentContext
from node.web.http.routes.external_exchanges import NDJSON
from support import event_loop
from support.ports import free_ports
from support.sample_nodes import create_nodes

ROUTES = {"receipts": "/v1/reports", "acknowledgements": "/v1/reports/acknowledgements"}


class BulkPair:
    """A provider node and a consumer node, their HTTP clients, and a grant between them."""

    def __init__(
        self, provider: DepartmentContext, consumer: DepartmentContext, grant_id: str
    ) -> None:
        self.provider, self.consumer, self.grant_id = provider, consumer, grant_id
        self.clients = {
            "receipts": self._client(provider),
            "acknowledgements": self._client(consumer),
        }

    @staticmethod
    def _client(
        department: DepartmentContext, *datasets: str, name: str = "sidecar"
    ) -> httpx2.AsyncClient:
        department.tokens.revoke(name)
        secret = department.tokens.add(
            name=name,
            role="reporter",
            expires_at_ms=department.node.clock.now_ms() + YEAR_MS,
            datasets=datasets,
        )
        return httpx2.AsyncClient(
            transport=httpx2.ASGITransport(app=make_app(department)),
            base_url="http://node",
            headers={"Authorization": f"Bearer {secret}"},
            timeout=60,
        )

    def entries(self, numbers: Iterable[int], side: str = "receipts") -> list[dict[str, Any]]:
        entries = []
        for number in numbers:
            entry: dict[str, Any] = {"grant_id": self.grant_id, "id": f"message-{number}"}
            if side == "receipts":
                subjects = [f"SYN-{number % 5:04}"]
                entry |= {"subjects": subjects, "rows": 1, "size_bytes": 100}
            entries.append(entry)
        return entries

    async def send(self, side: str, body: bytes, content_type: str = NDJSON) -> dict[str, Any]:
        """POST a stream in chunks that are not aligned with entry boundaries."""

        async def chunks() -> Any:
            for start in range(0, len(body), 70_001):
                yield body[start : start + 70_001]

        response = await self.clients[side].post(
            ROUTES[side], content=chunks(), headers={"Content-Type": content_type}
        )
        content: dict[str, Any] = response.json()
        return content | {"status": response.status_code}

    def get_grant(self) -> Grant:
        grant = get_grant(self.provider.node.view(), bytes.fromhex(self.grant_id))
        assert grant is not None
        return grant


def to_ndjson(entries: Iterable[object]) -> bytes:
    return b"".join(json.dumps(entry).encode() + b"\n" for entry in entries)


def counts(answer: dict[str, Any]) -> tuple[int, int, int, int]:
    return (answer["received"], answer["accepted"], answer["duplicates"], answer["refused"])


def run(
    folder: Path, scenario: Callable[[BulkPair], Awaitable[None]], *, dataset: str = "residents"
) -> None:
    """Start two nodes, run the scenario, and shut them down."""
    port = free_ports(3)[0]
    names = ("registry", "service-desk")

    async def play() -> None:
        async with asyncio.timeout(120), AsyncExitStack() as stack:
            services = [
                await stack.enter_async_context(run_node(load_config(folder / name / "node.toml")))
                for name in names
            ]
            await scenario(
                BulkPair(
                    services[0],
                    services[1],
                    await _set_up_sample_grant(
                        services, "external", modes=TABLE_MODES, dataset=dataset
                    ),
                )
            )

    if not (folder / names[0]).exists():
        create_nodes(folder, names, f"127.0.0.1:{port}")
    event_loop.run(play())
