"""The index of exchange ids finds what a scan finds, at the same cost on a longer ledger."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.bundles import BundleLedger, Exchange
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch
from support.mirrors import mirror_branch

from audit.mirror.index import update_exchange_index
from audit.proofs.build import Prover, Unprovable
from audit.proofs.verify import check_proof
from audit.sources.mirror_source import MirrorSource
from audit.sources.spill_store import LevelDbScratchStore
from cli.main import main
from common import exchange_index, leveldb
from common.exchange_index import DIRECTORY, ExchangeIndex
from ledger import store_keys


class CountingSource:
    """Counts the leaves and attachments that are read from a branch."""

    def __init__(self, branch: Branch) -> None:
        self.branch, self.reads = branch, 0

    def get(self, key: bytes) -> bytes | None:
        self.reads += key[:1] == store_keys.ATTACHED
        return self.branch.get(key)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        for pair in self.branch.scan(start, stop):
            self.reads += start[:1] in (store_keys.ATTACHED, store_keys.LEAF)
            yield pair


def build_ledger(others: int, *, is_external: bool = False) -> tuple[BundleLedger, Exchange]:
    """Return a ledger with an exchange that is acknowledged and voided after `others`."""
    ledger = BundleLedger(
        Branch(InMemoryConsortium(("civil-affairs", "health", "housing"), 3)),
        is_external=is_external,
    )
    exchange = ledger.exchange("wanted")
    for number in range(others):
        ledger.exchange(f"other-{number}")
    ledger.acknowledge(exchange)
    ledger.void(exchange)
    ledger.branch.certify(ledger.branch.consortium.departments)
    return ledger, exchange


def prove(
    source: Branch | CountingSource, branch: Branch, index: ExchangeIndex, prefix: str
) -> str:
    [file] = (
        Prover(branch.genesis, source, find_indexed=index.find).exchange("bundle", prefix).files
    )
    return file


@pytest.mark.parametrize("is_external", [False, True])
def test_reads_do_not_grow_with_the_ledger(tmp_path: Path, is_external: bool) -> None:
    reads = []
    for others in (3, 30):
        ledger, exchange = build_ledger(others, is_external=is_external)
        branch, source = ledger.branch, CountingSource(ledger.branch)
        with closing(update_exchange_index(tmp_path, branch)) as index:
            file = prove(source, branch, index, exchange.receipt.exchange_id.hex()[:9])
        facts = check_proof(file.encode(), branch.genesis).facts
        assert facts["is_acknowledged"] and facts["void"]
        reads.append(source.reads)
    assert reads[0] == reads[1]


def test_proof_is_the_same_wherever_the_index_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exchange_index, "STEP_SIZE", 2)
    ledger, exchange = build_ledger(2)
    branch, exchange_id = ledger.branch, exchange.receipt.exchange_id
    scanned = Prover(branch.genesis, branch).bundle(exchange_id).decode()
    with closing(ExchangeIndex(tmp_path / DIRECTORY)) as index:
        while index.update(branch):
            assert prove(branch, branch, index, exchange_id.hex()) == scanned
        assert index.count_leaves() == branch.checkpoint.tree_size


def test_attachment_that_arrives_later_is_found(tmp_path: Path) -> None:
    ledger, exchange = build_ledger(0)
    branch, prefix = ledger.branch, exchange.receipt.exchange_id.hex()
    keys = [key for key, value in branch.scan(b"a", b"b") if exchange.receipt.exchange_id in value]
    withheld = {key: branch.values.pop(key) for key in keys}
    with closing(update_exchange_index(tmp_path, branch)) as index:
        with pytest.raises(Unprovable, match="no receipt"):
            prove(branch, branch, index, prefix)
        branch.values.update(withheld)
        file = prove(branch, branch, index, prefix)
    assert check_proof(file.encode(), branch.genesis).facts["is_acknowledged"]


def test_damaged_index_is_rebuilt(tmp_path: Path) -> None:
    ledger, exchange = build_ledger(1)
    with closing(update_exchange_index(tmp_path, ledger.branch)) as index:
        expected = index.find(exchange.receipt.exchange_id)
    for pattern in ("*.log", "MANIFEST-*", "CURRENT"):
        for path in (tmp_path / DIRECTORY).glob(pattern):
            path.write_bytes(bytes(byte ^ 1 for byte in path.read_bytes()))
        with closing(update_exchange_index(tmp_path, ledger.branch)) as index:
            assert index.find(exchange.receipt.exchange_id) == expected


def test_damaged_ledger_is_reported_instead_of_indexed_forever(tmp_path: Path) -> None:
    ledger, _ = build_ledger(5)
    store_path, index_path = tmp_path / "ledger", tmp_path / DIRECTORY
    with LevelDbScratchStore(store_path) as store:
        store.write(ledger.branch.values)
    with LevelDbScratchStore(store_path):
        pass  # moves the log into a table file
    [table] = store_path.glob("*.ldb")
    content = table.read_bytes()
    table.write_bytes(bytes([content[0] ^ 1]) + content[1:])
    with LevelDbScratchStore(store_path) as store:
        with closing(ExchangeIndex(index_path)) as index, pytest.raises(leveldb.CorruptionError):
            index.update(store)
        with pytest.raises(leveldb.CorruptionError):  # a sync reports the mirror as damaged
            update_exchange_index(tmp_path, store)


def test_mirror_is_not_scanned(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ledger, exchange = build_ledger(5)
    mirror = mirror_branch(ledger.branch, tmp_path)
    scanned, scan = [], MirrorSource.scan

    def record_scan(source: MirrorSource, start: bytes, stop: bytes) -> Iterator[object]:
        for key, value in scan(source, start, stop):
            scanned.append(key[:1])
            yield key, value

    monkeypatch.setattr(MirrorSource, "scan", record_scan)
    words = ["bundle", exchange.receipt.exchange_id.hex()[:8], str(mirror), f"-o{tmp_path}/out"]
    done = CliRunner().invoke(main, ["audit", "prove", *words])
    assert done.exit_code == 0, done.output
    assert set(scanned) == {store_keys.CERTIFICATE}
