"""Reconciliation reports exactly the exchanges whose receipt and acknowledgement disagree."""

from typing import Any

import msgspec
import pytest
from integration.attacks.target_ledger import TargetLedger, force_block
from support.exchange_ledger import HOUR_MS, ExchangeLedger, number, request_grant
from support.factories import START_MS
from support.ledger_checks import reconcile
from support.leveldb_ledger import GRANT_TERMS

from audit.analysis.reconciliation import Discrepancy
from audit.verify.verifier import Verifier
from contracts import exchanges as forms
from contracts.catalogue import DatasetOffer
from contracts.grants import GrantAmend, GrantApprove
from contracts.ledger_reader import GrantTracker
from contracts.limits import Hours, Limits
from ledger import store_keys
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.types import LeafIndex


def reported(found: list[Discrepancy]) -> list[tuple[str, bytes]]:
    return [(gap.code, gap.exchange_id) for gap in found]


def test_exactly_five_discrepancies_are_found_among_1000_exchanges() -> None:
    """Two acknowledgements and a receipt are suppressed, two digests altered."""
    book = ExchangeLedger()
    suppressed, ghost, altered = {137, 803}, 1_000, {411: "request", 907: "response"}
    for start in range(0, 1_000, 50):
        book.provide(range(start, start + 50))
    for start in range(0, 1_000, 50):
        values = [value for value in range(start, start + 50) if value not in suppressed]
        book.acknowledge([value for value in values if value not in altered])
    for value, field in altered.items():
        book.acknowledge([value], **{field: bytes(32)})
    book.acknowledge([ghost])
    result = Verifier(book.branch.genesis, book.branch).run()
    assert [finding.code for finding in result.findings] == ["certificate-missing"]
    found = book.later()
    assert sorted(reported(found)) == sorted(
        [
            ("unacknowledged", number(137)),
            ("unacknowledged", number(803)),
            ("without-receipt", number(1_000)),
            ("request-mismatch", number(411)),
            ("response-mismatch", number(907)),
        ]
    )
    assert {(gap.provider, gap.consumer) for gap in found} == {("health", "housing")}


def test_complete_and_voided_exchanges_have_no_discrepancy() -> None:
    book = ExchangeLedger()
    book.provide(range(10))
    book.acknowledge(range(6))
    book.void(range(6, 10))
    found = book.later()
    assert reported(found) == []


def test_receipt_is_open_until_grace_period_ends() -> None:
    book = ExchangeLedger()
    book.provide([1])
    assert book.later(0) == []
    assert reported(book.later(3)) == [("unacknowledged", number(1))]
    patient = reconcile(book.branch, grace_ms=10 * HOUR_MS)
    assert patient == []


def test_each_other_discrepancy_has_its_own_code() -> None:
    book = ExchangeLedger()
    book.provide([1, 2, 3, 4, 5, 6])
    book.provide([1])
    book.acknowledge([2], receipt_record=bytes(32))
    book.acknowledge([3])
    book.acknowledge([3, 1])
    book.acknowledge([4])
    book.void([4], delivered_bytes=12)
    book.void([7])
    book.provide([8], rows=99)
    book.acknowledge([8])
    book.void([5, 6])
    book.void([6], delivered_bytes=1)
    void = encode(forms.Void(number(9), bytes(32), 0, "none"))
    book.provide([], items=(void,), rows=0)
    found = book.later()
    assert sorted(reported(found)) == sorted(
        [
            ("receipted-twice", number(1)),
            ("receipt-mismatch", number(2)),
            ("acknowledged-twice", number(3)),
            ("voided-and-acknowledged", number(4)),
            ("void-without-receipt", number(7)),
            ("voided-twice", number(6)),
            ("counts-mismatch", b""),
            ("invalid-item", number(9)),
            ("counts-mismatch", b""),
        ]
    )


def test_missing_items_accuse_nobody() -> None:
    book = ExchangeLedger()
    book.provide([1])
    place = book.branch.checkpoint.tree_size
    book.acknowledge([1])
    del book.branch.values[store_keys.attached_key(LeafIndex(place))]
    found = book.later()
    assert found == []


def test_missing_older_items_cause_no_discrepancy_in_later_record() -> None:
    book = ExchangeLedger()
    older = book.branch.checkpoint.tree_size
    book.provide([1])
    book.provide([2])
    newer = book.branch.checkpoint.tree_size
    book.acknowledge([2])
    for place in (older, newer):
        del book.branch.values[store_keys.attached_key(LeafIndex(place))]
    found = book.later()
    assert found == []


@pytest.mark.parametrize(
    ("limits", "codes"),
    [
        ({"subjects_max": 3}, ["subjects-unreported", "too-many-subjects"]),
        ({"subjects_max": 100}, ["subjects-unreported"]),
        ({"rows_max": 100}, []),
    ],
)
def test_receipts_exceeding_subject_limits_are_reported(
    limits: dict[str, Any], codes: list[str]
) -> None:
    """A provider's node refuses them, but a provider that runs other software might not."""
    book = ExchangeLedger()
    book.asked = book.record("housing", "grant.request", request_grant(**limits), ())
    book.branch.block(book.asked)
    book.approve()
    counted = {1: (2, 0), 2: (2, 2), 3: (4, 20), 4: (0, 0)}
    items = tuple(
        encode(msgspec.structs.replace(book.receipt(value), rows=rows, subjects=subjects))
        for value, (rows, subjects) in counted.items()
    )
    book.provide([], rows=8, items=items)
    found = reconcile(book.branch, grace_ms=HOUR_MS)
    assert [gap.code for gap in found] == codes
    assert [gap.exchange_id for gap in found] == [number(1), number(3)][: len(codes)]


def test_receipts_outside_allowed_hours_are_reported() -> None:
    """The contracts refuse such receipts, but a Byzantine majority could certify them."""
    book = ExchangeLedger()
    minute = START_MS % 86_400_000 // 60_000
    hours = Hours(minute, minute + 60, "+00:00")
    asked = book.record("housing", "grant.request", request_grant(hours), ())
    book.branch.block(asked)
    book.asked = asked
    book.approve()
    book.provide([1])
    amend = book.record("housing", "grant.amend", GrantAmend(book.grant, request_grant(None)), ())
    book.branch.block(amend)
    book.branch.block(book.record("health", "grant.approve", GrantApprove(book.grant, 2), ()))
    target = TargetLedger(book.consortium, book.branch, book.grant, b"", b"")
    night_ms = START_MS + 3 * HOUR_MS
    for version, value in ((2, 2), (1, 3)):
        items = (encode(book.receipt(value)),)
        right = (version, *GRANT_TERMS[1:])
        line = forms.ReceiptLine(book.grant, *right, 1, 2, 30, items_root(items), 1)
        record = book.record("health", "exchange.receipts", forms.Receipts((line,)), items)
        force_block(target, record, time_ms=night_ms)
    found = reconcile(book.branch, grace_ms=10 * HOUR_MS)
    assert [(gap.code, gap.location.record_id) for gap in found] == [
        ("outside-hours", record.record_id)
    ]
    assert found[0].provider == "health"


def test_allowed_hours_do_not_apply_to_externally_transported_data() -> None:
    book, grants = ExchangeLedger(), GrantTracker()
    offer = DatasetOffer("table", "personal", "conditional", True, delivery="external")
    asked = book.record(
        "housing", "grant.request", request_grant(Hours(0, 1, "+00:00"), rows_max=9), ()
    )
    line = forms.ReceiptLine(asked.record_id, *GRANT_TERMS, 1, 2, 30, bytes(32), 0)
    grants.apply(asked)
    assert grants.get_limits(line).hours is not None
    grants.apply(book.record("health", "dataset.publish", offer, ()))
    assert grants.get_limits(line) == Limits(rows_max=9)
