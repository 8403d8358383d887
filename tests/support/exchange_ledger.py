"""A ledger with one grant, on which tests write arbitrary exchange records."""

from collections.abc import Sequence
from hashlib import sha256
from typing import Any

import msgspec

from audit.analysis.reconciliation import Discrepancy
from contracts import exchanges as forms
from contracts.grants import GrantApprove, GrantRequest
from contracts.limits import Hours, Limits
from contracts.registry import CONTRACTS
from contracts.subjects import SubjectsKey
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.records import Record
from ledger.vrf import VrfKey
from support.factories import START_MS, InMemoryConsortium
from support.forged_ledgers import Branch
from support.ledger_checks import reconcile
from support.leveldb_ledger import GRANT_TERMS, dataset, grant_request

HOUR_MS = 3_600_000
TAG_KEY = VrfKey(bytes(32))
"""The subject tag key of every grant."""


def number(value: int, what: str = "exchange") -> bytes:
    return sha256(f"{what} {value}".encode()).digest()


class ExchangeLedger:
    """A ledger on which a provider and a consumer can write arbitrary records.

    Attributes:
        now_ms: The time of further records and blocks, or None for the start of the ledger.
    """

    def __init__(self) -> None:
        self.now_ms: int | None = None
        self.consortium = InMemoryConsortium(("health", "housing"), voter_count=1)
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

    def record(
        self, by: str, kind: str, body: object, items: tuple[bytes, ...], **options: Any
    ) -> Record:
        created_ms = self.now_ms or START_MS + 9_000
        return self.consortium.record(by, kind, body, items=items, created_ms=created_ms, **options)

    def add(self, *records: Record) -> None:
        self.branch.block(*records, time_ms=self.now_ms)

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
        self.add(record)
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
        self.add(self.record("housing", "exchange.acknowledgements", body, tuple(items)))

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
        self.add(self.record("health", "exchange.voids", forms.Voids((line,)), items))

    def later(self, hours: int = 2) -> list[Discrepancy]:
        """Reconcile after the given time has passed."""
        self.branch.block(time_ms=START_MS + 100_000 + hours * HOUR_MS)
        return reconcile(self.branch)


def request_grant(hours: Hours | None = None, **limits: Any) -> GrantRequest:
    asked = grant_request(
        InMemoryConsortium(("health", "housing"), voter_count=1), "housing", "health", "table"
    )
    body = CONTRACTS["grant.request"].body.decode(bytes(asked.header.body))
    modes = limits.pop("modes", body.modes)
    return msgspec.structs.replace(body, limits=Limits(hours=hours, **limits), modes=modes)
