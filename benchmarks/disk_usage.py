"""Measures the disk space per exchange in a ledger store, by key type.

Each receipt and acknowledgement gets its own record and block, as in a real city. This takes more
space than batched exchanges. The output is in bytes per exchange: keys and values by type, then
LevelDB's files, then those of a fresh copy. The difference is garbage that LevelDB has not
compacted yet, about ten megabytes regardless of ledger length.

    PYTHONPATH=tests:examples .venv/bin/python -m benchmarks.disk_usage --exchanges 20000
"""

import os
import tempfile
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import click
from support.factories import START_MS, InMemoryConsortium
from support.leveldb_ledger import GRANT_TERMS, LedgerBuilder, dataset, grant_request

from audit.verify.key_names import KEY_KINDS
from common import leveldb
from contracts.exchanges import (
    Acknowledgement,
    Acknowledgements,
    Receipt,
    ReceiptLine,
    Receipts,
    SummaryLine,
)
from contracts.grants import GrantApprove
from ledger.attachments import items_root
from ledger.codec import encode

PROVIDER, CONSUMER = "health", "housing"
MADE_MS = START_MS + 9_000


Put = Callable[[str, object, bytes], bytes]
"""Appends a record with the given kind, body and item to a ledger, and returns its ID."""


def put_exchange(grant_id: bytes, put: Put, terms: tuple[int, str, str] = GRANT_TERMS) -> None:
    """Append the receipt and acknowledgement of one exchange.

    `terms` is the grant's version, purpose and legal basis.
    """
    exchange_id, request, response, case, actor, subjects = (os.urandom(32) for _ in range(6))
    receipt = encode(Receipt(exchange_id, request, response, case, 10, 10_000, 10, subjects, actor))
    line = ReceiptLine(grant_id, *terms, 1, 10, 10_000, items_root([receipt]))
    record_id = put("exchange.receipts", Receipts((line,)), receipt)
    received = encode(Acknowledgement(exchange_id, record_id, request, response))
    line = SummaryLine(grant_id, 1, items_root([received]))
    put("exchange.acknowledgements", Acknowledgements((line,)), received)


class ExchangeWriter:
    """Two departments whose exchanges are written to one store."""

    def __init__(self, directory: Path) -> None:
        self._consortium = InMemoryConsortium(("health", "housing"), voter_count=1)
        self._recorder = LedgerBuilder(directory, self._consortium)
        self._recorder.put(dataset(self._consortium, PROVIDER, "flats"))
        request = grant_request(self._consortium, CONSUMER, PROVIDER, "flats")
        self._recorder.put(request)
        self._grant_id = request.record_id
        self._put(PROVIDER, "grant.approve", GrantApprove(self._grant_id, 1))

    def exchange(self) -> None:
        """Append a receipt and its acknowledgement."""
        put_exchange(self._grant_id, self._put_item)

    def close(self) -> None:
        """Close the store."""
        self._recorder.close()

    def _put_item(self, kind: str, body: object, item: bytes) -> bytes:
        return self._put(PROVIDER if kind == "exchange.receipts" else CONSUMER, kind, body, item)

    def _put(self, department: str, kind: str, body: object, *items: bytes) -> bytes:
        """Append a record and return its ID."""
        self._recorder.clock.time_ms += 400
        record = self._consortium.record(
            department,
            kind,
            body,
            items=items,
            created_ms=self._recorder.clock.time_ms,
            nonce=os.urandom(16),
            actor="exchange gateway",
        )
        outcome = self._recorder.put(record)
        if not hasattr(outcome, "height"):
            raise RuntimeError(f"refused: {outcome}")
        return record.record_id


def files_bytes(directory: Path) -> int:
    """Return the total size of the files in a directory."""
    return sum(path.stat().st_size for path in directory.iterdir())


def copy_store(directory: Path, copy: Path) -> Counter[str]:
    """Copy a closed store key by key and return the bytes of keys and values by key type."""
    options = {"bloom_filter_bits": 10}
    sizes: Counter[str] = Counter()
    with (
        closing(leveldb.DB(str(directory))) as database,
        closing(leveldb.DB(str(copy), create_if_missing=True, **options)) as new,
    ):
        for key, value in database.iterator():
            sizes[KEY_KINDS[key[:1]]] += len(key) + len(value)
            new.put(key, value)
    leveldb.DB(str(copy), **options).close()  # reopening flushes the log to a table
    return sizes


@click.command()
@click.option("--exchanges", default=20_000, help="How many.")
def main(exchanges: int) -> None:
    """Write the exchanges and print the bytes per exchange."""
    with tempfile.TemporaryDirectory(prefix="concordat-bench-") as name:
        directory = Path(name) / "data"
        writer = ExchangeWriter(directory)
        for _ in range(exchanges):
            writer.exchange()
        writer.close()
        store_bytes = files_bytes(directory)
        copy = directory.with_name("copy")
        rows = copy_store(directory, copy).most_common()
        rows += [
            ("files", store_bytes),
            ("files of a copy", files_bytes(copy)),
        ]
    for label, size in rows:
        print(f"{label:20}{size / exchanges:7,.0f}")


if __name__ == "__main__":
    main()
