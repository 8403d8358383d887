"""A ledger with random exchanges, for tests of the usage statistics."""

import random
from pathlib import Path

from contracts import exchanges
from contracts.calendars import DAY_MS
from contracts.catalogue import ReceiptMode
from contracts.grants import GrantApprove, GrantRequest
from contracts.limits import Limits
from ledger.attachments import items_root
from ledger.codec import Format, encode
from node.replication.replica.ports import Accepted
from node.web.statistics.reader import UsageStatsReader
from node.web.statistics.updater import DATABASE_FILE
from node.web.statistics.writer import UsageStatsWriter
from support.factories import START_MS, InMemoryConsortium
from support.leveldb_ledger import GRANT_TERMS, LedgerBuilder, dataset

CONSUMERS = ("housing", "tourism", "transport")
CODES = ("rate-exceeded", "grant-suspended", "source-unavailable")


class UsageLedger:
    """A ledger with one grant per consumer on health's dataset, and random exchanges."""

    def __init__(self, folder: Path, seed: int = 1) -> None:
        self.random = random.Random(seed)
        self.consortium = InMemoryConsortium(("health", *CONSUMERS), voter_count=1)
        self.recorder = LedgerBuilder(folder, self.consortium)
        self.path = folder / DATABASE_FILE
        self.numbers = 0
        self.recorder.put(dataset(self.consortium, "health", "patients"))
        self.grants = {self.grant(name): name for name in CONSUMERS}
        self.received: dict[bytes, list[tuple[bytes, bytes]]] = {each: [] for each in self.grants}

    @property
    def height(self) -> int:
        certificate = self.recorder.replica.certificate
        assert certificate is not None
        return certificate.height

    def open(self) -> UsageStatsWriter:
        return UsageStatsWriter(self.path, self.consortium.ledger_id, 0)

    def count(self) -> UsageStatsReader:
        """Count all certified blocks and return a reader of the result."""
        file = self.open()
        while file.count(self.recorder.store, self.height)[1]:
            pass
        file.close()
        return UsageStatsReader(self.path)

    def grant(self, consumer: str) -> bytes:
        grant_id = self.put(consumer, "grant.request", self.grant_request("name"))
        self.put("health", "grant.approve", GrantApprove(grant_id, 1))
        return grant_id

    def grant_request(self, *fields: str, description: str = "a test") -> GrantRequest:
        return GrantRequest(
            provider="health",
            dataset="patients",
            fields=fields,
            purpose=GRANT_TERMS[1],
            description=description,
            legal_basis=GRANT_TERMS[2],
            legal_reference="none",
            valid_from_ms=START_MS,
            valid_until_ms=START_MS + 30 * DAY_MS,
            limits=Limits(),
            onward=False,
        )

    def put(self, by: str, kind: str, body: Format, items: tuple[bytes, ...] = ()) -> bytes:
        """Commit a record with a slightly earlier timestamp, and return its id."""
        self.numbers += 1
        record = self.consortium.record(
            by,
            kind,
            body,
            items=items,
            created_ms=self.recorder.clock.time_ms - self.random.randrange(300),
            nonce=self.numbers.to_bytes(16, "big"),
        )
        outcome = self.recorder.put(record)
        assert isinstance(outcome, Accepted), outcome
        return record.record_id

    def exchange(
        self,
        grant_id: bytes,
        *,
        number: int = 0,
        rows: int = 20,
        people: int = 50,
        right: tuple[int, str, str] = GRANT_TERMS,
        epoch: int = 0,
        mode: ReceiptMode = "lookup",
    ) -> None:
        """Commit receipts for `number` exchanges (random if 0), each with `rows` and `people`."""
        made = [
            exchanges.Receipt(
                self.random.randbytes(32), *[bytes(32)] * 3, rows, 10_000, people, bytes(32)
            )
            for _ in range(number or self.random.randint(1, 5))
        ]
        items = tuple(map(encode, made))
        counts = (len(items), rows * len(items), 10_000 * len(items))
        line = exchanges.ReceiptLine(grant_id, *right, *counts, items_root(items), epoch, mode)
        record_id = self.put("health", "exchange.receipts", exchanges.Receipts((line,)), items)
        self.received[grant_id] += [(each.exchange_id, record_id) for each in made]

    def settle(self, grant_id: bytes) -> None:
        """Acknowledge or void one exchange."""
        if not self.received[grant_id]:
            return
        if self.random.random() < 0.8:
            self.acknowledge(grant_id)
        else:
            self.void(grant_id, "release-window-expired")

    def acknowledge(self, grant_id: bytes) -> None:
        """Acknowledge the latest exchange that is not settled."""
        exchange_id, record_id = self.received[grant_id].pop()
        item = encode(exchanges.Acknowledgement(exchange_id, record_id, bytes(32), bytes(32)))
        body = exchanges.Acknowledgements((exchanges.SummaryLine(grant_id, 1, items_root([item])),))
        self.put(self.grants[grant_id], "exchange.acknowledgements", body, (item,))

    def void(self, grant_id: bytes, reason: str, *, delivered_bytes: int = 0) -> None:
        """Void the latest exchange that is not settled."""
        item = encode(exchanges.Void(*self.received[grant_id].pop(), delivered_bytes, reason))
        void = exchanges.Voids((exchanges.SummaryLine(grant_id, 1, items_root([item])),))
        self.put("health", "exchange.voids", void, (item,))

    def deny(
        self,
        grant_id: bytes,
        code: str | None = None,
        *,
        number: int | None = None,
        exchange_id: bytes = b"",
    ) -> None:
        code = code or self.random.choice(CODES)
        number = number or self.random.randint(1, 9)
        exchange_id = exchange_id or self.random.randbytes(32)
        item = encode(exchanges.Denial(exchange_id, "housing", bytes(32), code, number))
        body = exchanges.Denials((exchanges.DenialLine(grant_id, 1, items_root([item]), number),))
        self.put("health", "exchange.denials", body, (item,))

    def advance_clock(self, time_ms: int) -> None:
        """Advance the clock. The leader steps down after the jump and is re-elected."""
        self.recorder.clock.time_ms += time_ms
        self.recorder.tick(30)

    def simulate(self, days: int) -> None:
        """Simulate `days` days of random traffic."""
        for _ in range(6 * days):
            self.advance_clock(DAY_MS // 6 + self.random.randrange(60_000))
            for grant_id in self.grants:
                self.random.choice((self.exchange, self.settle, self.deny))(grant_id)
