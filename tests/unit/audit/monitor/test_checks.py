"""`concordat audit findings` on a mirror that grows."""

import json
import shutil
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner, Result
from support.exchange_ledger import HOUR_MS, ExchangeLedger, number
from support.factories import START_MS
from support.forged_ledgers import write_store
from support.leveldb_ledger import GRANT_TERMS
from support.mirrors import create_mirror

from audit.analysis.reconciliation import Reconciler
from cli.main import main
from contracts import exchanges
from contracts.catalogue import DatasetOffer, Description, Field
from contracts.grants import GrantApprove, GrantDecision
from contracts.registry import CONTRACTS
from ledger.attachments import items_root
from ledger.codec import encode

LENIENT = ("--skew-seconds", "10000000")
"""The signers of test ledgers do not follow the blocks' times."""


def sync(book: ExchangeLedger, folder: Path) -> None:
    book.branch.certify(["health"])
    (folder / "genesis.json").write_bytes(book.branch.genesis.to_json())
    shutil.rmtree(folder / "data", ignore_errors=True)
    create_mirror(write_store(book.branch, folder / "data"), folder / "genesis.json", folder / "m")


def run(folder: Path, *words: str) -> Result:
    command = ["audit", "findings", "--mirror", str(folder / "m"), *LENIENT, *words]
    return CliRunner().invoke(main, command)


def list_rows(folder: Path, *words: str) -> list[dict[str, Any]]:
    done = run(folder, "--format=json", *words)
    shown = json.loads(done.stdout)
    assert shown["verified"]["height"] > 0
    assert done.exit_code == any(row["note"] is None for row in shown["rows"])
    return list(shown["rows"])


@pytest.mark.slow
def test_acknowledged_finding_stays_quiet_and_another_occurrence_is_new(tmp_path: Path) -> None:
    book = ExchangeLedger()
    book.provide([1, 2])
    book.acknowledge([1], response=bytes(32))
    sync(book, tmp_path)
    [first] = list_rows(tmp_path)
    assert (first["kind"], first["departments"]) == ("response-mismatch", ["health", "housing"])
    assert number(1).hex() in run(tmp_path).output
    assert run(tmp_path, "--acknowledge", first["id"]).exit_code == 2
    assert run(tmp_path, "--acknowledge", "none", "--note", "a test").exit_code == 3
    assert run(tmp_path, "--acknowledge", first["id"][:8], "--note", "a test").exit_code == 0
    assert list_rows(tmp_path) == []
    book.acknowledge([2], response=bytes(32))
    sync(book, tmp_path)
    second, closed = list_rows(tmp_path, "--all")
    assert (second["note"], closed["note"], closed["id"]) == (None, "a test", first["id"])
    shutil.rmtree(tmp_path / "m")
    sync(book, tmp_path)
    assert [row["id"] for row in list_rows(tmp_path)] == [second["id"], first["id"]]


def test_only_new_records_are_read_and_late_acknowledgement_clears_finding(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    book = ExchangeLedger()
    book.provide([1])
    book.later()
    sync(book, tmp_path)
    assert [row["kind"] for row in list_rows(tmp_path)] == ["unacknowledged"]
    assert list_rows(tmp_path, "--grace-minutes", "600") == []
    book.now_ms = START_MS + 3 * HOUR_MS
    book.acknowledge([1])
    sync(book, tmp_path)
    kinds, add_record = [], Reconciler.add_record

    def spy(self: Reconciler, block: Any, record: Any) -> Any:
        kinds.append(record.header.kind)
        return add_record(self, block, record)

    monkeypatch.setattr(Reconciler, "add_record", spy)
    assert list_rows(tmp_path) == [] and kinds == ["exchange.acknowledgements"]


def provide_under(book: ExchangeLedger, value: int, *, delivery: Any, mode: Any) -> None:
    """Add a receipt under a new grant on a new public dataset."""
    name = f"table-{value}"
    offer = DatasetOffer(name, "public", "conditional", True, delivery=delivery)
    document = encode(Description("T", "for tests", (Field("name", "text", "name"),), None))
    book.add(book.record("health", "dataset.publish", offer, (), document=document))
    terms = CONTRACTS["grant.request"].body.decode(bytes(book.asked.header.body))
    terms = msgspec.structs.replace(terms, dataset=name, fields=("name",), modes=(mode,))
    request = book.record("housing", "grant.request", terms, ())
    book.add(
        request, book.record("health", "grant.approve", GrantApprove(request.record_id, 1), ())
    )
    items = (encode(book.receipt(value)),)
    line = exchanges.ReceiptLine(
        request.record_id, *GRANT_TERMS, 1, 2, 30, items_root(items), 0, mode
    )
    book.add(book.record("health", "exchange.receipts", exchanges.Receipts((line,)), items))


def deny(book: ExchangeLedger, value: int) -> None:
    items = (encode(exchanges.Denial(number(value), "housing", bytes(32), "grant-revoked", 12)),)
    line = exchanges.DenialLine(book.grant, 1, items_root(items), 12)
    book.add(book.record("health", "exchange.denials", exchanges.Denials((line,)), items))


def test_lawful_events_raise_no_finding(tmp_path: Path) -> None:
    book = ExchangeLedger()
    provide_under(book, 10, delivery="external", mode="search")  # reported
    provide_under(book, 11, delivery="nodes", mode="export")  # still being transferred
    book.provide(range(4))
    book.void([0])  # a refused lookup, or a write whose outcome is unknown
    book.add(book.record("health", "grant.revoke", GrantDecision(book.grant, "a test"), ()))
    deny(book, 20)  # the application learns of the revocation
    book.void([1], delivered_bytes=10)
    book.void([2], delivered_bytes=30)  # stopped after its last byte
    book.acknowledge([2, 3])
    book.later(5)
    sync(book, tmp_path)
    assert list_rows(tmp_path) == []
    book.later(25)
    sync(book, tmp_path)
    assert [row["details"]["exchange_id"] for row in list_rows(tmp_path)] == [number(11).hex()]


@pytest.mark.slow
def test_alert_is_one_finding_per_day(tmp_path: Path) -> None:
    book = ExchangeLedger()
    counts = []
    for value, hours in enumerate((0, 0, 24)):
        book.now_ms = START_MS + 100_000 + value + hours * HOUR_MS
        deny(book, value)
        sync(book, tmp_path)
        rows = list_rows(tmp_path)
        assert {(row["kind"], *row["departments"]) for row in rows} == {
            ("alert-denials", "housing")
        }
        counts.append(len(rows))
    assert counts == [1, 1, 2] and "24 of 24" in rows[1]["summary"]
