"""The truth table of refusals: what a provider denies, with which code, and that each is recorded.

Two real nodes; a row says how the grant differs from a plain one, what was done about it, and how
the request differs from one that is served. What a contract refuses at a receipt's place in the
ledger has its own table in `tests/unit/contracts`.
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

from contracts.catalogue import DatasetOffer, DatasetWithdraw, get_dataset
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
from node.exchange.consumer import DataRequest
from node.exchange.errors import ExchangeRefused
from node.exchange.response_builder import NO_SUBJECTS
from node.http.routes.exchanges import create_exchange, search_exchanges
from node.http.schemas.sharing import DryRunResult, ExchangeRequestBody
from node.server.wiring import run_node
from node.tasks.department import Department

PURPOSE = "dpv:ResearchAndDevelopment"
ONE = {"id_number": "SYN-0001"}
TWO = {"id_number": {"in": ["SYN-0001", "SYN-0002"]}}
RATE = "rate-exceeded"


@dataclass(frozen=True)
class Row:
    """One way to be refused. acts: done before, by the provider but for the consumer's withdrawal.

    served: exchanges before. dataset: the sample's, or one that is published like it.
    """

    code: str
    limits: Limits = Limits()
    acts: tuple[str, ...] = ("approve",)
    served: int = 0
    purpose: str = PURPOSE
    fields: tuple[str, ...] | None = None
    where: dict[str, Any] = field(default_factory=lambda: ONE)
    dataset: str = "residents"


OTHERS = {
    "archive": DatasetOffer("archive", "sensitive", "conditional", True, delivery="external"),
    "replaced": DatasetOffer("replaced", "personal", "conditional", True),
}
"""Datasets that are published beside the sample's."""

TABLE = (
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
    Row("subjects-not-named", limits=Limits(subjects_named=True), where={}),
    Row("subjects-not-named", limits=Limits(subjects_named=True), where={"id_number": {">": "S"}}),
    Row("subjects-exhausted", limits=Limits(subjects_max=1), where=TWO),
    Row("query-refused", where={"unknown": "x"}),
)

DECIDED_BY_ROWS = ("subjects-exhausted",)
"""Refusals that a dry run cannot foresee: it does not ask the provider."""


class Bench:
    """Two nodes, and grants between them."""

    def __init__(self, provider: Department, consumer: Department, plain: bytes) -> None:
        self.provider = provider
        self.consumer = consumer
        known = get_grant(provider.node.view(), plain)
        assert known is not None
        self.plain = known.request
        self.plain_id = plain
        self.put = 0

    async def write(self, department: Department, kind: str, body: Format) -> bytes:
        self.put += 1
        return await _submit(department, kind, body, f"{kind}-{self.put}")

    async def publish(self, offer: DatasetOffer, kind: str = "dataset.publish") -> None:
        """A dataset that is described as the sample's is."""
        node = self.provider.node
        offered = get_dataset(node.view(), node.department, "residents")
        assert offered is not None
        place = node.store.get(store_keys.document_key(offered.document))
        assert place is not None
        index = LeafIndex(store_keys.read_number(place))
        document = node.store.get(store_keys.attached_key(index))
        await _submit(self.provider, kind, offer, offer.name, document=document)

    async def granted(self, row: Row) -> bytes:
        """The row's grant, after what was done about it."""
        start = self.plain.valid_from_ms + (YEAR_MS if row.code == "grant-not-started" else 0)
        wanted: GrantRequest = msgspec.structs.replace(
            self.plain,
            dataset=row.dataset,
            limits=row.limits,
            valid_from_ms=start,
            valid_until_ms=start + YEAR_MS,
        )
        if row.dataset in OTHERS:
            await self.publish(OTHERS[row.dataset])
        grant_id = await self.write(self.consumer, "grant.request", wanted)
        for word in row.acts:
            if word == "withdraw":
                await self.write(
                    self.consumer, "grant.withdraw", GrantDecision(grant_id, "as agreed")
                )
                continue
            if word == "dataset-withdraw":
                ended = DatasetWithdraw(row.dataset, "as agreed")
                await self.write(self.provider, "dataset.withdraw", ended)
                continue
            body: Format = GrantDecision(grant_id, "as agreed")
            if word in ("accept", "approve"):
                body = GrantAccept(grant_id) if word == "accept" else GrantApprove(grant_id)
            elif word == "refuse":
                body = GrantReply(grant_id, "as agreed")
            await self.write(self.provider, f"grant.{word}", body)
        return grant_id

    async def ask(self, row: Row, grant_id: bytes, *, plain: bool = False) -> str | None:
        """The code of the refusal; None if the exchange is served."""
        wanted = DataRequest(
            grant_id,
            PURPOSE if plain else row.purpose,
            "case",
            rows(ONE if plain else row.where),
            None if plain else row.fields,
            "tester",
        )
        try:
            (await self.consumer.consumer.exchange(wanted, timeout_s=20.0)).close()
        except ExchangeRefused as refused:
            return refused.code
        return None

    async def foreseen(self, row: Row, grant_id: bytes) -> str | None:
        """The code that a dry run at the consumer's node names; None if it would be served."""
        await self.consumer.node.read_barrier(timeout_s=5.0)
        wanted = ExchangeRequestBody(
            grant_id=grant_id.hex(),
            purpose=row.purpose,
            case="case",
            query=rows(row.where),
            fields=None if row.fields is None else list(row.fields),
        )
        token = Token("tester", "app", "", 0)
        verdict = await create_exchange(self.consumer, token, wanted, dry_run=True)
        assert isinstance(verdict, DryRunResult)
        assert verdict.allowed == (verdict.code is None)
        return verdict.code

    def kept(self, grant_id: bytes) -> list[str]:
        """The codes under which the consumer finds its refused exchanges by their case."""
        token = Token("tester", "auditor", "", 0)
        page = search_exchanges(self.consumer, token, "case", None, after=b"", limit=100)
        mine = [each for each in page.items if each.grant_id == grant_id.hex()]
        return [each.failure.code for each in mine if each.failure is not None]

    def denials(self) -> list[tuple[bytes, str]]:
        """Every denied request on the provider's ledger: grant and code."""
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
            for grant_id, count, _ in msgspec.msgpack.decode(bytes(header.body))[0]:
                for _ in range(count):
                    item = parse_item(next(items))
                    assert isinstance(item, Denial)
                    found += [(grant_id, item.code)] * item.count
        return found


def rows(where: dict[str, Any]) -> dict[str, Any]:
    """A query for them, or for all."""
    return {"where": where} if where else {"all": True}


def run(folder: Path, scene: Callable[[Bench], Awaitable[None]]) -> None:
    """Two nodes, a scene, and an end in order."""
    port = free_ports(3)[0]
    names = ("registry", "service-desk")

    async def play() -> None:
        async with asyncio.timeout(120), AsyncExitStack() as stack:
            services = [
                await stack.enter_async_context(run_node(load_config(folder / name / "node.toml")))
                for name in names
            ]
            plain = bytes.fromhex(await _set_up_sample_grant(services))
            await scene(Bench(services[0], services[1], plain))
            await services[0].provider.stop()  # while both can still certify its denials

    _create_consortium(folder, names, f"127.0.0.1:{port}")
    event_loop.run(play())


def test_every_refusal_of_the_table_has_its_code_and_is_recorded(tmp_path: Path) -> None:
    async def scene(bench: Bench) -> None:
        expected: list[tuple[bytes, str]] = []
        for row in TABLE:
            if row.code == "outside-hours":
                minute = bench.provider.node.clock.now_ms() // 60_000 % 1_440
                row = Row(row.code, Limits(hours=Hours(*_far_from(minute), "+00:00")))
            grant_id = await bench.granted(row)
            async for _ in bench.consumer.node.events.heights(-1, certified=True):
                if get_grant(bench.consumer.node.view(), grant_id) == get_grant(
                    bench.provider.node.view(), grant_id
                ):
                    break
            for _ in range(row.served):
                assert await bench.ask(row, grant_id, plain=True) is None
            assert await bench.ask(row, grant_id) == row.code, row
            by_rows = row.code in DECIDED_BY_ROWS
            assert await bench.foreseen(row, grant_id) == (None if by_rows else row.code), row
            if row.code != "query-refused":  # the consumer's own node refuses it
                expected.append((grant_id, row.code))
            [kept] = bench.kept(grant_id) or [None]
            assert kept == (None if row.code == "query-refused" else row.code)
        async for _ in bench.provider.node.events.heights(-1, certified=True):
            if len(bench.denials()) >= len(expected):
                break
        assert sorted(bench.denials()) == sorted(expected)

    run(tmp_path, scene)


def test_what_the_data_refuses_counts_like_an_answer(tmp_path: Path) -> None:
    """Else an app could ask the data yes-or-no questions without end."""

    async def scene(bench: Bench) -> None:
        limits = Limits(subjects_max=1, rate=Rate(3, 31 * 86_400_000))
        grant_id = await bench.granted(Row("", limits=limits))
        others = {"id_number": {">": "S"}}
        refused = (Row("subjects-exhausted", where=others), Row("source-invalid-data"))
        assert await bench.ask(refused[0], grant_id) == refused[0].code
        assert await bench.ask(Row(""), grant_id) is None
        source = bench.provider.node.config.base / "residents.db"
        with closing(sqlite3.connect(source)) as database, database:
            database.execute("UPDATE residents SET registered = 'x' WHERE id_number = 'SYN-0001'")
        assert await bench.ask(refused[1], grant_id) == refused[1].code
        for row in (*refused, Row("")):
            assert await bench.ask(row, grant_id) == RATE
        async for _ in bench.provider.node.events.heights(-1, certified=True):
            known = get_grant(bench.provider.node.view(), grant_id)
            assert known is not None and known.exchanges == 3
            if known.voided == 2 and known.denied >= 3:
                break
        assert {code for _, code in bench.denials()} == {*(row.code for row in refused), RATE}

    run(tmp_path, scene)


def test_a_source_without_its_table_uses_up_no_grant(tmp_path: Path) -> None:
    async def scene(bench: Bench) -> None:
        limits = Limits(exchanges_max=1, subjects_max=1)
        grant_id = await bench.granted(Row("", limits=limits))
        source = bench.provider.node.config.base / "residents.db"
        for old, new in (("residents", "moved"), ("moved", "residents")):
            with closing(sqlite3.connect(source)) as database, database:
                database.execute(f"ALTER TABLE {old} RENAME TO {new}")
            for person in ("SYN-0002", "SYN-0003", "SYN-0004") if new == "moved" else ():
                row = Row("", where={"id_number": person})
                assert await bench.ask(row, grant_id) == "source-invalid-data"
        assert await bench.ask(Row(""), grant_id) is None
        known = get_grant(bench.provider.node.view(), grant_id)
        assert known is not None and known.exchanges == 1
        await bench.provider.provider.stop()  # records at once what it counts for a minute
        assert bench.denials() == [(grant_id, "source-invalid-data")] * 3

    run(tmp_path, scene)


@pytest.mark.parametrize("another_node_uses_the_grant", [False, True])
def test_a_burst_passes_no_limit_and_its_refusals_tell_only_the_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, another_node_uses_the_grant: bool
) -> None:
    """Half of the questions match 10 rows, half 11, which a receipt counts as 20."""
    limit = 50
    if another_node_uses_the_grant:  # then this node's reservations do not show it
        monkeypatch.setattr("node.exchange.reservations.check_limits", lambda *_, **__: None)

    async def scene(bench: Bench) -> None:
        known = [f"SYN-8{number:03}" for number in range(11)]
        source = bench.provider.node.config.base / "residents.db"
        with closing(sqlite3.connect(source)) as database, database:
            columns = "id_number, name, registered"
            database.executemany(
                f"INSERT INTO residents ({columns}) VALUES (?, 'Ada', 1)",
                [(each,) for each in known],
            )
        grant_id = await bench.granted(Row("", limits=Limits(rows_max=limit)))

        async def ask(number: int) -> str | None:
            ids = known[: 10 + number % 2]
            wanted = DataRequest(
                grant_id,
                PURPOSE,
                "case",
                rows({"id_number": {"in": ids}}),
                None,
                f"app {number % 3}",
            )
            try:
                (await bench.consumer.consumer.exchange(wanted, timeout_s=20.0)).close()
            except ExchangeRefused as refused:
                return str(refused)
            return None

        answers = await asyncio.gather(*(ask(number) for number in range(24)))
        refusals = {answer for answer in answers if answer is not None}
        assert refusals == {
            f"rows-exhausted: grant {grant_id.hex()[:16]}… allows {limit} rows in total"
        }
        async for _ in bench.provider.node.events.heights(-1, certified=True):
            found = get_grant(bench.provider.node.view(), grant_id)
            assert found is not None and found.rows <= limit
            if found.exchanges - found.voided == answers.count(None):
                break
        assert found.rows == limit, "each question whose rows were read counts"

    run(tmp_path, scene)


def test_receipts_beyond_a_limit_cost_no_blocks(tmp_path: Path) -> None:
    """Else a consumer could keep a provider busy with them, and all others would wait."""

    async def scene(bench: Bench) -> None:
        limits = Limits(rate=Rate(5, 31 * 86_400_000), rows_max=100)
        grant_id = await bench.granted(Row("", limits=limits))
        known = get_grant(bench.provider.node.view(), grant_id)
        assert known is not None
        await bench.provider.provider.tag_keys.get_or_create(known)
        right = ReceiptTerms(1, bench.plain.purpose, bench.plain.legal_basis, subjects_epoch=1)
        before = bench.provider.node.events.height
        waiting = []
        for number, count in enumerate([10, 1_000, *[10] * 198]):
            none = bytes(32)
            receipt = Receipt(
                number.to_bytes(32, "big"), none, none, none, count, 1, 0, NO_SUBJECTS
            )
            waiting.append(
                bench.provider.provider._certifier._batcher.add(
                    grant_id, encode(receipt), rows=count, size_bytes=1, terms=right
                )
            )
        outcomes = await asyncio.gather(*waiting)
        placed = [number for number, each in enumerate(outcomes) if isinstance(each, CertifiedItem)]
        assert placed == [0, 2, 3, 4, 5], "each receipt that fits after those before it"
        codes = {getattr(each, "code", None) for each in outcomes}
        assert codes == {None, RATE, "rows-exhausted"}
        assert bench.provider.node.events.height <= before + 10

    run(tmp_path, scene)


def test_a_field_that_is_not_granted_is_not_taken_from_a_provider_that_serves_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(bench: Bench) -> None:
        monkeypatch.setattr(
            "node.exchange.authorizer.check_exchange_request", lambda *_, **__: None
        )
        row = Row("field-not-granted", fields=("id_number", "born"))
        assert await bench.ask(row, bench.plain_id) == row.code
        assert bench.denials() == [], "the provider has refused nothing"

    run(tmp_path, scene)


def test_a_dry_run_foresees_a_query_that_is_refused(tmp_path: Path) -> None:
    async def scene(bench: Bench) -> None:
        for where in ({"unknown": "x"}, {"id_number": 1}, {"name": "\ud800"}):
            row = Row("query-refused", where=where)
            assert await bench.ask(row, bench.plain_id) == row.code
            assert await bench.foreseen(row, bench.plain_id) == row.code

    run(tmp_path, scene)


@pytest.mark.slow
def test_a_field_that_is_asked_for_twice_is_refused_before_the_limit_of_persons_is_counted(
    tmp_path: Path,
) -> None:
    async def scene(bench: Bench) -> None:
        row = Row("query-refused", limits=Limits(subjects_max=1), where=TWO)
        grant_id = await bench.granted(row)
        row = replace(row, fields=("name", "name", "id_number"))
        assert await bench.ask(row, grant_id) == row.code
        assert await bench.foreseen(row, grant_id) == row.code

    run(tmp_path, scene)


def _far_from(minute: int) -> tuple[int, int]:
    """An hour of the day that is half a day away."""
    start = (minute + 720) % 1_440
    return start, (start + 60) % 1_440 or 1_440
