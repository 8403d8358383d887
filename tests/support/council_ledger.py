"""A ledger with every kind of access that the council's report must tell apart.

No grant has a description or cites a law. Everything happens at `USED_MS`:

    housing    civil-affairs/residents   1 lookup, and an export of 203 rows
    health     civil-affairs/residents   3 searches, of which 1 is voided
    tourism    civil-affairs/residents   1 lookup that names 150 people
    transport  civil-affairs/residents   2 lookups in an emergency that was ruled unjustified
    housing    health/patients           a reported export of 4,000 rows
    tourism    health/patients           2 reported exports, of which 1 states no number of rows
    housing    tourism/guests            a service call that returns 700 people
    housing    health/access-log         5 visits to My data, and 1 that is denied
    transport  health/patients           a grant that is never used
    health     tourism/guests            a request for a grant, which is refused
"""

from collections.abc import Sequence
from datetime import UTC, datetime
from hashlib import sha256
from typing import Any

from msgspec.structs import replace

from contracts.calendars import DAY_MS, Calendar
from contracts.catalogue import AccessMode, DatasetOffer, Description, Field, ReceiptMode
from contracts.emergencies import EmergencyConfirm, EmergencyReview, EmergencyStart
from contracts.exchanges import (
    Denial,
    DenialLine,
    Denials,
    Receipt,
    ReceiptLine,
    Receipts,
    SummaryLine,
    Void,
    Voids,
)
from contracts.grants import GrantApprove, GrantReply, GrantRequest
from contracts.limits import Limits, round_up_count
from contracts.membership import AdoptDocument
from contracts.services import Operation, Service, SubjectLocator
from contracts.shared_documents import DocumentPublish
from ledger.attachments import items_root
from ledger.codec import encode
from support.identifiers import resident
from support.leveldb_ledger import GRANT_TERMS
from support.sample_ledger import SampleLedger

USED_MS = int(datetime(2026, 9, 30, 22, 30, tzinfo=UTC).timestamp()) * 1_000
"""Still September in UTC, but October in Berlin and Shanghai."""

RESIDENTS, PATIENTS, GUESTS = "civil-affairs/residents", "health/patients", "tourism/guests"
ACCESS_LOG = "health/access-log"


class CouncilLedger(SampleLedger):
    """The ledger in the module docstring. Its emergency is declared an hour before `USED_MS`."""

    now_ms: int | None = None

    def send(self, department: str, kind: str, body: object, **options: object) -> bytes:
        if self.now_ms is None:
            return super().send(department, kind, body, **options)
        self.exchanges += 1
        nonce = self.exchanges.to_bytes(16, "big")
        record = self.branch.consortium.record(
            department, kind, body, created_ms=self.now_ms, nonce=nonce, **options
        )
        self.branch.block(record, time_ms=self.now_ms)
        return record.record_id

    def adopt_calendar(self, utc_offset: str) -> None:
        document = encode(Calendar("2026", utc_offset, (6, 7), (), ()))
        self.send("health", "document.publish", DocumentPublish("calendar"), document=document)
        self.branch.decide(AdoptDocument("calendar", "health", sha256(document).digest()))

    def build_request(self, dataset: str, **changes: Any) -> GrantRequest:
        terms = {"description": "", "legal_reference": "", "valid_until_ms": USED_MS + 60 * DAY_MS}
        fields = {GUESTS: "list", ACCESS_LOG: "person"}.get(dataset, "id_number")
        return replace(self.request(dataset, fields), **terms | changes)

    def allow(self, consumer: str, dataset: str, *modes: AccessMode) -> bytes:
        """Request and approve a grant, and return its id."""
        request = self.build_request(dataset, modes=modes)
        grant_id = self.grants["latest"] = self.send(consumer, "grant.request", request)
        self.key("latest", request.provider)
        self.send(request.provider, "grant.approve", GrantApprove(grant_id, 1))
        return grant_id

    def serve(
        self,
        provider: str,
        grant_id: bytes,
        mode: ReceiptMode,
        rows: Sequence[int],
        people: int = 0,
    ) -> tuple[bytes, bytes]:
        """Record a receipt for each number of rows, which is 0 if it is unknown.

        Returns:
            The id of the last exchange, and that of the record.
        """
        receipts = []
        for count in rows:
            self.exchanges += 1
            counts = (count and round_up_count(count), 10_000, round_up_count(people or count))
            exchange_id = self.exchanges.to_bytes(32, "big")
            receipts.append(Receipt(exchange_id, *[bytes(32)] * 3, *counts, bytes(32)))
        items = tuple(map(encode, receipts))
        totals = (len(items), sum(each.rows for each in receipts), 10_000 * len(items))
        line = ReceiptLine(grant_id, *GRANT_TERMS, *totals, items_root(items), 1, mode)
        record_id = self.send(provider, "exchange.receipts", Receipts((line,)), items=items)
        return receipts[-1].exchange_id, record_id

    def deny(self, provider: str, grant_id: bytes, consumer: str, code: str) -> None:
        items = (encode(Denial(sha256(code.encode()).digest(), consumer, bytes(32), code, 1)),)
        body = Denials((DenialLine(grant_id, 1, items_root(items), 1),))
        self.send(provider, "exchange.denials", body, items=items)


def make_council_ledger(utc_offset: str | None = None) -> CouncilLedger:
    """Build and certify the ledger, with a calendar if `utc_offset` is given."""
    ledger = CouncilLedger()
    if utc_offset is not None:
        ledger.adopt_calendar(utc_offset)
    ledger.publish(RESIDENTS, "id_number name")
    ledger.publish(ACCESS_LOG, "person part")
    _publish_others(ledger)
    ledger.now_ms = USED_MS - 3_600_000
    limits = Limits(exchanges_max=5)
    request = ledger.build_request(RESIDENTS, limits=limits, valid_until_ms=USED_MS + DAY_MS)
    emergency = ledger.send("transport", "emergency.start", EmergencyStart(request, "a flood"))
    ledger.grants["emergency"] = emergency
    ledger.key("emergency", "civil-affairs")
    ledger.send("civil-affairs", "emergency.confirm", EmergencyConfirm(emergency))
    ledger.now_ms = USED_MS
    ledger.serve("civil-affairs", emergency, "lookup", [1, 1])
    review = EmergencyReview(emergency, "unjustified", "there was no flood")
    ledger.send("civil-affairs", "emergency.review", review)
    _use_grants(ledger)
    ledger.branch.block(time_ms=USED_MS + DAY_MS)
    ledger.branch.certify(ledger.branch.consortium.departments)
    return ledger


def _publish_others(ledger: CouncilLedger) -> None:
    fields = (Field("id_number", "text", "id_number"),)
    offer = DatasetOffer("patients", "personal", "conditional", True, delivery="external")
    document = encode(
        Description("Patients", "for tests", fields, "id_number", resident("id_number"))
    )
    ledger.send("health", "dataset.publish", offer, document=document)
    locators = (SubjectLocator("json", "$[*].id"),)
    operation = Operation("list", "read", "GET", "/guests", response_subjects=locators)
    service = Service("rest", bytes(32), (operation,))
    fields = (Field("list", "operation", "list"),)
    document = encode(
        Description("Guests", "for tests", fields, "person", resident("person"), service=service)
    )
    offer = DatasetOffer("guests", "personal", "conditional", True)
    ledger.send("tourism", "dataset.publish", offer, document=document)


def _use_grants(ledger: CouncilLedger) -> None:
    copying = ledger.allow("housing", RESIDENTS, "export", "lookup")
    ledger.serve("civil-affairs", copying, "lookup", [1])
    ledger.serve("civil-affairs", copying, "export", [203])
    searching = ledger.allow("health", RESIDENTS, "search")
    exchange_id, record_id = ledger.serve("civil-affairs", searching, "search", [4, 30, 2])
    items = (encode(Void(exchange_id, record_id, 0, "consent-required")),)
    body = Voids((SummaryLine(searching, 1, items_root(items)),))
    ledger.send("civil-affairs", "exchange.voids", body, items=items)
    ledger.deny("civil-affairs", searching, "health", "consent-required")
    ledger.deny("civil-affairs", searching, "health", "source-unavailable")
    ledger.serve("civil-affairs", ledger.allow("tourism", RESIDENTS, "lookup"), "lookup", [150])
    ledger.serve("health", ledger.allow("housing", PATIENTS, "export"), "export", [4_000])
    ledger.serve("health", ledger.allow("tourism", PATIENTS, "export"), "export", [0, 5])
    ledger.serve("tourism", ledger.allow("housing", GUESTS, "call"), "read", [1], people=700)
    my_data = ledger.allow("housing", ACCESS_LOG, "lookup")
    ledger.serve("health", my_data, "lookup", [1] * 5)
    ledger.deny("health", my_data, "housing", "sign-in-expired")
    ledger.allow("transport", PATIENTS, "lookup")
    request = ledger.build_request(GUESTS, modes=("call",))
    refused = ledger.send("health", "grant.request", request)
    ledger.send("tourism", "grant.refuse", GrantReply(refused, reason="not needed", version=1))
