"""How much one turn of the replica executes, so that peers hear from the node in time."""

from collections.abc import Sequence
from pathlib import Path

from support.factories import START_MS
from support.leveldb_ledger import LedgerBuilder

from contracts.exchanges import Denials, Line
from ledger import store_keys
from ledger.attachments import ITEMS_MAX, items_root
from ledger.records import Record
from node.replica import ports
from node.replica.execution import ITEMS_PER_RECORD, ITERATION_RECORDS_MAX
from node.replica.settings import ReplicaSettings

RECORDS = 6


def blocks_in_each_turn(recorder: LedgerBuilder, records: Sequence[Record]) -> list[int]:
    """Submit all records at once, each for a block of its own. Returns the blocks by batch."""
    found: list[int] = []
    write = recorder.store.write

    def counted(batch: ports.Batch) -> None:
        found.append(sum(key.startswith(store_keys.BLOCK) for key in batch.puts))
        write(batch)

    recorder.store.write = counted  # type: ignore[method-assign]
    for record in records:
        assert isinstance(recorder.replica.submit(record), bytes)
    recorder._run_effects()
    assert all(isinstance(outcome, ports.Accepted) for outcome in recorder.outcomes.values())
    assert sum(found) == len(recorder.outcomes) == RECORDS
    return [count for count in found if count]


def denials(recorder: LedgerBuilder, number: int, items: int) -> Record:
    content = (bytes(64),) * items
    return recorder.consortium.record(
        "health",
        "exchange.denials",
        Denials((Line(bytes(32), items, items_root(content)),)),
        items=content,
        created_ms=START_MS + 9_000,
        nonce=number.to_bytes(16, "big"),
    )


def test_records_with_as_many_items_as_possible_have_a_block_each(tmp_path: Path) -> None:
    """Else the hashes of one block would keep a voter from answering."""
    recorder = LedgerBuilder(tmp_path, settings=ReplicaSettings(proposals_in_flight_max=1))
    blocks_in_each_turn(recorder, [denials(recorder, each, ITEMS_MAX) for each in range(RECORDS)])
    recorder.close()


def test_a_turn_executes_fewer_blocks_if_their_records_have_many_items(tmp_path: Path) -> None:
    settings = ReplicaSettings(block_records_max=1, proposals_in_flight_max=RECORDS)
    most = []
    for items in (1, ITERATION_RECORDS_MAX * ITEMS_PER_RECORD):
        recorder = LedgerBuilder(tmp_path / str(items), settings=settings)
        records = [denials(recorder, number, items) for number in range(RECORDS)]
        most.append(max(blocks_in_each_turn(recorder, records)))
        recorder.close()
    assert most[0] > most[1] == 1
