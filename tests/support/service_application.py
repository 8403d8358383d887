"""An application that calls a service through two nodes."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx2

from contracts.grants import get_subject_tag_key
from contracts.services import Operation, Service, SubjectLocator
from contracts.subjects import subject_tag
from ledger.vrf import VrfKey
from node.gateway.exchange.vault.entries import ProviderEntry
from support import services
from support.forensics import list_exchanges
from support.node_pair import Pair
from support.pair_servers import add_token, serve
from support.service_pair import run_with_service
from support.services import JSON, RegistryService, Reply

NAMED = "SYN-0007"


def _build_operation(name: str, effect: Any, method: Any) -> Operation:
    """Build an operation that declares no headers."""
    return Operation(
        name,
        effect,
        method,
        "/residents/{ssn}",
        request_types=(JSON,) if effect == "write" else (),
        request_subjects=(SubjectLocator("path", "ssn"),),
        response_subjects=(
            SubjectLocator("json", "$.existing.ssn"),
            SubjectLocator("xml", "/error/existing/ssn"),
        ),
    )


_OPERATIONS = (_build_operation("get", "read", "GET"), _build_operation("put", "write", "PUT"))
SERVICE = Service("rest", services.SERVICE.description_digest, _OPERATIONS)


@dataclass
class Application:
    """Reads and writes the resident `NAMED`."""

    pair: Pair
    service: RegistryService
    http: httpx2.AsyncClient
    grant_id: bytes

    def set_reply(self, reply: Reply) -> None:
        """Make the service respond with this to every request."""
        self.service.respond = lambda _: reply

    async def call(self, method: str, *headers: tuple[str, str]) -> httpx2.Response:
        """Send a GET or a PUT."""
        url = f"/v1/services/registry/persons/residents/{NAMED}"
        body = {"name": "Ada"} if method == "PUT" else None
        return await self.http.request(method, url, headers=headers, json=body)

    def count_accesses(self, identifier: str) -> int:
        """Return the number of receipts on the ledger that have a person's tag."""
        provider = self.pair.provider
        entries = dict(list_exchanges(provider.vault))
        count = 0
        for receipt in self.pair.receipts():
            entry = entries[receipt.exchange_id]
            assert isinstance(entry, ProviderEntry)
            public = get_subject_tag_key(provider.node.view(), self.grant_id, entry.subjects_epoch)
            key = VrfKey(provider.vault.subjects.get_tag_key(public or b"") or b"")
            tag = subject_tag(key, self.grant_id, identifier)
            count += any(tag in group.tags for group in entry.subjects)
        return count


def run_application(
    folder: Path,
    *steps: Callable[[Application], Awaitable[None]],
    settings: str = "",
) -> None:
    """Run the steps on one pair of nodes. `settings` are further lines of the source's table."""

    async def scenario(pair: Pair, service: RegistryService) -> None:
        grant_id = await services.grant_service(pair.provider, pair.consumer, ("get", "put"))
        async with serve(pair, add_token(pair)) as http:
            for step in steps:
                service.received.clear()
                await step(Application(pair, service, http, grant_id))

    description = services.describe_service(SERVICE)
    run_with_service(folder, scenario, description=description, source_settings=settings)
