"""Reconciliation reports exactly the exchanges whose receipt and acknowledgement disagree."""

import json
from collections.abc import Callable, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec
import pytest
from attacks.world import World, force_block
from click.testing import CliRunner, Result
from support.factories import START_MS, Consortium
from support.forged_ledgers import Branch, write_store
from support.leveldb_ledger import GRANT_TERMS, dataset, grant_request

from audit.ledger_reader import GrantTracker
from audit.reports.reconciliation import Reconciliation, reconcile
from audit.verify.segment_reader import read_leaves
from audit.verify.verifier import Verifier
from cli.main import main
from contracts import exchanges as forms
from contracts.catalogue import DatasetOffer
from contracts.grants import GrantAmend, GrantApprove, GrantRequest
from contracts.limits import Hours, Limits
from contracts.registry import CONTRACTS
from contracts.subjects import SubjectsKey
from ledger import store_keys
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.records import Record
from ledger.types import LeafIndex
from ledger.vrf import VrfKey

HOUR_MS = 3_600_000
TAG_KEY = VrfKey(bytes(32))
"""The subject tag key of every grant."""


def number(value: int, what: str = "exchange") -> bytes:
    return sha256(f"{what} {value}".encode()).digest()


class ExchangeLedger:
    """A ledger on which a provider and a consumer can write arbitrary records."""

    def __init__(self) -> None:
        self.consortium = Consortium(("health", "housing"), voter_count=1)
        self.branch = Branch(self.consortium)
        self.branch.block(dataset(self.consortium, "health", "table", subject="id_number"))
        self.asked = grant_request(self.consortium, "housing", "health", "table")
        self.branch.block(self.asked)
        self.approve()
        self.receipts: dict[int, Record] = {}

    @property
    def grant(self) -> bytes:
        return self.asked.record_id

    def approve(self) -> None:
        """Approve the grant as the provider and record its subject tag key."""
        approval = self.record("health", "grant.approve", GrantApprove(self.grant, 1), ())
        key = SubjectsKey(self.grant, 1, TAG_KEY.public_key)
        self.branch.block(approval, self.record("health", "subjects.key", key, ()))

    def record(self, by: str, kind: str, body: object, items: tuple[bytes, ...]) -> Record:
        return self.consortium.record(by, kind, body, items=items, created_ms=START_MS + 9_000)

    def receipt(self, value: int) -> forms.Receipt:
        return forms.Receipt(
            exchange_id=number(value),
            request=number(value, "request"),
            response=number(value, "response"),
            case=bytes(32),
            rows=2,
            size_bytes=30,
            subjects=0,
            subjects_root=bytes(32),
        )

    def provide(
        self,
        values: Sequence[int],
        *,
        rows: int | None = None,
        items: tuple[bytes, ...] = (),
    ) -> None:
        """Add a block with a batch of receipts. `rows` overrides the line's row count."""
        items = items or tuple(encode(self.receipt(value)) for value in values)
        said = 2 * len(items) if rows is None else rows
        counts = (len(items), said, 30 * len(items))
        line = forms.ReceiptLine(self.grant, *GRANT_TERMS, *counts, items_root(items), 1)
        record = self.record("health", "exchange.receipts", forms.Receipts((line,)), items)
        self.branch.block(record)
        self.receipts = dict.fromkeys(values, record) | self.receipts

    def acknowledge(self, values: Sequence[int], **changes: bytes) -> None:
        """Add a batch of acknowledgements. `changes` overrides fields taken from the receipts."""
        items = []
        for value in values:
            receipt = self.receipt(value)
            known = self.receipts.get(value)
            fields = {
                "exchange_id": receipt.exchange_id,
                "receipt_record": bytes(32) if known is None else known.record_id,
                "request": receipt.request,
                "response": receipt.response,
            }
            items.append(encode(forms.Acknowledgement(**(fields | changes))))
        line = forms.SummaryLine(self.grant, len(items), items_root(items))
        body = forms.Acknowledgements((line,))
        self.branch.block(self.record("housing", "exchange.acknowledgements", body, tuple(items)))

    def void(self, values: Sequence[int], delivered_bytes: int = 0) -> None:
        items = tuple(
            encode(
                forms.Void(
                    number(value),
                    self.receipts[value].record_id if value in self.receipts else bytes(32),
                    delivered_bytes,
                    "cut off",
                )
            )
            for value in values
        )
        line = forms.SummaryLine(self.grant, len(items), items_root(items))
        self.branch.block(self.record("health", "exchange.voids", forms.Voids((line,)), items))

    def later(self, hours: int = 2) -> Reconciliation:
        """Reconcile after the given time has passed."""
        self.branch.block(time_ms=START_MS + 100_000 + hours * HOUR_MS)
        return reconcile(self.branch)


def reported(found: Reconciliation) -> list[tuple[str, bytes]]:
    return [(gap.code, gap.exchange_id) for gap in found.discrepancies]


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
    report = Verifier(book.branch.genesis, book.branch).run()
    assert [finding.code for finding in report.findings] == ["certificate-missing"]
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
    assert (found.receipts, found.acknowledgements, found.open) == (1_000, 999, 0)
    assert {(gap.provider, gap.consumer) for gap in found.discrepancies} == {("health", "housing")}


def test_complete_and_voided_exchanges_have_no_discrepancy() -> None:
    book = ExchangeLedger()
    book.provide(range(10))
    book.acknowledge(range(6))
    book.void(range(6, 10))
    found = book.later()
    assert reported(found) == [] and (found.receipts, found.acknowledgements, found.voids) == (
        10,
        6,
        4,
    )


def test_receipt_is_open_until_grace_period_ends() -> None:
    book = ExchangeLedger()
    book.provide([1])
    assert book.later(0).open == 1
    assert reported(book.later(3)) == [("unacknowledged", number(1))]
    patient = reconcile(book.branch, grace_ms=10 * HOUR_MS)
    assert (reported(patient), patient.open) == ([], 1)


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


def test_missing_items_are_counted_and_accuse_nobody() -> None:
    book = ExchangeLedger()
    book.provide([1])
    place = book.branch.checkpoint.tree_size
    book.acknowledge([1])
    del book.branch.values[store_keys.attached_key(LeafIndex(place))]
    found = book.later()
    assert (reported(found), found.incomplete_records) == ([], 1)


def test_command_rejects_ledger_with_missing_items(tmp_path: Path) -> None:
    book = ExchangeLedger()
    place = book.branch.checkpoint.tree_size
    book.provide([1])
    del book.branch.values[store_keys.attached_key(LeafIndex(place))]
    book.branch.block(time_ms=START_MS + 20 * 365 * 24 * HOUR_MS)
    book.branch.certify(["health"])
    told = command(book, tmp_path)
    assert told.exit_code == 1 and "a result would prove nothing" in told.output, told.output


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
    assert (reported(found), found.incomplete_records) == ([], 2)


def lose_first_leaves(branch: Branch) -> None:
    for index in range(3):
        del branch.values[store_keys.leaf_key(LeafIndex(index))]


def lose_all_leaves(branch: Branch) -> None:
    """Mimic a new node that has completed state sync and has no blocks yet."""
    branch.values[store_keys.BACKFILL_MARK] = branch.values[store_keys.TIP_MARK]
    for key in [key for key in branch.values if key[:1] == store_keys.LEAF]:
        del branch.values[key]


@pytest.mark.parametrize("lose", [lose_first_leaves, lose_all_leaves])
def test_commands_reject_ledger_with_missing_blocks(
    tmp_path: Path, lose: Callable[[Branch], None]
) -> None:
    book = ExchangeLedger()
    book.provide([1])
    lose(book.branch)
    folder = str(write_store(book.branch, tmp_path / "data"))
    genesis, shown = tmp_path / "genesis.json", tmp_path / "shown"
    genesis.write_bytes(book.branch.genesis.to_json())
    shown.write_bytes(b"")
    trusted = ["--genesis", str(genesis)]
    for command in (
        ["reconcile", folder],
        ["subjects", folder, str(shown)],
        ["emergencies", folder],
        ["clocks", folder],
        ["policies", folder],
    ):
        done = CliRunner().invoke(main, ["audit", *command, *trusted])
        assert done.exit_code == 1 and "concordat audit verify" in done.output, command


def test_tables_are_not_built_from_state_synced_ledger() -> None:
    branch = ExchangeLedger().branch
    lose_all_leaves(branch)
    with pytest.raises(Malformed, match="older blocks"):
        next(read_leaves(branch))


def command(book: ExchangeLedger, folder: Path, *words: str) -> Result:
    """Run `audit reconcile` on a ledger and return the result."""
    genesis, data = folder / "genesis.json", folder / "data"
    genesis.write_bytes(book.branch.genesis.to_json())
    write_store(book.branch, data)
    return CliRunner().invoke(
        main, ["audit", "reconcile", str(data), "--genesis", str(genesis), *words]
    )


def test_byzantine_node_cannot_fabricate_discrepancy(tmp_path: Path) -> None:
    """The node can add unsigned records, and blocks after the newest certificate."""
    book = ExchangeLedger()
    book.provide([1])
    book.branch.certify(["health"])
    honest = command(book, tmp_path)
    assert honest.exit_code == 0 and "1 open" in honest.output
    book.branch.block(time_ms=START_MS + 3 * 365 * 24 * HOUR_MS)
    assert command(book, tmp_path).output == honest.output
    leaf = next(key for key, value in book.branch.values.items() if b"exchange.receipts" in value)
    forged = book.branch.values[leaf]
    book.branch.values[leaf] = forged[:-1] + bytes([forged[-1] ^ 1])
    told = command(book, tmp_path)
    assert (
        told.exit_code == 1
        and "is invalid" in told.output
        and "no discrepancies" not in told.output
    )


@pytest.mark.parametrize("grace", ["0", "600"])
def test_command_lists_discrepancies_and_sets_exit_code(tmp_path: Path, grace: str) -> None:
    book = ExchangeLedger()
    book.provide([1, 2])
    book.acknowledge([1])
    book.later()
    book.branch.certify(["health"])
    done = command(book, tmp_path, "--grace-minutes", grace)
    shown = command(book, tmp_path, "--grace-minutes", grace, "--json")
    found = json.loads(shown.output)["discrepancies"]
    if grace == "0":
        assert done.exit_code == shown.exit_code == 1
        assert number(2).hex() in done.output and [gap["code"] for gap in found] == [
            "unacknowledged"
        ]
    else:
        assert done.exit_code == shown.exit_code == 0 and found == [] and "1 open" in done.output


def request_grant(hours: Hours | None = None, **limits: Any) -> GrantRequest:
    asked = grant_request(
        Consortium(("health", "housing"), voter_count=1), "housing", "health", "table"
    )
    body = CONTRACTS["grant.request"].body.decode(bytes(asked.header.body))
    modes = limits.pop("modes", body.modes)
    return msgspec.structs.replace(body, limits=Limits(hours=hours, **limits), modes=modes)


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
    assert [gap.code for gap in found.discrepancies] == codes
    assert [gap.exchange_id for gap in found.discrepancies] == [number(1), number(3)][: len(codes)]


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
    world = World(book.consortium, book.branch, book.grant, b"", b"")
    night_ms = START_MS + 3 * HOUR_MS
    for version, value in ((2, 2), (1, 3)):
        items = (encode(book.receipt(value)),)
        right = (version, *GRANT_TERMS[1:])
        line = forms.ReceiptLine(book.grant, *right, 1, 2, 30, items_root(items), 1)
        record = book.record("health", "exchange.receipts", forms.Receipts((line,)), items)
        force_block(world, record, time_ms=night_ms)
    found = reconcile(book.branch, grace_ms=10 * HOUR_MS)
    assert [(gap.code, gap.record_id) for gap in found.discrepancies] == [
        ("outside-hours", record.record_id)
    ]
    assert (found.receipts, found.discrepancies[0].provider) == (3, "health")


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
