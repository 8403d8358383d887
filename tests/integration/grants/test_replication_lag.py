"""A node that lags behind the ledger catches up before it fills in a grant's terms.

One department's write is often followed at once by another's, through a different node.
"""

from pathlib import Path
from typing import Any

import pytest
from support.api_caller import Caller
from support.grant_harness import PURPOSE, Harness, Row, run

from contracts.catalogue import DatasetOffer
from node.web.handlers.context import DepartmentContext

pytestmark = pytest.mark.slow

REQUEST = {
    "provider": "registry",
    "dataset": "residents",
    "fields": ["id_number", "name"],
    "purpose": PURPOSE,
    "legal_basis": "dpv:PublicInterest",
}


def hide_until_read_barrier(
    department: DepartmentContext, prefix: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Make a node seem not to have the state keys with this prefix yet."""
    node = department.node
    current_view, read_barrier = node.view, node.read_barrier

    class LaggingView:
        def get(self, key: bytes) -> bytes | None:
            return None if key.startswith(prefix) else current_view().get(key)

    async def catch_up(*, timeout_s: float) -> int | None:
        height = await read_barrier(timeout_s=timeout_s)
        monkeypatch.setattr(node, "view", current_view)
        return height

    monkeypatch.setattr(node, "view", LaggingView)
    monkeypatch.setattr(node, "read_barrier", catch_up)


async def post(steward: Caller, path: str, body: dict[str, Any]) -> Any:
    response = await steward.send("POST", path, json=body)
    assert response.is_success, response.text
    return response.json()


def test_partial_approval_finds_a_new_request(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(harness: Harness) -> None:
        steward = Caller(harness.provider, "steward")
        path = f"/v1/grants/{(await harness.create_grant(Row('', acts=()))).hex()}"
        hide_until_read_barrier(harness.provider, b"grant/", monkeypatch)
        await post(steward, f"{path}/approve?version=1", {"fields": ["id_number"]})
        grant = await steward.get(path)
        assert (grant["status"], grant["fields"]) == ("approved", ["id_number"])

        unknown = await steward.send("POST", f"{path}/approve?version=2", json={})
        assert unknown.status_code == 404

    run(tmp_path, scenario)


def test_amendment_keeps_the_terms_that_it_omits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(harness: Harness) -> None:
        steward = Caller(harness.consumer, "steward")
        path = f"/v1/grants/{harness.sample_grant_id.hex()}"
        hide_until_read_barrier(harness.consumer, b"grant/", monkeypatch)
        await post(steward, f"{path}/amend", REQUEST)
        await post(Caller(harness.provider, "steward"), f"{path}/approve?version=2", {})
        grant = await steward.get(f"{path}?consistent=true")
        assert grant["applications"] == ["developer-app"]
        assert grant["modes"] == ["export", "lookup", "search"]

    run(tmp_path, scenario)


def test_request_gets_the_default_modes_of_a_new_dataset(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(harness: Harness) -> None:
        steward = Caller(harness.consumer, "steward")
        await harness.publish(DatasetOffer("streets", "internal", "conditional", True))
        hide_until_read_barrier(harness.consumer, b"dataset/", monkeypatch)
        result = await post(steward, "/v1/grants", REQUEST | {"dataset": "streets"})
        grant = await steward.get(f"/v1/grants/{result['record_id']}?consistent=true")
        assert grant["modes"] == ["export", "lookup", "search"]

    run(tmp_path, scenario)
