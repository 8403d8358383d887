"""Execution per replica iteration is bounded, so that the node responds to its peers in time."""

from collections.abc import Sequence
from pathlib import Path

from support.factories import START_MS
from support.leveldb_ledger import LedgerBuilder

from contracts.exchanges import DenialLine, Denials
from ledger import store_keys
from ledger.attachments import ITEMS_MAX, items_root
from ledger.records import Record
from node.replication.replica import ports
from node.replication.replica.execution import ITEMS_PER_RECORD, ITERATION_RECORDS_MAX
from node.replication.replica.settings import ReplicaSettings

RECORDS = 6


def blocks_per_iteration(builder: LedgerBuilder, records: Sequence[Record]) -> list[int]:
    """Submit all records at once, one per block, and return the number of blocks in each batch."""
    found: list[int] = []
    write = builder.store.write

    def counted(batch: ports.Batch) -> None:
        found.append(sum(key.startswith(store_keys.BLOCK) for key in batch.puts))
        write(batch)

    builder.store.write = counted  # type: ignore[method-assign]
    for record in records:
        assert isinstance(builder.replica.submit(record), bytes)
    builder._run_effects()
    assert all(isinstance(outcome, ports.Accepted) for outcome in builder.outcomes.values())
    assert sum(found) == len(builder.outcomes) == RECORDS
    return [count for count in found if count]


def denials(builder: LedgerBuilder, number: int, items: int) -> Record:
    content = (bytes(64),) * items
    return builder.consortium.record(
        "health",
        "exchange.denials",
        Denials((DenialLine(bytes(32), items, items_root(content), items),)),
        items=content,
        created_ms=START_MS + 9_000,
        nonce=number.to_bytes(16, "big"),
    )


def test_records_with_maximum_items_get_one_block_each(tmp_path: Path) -> None:
    """Otherwise hashing a single block would make a voter unresponsive."""
    builder = LedgerBuilder(tmp_path, settings=ReplicaSettings(proposals_in_flight_max=1))
    blocks_per_iteration(builder, [denials(builder, each, ITEMS_MAX) for each in range(RECORDS)])
    builder.close()


def test_iteration_executes_fewer_blocks_when_records_have_many_items(tmp_path: Path) -> None:
    settings = ReplicaSettings(block_records_max=1, proposals_in_flight_max=RECORDS)
    most = []
    for items in (1, ITERATION_RECORDS_MAX * ITEMS_PER_RECORD):
        builder = LedgerBuilder(tmp_path / str(items), settings=settings)
        records = [denials(builder, number, items) for number in range(RECORDS)]
        most.append(max(blocks_per_iteration(builder, records)))
        builder.close()
    assert most[0] > most[1] == 1
