"""Quickly extends the ledger of stopped nodes by writing to their stores.

Submitting ten million signed records takes an hour, because every node verifies every signature.
Here, worker processes sign the records and one process executes them (`support.offline_ledger`).
"""

import os
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ProcessPoolExecutor
from itertools import cycle
from multiprocessing import get_context
from pathlib import Path

from support.offline_ledger import SETTINGS, RecordSigner, extend

from benchmarks.cluster import BenchCluster
from benchmarks.records import build_grant_request
from contracts.exchanges import (
    Acknowledgement,
    Acknowledgements,
    Receipt,
    ReceiptLine,
    Receipts,
    SummaryLine,
)
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.records import parse_record

BLOCKS_AHEAD = 8
"""Maximum number of blocks being signed or waiting for execution."""

BLOCK_EXCHANGES = 2_000

GRANT_TERMS = (1, "dpv:ResearchAndDevelopment", "dpv:LegalObligation")
"""Version, purpose and legal basis of the grants from `bulk.create_grant`."""

RecordFactory = Callable[[RecordSigner, int], Iterable[bytes]]
"""Builds a given number of signed records. Called in worker processes."""


def build_grant_requests(authors: RecordSigner, count: int) -> Iterator[bytes]:
    return (build_grant_request(authors, number) for number in range(count))


def grow(cluster: BenchCluster, count: int, make: RecordFactory = build_grant_requests) -> None:
    """Stop the nodes, add at least `count` signed records in whole blocks, and restart them."""
    _extend_cluster(cluster, _sign_blocks(cluster.ledger_id, cluster.folders, count, make))


def add_exchanges(
    cluster: BenchCluster, grant_ids: Sequence[str], count: int, *, per_record: int
) -> None:
    """Stop the nodes, add `count` acknowledged exchanges, and restart them.

    Args:
        grant_ids: Grants from `bulk.create_grant`, which take turns.
        per_record: Exchanges in each record, at most `BLOCK_EXCHANGES`.
    """
    grants = cycle(map(bytes.fromhex, grant_ids))

    def build_block(size: int) -> list[bytes]:
        sizes = (min(per_record, size - start) for start in range(0, size, per_record))
        return [raw for each in sizes for raw in _exchanges(cluster.authors, next(grants), each)]

    starts = range(0, count, BLOCK_EXCHANGES)
    _extend_cluster(cluster, (build_block(min(BLOCK_EXCHANGES, count - at)) for at in starts))


def _exchanges(authors: RecordSigner, grant_id: bytes, count: int) -> tuple[bytes, bytes]:
    """Build a record with `count` receipts, and the record that acknowledges them."""
    consumer, provider = authors.names[:2]
    hashes = [[os.urandom(32) for _ in range(4)] for _ in range(count)]
    items = tuple(encode(Receipt(*each, 1, 10, 0, bytes(32))) for each in hashes)
    line = ReceiptLine(grant_id, *GRANT_TERMS, count, count, 10 * count, items_root(items))
    receipts = authors.record(provider, "exchange.receipts", Receipts((line,)), items)
    record_id = parse_record(receipts).record_id
    items = tuple(
        encode(Acknowledgement(exchange_id, record_id, request, response))
        for exchange_id, request, response, _ in hashes
    )
    body = Acknowledgements((SummaryLine(grant_id, count, items_root(items)),))
    return receipts, authors.record(consumer, "exchange.acknowledgements", body, items)


def _extend_cluster(cluster: BenchCluster, blocks: Iterable[Sequence[bytes]]) -> None:
    for department in cluster.cluster.departments.values():
        department.stop()
    extend(
        tuple(cluster.folders.values()), ((time.time_ns() // 1_000_000, each) for each in blocks)
    )
    cluster.cluster.start()


# Signing in worker processes.

_authors: RecordSigner
_make: RecordFactory


def _sign_blocks(
    ledger_id: bytes, folders: Mapping[str, Path], count: int, make: RecordFactory
) -> Iterator[tuple[bytes, ...]]:
    """Yield the signed records of whole blocks, at least `count` in total."""
    with ProcessPoolExecutor(
        mp_context=get_context("spawn"),
        initializer=_init_worker,
        initargs=(ledger_id, folders, make),
    ) as signers:
        pending: deque[Future[tuple[bytes, ...]]] = deque()
        for _ in range(-(-count // SETTINGS.block_records_max)):
            pending.append(signers.submit(_sign_block))
            if len(pending) > BLOCKS_AHEAD:
                yield pending.popleft().result()
        for future in pending:
            yield future.result()


def _init_worker(ledger_id: bytes, folders: Mapping[str, Path], make: RecordFactory) -> None:
    global _authors, _make
    _authors, _make = RecordSigner(ledger_id, folders), make


def _sign_block() -> tuple[bytes, ...]:
    return tuple(_make(_authors, SETTINGS.block_records_max))
