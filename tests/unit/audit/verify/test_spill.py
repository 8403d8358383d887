"""Replay state behaves the same in memory and when spilled to a scratch store."""

from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest
from support.factories import START_MS, InMemoryConsortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import dataset, grant_request, receipts

from audit.sources.spill_store import LevelDbScratchStore
from audit.verify import spill
from audit.verify.spill import NonceTracker, ScratchTable
from audit.verify.verifier import Verifier
from contracts.grants import GrantApprove


class MemoryScratchStore:
    """An in-memory scratch store that counts operations."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self.writes = 0

    def get(self, key: bytes) -> bytes | None:
        return self.values.get(key)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        for key in sorted(key for key in self.values if start <= key < stop):
            yield key, self.values[key]

    def write(self, puts: Mapping[bytes, bytes]) -> None:
        self.values.update(puts)
        self.writes += 1


@pytest.fixture
def tight(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the limits so that almost everything is spilled."""
    for name, limit in (("UNSAVED_MAX", 3), ("CACHED_MAX", 2), ("RUN_PAIRS", 4)):
        monkeypatch.setattr(spill, name, limit)
    monkeypatch.setattr(spill, "CHUNK_PAIRS", 2)


@pytest.mark.usefixtures("tight")
def test_table_returns_stored_values_whether_spilled_or_not() -> None:
    store = MemoryScratchStore()
    table = ScratchTable(store, b"v")
    expected: dict[bytes, bytes] = {}
    for number in range(60):
        key, value = b"%d" % (number % 13), b"%d" % number
        table.update({key: value})
        expected[key] = value
        assert {key: table.get(key) for key in expected} == expected
        assert dict(table.items()) == expected
        if table.is_full:
            store.write(table.take_unsaved())
    assert store.writes > 5
    assert table.get(b"absent") is None


@pytest.mark.usefixtures("tight")
def test_repeated_nonce_is_detected_immediately_or_at_end() -> None:
    store = MemoryScratchStore()
    nonces = NonceTracker(store, b"n")
    for index in range(23):
        nonce = bytes(15) + bytes([index % 19])
        if nonces.contains(bytes(32), nonce):
            raise AssertionError("it lies in an older run")
        nonces.add(bytes(32), nonce, index)
        if nonces.is_full:
            store.write(nonces.take_unsaved())
    assert store.writes == 5
    assert sorted(nonces.find_reused()) == [19, 20, 21, 22]
    assert nonces.contains(bytes(32), bytes(15) + bytes([3]))
    assert not nonces.contains(bytes([1]) * 32, bytes(15) + bytes([3]))


@pytest.mark.usefixtures("tight")
def test_verification_result_is_same_with_minimal_memory(tmp_path: Path) -> None:
    consortium = InMemoryConsortium(("health", "housing"), voter_count=1)
    branch = Branch(consortium)
    for number in range(8):
        branch.block(dataset(consortium, "health", f"table-{number}"))
    asked = grant_request(consortium, "housing", "health", "table-0")
    branch.block(asked)
    approval = GrantApprove(asked.record_id, 1)
    branch.block(consortium.record("health", "grant.approve", approval, created_ms=START_MS + 9))
    for start in range(10):
        branch.block(receipts(consortium, "health", asked.record_id, range(start, start + 1)))
    branch.certify(("health",))
    with LevelDbScratchStore(tmp_path / "scratch") as scratch:
        result = Verifier(branch.genesis, branch, scratch=scratch).run()
        assert any(scratch.scan(b"n", b"o"))
    assert result == Verifier(branch.genesis, branch).run()
    assert result.is_valid


def test_temporary_scratch_store_is_removed(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with LevelDbScratchStore() as scratch:
        scratch.write({b"k": b"v"})
        assert scratch.get(b"k") == b"v"
        assert list(tmp_path.iterdir())
    assert not list(tmp_path.iterdir())


def test_records_buffered_per_block_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    consortium = InMemoryConsortium(("health", "housing"), voter_count=1)
    branch = Branch(consortium)
    for number in range(2):
        records = [dataset(consortium, "health", f"table-{number}-{at}") for at in range(4)]
        branch.block(*records)
    branch.certify(("health",))
    assert Verifier(branch.genesis, branch).run().is_valid
    monkeypatch.setattr("audit.verify.verifier.ENTRY_RECORDS_MAX", 3)
    [finding] = Verifier(branch.genesis, branch).run().findings
    assert (finding.code, finding.location) == ("incomplete-block", "leaf 0")
