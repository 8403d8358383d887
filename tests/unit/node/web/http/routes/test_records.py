"""`records`: the raw entries from which an auditor's mirror is synced."""

from pathlib import Path

import httpx2
import msgspec
import pytest
from support import event_loop
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch
from support.in_process_cluster import bootstrap_single_node

from ledger import store_keys
from ledger.types import Height
from node.admin.server.app import make_app
from node.admin.server.wiring import run_node
from node.config import load_config
from node.replication.runtime.node import Node
from node.web.tokens import TokenStore


def test_entries_include_certificate_that_is_reported_but_not_stored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a mirror that is synced right after a certified write may lack that write."""
    folder = bootstrap_single_node(tmp_path)
    secret = TokenStore(folder / "tokens.json").add(name="ann", role="auditor", expires_at_ms=2**62)
    branch = Branch(InMemoryConsortium())
    for _ in range(5):
        branch.block()
    unstored = branch.certify(["health", "housing"])

    async def scenario() -> None:
        async with run_node(load_config(folder / "node.toml")) as department:
            await department.node.wait_until_caught_up()
            transport = httpx2.ASGITransport(make_app(department))
            async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
                with monkeypatch.context() as patch:
                    patch.setattr(Node, "certificate", unstored)
                    response = await client.get(
                        "/v1/ledger/entries", headers={"Authorization": f"Bearer {secret}"}
                    )
        served = dict(msgspec.msgpack.decode(response.content))
        assert served[store_keys.certificate_key(Height(unstored.height))] == unstored.to_bytes()

    event_loop.run(scenario())
