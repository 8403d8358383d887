"""The auditor detects and locates a single changed byte anywhere in a store."""

import shutil
from pathlib import Path
from random import Random

import pytest
from support.factories import InMemoryConsortium
from support.leveldb_ledger import build_populated_store

from audit.sources.directory import DirectorySource
from audit.verify.verifier import AuditResult, SourceUnreadable, Verifier
from common.leveldb_files import live_logs, read_live_files

POSITIONS = 200


@pytest.fixture(scope="module")
def ledger(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, InMemoryConsortium]:
    folder = tmp_path_factory.mktemp("ledger") / "data"
    return folder, build_populated_store(folder)


def verify(folder: Path, consortium: InMemoryConsortium) -> AuditResult:
    with DirectorySource(folder) as source:
        return Verifier(consortium.genesis_file, source).run()


def test_unmodified_store_verifies(ledger: tuple[Path, InMemoryConsortium]) -> None:
    folder, consortium = ledger
    before = {path.name: path.read_bytes() for path in folder.iterdir()}
    result = verify(folder, consortium)
    assert result.findings == [] and result.certified is not None
    assert result.certified.height == result.height > 160
    assert before == {path.name: path.read_bytes() for path in folder.iterdir()}


def unverified_files(folder: Path) -> list[tuple[str, str]]:
    """List the files that no check covers, each with the reason why that is harmless."""
    live = read_live_files(folder)
    names = {f"{number:06d}.ldb" for number in live.tables}
    names |= {f"{number:06d}.sst" for number in live.tables}
    names |= {path.name for path in live_logs(folder, live)}
    names |= {"CURRENT", (folder / "CURRENT").read_text(encoding="ascii").strip()}
    reasons = {"LOCK": "an empty file that is locked", "LOG": "LevelDB's diary, never read"}
    return [
        (path.name, reasons.get(path.name.partition(".")[0], "not live by the manifest"))
        for path in sorted(folder.iterdir())
        if path.name not in names
    ]


def positions(folder: Path) -> list[tuple[str, int]]:
    """Choose offsets to corrupt, spread across file types and across regions of each file."""
    dice = Random(20261123)
    exempt = {name for name, _ in unverified_files(folder)}
    kinds: dict[str, list[Path]] = {}
    for path in sorted(folder.iterdir()):
        if path.name not in exempt and path.stat().st_size:
            kinds.setdefault(path.suffix or path.name.partition("-")[0], []).append(path)
    assert set(kinds) == {".ldb", ".log", "CURRENT", "MANIFEST"}
    chosen: set[tuple[str, int]] = set()
    counts = {".ldb": 90, ".log": 80, "MANIFEST": 20, "CURRENT": 10}
    for kind, paths in kinds.items():
        wanted = len(chosen) + counts[kind]
        while len(chosen) < wanted:
            path = dice.choice(paths)
            size = path.stat().st_size
            region = dice.choice(["start", "end", "anywhere"])
            reach = min(size, 64)
            place = {
                "start": dice.randrange(reach),
                "end": size - 1 - dice.randrange(reach),
                "anywhere": dice.randrange(size),
            }[region]
            chosen.add((path.name, place))
    return sorted(chosen)


@pytest.mark.slow
def test_every_changed_byte_is_detected_and_located(
    ledger: tuple[Path, InMemoryConsortium], tmp_path: Path
) -> None:
    folder, consortium = ledger
    dice = Random(7)
    chosen = positions(folder)
    assert len(chosen) == POSITIONS
    for number, (name, place) in enumerate(chosen):
        copy = tmp_path / str(number)
        shutil.copytree(folder, copy)
        content = bytearray((copy / name).read_bytes())
        content[place] ^= 1 << dice.randrange(8)
        (copy / name).write_bytes(content)
        places = finding_locations(copy, consortium)
        assert places, f"nothing found after byte {place} of {name} changed"
        assert any(name in found for found in places), (name, place, places)
        shutil.rmtree(copy)


def finding_locations(folder: Path, consortium: InMemoryConsortium) -> list[str]:
    """Return the locations of the auditor's findings. A store that cannot be opened is one."""
    try:
        return [finding.location for finding in verify(folder, consortium).findings]
    except SourceUnreadable as error:
        return [str(error)]


def test_unverified_files_are_listed_with_reason(
    ledger: tuple[Path, InMemoryConsortium],
) -> None:
    folder, consortium = ledger
    listed = unverified_files(folder)
    assert listed and all(reason for _, reason in listed)
    for name, _ in listed:
        path = folder / name
        path.write_bytes(b"\xff" + path.read_bytes())
    assert verify(folder, consortium).findings == []
