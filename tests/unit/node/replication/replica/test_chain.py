"""`chain`: genesis mismatch, the ledger clock and dry runs."""

from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from support.factories import START_MS, InMemoryConsortium
from support.leveldb_ledger import LedgerBuilder, dataset, grant_request

from contracts.grants import GrantApprove
from node.replication.replica.chain import Chain, LedgerClock
from node.replication.replica.errors import StoreCorrupt
from node.replication.replica.nonce_filter import NonceFilter
from node.replication.replica.ports import Accepted, Rejected
from node.replication.replica.write_buffer import WriteBuffer
from node.replication.storage.leveldb import LedgerStore

NOW_MS = 1_700_000_000_000


def test_genesis_mismatch_is_reported_without_advising_new_keys(tmp_path: Path) -> None:
    with closing(LedgerStore(tmp_path / "data")) as store:
        buffer = WriteBuffer(store, last_batch_number=0)
        nonces = NonceFilter(store, size_bytes=1024)
        Chain(InMemoryConsortium().genesis_file, buffer, nonces=nonces, dirty_pages_max=8)
        other = InMemoryConsortium(voter_count=3).genesis_file
        with pytest.raises(StoreCorrupt, match="different ledger") as refused:
            Chain(other, buffer, nonces=nonces, dirty_pages_max=8)
    assert "right genesis file" in refused.value.remedy and "enrol" not in refused.value.remedy


def test_ledger_clock_pauses_until_system_clock_catches_up() -> None:
    clock, tip = SimpleNamespace(now_ms=lambda: NOW_MS), SimpleNamespace(time_ms=NOW_MS + 9)
    ledger = LedgerClock(cast("Any", clock), cast("Any", SimpleNamespace(tip=tip)))
    assert (ledger.now_ms(), ledger.ahead_ms) == (NOW_MS + 9, 9)
    tip.time_ms = NOW_MS - 9
    assert (ledger.now_ms(), ledger.ahead_ms) == (NOW_MS, 0)


def test_dry_run_does_not_affect_next_block(tmp_path: Path) -> None:
    with closing(LedgerBuilder(tmp_path / "data")) as builder:
        consortium = builder.consortium
        assert isinstance(builder.put(dataset(consortium, "health", "tried")), Accepted)
        request = grant_request(consortium, "housing", "health", "tried")
        assert builder.replica.find_record_refusal(request) is None
        body = GrantApprove(request.record_id, 1)
        approval = consortium.record("health", "grant.approve", body, created_ms=START_MS + 9_000)
        refused = builder.put(approval)
        assert isinstance(refused, Rejected) and refused.code == "unknown-grant"
