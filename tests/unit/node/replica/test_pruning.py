"""Old items leave the store once their holders have signed, and everything else goes on."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from builders import Consortium
from recorded import Recorder, dataset, grant_request, receipts

from audit.proofs.build import Prover
from audit.proofs.check import check_proof
from audit.sources.archived import ArchiveFolder, WithArchives, archived
from audit.sources.directory import DirectorySource
from audit.verify import Audit, Report, Unreadable
from contracts.archives import ArchiveHold, archives
from contracts.governance import Ballot, Propose
from contracts.grants import GrantApprove
from contracts.membership import ArchiveItems
from ledger import store_keys
from ledger.archives import INDEX, archive_files, first_leaf_since, items_between
from ledger.records import Record
from ledger.types import LeafIndex
from node.replica import ports
from node.shell.archiving import free_room
from node.shell.store.leveldb import LevelStore

DAY_MS = 86_400_000
KEPT_MS = 5 * DAY_MS
HOLDERS = ("health", "housing", "tourism")
OLD = range(0, 3_000, 20)


@dataclass
class City:
    """A ledger with old receipts. proof: of one, from when the items were here.

    first_receipts: the record of the oldest ones.
    """

    recorder: Recorder
    grant_id: bytes
    proof: bytes = b""
    first_receipts: bytes = b""

    @property
    def consortium(self) -> Consortium:
        return self.recorder.consortium

    def put(self, by: str, kind: str, body: Any) -> Record:
        now_ms = self.recorder.clock.time_ms
        record = self.consortium.record(by, kind, body, created_ms=now_ms)
        outcome = self.recorder.put(record)
        assert isinstance(outcome, ports.Accepted), outcome
        return record

    def decide(self) -> None:
        """Decide to archive all items that are five days old."""
        action = ArchiveItems(self.recorder.clock.time_ms - KEPT_MS, HOLDERS)
        proposed = self.put("health", "consortium.propose", Propose(action, "room"))
        self.put("housing", "consortium.ballot", Ballot(proposed.record_id, True))

    def archive(self, folder: Path) -> ArchiveFolder:
        """Write the decided archive, as each holder does."""
        wanted = next(archives(self.recorder.replica.chain.view))
        store, height = self.recorder.store, self.recorder.replica.chain.tip.height
        first, stop = (
            first_leaf_since(store.get, height, time_ms)
            for time_ms in (wanted.after_ms, wanted.until_ms)
        )
        items = items_between(store.get, store.scan, first, stop)
        files = archive_files(wanted.after_ms, wanted.until_ms, items)
        folder.mkdir()
        for name, data in files:
            (folder / name).write_bytes(data)
        return ArchiveFolder(folder)

    def sign(self, name: str, archive: ArchiveFolder) -> None:
        self.put(name, "archive.hold", ArchiveHold(archive.index.until_ms, archive.digest))

    def hold(self, folder: Path) -> ArchiveFolder:
        """Let every holder have the decided archive, this node included."""
        archive = self.archive(folder)
        for name in HOLDERS:
            self.sign(name, archive)
        self.recorder.replica.archive_is_held(archive.digest)
        return archive

    def attachments(self) -> int:
        return sum(1 for _ in self.recorder.store.scan(store_keys.ATTACHED, store_keys.BLOCK))

    def files_bytes(self) -> int:
        return sum(path.stat().st_size for path in self.recorder.folder.glob("*.ldb"))

    def audit(self, *folders: ArchiveFolder) -> Report:
        self.recorder.close()
        with DirectorySource(self.recorder.folder) as source:
            report = Audit(self.consortium.genesis_file, WithArchives(source, folders)).run()
        self.recorder._open()
        return report


@pytest.fixture
def city(tmp_path: Path) -> Iterator[City]:
    consortium = Consortium(HOLDERS, voter_count=1, settings=(("items-kept-min-ms", KEPT_MS),))
    recorder = Recorder(tmp_path / "data", consortium)
    recorder.put(dataset(consortium, "health", "flats"))
    asked = grant_request(consortium, "housing", "health", "flats")
    recorder.put(asked)
    made = City(recorder, asked.record_id)
    made.put("health", "grant.approve", GrantApprove(asked.record_id))
    for start in OLD:
        put = receipts(consortium, "health", asked.record_id, range(start, start + 20))
        made.first_receipts = made.first_receipts or put.record_id
        recorder.put(put)
    made.proof = Prover(consortium.genesis_file, recorder.store).receipt((7).to_bytes(32, "big"))
    recorder.clock.time_ms += KEPT_MS + 1_000
    recorder.tick(60)  # the leader steps down, because its clock leapt, and is elected again
    yield made
    recorder.close()


def test_a_copy_of_an_archive_that_lacks_a_part_is_found(city: City, tmp_path: Path) -> None:
    city.decide()
    archive = city.archive(tmp_path / "archive")
    archive.check()
    (tmp_path / "archive" / "0").unlink()
    with pytest.raises(Unreadable, match="No such file"):
        ArchiveFolder(tmp_path / "archive").check()


def test_old_items_leave_the_store_and_old_proofs_still_hold(city: City, tmp_path: Path) -> None:
    held = city.attachments()
    city.decide()
    archive = city.archive(tmp_path / "archive")
    city.recorder.replica.archive_is_held(archive.digest)
    for name in HOLDERS[:2]:
        city.sign(name, archive)
    city.recorder.tick(40)
    assert city.attachments() == held == len(OLD) + 1
    city.sign(HOLDERS[2], archive)
    city.recorder.tick(40)
    assert city.attachments() == 1, "the dataset's description is a document and stays"
    assert check_proof(city.proof, city.consortium.genesis_file)
    without, whole = city.audit(), city.audit(archive)
    assert without.findings == whole.findings == []
    assert "1 attachments" in without.steps["leaves"]
    assert f"{held} attachments" in whole.steps["leaves"]
    city.recorder.store.archived = partial(archived, [archive])
    with closing(city.recorder.store.snapshot()) as snapshot:
        prover = Prover(city.consortium.genesis_file, snapshot)
        proof = prover.receipt((7).to_bytes(32, "big"), city.first_receipts)
    assert check_proof(proof, city.consortium.genesis_file)


def test_a_node_keeps_the_items_until_it_knows_the_archive_in_safe_hands(
    city: City, tmp_path: Path
) -> None:
    city.decide()
    archive = city.archive(tmp_path / "archive")
    for name in HOLDERS:  # another node has signed for this one's department
        city.sign(name, archive)
    city.recorder.tick(40)
    assert city.attachments() == len(OLD) + 1
    city.recorder.replica.archive_is_held(archive.digest)
    city.recorder.tick(40)
    assert city.attachments() == 1


def test_a_removal_reads_each_old_leaf_once_and_no_items(
    city: City, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    city.decide()
    city.hold(tmp_path / "archive")
    read = []
    scan = LevelStore.scan

    def noted(*arguments: Any, **options: Any) -> Iterator[tuple[bytes, bytes]]:
        for key, value in scan(*arguments, **options):
            read.append(key)
            yield key, value

    monkeypatch.setattr(LevelStore, "scan", noted)
    city.recorder.tick(25)
    city.recorder.reopen()
    monkeypatch.undo()
    assert city.attachments() == 1
    leaves = [key for key in read if key[:1] == store_keys.LEAF]
    assert len(leaves) == len(set(leaves)) > 2 * len(OLD)
    assert not [key for key in read if key[:1] == store_keys.ATTACHED]


def test_files_shrink_although_the_node_stopped_in_between(city: City, tmp_path: Path) -> None:
    city.decide()
    city.hold(tmp_path / "archive")
    city.recorder.tick(40)
    city.recorder.reopen()
    assert city.attachments() == 1
    full = city.files_bytes()
    asyncio.run(free_room(city.recorder.store, LeafIndex(0)))
    assert city.files_bytes() < 0.7 * full, "leaves and state stay"


def test_every_holder_writes_the_same_archive(city: City, tmp_path: Path) -> None:
    city.decide()
    newcomer = Recorder(tmp_path / "other", city.consortium, place=1)
    newcomer.clock.time_ms = city.recorder.clock.time_ms
    newcomer.catch_up(city.recorder)
    other = City(newcomer, city.grant_id)
    digests = {each.archive(tmp_path / str(id(each))).digest for each in (city, other)}
    newcomer.close()
    assert len(digests) == 1
    [index, _] = tmp_path.glob(f"*/{INDEX}")
    assert city.consortium.ledger_id not in index.read_bytes(), "a continued ledger has another id"


def test_a_newcomer_copies_a_ledger_whose_old_items_have_left(city: City, tmp_path: Path) -> None:
    city.decide()
    city.hold(tmp_path / "archive")
    city.recorder.tick(40)
    newcomer = Recorder(tmp_path / "other", city.consortium, place=1)
    newcomer.catch_up(city.recorder)
    assert newcomer.replica.chain.tip.height == 0, "by its clock these items are still kept"
    newcomer.clock.time_ms = city.recorder.clock.time_ms
    newcomer.catch_up(city.recorder)
    assert newcomer.replica.chain.tip == city.recorder.replica.chain.tip
    newcomer.close()


def test_a_damaged_archive_is_not_believed(city: City, tmp_path: Path) -> None:
    city.decide()
    archive = city.archive(tmp_path / "archive")
    part = tmp_path / "archive" / "0"
    part.write_bytes(part.read_bytes()[:-1] + b"?")
    with pytest.raises(Unreadable, match="0 is damaged"):
        archive.get(archive.index.parts[0].first)
    assert sha256((tmp_path / "archive" / INDEX).read_bytes()).digest() == archive.digest
