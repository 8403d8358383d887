"""A service's error moves its call from served to failed, at the node and for the auditor alike."""

from collections.abc import Iterator
from contextlib import closing
from itertools import permutations
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.audit_tables import build_tables
from support.factories import START_MS
from support.services import SERVICE
from support.usage_ledger import UsageLedger

from audit.sql.database import Database
from audit.sql.queries import NAMED_QUERIES
from common.error_codes import RESPONSE_CODES, SERVICE_ERROR, SERVICE_REJECTED
from common.statistics.metrics import Totals
from common.statistics.request_counter import ReceiptFacts
from contracts.calendars import DAY_MS
from contracts.catalogue import DatasetOffer, Description, Field
from contracts.grants import GrantApprove, get_grant
from contracts.services import Operation
from ledger.codec import encode
from node.replication.replica.ports import Accepted
from node.replication.storage.ledger_view import LedgerView
from node.web.handlers.exchange_list import ExchangeFilter, ExchangeSearch
from node.web.statistics.reader import Selection

pytestmark = pytest.mark.slow

ALL_TIME = (0, START_MS + 100 * DAY_MS)


@pytest.fixture
def ledger(tmp_path: Path) -> Iterator[UsageLedger]:
    ledger = UsageLedger(tmp_path / "data")
    with closing(ledger.recorder):
        offer = DatasetOffer("calls", "internal", "conditional", True)
        service = replace(SERVICE, operations=(Operation("get", "read", "GET", "/beds"),))
        fields = (Field("get", "operation", ""),)
        description = Description("Beds", "Free beds.", fields, None, service=service)
        record = ledger.consortium.record(
            "health", "dataset.publish", offer, document=encode(description)
        )
        outcome = ledger.recorder.put(record)
        assert isinstance(outcome, Accepted), outcome
        request = replace(ledger.grant_request("get"), dataset="calls", modes=("call",))
        grant_id = ledger.put("housing", "grant.request", request)
        ledger.put("health", "grant.approve", GrantApprove(grant_id, 1))
        ledger.grants, ledger.received = {grant_id: "housing"}, {grant_id: []}
        yield ledger


def call(ledger: UsageLedger) -> tuple[bytes, bytes]:
    """Commit the receipt of a call, and return the ids of its grant and its exchange."""
    grant_id = next(iter(ledger.grants))
    ledger.exchange(grant_id, number=1, mode="read")
    return grant_id, ledger.received[grant_id][-1][0]


def count(ledger: UsageLedger, since_ms: int, until_ms: int) -> Totals:
    """Return the node's totals after a restart, which must equal the auditor's."""
    totals = ledger.count().totals(Selection(), (), since_ms, until_ms).get((), Totals())
    with Database(build_tables(ledger.recorder.store, ledger.consortium.genesis_file)) as db:
        period = {"from_ms": since_ms, "to_ms": until_ms}
        *_, (_, _, *audited) = db.query(NAMED_QUERIES["totals"].sql, period).rows
    assert totals == Totals(*audited)
    return totals


def list_statuses(ledger: UsageLedger, grant_id: bytes, outcome: str = "") -> list[str]:
    view = LedgerView(ledger.recorder.store)
    selected = ExchangeFilter("health", get_grant(view, grant_id), outcome=outcome)
    search = ExchangeSearch(view, ledger.count(), selected, tree_size=2**40)
    return [each.status for each in search.read_page(10).exchanges]


def list_faults(ledger: UsageLedger) -> list[str]:
    failing = ledger.count().failing(Selection(), (), (), 0, ledger.recorder.clock.time_ms)
    return [each.code for each in failing]


def test_error_counts_on_the_day_of_its_receipt_even_across_a_restart(ledger: UsageLedger) -> None:
    midnight_ms = (START_MS // DAY_MS + 2) * DAY_MS
    ledger.advance_clock(midnight_ms - 30_000 - ledger.recorder.clock.time_ms)
    grant_id, exchange_id = call(ledger)
    assert count(ledger, 0, midnight_ms) == Totals(served=1)
    ledger.advance_clock(60_000)
    for _ in range(2):  # a provider may submit it again
        ledger.deny(grant_id, SERVICE_ERROR, number=1, exchange_id=exchange_id)
        assert count(ledger, 0, midnight_ms) == Totals(failed=1)
        assert count(ledger, midnight_ms, ALL_TIME[1]) == Totals()
    assert (
        list_statuses(ledger, grant_id) == list_statuses(ledger, grant_id, "failed") == ["failed"]
    )


def test_provider_cannot_relabel_what_no_service_could_have_failed(ledger: UsageLedger) -> None:
    [calls], lookups = ledger.grants, ledger.grant("housing")
    ledger.received[lookups] = []
    for grant_id, mode, code in (
        (lookups, "lookup", SERVICE_ERROR),
        (lookups, "lookup", SERVICE_REJECTED),
        (calls, "read", SERVICE_REJECTED),
    ):
        ledger.exchange(grant_id, number=1, mode=mode)  # type: ignore[arg-type]
        ledger.deny(grant_id, code, number=1, exchange_id=ledger.received[grant_id][-1][0])
    assert list_statuses(ledger, lookups, "served") == ["unconfirmed"] * 2
    assert list_statuses(ledger, calls, "served") == ["unconfirmed"]
    assert count(ledger, *ALL_TIME) == Totals(served=3)
    for code in RESPONSE_CODES:
        assert ReceiptFacts(response_code=code, write="completed").outcome == "served"


def test_denial_of_a_response_without_a_receipt_counts_nothing(ledger: UsageLedger) -> None:
    grant_id, _ = call(ledger)
    for code in RESPONSE_CODES:
        ledger.deny(grant_id, code, number=50)
    assert count(ledger, *ALL_TIME) == Totals(served=1)
    assert [each.counts.violations for each in ledger.count().summary(*ALL_TIME)] == [0]


def test_follow_ups_count_once_in_any_order(ledger: UsageLedger) -> None:
    orders = list(permutations(("error", "void", "acknowledgement")))
    for order in orders:
        grant_id, exchange_id = call(ledger)
        ledger.received[grant_id] *= 2
        for follow_up in order:
            if follow_up == "error":
                ledger.deny(grant_id, SERVICE_ERROR, number=1, exchange_id=exchange_id)
            elif follow_up == "void":
                ledger.void(grant_id, "provider-restarted")
            else:
                ledger.acknowledge(grant_id)
            ledger.count()
    assert count(ledger, *ALL_TIME) == Totals(failed=len(orders))


def test_server_error_never_ends_a_warning(ledger: UsageLedger) -> None:
    ledger.deny(next(iter(ledger.grants)), "source-unavailable")
    grant_id, exchange_id = call(ledger)
    assert list_faults(ledger) == ["source-unavailable"], "the response may be an error"
    ledger.deny(grant_id, SERVICE_ERROR, number=1, exchange_id=exchange_id)
    ledger.acknowledge(grant_id)
    assert list_faults(ledger) == [SERVICE_ERROR]
    call(ledger)
    ledger.acknowledge(grant_id)
    assert list_faults(ledger) == []
