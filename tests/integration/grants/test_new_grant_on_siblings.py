"""A grant works at once on a node that has not received its latest records yet."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace
from support import services
from support.api_caller import Caller
from support.grants import grant_seen_by
from support.node_pair import PURPOSE, create_grant
from support.residents import ADA
from support.sibling_cluster import DESK, FIRST, SECOND_DESK, Siblings, run

from contracts.grants import GrantAmend, GrantApprove
from integration.grants.helpers import lag_until_read_barrier
from node.admin.dev import _submit
from node.privacy.usage_index.unindexed_accesses import AccessTableUpdater
from node.replication.runtime.node import Node

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def no_background_read_barriers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(AccessTableUpdater, "run", AsyncMock(return_value=None))


def build_lookup(grant_id: str) -> dict[str, Any]:
    query = {"where": {"id_number": ADA}}
    return {"grant_id": grant_id, "purpose": PURPOSE, "case": "case", "query": query}


def test_unknown_grant_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND_DESK)
        steward = Caller(nodes[SECOND_DESK], "steward", datasets=("registry/residents",))
        export = {"purpose": PURPOSE, "case": "case", "format": "csv"}
        requests: list[Callable[[str], Awaitable[Any]]] = [
            lambda id_: steward.send("POST", "/v1/exchanges", json=build_lookup(id_)),
            lambda id_: steward.send("POST", "/v1/exchanges", json=build_lookup(id_[:16])),
            lambda id_: steward.send("POST", "/v1/exports", json=export | {"grant_id": id_}),
            lambda id_: steward.send("GET", f"/v1/grants/{id_[:16]}"),
            lambda id_: steward.send("GET", f"/v1/grants/{id_}/history"),
            lambda id_: steward.send("POST", f"/v1/grants/{id_}/withdraw", json={"reason": "done"}),
        ]
        for send in requests:
            lag_until_read_barrier(nodes[SECOND_DESK].node, monkeypatch)
            grant_id = await create_grant(nodes.pair(FIRST), modes=("export", "lookup"))
            response = await send(grant_id.hex())
            assert response.is_success, response.text
        assert await steward.status(f"/v1/grants/{'0' * 64}") == 404

    run(tmp_path, scenario)


def test_approval_and_amendment_take_effect(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(nodes: Siblings) -> None:
        terms = replace(grant_seen_by(nodes[DESK], nodes.grant_id).request, description="other")
        grant_id = await _submit(nodes[DESK], "grant.request", terms, None)
        await nodes.start(SECOND_DESK)
        steward = Caller(nodes[SECOND_DESK], "steward")
        for version in (1, 2):
            lag_until_read_barrier(nodes[SECOND_DESK].node, monkeypatch)
            if version == 2:
                amendment = GrantAmend(grant_id, replace(terms, description="amended"))
                await _submit(nodes[DESK], "grant.amend", amendment, None)
            await _submit(nodes[FIRST], "grant.approve", GrantApprove(grant_id, version), None)
            lookup = build_lookup(grant_id.hex())
            response = await steward.send("POST", "/v1/exchanges", json=lookup)
            assert response.is_success, response.text

    run(tmp_path, scenario)


def test_call_finds_a_new_service_and_a_new_grant(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND_DESK)
        caller = Caller(nodes[SECOND_DESK], "app", application=services.APPLICATION)
        path = "/v1/services/registry/persons/persons/SYN-0007"
        lag_until_read_barrier(nodes[SECOND_DESK].node, monkeypatch)
        await services.publish_service(nodes[FIRST])
        assert (await caller.send("GET", path)).headers["Concordat-Error"] == "grant-required"

        lag_until_read_barrier(nodes[SECOND_DESK].node, monkeypatch)
        await services.grant_service(nodes[FIRST], nodes[DESK])
        response = await caller.send("GET", path)
        assert response.json()["code"] == "no-source", "the call has reached the provider"

    run(tmp_path, scenario)


def test_node_that_cannot_catch_up_does_not_deny_that_a_grant_exists(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(nodes: Siblings) -> None:
        steward = Caller(nodes[DESK], "steward")
        monkeypatch.setattr(Node, "cut_off_reason", "it has no leader")
        assert await steward.status(f"/v1/grants/{'0' * 64}") == 503
        assert await steward.status(f"/v1/grants/{nodes.grant_id.hex()}") == 200

    run(tmp_path, scenario)
