"""A hostile member's records do not affect query results about other members."""

from datetime import UTC

import msgspec
import pytest
from support.audit_tables import build_tables
from support.ledger_checks import reconcile, recount_all
from support.leveldb_ledger import GRANT_TERMS
from support.sample_ledger import SampleLedger

from audit.sql.database import Database
from audit.sql.queries import NAMED_QUERIES
from common.statistics.usage_stats import ALL_TIME
from contracts.catalogue import DatasetOffer, Description, Field
from contracts.exchanges import (
    Acknowledgement,
    Acknowledgements,
    Denial,
    DenialLine,
    Denials,
    Item,
    Receipt,
    ReceiptLine,
    Receipts,
    SummaryLine,
    Void,
    Voids,
)
from contracts.grants import GrantApprove
from contracts.limits import Limits
from ledger.attachments import items_root
from ledger.codec import encode

PERIOD = {"from_ms": ALL_TIME[0], "to_ms": ALL_TIME[1]}
BODIES = {
    "exchange.acknowledgements": Acknowledgements,
    "exchange.denials": Denials,
    "exchange.voids": Voids,
}
NOTHING = bytes(32)


@pytest.fixture
def network() -> SampleLedger:
    """Housing reads from civil-affairs and health from tourism. Each acknowledged one exchange."""
    made = SampleLedger()
    made.publish("civil-affairs/residents", "id_number name")
    made.publish("tourism/guests", "id_number")
    made.grant("housing", "housing", "civil-affairs/residents", "id_number name")
    made.grant("health", "health", "tourism/guests", "id_number")
    for name, provider in (("housing", "civil-affairs"), ("health", "tourism")):
        exchange_id, record_id = read(made, name, provider)
        said = Acknowledgement(exchange_id, record_id, NOTHING, NOTHING)
        write(made, name, "exchange.acknowledgements", name, said)
    return made


def read(network: SampleLedger, name: str, provider: str) -> tuple[bytes, bytes]:
    """Receipt an exchange. Returns the exchange id and the record id."""
    exchange_id = (network.exchanges + 1).to_bytes(32, "big")
    return exchange_id, network.read(name, provider)


def write(network: SampleLedger, department: str, kind: str, name: str, *items: Item) -> None:
    """Write an exchange record with arbitrary items under the given grant."""
    encoded = tuple(map(encode, items))
    line = SummaryLine(network.grants[name], len(encoded), items_root(encoded))
    if kind == "exchange.denials":
        line = DenialLine(line.grant_id, line.count, line.items_root, line.count)
    network.send(department, kind, BODIES[kind]((line,)), items=encoded)


def query_results(network: SampleLedger, name: str, **given: str) -> list[dict[str, object]]:
    asked = NAMED_QUERIES[name]
    with Database(build_tables(network.branch, network.branch.genesis)) as database:
        answer = database.run_named_query(asked, (PERIOD if asked.has_period else {}) | given, UTC)
    return [dict(zip(answer.columns, row, strict=True)) for row in answer.rows]


@pytest.mark.parametrize("text", ["Lines\nand stops", "\\N", 'a\n"b",\t', "NULL"])
def test_arbitrary_strings_are_stored_unchanged(text: str) -> None:
    network = SampleLedger()
    described = Description(text, "for tests", (Field("line", "text", "line"),), None)
    offer = DatasetOffer("aaa", "public", "conditional", True)
    document = encode(described)
    network.send("civil-affairs", "dataset.publish", offer, document=document, actor=text)
    network.publish("transport/lines", "line stop", person=False)
    with Database(build_tables(network.branch, network.branch.genesis)) as database:
        assert database.query("SELECT title FROM datasets").rows == [(text,), ("Lines",)]
        assert database.query("SELECT actor FROM records").rows == [(text,), ("tester",)]


def test_huge_denial_counts_are_still_counted(network: SampleLedger) -> None:
    items = [Denial(bytes([each]) * 32, "housing", NOTHING, "x", 2**63 - 1) for each in range(2)]
    write(network, "tourism", "exchange.denials", "housing", *items)
    assert [row["attempts"] for row in query_results(network, "refused")] == [2**63 - 1]


def test_receipt_and_void_items_in_denial_record_are_ignored(network: SampleLedger) -> None:
    exchange_id, record_id = read(network, "housing", "civil-affairs")
    grant = network.grants["housing"].hex()
    before = query_results(network, "exchanges", grant=grant)
    assert [row["outcome"] for row in before] == ["complete", "not acknowledged"]
    forged = Receipt(b"Y" * 32, NOTHING, NOTHING, NOTHING, 9_999, 99, 5_000, NOTHING)
    void = Void(exchange_id, record_id, 0, "never sent")
    write(network, "tourism", "exchange.denials", "housing", forged, void)
    assert query_results(network, "exchanges", grant=grant) == before


def test_void_under_other_grant_does_not_hide_discrepancy(
    network: SampleLedger,
) -> None:
    exchange_id, record_id = read(network, "housing", "civil-affairs")
    grant = network.grants["housing"].hex()
    before = query_results(network, "exchanges", grant=grant)
    [gap] = reconcile(network.branch, grace_ms=-1)
    assert (gap.code, gap.exchange_id) == ("unacknowledged", exchange_id)
    void = Void(exchange_id, record_id, 0, "never sent")
    write(network, "tourism", "exchange.voids", "health", void)
    assert query_results(network, "exchanges", grant=grant) == before
    known, own = reconcile(network.branch, grace_ms=-1)
    assert (known.code, known.exchange_id, known.provider) == (gap.code, exchange_id, gap.provider)
    assert (own.code, own.provider, own.consumer) == ("void-without-receipt", "tourism", "health")


def test_items_under_wrong_grant_accuse_only_their_author(network: SampleLedger) -> None:
    assert reconcile(network.branch) == []
    exchange_id, record_id = read(network, "housing", "civil-affairs")
    read(network, "health", "tourism")
    said = Acknowledgement(exchange_id, record_id, b"x" * 32, NOTHING)
    write(network, "health", "exchange.acknowledgements", "health", said)
    said = Acknowledgement(exchange_id, record_id, NOTHING, NOTHING)
    write(network, "housing", "exchange.acknowledgements", "housing", said)
    write(network, "tourism", "exchange.voids", "health", Void(exchange_id, record_id, 0, "x"))
    gaps = reconcile(network.branch)
    assert [gap.code for gap in gaps] == ["without-receipt", "void-without-receipt"]
    assert {(gap.provider, gap.consumer) for gap in gaps} == {("tourism", "health")}


def test_receipt_with_foreign_exchange_id_does_not_hide_subject() -> None:
    network = SampleLedger()
    network.publish("civil-affairs/residents", "id_number")
    network.publish("tourism/guests", "id_number")
    for name, consumer, dataset in (
        ("housing", "housing", "civil-affairs/residents"),
        ("health", "health", "tourism/guests"),
    ):
        limits = Limits(subjects_max=5)
        wanted = msgspec.structs.replace(network.request(dataset, "id_number"), limits=limits)
        network.grants[name] = network.send(consumer, "grant.request", wanted)
        network.send(wanted.provider, "grant.approve", GrantApprove(network.grants[name], 1))
        network.key(name, wanted.provider)
    item = encode(Receipt(b"X" * 32, NOTHING, NOTHING, NOTHING, 2, 20, 2, NOTHING))
    for name, provider in (("housing", "civil-affairs"), ("health", "tourism")):
        amounts = (1, 2, 20, items_root([item]))
        line = ReceiptLine(network.grants[name], *GRANT_TERMS, *amounts, subjects_epoch=1)
        network.send(provider, "exchange.receipts", Receipts((line,)), items=(item,))
    counted = {each.provider: each.receipts for each in recount_all(network.branch, ()).grants}
    assert counted == {"civil-affairs": 1, "tourism": 1}
