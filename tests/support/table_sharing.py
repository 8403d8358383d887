"""Publishes, grants and queries tables through the HTTP API of a pair of nodes."""

from collections.abc import Mapping
from typing import Any

from support.api_caller import Caller
from support.node_pair import PURPOSE, Pair, catch_up


class Departments:
    """The registry's steward and the service desk, which use the HTTP API."""

    def __init__(self, pair: Pair) -> None:
        self.pair = pair
        self.steward = Caller(pair.provider, "steward")
        self._desk = Caller(pair.consumer, "steward")

    async def post(self, caller: Caller, path: str, body: object) -> Any:
        await catch_up(self.pair)
        response = await caller.send("POST", path, json=body)
        assert response.is_success, response.text
        return response.json()

    async def check(self, offer: dict[str, Any]) -> list[str]:
        """Return the warnings at which the commands and the console stop."""
        return list((await self.post(self.steward, "/v1/datasets?dry_run=true", offer))["warnings"])

    async def publish(self, offer: dict[str, Any]) -> list[str]:
        assert await self.check(offer) == []
        return list((await self.post(self.steward, "/v1/datasets", offer))["warnings"])

    async def grant(self, offer: dict[str, Any], **terms: Any) -> str:
        now_ms = self.pair.consumer.node.ledger_clock.now_ms()
        request = {
            "provider": "registry",
            "dataset": offer["name"],
            "fields": [field["name"] for field in offer["fields"]],
            "purpose": PURPOSE,
            "legal_basis": "dpv:PublicInterest",
            "valid_from_ms": now_ms,
            "valid_until_ms": now_ms + 86_400_000,
        }
        grant: str = (await self.post(self._desk, "/v1/grants", request | terms))["record_id"]
        await self.post(self.steward, f"/v1/grants/{grant}/approve?version=1", {})
        await catch_up(self.pair)
        return grant

    async def query(
        self, grant: str, field: str, query: Mapping[str, Any], timeout_ms: int = 30_000
    ) -> Any:
        """Return the values of one field, or the code of the error."""
        body = {"grant_id": grant, "case": "A-1", "fields": [field], "query": query}
        content = (
            await self._desk.send("POST", f"/v1/exchanges?timeout_ms={timeout_ms}", json=body)
        ).json()
        if "rows" not in content:
            return content.get("code") or content["type"].rpartition(":")[2]
        return [value for [value] in content["rows"]]

    async def where(self, grant: str, field: str, **conditions: Any) -> Any:
        return await self.query(grant, field, {"where": conditions})

    async def count_entries(self, identifier: str, **scope: str) -> int:
        body = {"identifier": identifier, "reason": "a check", **scope}
        return len((await self.post(self.steward, "/v1/subject-accesses", body))["unindexed"])


def describe(dataset: str = "people", /, **types: str) -> dict[str, Any]:
    """Return the offer of a dataset whose first field identifies the person."""
    return {
        "name": dataset,
        "title": dataset,
        "fields": [{"name": name, "type": kind, "meaning": name} for name, kind in types.items()],
        "subject_field": next(iter(types)),
        "subject_kinds": {next(iter(types)): "resident"},
        "classification": "personal",
        "sharing": "conditional",
    }
