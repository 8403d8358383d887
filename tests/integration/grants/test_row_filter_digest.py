"""A result states the row filter under which it was served, and a request can insist on it."""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from msgspec import convert
from support.api_caller import Caller
from support.grants import grant_seen_by
from support.node_pair import Pair
from support.service_pair import run_with_service
from support.sibling_cluster import FIRST, SECOND_DESK, Siblings, run

from contracts.grants import GrantApprove, PartialApproval
from contracts.row_filters import RowCondition, digest_row_filter
from integration.grants.application import CALLS, Application
from integration.grants.helpers import lag_until_read_barrier
from node.gateway.exchange.consumer.client import Consumer
from node.privacy.usage_index.unindexed_accesses import AccessTableUpdater

NARROW = (RowCondition("registered", "=", ("false",)),)
ALL_DIGEST, NARROW_DIGEST = digest_row_filter(()), digest_row_filter(NARROW)


def test_digests_never_change() -> None:
    """Applications have them in their code."""
    assert ALL_DIGEST == "9e076ceaf246b6003d9c2680a2b4cf0bffd069805902b0b5edeebf49039fe4bd"
    assert NARROW_DIGEST == "26e9e6c885a8bfe6bb2e30b70db78ab21c67ab77fbbfaef1e5d49023624ee7d3"


def delay_next_request(app: Application, action: Callable[[], Awaitable[None]]) -> None:
    """Run `action` once the next request is built, and before the provider receives it."""
    consumer, patch = app.pair.consumer.consumer, pytest.MonkeyPatch()

    async def try_nodes(*arguments: Any) -> Any:
        patch.undo()
        await action()
        return await Consumer._try_nodes(consumer, *arguments)

    patch.setattr(consumer, "_try_nodes", try_nodes)


async def approve_narrowly(app: Application, grant_id: bytes) -> None:
    part = convert(app.build_terms(row_filter=NARROW), PartialApproval, from_attributes=True)
    await app.decide("grant.approve", GrantApprove(grant_id, 1, part))


async def read_terms(app: Application, kind: str = "lookup", **named: Any) -> tuple[int, str]:
    result = (await app.send(kind, **named)).json()
    return result["grant_version"], result["row_filter_digest"]


async def narrowed_renewal_is_refused_without_a_receipt(app: Application) -> None:
    grant_id = await app.grant()
    for kind in app.kinds:
        assert await read_terms(app, kind, row_filter_digest=ALL_DIGEST) == (1, ALL_DIGEST)
    await app.amend(grant_id, row_filter=NARROW)
    before = grant_seen_by(app.pair.provider, grant_id)
    for named in ({}, {"grant_id": grant_id.hex()}):
        await app.expect("row-filter-changed", row_filter_digest=ALL_DIGEST, **named)
    response = await app.send("lookup", row_filter_digest=ALL_DIGEST)
    assert (response.status_code, response.json()["row_filter_digest"]) == (409, NARROW_DIGEST)
    assert grant_seen_by(app.pair.provider, grant_id) == before
    for kind in app.kinds:
        assert await read_terms(app, kind, row_filter_digest=NARROW_DIGEST) == (2, NARROW_DIGEST)


async def plain_renewal_keeps_the_digest(app: Application) -> None:
    grant_id = await app.grant()
    delay_next_request(app, lambda: app.amend(grant_id))
    assert await read_terms(app, row_filter_digest=ALL_DIGEST) == (2, ALL_DIGEST)


async def amendment_in_flight_is_noticed(app: Application) -> None:
    for kind, named, changes, outcome in (
        ("lookup", {"row_filter_digest": ALL_DIGEST}, {"row_filter": NARROW}, "row-filter-changed"),
        ("export", {"row_filter_digest": ALL_DIGEST}, {"row_filter": NARROW}, "version-mismatch"),
        ("lookup", {"description": "first"}, {"description": "second"}, "grant-required"),
    ):
        app = Application(app.pair, app.caller)
        grant_id = await app.grant(description="first")
        delay_next_request(app, partial(app.amend, grant_id, **changes))
        assert await app.get_outcome(kind, **named) == outcome
        assert grant_seen_by(app.pair.provider, grant_id).exchanges == 0


async def partial_approval_in_flight_is_stated(app: Application) -> None:
    """It changes the filter, but not the version that the provider checks."""
    for kind in ("lookup", "export"):
        app = Application(app.pair, app.caller)
        grant_id = await app.request()
        delay_next_request(app, partial(approve_narrowly, app, grant_id))
        assert await app.get_outcome(kind, row_filter_digest=ALL_DIGEST) == "grant-not-active"
        assert await read_terms(app, kind) == (1, NARROW_DIGEST)
        assert await app.get_outcome(kind, row_filter_digest=ALL_DIGEST) == "row-filter-changed"


async def digest_settles_no_other_difference(app: Application) -> None:
    await app.revoke(await app.grant())
    successor = await app.grant(row_filter=NARROW)
    assert await app.get_outcome("lookup") == "ambiguous-grant"
    assert await app.get_outcome("lookup", row_filter_digest=NARROW_DIGEST) == successor
    assert await app.get_outcome("lookup", row_filter_digest=ALL_DIGEST) == "grant-revoked"
    await app.grant(description="another service")
    assert await app.get_outcome("lookup", row_filter_digest=NARROW_DIGEST) == "ambiguous-grant"


async def call_states_the_version(app: Application) -> None:
    app = Application(app.pair, app.caller, tuple(CALLS))
    await app.amend(await app.grant())
    for kind in ("read", "write", "write"):  # the last is a replay
        assert (await app.send(kind, key="once")).headers["Concordat-Grant-Version"] == "2"


@pytest.mark.slow
def test_results_state_their_terms(tmp_path: Path) -> None:
    async def scenario(pair: Pair, _: object) -> None:
        caller = Caller(pair.consumer, "steward")
        for step in (
            narrowed_renewal_is_refused_without_a_receipt,
            plain_renewal_keeps_the_digest,
            amendment_in_flight_is_noticed,
            partial_approval_in_flight_is_stated,
            digest_settles_no_other_difference,
            call_states_the_version,
        ):
            await step(Application(pair, caller))

    run_with_service(tmp_path, scenario, timeout_s=120)


@pytest.mark.slow
def test_lagging_node_catches_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(AccessTableUpdater, "run", AsyncMock(return_value=None))  # its barriers

    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND_DESK)
        pair, lagging = nodes.pair(FIRST), nodes[SECOND_DESK]
        for digest, is_served in ((ALL_DIGEST, False), (NARROW_DIGEST, True)):
            app = Application(pair, Caller(pair.consumer, "steward"))
            app.caller = Caller(lagging, "app", application=app.name)
            lag_until_read_barrier(lagging.node, monkeypatch)
            grant_id = await app.grant(description="heating")
            assert await app.get_outcome("lookup", description="heating") == grant_id
            lag_until_read_barrier(lagging.node, monkeypatch)
            await app.amend(grant_id, row_filter=NARROW)
            outcome = await app.get_outcome("lookup", row_filter_digest=digest)
            assert outcome == (grant_id if is_served else "row-filter-changed")

    run(tmp_path, scenario)
