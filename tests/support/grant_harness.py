"""Two nodes in this process, between which a test creates grants with the terms that it needs."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec

from contracts.access_modes import TABLE_MODES
from contracts.calendars import DAY_MS
from contracts.catalogue import AccessMode, DatasetOffer, DatasetWithdraw, get_dataset
from contracts.emergencies import EmergencyStart
from contracts.exchanges import Denial, parse_item
from contracts.grants import (
    GrantAccept,
    GrantApprove,
    GrantDecision,
    GrantReply,
    GrantRequest,
    get_grant,
)
from contracts.limits import Limits
from ledger import store_keys
from ledger.attachments import parse_items
from ledger.blocks import parse_any_leaf
from ledger.codec import Format
from ledger.records import RecordLeaf, parse_leaf
from ledger.types import LeafIndex
from node.admin.dev import YEAR_MS, _submit
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.web.handlers.context import DepartmentContext
from node.web.handlers.exchange_history import search_exchanges
from node.web.handlers.exchanges import create_exchange
from node.web.handlers.schemas.exchanges import ExchangeRequestBody
from node.web.handlers.schemas.sharing import DryRunResult
from node.web.tokens import Token
from support import node_pair

PURPOSE = "dpv:ResearchAndDevelopment"
ONE = {"id_number": "SYN-0001"}
TWO = {"id_number": {"in": ["SYN-0001", "SYN-0002"]}}


@dataclass(frozen=True)
class Row:
    """One refusal scenario.

    Attributes:
        code: The expected refusal code.
        acts: Decisions made first. The provider makes all of them except "withdraw".
        served: Number of successful exchanges before the refused one.
        dataset: The sample dataset or one of `EXTRA_DATASETS`.
    """

    code: str
    limits: Limits = Limits()
    modes: tuple[AccessMode, ...] = ()
    acts: tuple[str, ...] = ("approve",)
    served: int = 0
    purpose: str = PURPOSE
    fields: tuple[str, ...] | None = None
    where: dict[str, Any] = field(default_factory=lambda: ONE)
    dataset: str = "residents"


EXTRA_DATASETS = {
    "archive": DatasetOffer("archive", "sensitive", "conditional", True, delivery="external"),
    "replaced": DatasetOffer("replaced", "personal", "conditional", True),
}
"""Datasets published in addition to the sample dataset."""


class Harness:
    """A provider node and a consumer node, with helpers to create grants between them."""

    def __init__(
        self, provider: DepartmentContext, consumer: DepartmentContext, sample_grant_id: bytes
    ) -> None:
        self.provider = provider
        self.consumer = consumer
        grant = get_grant(provider.node.view(), sample_grant_id)
        assert grant is not None
        self.sample_request = grant.request
        self.sample_grant_id = sample_grant_id
        self.sequence = 0

    async def write(self, department: DepartmentContext, kind: str, body: Format) -> bytes:
        self.sequence += 1
        return await _submit(department, kind, body, f"{kind}-{self.sequence}")

    async def publish(self, offer: DatasetOffer, kind: str = "dataset.publish") -> None:
        """Publish a dataset with the same description as the sample dataset."""
        node = self.provider.node
        offered = get_dataset(node.view(), node.department, "residents")
        assert offered is not None
        encoded_index = node.store.get(store_keys.document_key(offered.document))
        assert encoded_index is not None
        index = LeafIndex(store_keys.read_number(encoded_index))
        document = node.store.get(store_keys.attached_key(index))
        await _submit(self.provider, kind, offer, offer.name, document=document)

    async def create_grant(self, row: Row) -> bytes:
        """Request the row's grant, apply its decisions, and return the grant id."""
        start = self.sample_request.valid_from_ms + (
            YEAR_MS if row.code == "grant-not-started" else 0
        )
        request: GrantRequest = msgspec.structs.replace(
            self.sample_request,
            dataset=row.dataset,
            limits=row.limits,
            modes=row.modes or (("lookup", "search") if row.limits.subjects_max else TABLE_MODES),
            valid_from_ms=start,
            valid_until_ms=start + YEAR_MS,
        )
        if row.dataset in EXTRA_DATASETS:
            await self.publish(EXTRA_DATASETS[row.dataset])
        grant_id = await self.write(self.consumer, "grant.request", request)
        for decision in row.acts:
            if decision == "withdraw":
                await self.write(
                    self.consumer, "grant.withdraw", GrantDecision(grant_id, "as agreed")
                )
                continue
            if decision == "dataset-withdraw":
                ended = DatasetWithdraw(row.dataset, "as agreed")
                await self.write(self.provider, "dataset.withdraw", ended)
                continue
            body: Format = GrantDecision(grant_id, "as agreed")
            if decision in ("accept", "approve"):
                body = (
                    GrantAccept(grant_id, 1) if decision == "accept" else GrantApprove(grant_id, 1)
                )
            elif decision == "refuse":
                body = GrantReply(grant_id, "as agreed", 1)
            await self.write(self.provider, f"grant.{decision}", body)
        return grant_id

    async def ask(self, row: Row, grant_id: bytes, *, plain: bool = False) -> str | None:
        """Run an exchange, and return its refusal code or None if it is served."""
        request = DataRequest(
            grant_id,
            PURPOSE if plain else row.purpose,
            "case",
            make_query(ONE if plain else row.where),
            None if plain else row.fields,
            "tester",
        )
        try:
            (await self.consumer.consumer.exchange(request, timeout_s=20.0)).close()
        except ExchangeRefused as refused:
            return refused.code
        return None

    async def dry_run(self, row: Row, grant_id: bytes) -> str | None:
        """Return the refusal code that a dry run at the consumer predicts, or None."""
        await self.consumer.node.read_barrier(timeout_s=5.0)
        request = ExchangeRequestBody(
            grant_id=grant_id.hex(),
            purpose=row.purpose,
            case="case",
            query=make_query(row.where),
            fields=None if row.fields is None else list(row.fields),
        )
        token = Token("tester", "steward", "", 0)
        verdict = await create_exchange(self.consumer, token, request, dry_run=True)
        assert isinstance(verdict, DryRunResult)
        assert verdict.allowed == (verdict.code is None)
        return verdict.code

    def stored_refusals(self, grant_id: bytes) -> list[str]:
        """Return the codes of the grant's refused exchanges, as the consumer finds them by case."""
        token = Token("tester", "auditor", "", 0)
        page = search_exchanges(self.consumer, token, "case", None, after=b"", limit=100)
        mine = [each for each in page.items if each.grant_id == grant_id.hex()]
        return [each.failure.code for each in mine if each.failure is not None]

    def denials(self) -> list[tuple[bytes, str]]:
        """Return the grant id and code of every denial on the provider's ledger."""
        store = self.provider.node.store
        found: list[tuple[bytes, str]] = []
        for key, leaf in store.scan(store_keys.LEAF, b"m"):
            if not isinstance(parse_any_leaf(leaf), RecordLeaf):
                continue
            header = parse_leaf(leaf).header
            if header.kind != "exchange.denials":
                continue
            index = LeafIndex(store_keys.read_number(key[1:]))
            attached = store.get(store_keys.attached_key(index))
            assert attached is not None
            items = iter(parse_items(attached))
            for grant_id, count, *_ in msgspec.msgpack.decode(bytes(header.body))[0]:
                for _ in range(count):
                    item = parse_item(next(items))
                    assert isinstance(item, Denial)
                    found += [(grant_id, item.code)] * item.count
        return found


def make_query(where: dict[str, Any]) -> dict[str, Any]:
    """Build a query with this filter, or for all rows if it is empty."""
    return {"where": where} if where else {"all": True}


def run(folder: Path, scenario: Callable[[Harness], Awaitable[None]]) -> None:
    """Start two nodes, run the scenario, and shut them down."""

    async def play(pair: node_pair.Pair) -> None:
        await scenario(Harness(pair.provider, pair.consumer, pair.grant_id))

    node_pair.run(folder, play, timeout_s=120)


def emergency(harness: Harness) -> EmergencyStart:
    """Declare an emergency as the consumer, with the narrow scope that the rules require."""
    narrow = {"limits": Limits(exchanges_max=5), "fields": ("born",), "modes": ("lookup",)}
    until_ms = harness.provider.node.clock.now_ms() + 2 * DAY_MS
    return EmergencyStart(
        msgspec.structs.replace(harness.sample_request, valid_until_ms=until_ms, **narrow),
        "a flood",
    )
