"""Block sync rejects certified blocks whose attachments the sender withholds."""

from contextlib import closing
from pathlib import Path

import pytest
from support.factories import InMemoryConsortium
from support.leveldb_ledger import LedgerBuilder, dataset, grant_request, receipts

from contracts.grants import GrantApprove
from ledger import store_keys
from node.replication.replica import ports

TEN_YEARS_MS = 10 * 366 * 86_400_000


@pytest.mark.parametrize("withheld", [False, True])
def test_block_sync_requires_items_of_any_age(tmp_path: Path, withheld: bool) -> None:
    consortium = InMemoryConsortium(("health", "housing"), voter_count=1)
    with (
        closing(LedgerBuilder(tmp_path / "source", consortium)) as source,
        closing(LedgerBuilder(tmp_path / "learner", consortium, department_index=1)) as learner,
    ):
        source.put(dataset(consortium, "health", "flats"))
        request = grant_request(consortium, "housing", "health", "flats")
        source.put(request)
        approval, now_ms = GrantApprove(request.record_id, 1), source.clock.time_ms
        source.put(consortium.record("health", "grant.approve", approval, created_ms=now_ms))
        outcome = source.put(receipts(consortium, "health", request.record_id, range(3)))
        assert isinstance(outcome, ports.Accepted)
        source.tick(60)
        if withheld:
            for key, _ in list(source.store.scan(store_keys.ATTACHED, store_keys.BLOCK)):
                source.store._db.delete(key)

        learner.clock.time_ms += TEN_YEARS_MS
        learner.catch_up(source)

        assert (learner.replica.chain.tip == source.replica.chain.tip) is not withheld
