"""Golden data of a write to a service, a usage index and an access log."""

import asyncio
import json
import re
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

from support import id_tokens, services
from support.api_caller import Caller
from support.node_pair import Pair, catch_up, exchange_for_case, run
from support.ports import free_ports
from support.residents import ADA
from support.subject_portal import enable_portal, fetch_access_log
from support.usage_indexes import EVERY_SECOND, publish_index, wait_for_recount

from node.admin.server.wiring import run_node
from node.config import load_config
from node.privacy.oidc import issuer_keys
from node.replication.credentials.identity import load_identity
from node.web.handlers.context import DepartmentContext

DEPARTMENTS = ("registry", "service-desk")

FAKE_ISSUER = patch.object(
    issuer_keys, "fetch_keys", AsyncMock(return_value=id_tokens.public_keys())
)
"""Gives the nodes the keys of `support.id_tokens`, so that they do not look for its issuer."""


async def file_notice(consumer: DepartmentContext, grant_id: bytes) -> Any:
    """Send a write, always with the same idempotency key, and return the service's response."""
    request = services.build_call(consumer, grant_id, "/persons/SYN-0007/notices", b"{}")
    return json.loads(services.read_body(await consumer.writes.send(request, "golden")))


def make_services(folder: Path) -> None:
    """Run the scenario, and leave its nodes, the proof of an access log and `scenario.json`."""

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await services.publish_service(pair.provider)
        await catch_up(pair)
        grant_id = await services.grant_service(pair.provider, pair.consumer)
        assert await file_notice(pair.consumer, grant_id) == {"filed": True}
        await exchange_for_case(pair, ADA, case="A-17")
        await publish_index(pair)
        await wait_for_recount(pair)
        await catch_up(pair)
        log = await fetch_access_log(pair, id_tokens.token(ADA))
        assert log.proof is not None
        (folder / "access-log.json").write_text(log.proof, encoding="utf-8")
        facts = {"grant_id": grant_id.hex(), "time_ns": time.time_ns()}
        (folder / "scenario.json").write_text(json.dumps(facts), encoding="utf-8")

    with FAKE_ISSUER, services.registry_service() as service:
        run(
            folder,
            scenario,
            prepare=lambda _: service.configure(folder / "registry"),
            settings=EVERY_SECOND,
            timeout_s=300,
        )


async def check_services(folder: Path, facts: dict[str, Any]) -> None:
    """Restart the scenario's nodes on new ports, without the service, and read what they stored."""
    ports = dict(zip(DEPARTMENTS, free_ports(2), strict=True))
    peers = "".join(
        f'"{load_identity(folder / name / "keys").node_id.hex()}" = "127.0.0.1:{port}"\n'
        for name, port in ports.items()
    )
    async with asyncio.timeout(120), AsyncExitStack() as stack:
        stack.enter_context(FAKE_ISSUER)
        nodes = []
        for name, port in ports.items():
            path = folder / name / "node.toml"
            old = re.escape(load_config(path).rpc.listen)
            text = re.sub(old, f"127.0.0.1:{port}", path.read_text(encoding="utf-8"))
            path.write_text(f"{text}\n[peers]\n{peers}", encoding="utf-8")
            nodes.append(await stack.enter_async_context(run_node(load_config(path))))
        for each in nodes:
            while await each.node.read_barrier(timeout_s=1) is None:
                await asyncio.sleep(0.05)
        registry, desk = nodes
        while not (found := await registry.access_logs.history.find([ADA])).is_exhaustive:
            await asyncio.sleep(0.05)
        assert any("name" in each.terms.fields for each in found.accesses)
        page = await Caller(desk, "steward").get("/v1/exchanges?case=A-17&reason=test")
        assert [each["case"] for each in page["items"]] == ["A-17"]
        assert await file_notice(desk, bytes.fromhex(facts["grant_id"])) == {"filed": True}
