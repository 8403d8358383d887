"""An application that sends every kind of request, and whose grants a test changes."""

import asyncio
import secrets
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

import httpx2
from msgspec.structs import replace
from support import services
from support.api_caller import Caller
from support.grants import grant_seen_by
from support.node_pair import Pair, catch_up

from contracts.calendars import DAY_MS
from contracts.emergencies import EmergencyConfirm, EmergencyStart
from contracts.grants import GrantAmend, GrantApprove, GrantDecision, GrantRequest
from contracts.limits import Limits
from ledger.codec import Format
from node.admin.dev import _submit

TABLE_REQUESTS: dict[str, tuple[str, dict[str, Any]]] = {
    "lookup": ("/v1/exchanges", {"query": {"where": {"id_number": "SYN-0001"}}}),
    "batch": (
        "/v1/exchanges",
        {"query": {"where": {"id_number": {"in": ["SYN-0001", "SYN-9999"]}}}},
    ),
    "search": ("/v1/exchanges", {"query": {"where": {"registered": True}, "limit": 1}}),
    "export": ("/v1/exports", {"format": "csv"}),
}
CALLS: dict[str, tuple[str, str, Any]] = {
    "read": ("GET", "/persons/SYN-0007", None),
    "write": ("POST", "/persons/SYN-0007/notices", {}),
}


@dataclass
class Application:
    """A new application of the consumer, which uses either the table or the service."""

    pair: Pair
    caller: Caller
    kinds: tuple[str, ...] = tuple(TABLE_REQUESTS)
    name: str = field(default_factory=lambda: f"app-{secrets.token_hex(4)}")

    def __post_init__(self) -> None:
        self.create_token()

    def create_token(self, **restrictions: Any) -> None:
        self.caller.secret = self.pair.consumer.tokens.add(
            name=f"token-{secrets.token_hex(4)}",
            role="app",
            expires_at_ms=2**50,
            application=self.name,
            **restrictions,
        )

    def build_terms(self, **changes: Any) -> GrantRequest:
        terms = grant_seen_by(self.pair.consumer, self.pair.grant_id).request
        if "read" in self.kinds:
            operations = tuple(sorted(services.OPERATION_NAMES))
            terms = replace(terms, dataset=services.DATASET, fields=operations, modes=("call",))
        return replace(terms, **{"applications": (self.name,)} | changes)

    async def request(self, **changes: Any) -> bytes:
        return await _submit(self.pair.consumer, "grant.request", self.build_terms(**changes), None)

    async def decide(self, kind: str, body: Format) -> None:
        await _submit(self.pair.provider, kind, body, None)
        await catch_up(self.pair)

    async def grant(self, **changes: Any) -> bytes:
        grant_id = await self.request(**changes)
        await self.decide("grant.approve", GrantApprove(grant_id, 1))
        return grant_id

    async def amend(self, grant_id: bytes, **changes: Any) -> None:
        amendment = GrantAmend(grant_id, self.build_terms(**changes))
        await _submit(self.pair.consumer, "grant.amend", amendment, None)
        await self.decide("grant.approve", GrantApprove(grant_id, 2))

    async def revoke(self, grant_id: bytes) -> None:
        await self.decide("grant.revoke", GrantDecision(grant_id, "ended"))

    async def withdraw(self, grant_id: bytes) -> None:
        await _submit(self.pair.consumer, "grant.withdraw", GrantDecision(grant_id, "ended"), None)

    async def declare_emergency(self, **changes: Any) -> bytes:
        until_ms = self.pair.consumer.node.clock.now_ms() + DAY_MS
        narrow = {"limits": Limits(exchanges_max=9), "fields": ("born",), "modes": ("lookup",)}
        terms = self.build_terms(valid_until_ms=until_ms, **narrow | changes)
        start = EmergencyStart(terms, "a flood")
        grant_id = await _submit(self.pair.consumer, "emergency.start", start, None)
        await self.decide("emergency.confirm", EmergencyConfirm(grant_id))
        return grant_id

    async def send(self, kind: str, key: str = "", **named: Any) -> httpx2.Response:
        headers = {"Idempotency-Key": key} if key else {}
        if kind in CALLS:
            method, path, body = CALLS[kind]
            if "description" in named:
                named["description"] = quote(named["description"])
            headers |= {f"Concordat-{name.removesuffix('_id')}": named[name] for name in named}
            url = f"/v1/services/registry/{services.DATASET}{path}"
            return await self.caller.send(method, url, json=body, headers=headers)
        path, body = TABLE_REQUESTS[kind]
        body = {"dataset": "registry/residents", "case": "A-1"} | body | named
        response = await self.caller.send("POST", path, json=body, headers=headers)
        while response.json().get("state") in ("preparing", "transferring"):
            await asyncio.sleep(0.005)
            response = await self.caller.send("GET", f"{path}/{response.json()['export_id']}")
        return response

    async def get_outcome(self, kind: str, **named: Any) -> bytes | str:
        """Return the ID of the grant under which a request was served, or the error code."""
        response = await self.send(kind, **named)
        if kind in CALLS and response.is_success:
            return bytes.fromhex(response.headers["Concordat-Grant"])
        body = response.json()
        if error := body if response.is_error else body.get("error"):
            return str(error.get("code") or error["type"].rpartition(":")[2])
        return bytes.fromhex(body["grant_id"])

    async def expect(self, outcome: bytes | str, **named: Any) -> None:
        for kind in self.kinds:
            assert await self.get_outcome(kind, **named) == outcome, kind
