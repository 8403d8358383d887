"""Measurement of the disk that one exchange takes in a ledger's store, by the kind of key.

A node makes exchanges as a city does: each receipt and each acknowledgement is a record and a block
of its own. That takes more bytes than exchanges that share records and blocks. The rows are bytes
for each exchange: keys with their values by kind, then LevelDB's files, and those of a fresh copy.
The difference is what LevelDB has not removed yet, some ten megabytes on a ledger of any length.

    PYTHONPATH=tests:examples .venv/bin/python -m bench.stored --exchanges 20000
"""

import os
import tempfile
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import click
from support.factories import START_MS, Consortium
from support.leveldb_ledger import GRANT_TERMS, LedgerBuilder, dataset, grant_request

from audit.sources import leveldb
from audit.verify.key_names import KEY_KINDS
from contracts.exchanges import (
    Acknowledgement,
    Acknowledgements,
    Line,
    Receipt,
    ReceiptLine,
    Receipts,
)
from contracts.grants import GrantApprove
from ledger.attachments import items_root
from ledger.codec import encode

PROVIDER, CONSUMER = "health", "housing"
MADE_MS = START_MS + 9_000


Put = Callable[[str, object, bytes], bytes]
"""Puts a record of a kind on a ledger, with a body and an item. Returns the record's id."""


def put_exchange(grant_id: bytes, put: Put, right: tuple[int, str, str] = GRANT_TERMS) -> None:
    """Make the receipt and the acknowledgement of an exchange.

    right: version, purpose and legal basis of the grant.
    """
    exchange_id, request, response, case, actor, subjects = (os.urandom(32) for _ in range(6))
    receipt = encode(Receipt(exchange_id, request, response, case, 10, 10_000, 10, subjects, actor))
    line = ReceiptLine(grant_id, *right, 1, 10, 10_000, items_root([receipt]))
    record_id = put("exchange.receipts", Receipts((line,)), receipt)
    received = encode(Acknowledgement(exchange_id, record_id, request, response))
    line = Line(grant_id, 1, items_root([received]))
    put("exchange.acknowledgements", Acknowledgements((line,)), received)


class City:
    """Two departments that exchange data, on the store of one node."""

    def __init__(self, folder: Path) -> None:
        self._consortium = Consortium(("health", "housing"), voter_count=1)
        self._recorder = LedgerBuilder(folder, self._consortium)
        self._recorder.put(dataset(self._consortium, PROVIDER, "flats"))
        asked = grant_request(self._consortium, CONSUMER, PROVIDER, "flats")
        self._recorder.put(asked)
        self._grant_id = asked.record_id
        self._put(PROVIDER, "grant.approve", GrantApprove(self._grant_id))

    def exchange(self) -> None:
        """Put a receipt and its acknowledgement on the ledger."""
        put_exchange(self._grant_id, self._put_item)

    def close(self) -> None:
        """Close the store."""
        self._recorder.close()

    def _put_item(self, kind: str, body: object, item: bytes) -> bytes:
        return self._put(PROVIDER if kind == "exchange.receipts" else CONSUMER, kind, body, item)

    def _put(self, department: str, kind: str, body: object, *items: bytes) -> bytes:
        """Put a record on the ledger. Returns its id."""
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


def files_bytes(folder: Path) -> int:
    """Return the bytes of all files in a folder."""
    return sum(path.stat().st_size for path in folder.iterdir())


def copied(folder: Path, copy: Path) -> Counter[str]:
    """Copy a closed store key by key. Returns the bytes of its keys and values by kind."""
    options = {"bloom_filter_bits": 10, "compression": leveldb.COMPRESSION}
    counted: Counter[str] = Counter()
    with (
        closing(leveldb.DB(str(folder))) as database,
        closing(leveldb.DB(str(copy), create_if_missing=True, **options)) as new,
    ):
        for key, value in database.iterator():
            counted[KEY_KINDS[key[:1]]] += len(key) + len(value)
            new.put(key, value)
    leveldb.DB(str(copy), **options).close()  # which makes the log a table
    return counted


@click.command()
@click.option("--exchanges", default=20_000, help="How many.")
def main(exchanges: int) -> None:
    """Make the exchanges, and print bytes for each."""
    with tempfile.TemporaryDirectory(prefix="concordat-bench-") as name:
        folder = Path(name) / "data"
        city = City(folder)
        for _ in range(exchanges):
            city.exchange()
        city.close()
        left = files_bytes(folder)
        copy = folder.with_name("copy")
        rows = copied(folder, copy).most_common()
        rows += [
            ("files", left),
            ("files of a copy", files_bytes(copy)),
        ]
    for what, size in rows:
        print(f"{what:20}{size / exchanges:7,.0f}")


if __name__ == "__main__":
    main()
