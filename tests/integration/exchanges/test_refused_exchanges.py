"""Table-driven tests of a provider's refusals: each has the right code and is recorded.

Each row states how the grant, its history and the request differ from an exchange that succeeds.
Refusals by the contracts when a receipt is executed have their own table in `tests/unit/contracts`.
"""

import asyncio
import sqlite3
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from support.grant_harness import PURPOSE, TWO, Harness, Row, make_query, run

from contracts.exchanges import Receipt
from contracts.grants import (
    get_grant,
)
from contracts.limits import Hours, Limits, Rate
from ledger.codec import encode
from node.gateway.exchange.batcher import CertifiedItem, ReceiptTerms
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.subject_tags import NO_SUBJECTS

pytestmark = pytest.mark.slow

RATE = "rate-exceeded"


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
    Row("mode-not-granted", modes=("lookup",), where={"name": "Ada Example"}),
    Row("query-refused", where={"id_number": {">": "S"}}),
    Row("subjects-exhausted", limits=Limits(subjects_max=1), where=TWO),
    Row("query-refused", where={"unknown": "x"}),
)

DATA_DEPENDENT_CODES = ("rows-exhausted", "bytes-exhausted", "subjects-exhausted")
"""Refusals that a dry run cannot predict, because it does not contact the provider."""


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
        others = {"name": {"in": ["Ada Example", "Ben Example"]}}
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
            "node.gateway.exchange.provider.reservations._find_quota_refusal", lambda *_: None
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
            "node.gateway.exchange.provider.authorizer.find_request_refusal", lambda *_, **__: None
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
