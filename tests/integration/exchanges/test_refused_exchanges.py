"""Table-driven tests of a provider's refusals: each has the right code and is recorded.

Each row states how the grant, its history and the request differ from an exchange that succeeds.
Refusals by the contracts when a receipt is executed have their own table in `tests/unit/contracts`.
"""

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import msgspec
import pytest
from demo.cluster import free_ports
from support import event_loop

from contracts.access_modes import ALL_MODES
from contracts.catalogue import AccessMode, DatasetOffer, DatasetWithdraw, get_dataset
from contracts.exchanges import Denial, Receipt, parse_item
from contracts.grants import (
    GrantAccept,
    GrantApprove,
    GrantDecision,
    GrantReply,
    GrantRequest,
    get_grant,
)
from contracts.limits import Hours, Limits, Rate
from ledger import store_keys
from ledger.attachments import parse_items
from ledger.blocks import parse_any_leaf
from ledger.codec import Format, encode
from ledger.records import RecordLeaf, parse_leaf
from ledger.types import LeafIndex
from node.admin.dev import YEAR_MS, _create_consortium, _set_up_sample_grant, _submit
from node.config import load_config
from node.credentials.tokens import Token
from node.exchange.batcher import CertifiedItem, ReceiptTerms
from node.exchange.consumer.client import DataRequest
from node.exchange.errors import ExchangeRefused
from node.exchange.subject_tags import NO_SUBJECTS
from node.handlers.context import DepartmentContext
from node.handlers.exchange_history import search_exchanges
from node.handlers.exchanges import create_exchange
from node.handlers.schemas.sharing import DryRunResult, ExchangeRequestBody
from node.server.wiring import run_node

PURPOSE = "dpv:ResearchAndDevelopment"
ONE = {"id_number": "SYN-0001"}
TWO = {"id_number": {"in": ["SYN-0001", "SYN-0002"]}}
RATE = "rate-exceeded"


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

REFUSALS = (
    Row("grant-not-active", acts=()),
    Row("grant-not-active", acts=("accept", "refuse")),
    Row("grant-suspended", acts=("approve", "suspend")),
    Row("grant-revoked", acts=("approve", "revoke")),
    Row("grant-withdrawn", acts=("approve", "withdraw")),
    Row("grant-not-started"),
    Row("delivered-externally", dataset="archive"),
    Row("dataset-withdrawn", acts=("approve", "dataset-withdraw"), dataset="replaced"),
    Row("exchanges-exhausted", limits=Limits(exchanges_max=1), served=1),
    Row("rows-exhausted", limits=Limits(rows_max=1), where=TWO),
    Row("bytes-exhausted", limits=Limits(size_bytes_max=10)),
    Row("rate-exceeded", limits=Limits(rate=Rate(1, 31 * 86_400_000)), served=1),
    Row("outside-hours"),
    Row("purpose-mismatch", purpose="dpv:ScientificResearch"),
    Row("field-not-granted", fields=("born",)),
    Row("mode-not-granted", modes=("lookup",), where={}),
    Row("mode-not-granted", modes=("lookup",), where={"id_number": {">": "S"}}),
    Row("subjects-exhausted", limits=Limits(subjects_max=1), where=TWO),
    Row("query-refused", where={"unknown": "x"}),
)

DATA_DEPENDENT_CODES = ("rows-exhausted", "bytes-exhausted", "subjects-exhausted")
"""Refusals that a dry run cannot predict, because it does not contact the provider."""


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
            modes=row.modes or (("lookup", "search") if row.limits.subjects_max else ALL_MODES),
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
    port = free_ports(3)[0]
    names = ("registry", "service-desk")

    async def play() -> None:
        async with asyncio.timeout(120), AsyncExitStack() as stack:
            services = [
                await stack.enter_async_context(run_node(load_config(folder / name / "node.toml")))
                for name in names
            ]
            plain = bytes.fromhex(await _set_up_sample_grant(services, modes=ALL_MODES))
            await scenario(Harness(services[0], services[1], plain))
            await services[0].provider.stop()  # stop while the denials can still be certified

    _create_consortium(folder, names, f"127.0.0.1:{port}")
    event_loop.run(play())


def test_every_refusal_has_expected_code_and_is_recorded(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        expected: list[tuple[bytes, str]] = []
        for row in REFUSALS:
            if row.code == "outside-hours":
                minute = harness.provider.node.clock.now_ms() // 60_000 % 1_440
                row = Row(row.code, Limits(hours=Hours(*_opposite_hour(minute), "+00:00")))
            grant_id = await harness.create_grant(row)
            async for _ in harness.consumer.node.events.heights(-1, certified=True):
                if get_grant(harness.consumer.node.view(), grant_id) == get_grant(
                    harness.provider.node.view(), grant_id
                ):
                    break
            for _ in range(row.served):
                assert await harness.ask(row, grant_id, plain=True) is None
            assert await harness.ask(row, grant_id) == row.code, row
            by_rows = row.code in DATA_DEPENDENT_CODES
            assert await harness.dry_run(row, grant_id) == (None if by_rows else row.code), row
            if row.code != "query-refused":  # refused by the consumer's own node
                expected.append((grant_id, row.code))
            [kept] = harness.stored_refusals(grant_id) or [None]
            assert kept == (None if row.code == "query-refused" else row.code)
        async for _ in harness.provider.node.events.heights(-1, certified=True):
            if len(harness.denials()) >= len(expected):
                break
        assert sorted(harness.denials()) == sorted(expected)

    run(tmp_path, scenario)


def test_data_dependent_refusal_counts_towards_limits(tmp_path: Path) -> None:
    """Otherwise an application could use refusals as an unlimited yes/no oracle on the data."""

    async def scenario(harness: Harness) -> None:
        limits = Limits(subjects_max=1, rate=Rate(3, 31 * 86_400_000))
        grant_id = await harness.create_grant(Row("", limits=limits))
        others = {"name": {">": ""}}
        refused = (Row("subjects-exhausted", where=others), Row("source-invalid-data"))
        assert await harness.ask(refused[0], grant_id) == refused[0].code
        assert await harness.ask(Row(""), grant_id) is None
        source = harness.provider.node.config.base / "residents.db"
        with closing(sqlite3.connect(source)) as database, database:
            database.execute("UPDATE residents SET registered = 'x' WHERE id_number = 'SYN-0001'")
        assert await harness.ask(refused[1], grant_id) == refused[1].code
        for row in (*refused, Row("")):
            assert await harness.ask(row, grant_id) == RATE
        async for _ in harness.provider.node.events.heights(-1, certified=True):
            grant = get_grant(harness.provider.node.view(), grant_id)
            assert grant is not None and grant.exchanges == 3
            if grant.voided == 2 and grant.denied >= 3:
                break
        assert {code for _, code in harness.denials()} == {*(row.code for row in refused), RATE}

    run(tmp_path, scenario)


def test_missing_source_table_does_not_consume_grant(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        limits = Limits(exchanges_max=1, subjects_max=1)
        grant_id = await harness.create_grant(Row("", limits=limits))
        source = harness.provider.node.config.base / "residents.db"
        for old, new in (("residents", "moved"), ("moved", "residents")):
            with closing(sqlite3.connect(source)) as database, database:
                database.execute(f"ALTER TABLE {old} RENAME TO {new}")
            for person in ("SYN-0002", "SYN-0003", "SYN-0004") if new == "moved" else ():
                row = Row("", where={"id_number": person})
                assert await harness.ask(row, grant_id) == "source-invalid-data"
        assert await harness.ask(Row(""), grant_id) is None
        grant = get_grant(harness.provider.node.view(), grant_id)
        assert grant is not None and grant.exchanges == 1
        # flushes denials that are otherwise aggregated for a minute
        await harness.provider.provider.stop()
        assert harness.denials() == [(grant_id, "source-invalid-data")] * 3

    run(tmp_path, scenario)


@pytest.mark.parametrize("another_node_uses_the_grant", [False, True])
def test_burst_exceeds_no_limit_and_refusals_reveal_only_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, another_node_uses_the_grant: bool
) -> None:
    """Each query matches 11 rows, which a receipt rounds up to 20. Four of them fit."""
    limit = 50
    if another_node_uses_the_grant:  # this node's exact count then does not reflect it
        monkeypatch.setattr(
            "node.exchange.provider.reservations._find_exact_quota_refusal", lambda *_: None
        )

    async def scenario(harness: Harness) -> None:
        grant = [f"SYN-8{number:03}" for number in range(11)]
        source = harness.provider.node.config.base / "residents.db"
        with closing(sqlite3.connect(source)) as database, database:
            columns = "id_number, name, registered"
            database.executemany(
                f"INSERT INTO residents ({columns}) VALUES (?, 'Ada', 1)",
                [(each,) for each in grant],
            )
        grant_id = await harness.create_grant(Row("", limits=Limits(rows_max=limit)))

        async def ask(number: int) -> str | None:
            ids = grant
            request = DataRequest(
                grant_id,
                PURPOSE,
                "case",
                make_query({"id_number": {"in": ids}}),
                None,
                f"app {number % 3}",
            )
            try:
                (await harness.consumer.consumer.exchange(request, timeout_s=20.0)).close()
            except ExchangeRefused as refused:
                return str(refused)
            return None

        answers = await asyncio.gather(*(ask(number) for number in range(24)))
        refusals = {answer for answer in answers if answer is not None}
        assert refusals == {
            f"rows-exhausted: grant {grant_id.hex()[:16]}… allows {limit} rows in total"
        }
        served = answers.count(None)
        assert served == (12 if another_node_uses_the_grant else 4)
        async for _ in harness.provider.node.events.heights(-1, certified=True):
            found = get_grant(harness.provider.node.view(), grant_id)
            assert found is not None and found.used().lower_bound().rows <= limit
            if found.exchanges - found.voided == served and found.denied >= 24 - served:
                break
        assert found.exchanges == 24, "each refusal that the data caused has a receipt"
        assert found.denied == 24 - served, "equal refusals are all counted"

    run(tmp_path, scenario)


def test_receipts_beyond_limit_create_no_blocks(tmp_path: Path) -> None:
    """Otherwise one consumer could keep a provider busy with them and delay all others."""

    async def scenario(harness: Harness) -> None:
        limits = Limits(rate=Rate(5, 31 * 86_400_000), rows_max=100)
        grant_id = await harness.create_grant(Row("", limits=limits))
        grant = get_grant(harness.provider.node.view(), grant_id)
        assert grant is not None
        await harness.provider.provider.tag_keys.get_or_create(grant)
        right = ReceiptTerms(
            1, harness.sample_request.purpose, harness.sample_request.legal_basis, subjects_epoch=1
        )
        before = harness.provider.node.events.height
        waiting = []
        for number, count in enumerate([10, 1_000, *[10] * 198]):
            none = bytes(32)
            receipt = Receipt(
                number.to_bytes(32, "big"), none, none, none, count, 1, 0, NO_SUBJECTS
            )
            waiting.append(
                harness.provider.provider._certifier._batcher.add(
                    grant_id, encode(receipt), rows=count, size_bytes=1, terms=right
                )
            )
        outcomes = await asyncio.gather(*waiting)
        placed = [number for number, each in enumerate(outcomes) if isinstance(each, CertifiedItem)]
        assert placed == [0, 2, 3, 4, 5], "each receipt that fits after those before it"
        codes = {getattr(each, "code", None) for each in outcomes}
        assert codes == {None, RATE, "rows-exhausted"}
        assert harness.provider.node.events.height <= before + 10

    run(tmp_path, scenario)


def test_consumer_rejects_ungranted_field_served_by_provider(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(harness: Harness) -> None:
        monkeypatch.setattr(
            "node.exchange.provider.authorizer.find_request_refusal", lambda *_, **__: None
        )
        row = Row("field-not-granted", fields=("id_number", "born"))
        assert await harness.ask(row, harness.sample_grant_id) == row.code
        assert harness.denials() == [], "the provider has refused nothing"

    run(tmp_path, scenario)


def test_dry_run_predicts_refused_query(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        for where in ({"unknown": "x"}, {"id_number": 1}, {"name": "\ud800"}):
            row = Row("query-refused", where=where)
            assert await harness.ask(row, harness.sample_grant_id) == row.code
            assert await harness.dry_run(row, harness.sample_grant_id) == row.code

    run(tmp_path, scenario)


@pytest.mark.slow
def test_duplicate_field_is_refused_before_subjects_are_counted(
    tmp_path: Path,
) -> None:
    async def scenario(harness: Harness) -> None:
        row = Row("query-refused", limits=Limits(subjects_max=1), where=TWO)
        grant_id = await harness.create_grant(row)
        row = replace(row, fields=("name", "name", "id_number"))
        assert await harness.ask(row, grant_id) == row.code
        assert await harness.dry_run(row, grant_id) == row.code

    run(tmp_path, scenario)


def _opposite_hour(minute: int) -> tuple[int, int]:
    """Return the hour of the day that is twelve hours away."""
    start = (minute + 720) % 1_440
    return start, (start + 60) % 1_440 or 1_440
