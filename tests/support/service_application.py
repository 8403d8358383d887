"""An application that calls a service through two nodes, under a whole or a restricted grant."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import httpx2

from contracts.grants import get_subject_tag_key
from contracts.membership import AddIssuer
from contracts.services import Operation, ResponseField, Service, SubjectLocator
from contracts.subjects import subject_tag
from ledger.vrf import VrfKey
from node.exchange.vault import ProviderEntry
from support import id_tokens, services
from support.consents import give
from support.forensics import list_exchanges
from support.node_pair import Pair, pass_proposal
from support.pair_servers import add_token, serve
from support.service_pair import run_with_service
from support.services import JSON, RegistryService, Reply

GrantKind = Literal["whole", "partial", "consent"]

NAMED = "SYN-0007"


def _build_operation(name: str, effect: Any, method: Any) -> Operation:
    """Build an operation that declares no headers, and no persons in its response."""
    return Operation(
        name,
        effect,
        method,
        "/residents/{ssn}",
        request_types=(JSON,) if effect == "write" else (),
        request_subjects=(SubjectLocator("path", "ssn"),),
        response_fields=(
            ResponseField(f"{name}.name", "$.name"),
            ResponseField(f"{name}.other", "$"),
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
            key = VrfKey(provider.vault.get_tag_key(public or b"") or b"")
            tag = subject_tag(key, self.grant_id, identifier)
            count += any(tag in group.tags for group in entry.subjects)
        return count


async def _grant(pair: Pair, kind: GrantKind) -> bytes:
    fields = ("get.name", "put.name") if kind == "partial" else ("get", "put")
    if kind != "consent":
        return await services.grant_service(pair.provider, pair.consumer, fields)
    await pass_proposal(pair, AddIssuer(id_tokens.PORTAL, id_tokens.issuer()))
    grant_id = await services.grant_service(
        pair.provider, pair.consumer, fields, legal_basis="dpv:Consent", modes=("lookup",)
    )
    await give(pair.consumer, grant_id, NAMED)
    return grant_id


def run_application(
    folder: Path,
    kind: GrantKind,
    *steps: Callable[[Application], Awaitable[None]],
    settings: str = "",
) -> None:
    """Run the steps on one pair of nodes. `settings` are further lines of the source's table."""

    async def scenario(pair: Pair, service: RegistryService) -> None:
        grant_id = await _grant(pair, kind)
        async with serve(pair, add_token(pair)) as http:
            for step in steps:
                service.received.clear()
                await step(Application(pair, service, http, grant_id))

    description = services.describe_service(SERVICE)
    run_with_service(folder, scenario, description=description, source_settings=settings)
