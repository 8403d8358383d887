"""A provider node and a consumer node in this process, with a grant between them."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from contracts.access_modes import TABLE_MODES
from contracts.exchanges import ExchangeRequest, Item, Receipt, Void, parse_item
from contracts.governance import Ballot, Propose, get_proposal
from contracts.grants import GrantApprove, GrantRequest, get_grant
from contracts.membership import Action
from ledger import store_keys
from ledger.attachments import parse_items
from ledger.blocks import parse_any_leaf
from ledger.genesis import ResidentNumber, Setting
from ledger.records import RecordLeaf, parse_leaf
from ledger.types import LeafIndex
from node.admin.dev import _set_up_sample_grant, _submit
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.consumer.data_response import DataResponse
from node.gateway.exchange.consumer.kinds import TableQuery
from node.gateway.exchange.errors import ExchangeRefused
from node.web.handlers.context import DepartmentContext
from support import event_loop
from support.identifiers import RESIDENT_NUMBER
from support.ports import free_ports
from support.sample_nodes import create_nodes

PURPOSE = "dpv:ResearchAndDevelopment"


class Pair:
    """A provider node, a consumer node, and a grant between them."""

    def __init__(
        self,
        provider: DepartmentContext,
        consumer: DepartmentContext,
        grant_id: bytes,
        *others: DepartmentContext,
    ) -> None:
        self.provider = provider
        self.consumer = consumer
        self.grant_id = grant_id
        self.others = others

    async def exchange(
        self, where: dict[str, Any], *, timeout_s: float = 10.0, **query: int
    ) -> DataResponse:
        rows = {"where": where} if where else {"all": True}
        data_request = DataRequest(self.grant_id, PURPOSE, "case", rows | query, None, "tester")
        return await self.consumer.consumer.exchange(data_request, timeout_s=timeout_s)

    def build_request(self) -> ExchangeRequest:
        """Build the consumer's request for all rows without sending it."""
        consumer = self.consumer.consumer
        data_request = DataRequest(self.grant_id, PURPOSE, "case", {"all": True}, None, "tester")
        kind = TableQuery(*consumer._parse_query(data_request), timeout_s=10.0)
        return consumer._create_request(data_request, kind, self.provider.node.identity.node_id)[0]

    async def refused(self, where: dict[str, Any], *, timeout_s: float = 10.0) -> str:
        with pytest.raises(ExchangeRefused) as refused:
            await self.exchange(where, timeout_s=timeout_s)
        return refused.value.code

    def voids(self) -> list[Void]:
        """Return every void on the provider's ledger."""
        return [item for item in self.items("exchange.voids") if isinstance(item, Void)]

    def receipts(self) -> list[Receipt]:
        """Return every receipt on the provider's ledger."""
        return [item for item in self.items("exchange.receipts") if isinstance(item, Receipt)]

    def items(self, kind: str) -> list[Item]:
        """Return the items attached to all records of this kind on the provider's ledger."""
        store = self.provider.node.store
        items = []
        for key, leaf in store.scan(store_keys.LEAF, b"m"):
            if not isinstance(parse_any_leaf(leaf), RecordLeaf):
                continue
            if parse_leaf(leaf).header.kind == kind:
                index = LeafIndex(store_keys.read_number(key[1:]))
                attached = store.get(store_keys.attached_key(index))
                assert attached is not None
                items += [parse_item(item) for item in parse_items(attached)]
        return items

    async def wait_for_void(self) -> Void:
        async for _ in self.provider.node.events.heights(-1, certified=True):
            if voids := self.voids():
                return voids[-1]
        raise AssertionError("the node stopped")


def run(
    folder: Path,
    scenario: Callable[[Pair], Awaitable[None]],
    *,
    prepare: Callable[[Path], None] | None = None,
    window_ms: int = 10_000,
    settings: tuple[Setting, ...] = (),
    resident_number: ResidentNumber = RESIDENT_NUMBER,
    others: tuple[str, ...] = (),
    timeout_s: float = 60,
) -> None:
    """Start a provider and a consumer, run the scenario, and shut them down.

    Args:
        prepare: Called with the consortium's directory before the nodes start.
        window_ms: The ledger's release window.
        settings: Additional ledger settings.
        others: Additional departments, each with a node.
    """
    names = ("registry", "service-desk", *others)
    port = free_ports(1 + len(names))[0]

    async def main() -> None:
        async with asyncio.timeout(timeout_s), AsyncExitStack() as stack:
            services = [
                await stack.enter_async_context(run_node(load_config(folder / name / "node.toml")))
                for name in names
            ]
            grant_id = bytes.fromhex(await _set_up_sample_grant(services[:2], modes=TABLE_MODES))
            await asyncio.gather(*(each.node.wait_until_caught_up() for each in services))
            try:
                await scenario(Pair(services[0], services[1], grant_id, *services[2:]))
            # Stop while pending records can still be certified, or a failed test would hang.
            finally:
                sides = [side for each in services for side in (each.consumer, each.provider)]
                await asyncio.gather(*(each.stop() for each in sides))

    ledger_settings = sorted(
        (*settings, Setting("release-window-ms", window_ms)), key=lambda each: each.name
    )
    create_nodes(
        folder,
        names,
        f"127.0.0.1:{port}",
        settings=tuple(ledger_settings),
        resident_number=resident_number,
    )
    if prepare is not None:
        prepare(folder)
    event_loop.run(main())


async def pass_proposal(pair: Pair, action: Action) -> None:
    """Propose an action, and cast approving ballots until it passes."""
    proposal_id = await _submit(
        pair.provider, "consortium.propose", Propose(action, "as agreed"), None
    )
    for each in (pair.consumer, *pair.others):
        async for _ in each.node.events.heights(-1, certified=True):
            if get_proposal(each.node.view(), proposal_id) is not None:
                break
        await _submit(each, "consortium.ballot", Ballot(proposal_id, True), None)
        known = get_proposal(each.node.view(), proposal_id)
        if known is not None and known.status == "decided":
            return


async def create_grant(pair: Pair, **changes: Any) -> bytes:
    """Create another grant for the service desk to read residents, and return its id."""
    now_ms = pair.consumer.node.ledger_clock.now_ms()
    known = get_grant(pair.consumer.node.view(), pair.grant_id)
    assert known is not None
    terms = {"description": "another task", "valid_from_ms": now_ms} | changes
    asked_for = [getattr(known.request, name) for name in GrantRequest.__struct_fields__]
    values = dict(zip(GrantRequest.__struct_fields__, asked_for, strict=True)) | terms
    grant_id = await _submit(pair.consumer, "grant.request", GrantRequest(**values), None)
    await _submit(pair.provider, "grant.approve", GrantApprove(grant_id, 1), None)
    return grant_id


async def exchange_for_case(
    pair: Pair, person: str, *, case: str, official: str = "", by: bytes = b""
) -> None:
    """Run an exchange about a person, under the grant `by` or else the pair's grant."""
    query = {"where": {"id_number": person}}
    request = DataRequest(by or pair.grant_id, PURPOSE, case, query, ("name",), "tester", official)
    (await pair.consumer.consumer.exchange(request, timeout_s=10.0)).close()


async def catch_up(pair: Pair) -> None:
    """Wait until both nodes have the blocks that either has."""
    sides = (pair.provider, pair.consumer)
    height = max(each.node.events.certified_height for each in sides)
    for each in sides:
        await anext(each.node.events.heights(height - 1, certified=True))
