"""The attachment bundles and the certificate file of a ledger export, written and read back."""

import shutil
import struct
import tracemalloc
from collections.abc import Callable
from itertools import product
from pathlib import Path
from unittest.mock import Mock

import pytest
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch
from support.mirrors import write_export

from audit.export import export_ledger
from audit.export_files import encode_attachment_sizes
from audit.sources import export_source
from audit.sources.export_source import ExportSource
from audit.verify.verifier import SourceUnreadable, Verifier
from common.safe_open import open_regular_file
from ledger import store_keys
from ledger.checkpoints import Certificate, Checkpoint, Cosignature
from ledger.records import ATTACHED_BYTES_MAX, Record
from ledger.store_keys import ATTACHED, CERTIFICATE, LEAF, attached_key, leaf_key
from ledger.tree import CompactRange, leaf_hash
from ledger.types import Height, LeafIndex

CONSORTIUM = InMemoryConsortium(("health",), voter_count=1)
DOCUMENTS = [
    CONSORTIUM.record("health", "test.any", (), document=document)
    for document in (b"", b"one", b"another")
]
LARGE = CONSORTIUM.record("health", "test.any", (), items=(bytes(4096),) * 250)
PARTIAL_BUNDLE = "tile/attachments/001.p/44"


def build_ledger(records: list[Record], heights: tuple[int, ...] = (1, 5, 9)) -> Branch:
    """Return a source whose leaves hash to its certified root, but form no blocks."""
    ledger, tree = Branch(CONSORTIUM), CompactRange()
    for index, record in enumerate(records):
        assert record.attached is not None
        ledger.values[leaf_key(LeafIndex(index))] = record.leaf_bytes
        ledger.values[attached_key(LeafIndex(index))] = record.attached
        tree = tree.append(leaf_hash(record.leaf_bytes))
    for height in heights:
        checkpoint = Checkpoint(ledger.genesis.ledger_id, height, tree.size, tree.root())
        certificate = Certificate.of(checkpoint, [Cosignature(bytes(32), 1, bytes(64))])
        ledger.values[store_keys.certificate_key(Height(height))] = certificate.to_bytes()
    return ledger


def read_exported(source: Branch | ExportSource) -> dict[bytes, bytes]:
    pairs = source.scan(b"", b"\xff")
    return {key: value for key, value in pairs if key[:1] in (ATTACHED, CERTIFICATE, LEAF)}


@pytest.fixture
def ledger() -> Branch:
    return build_ledger(DOCUMENTS * 100)


def test_number_of_files_depends_only_on_the_number_of_leaves(ledger: Branch) -> None:
    assert {name for name, _ in export_ledger(ledger, ledger.genesis)} == {
        *("checkpoint", "genesis.json", "certificates/9", "tile/1/000.p/1"),
        *map("tile/{}/000".format, ("0", "entries", "attachments")),
        *map("tile/{}/001.p/44".format, ("0", "entries", "attachments")),
    }


def test_every_key_and_range_reads_as_in_the_store(ledger: Branch, tmp_path: Path) -> None:
    source, stored = ExportSource(write_export(ledger, tmp_path)), read_exported(ledger)
    numbers = [number.to_bytes(8, "big") for number in (0, 5, 256, 299, 300)]
    keys = [*map(b"".join, product((ATTACHED, CERTIFICATE, LEAF), (b"", *numbers)))]
    keys += [b"", b"b", b"z", b"a\0", attached_key(LeafIndex(255)) + b"\0"]
    for start, stop in product(keys, keys):
        expected = sorted(pair for pair in stored.items() if start <= pair[0] < stop)
        assert list(source.scan(start, stop)) == expected
    assert [source.get(key) for key in keys] == [stored.get(key) for key in keys]


def test_withheld_and_wrong_attachments_are_absent_but_empty_ones_are_not(
    ledger: Branch, tmp_path: Path
) -> None:
    empty, withheld, wrong = (attached_key(LeafIndex(index)) for index in range(3))
    del ledger.values[withheld]
    ledger.values[wrong] = b"forged!"
    source = ExportSource(write_export(ledger, tmp_path))
    assert [source.get(key) for key in (empty, withheld, wrong)] == [b"", None, None]


def test_scan_opens_each_file_once(
    ledger: Branch, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, opener = ExportSource(write_export(ledger, tmp_path)), Mock(wraps=open_regular_file)
    monkeypatch.setattr(export_source, "open_regular_file", opener)
    assert len(read_exported(source)) == 603 and opener.call_count == 5


def test_export_is_readable_while_a_later_one_is_copied_over_it(
    ledger: Branch, tmp_path: Path
) -> None:
    later = build_ledger(DOCUMENTS * 200, heights=(1, 5, 12))
    old, new = write_export(ledger, tmp_path / "old"), write_export(later, tmp_path / "new")
    shutil.copytree(new, old, dirs_exist_ok=True, ignore=shutil.ignore_patterns("checkpoint"))
    reader = ExportSource(old)
    assert read_exported(reader) == read_exported(ledger)
    shutil.copy(new / "checkpoint", old)
    assert read_exported(ExportSource(old)) == read_exported(later)
    for stale in list(old.glob("tile/*/001.p")):
        shutil.rmtree(stale)
    assert read_exported(reader) == read_exported(ledger)


def test_large_bundle_is_never_in_memory(tmp_path: Path) -> None:
    ledger = build_ledger([LARGE] * 20)
    tracemalloc.start()
    try:
        for name, pieces in export_ledger(ledger, ledger.genesis):
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            with (tmp_path / name).open("wb") as file:
                file.writelines(pieces)
        total_bytes = sum(len(value) for _, value in ExportSource(tmp_path).scan(ATTACHED, b"b"))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < total_bytes / 2


def test_verifier_does_not_collect_more_attachments_than_a_block_can_have(tmp_path: Path) -> None:
    ledger = build_ledger([LARGE] * 20)
    [finding] = (
        Verifier(ledger.genesis, ExportSource(write_export(ledger, tmp_path))).run().findings
    )
    assert finding.code == "incomplete-block" and "bytes" in finding.detail


def oversized(_: bytes) -> bytes:
    size = ATTACHED_BYTES_MAX + 1
    return encode_attachment_sizes([size, *[None] * 43]) + bytes(size)


@pytest.mark.parametrize(
    ("name", "damage", "message"),
    [
        (PARTIAL_BUNDLE, lambda data: data[:100], "fewer than 44 sizes"),
        (PARTIAL_BUNDLE, lambda data: data[:-1], "not the sum"),
        (PARTIAL_BUNDLE, lambda data: data + b"x", "not the sum"),
        (PARTIAL_BUNDLE, oversized, "exceeds"),
        ("certificates/9", lambda data: data[: len(data) // 3], "ends before height 9"),
        ("certificates/9", lambda data: data[:-1], "size at height 9"),
        ("certificates/9", lambda data: data + b"x", "continues"),
        ("certificates/9", lambda data: data[: len(data) // 3] + data, "out of order"),
        ("certificates/9", lambda _: struct.pack(">QI", 10, 0), "out of order"),
        ("certificates/9", lambda _: struct.pack(">QI", 9, 65_537) + bytes(65_537), "size at"),
    ],
)
def test_malformed_file_is_refused(
    ledger: Branch, tmp_path: Path, name: str, damage: Callable[[bytes], bytes], message: str
) -> None:
    path = write_export(ledger, tmp_path) / name
    path.write_bytes(damage(path.read_bytes()))
    with pytest.raises(SourceUnreadable, match=message):
        read_exported(ExportSource(tmp_path))


def test_number_of_certificates_is_limited(
    ledger: Branch, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("audit.export_files.CERTIFICATES_MAX", 2)
    with pytest.raises(SourceUnreadable, match="more than 2"):
        read_exported(ExportSource(write_export(ledger, tmp_path)))


@pytest.mark.parametrize("name", [PARTIAL_BUNDLE, "certificates/9", "tile/entries/000"])
def test_missing_file_is_an_error(ledger: Branch, tmp_path: Path, name: str) -> None:
    (write_export(ledger, tmp_path) / name).unlink()
    with pytest.raises(SourceUnreadable, match=f"incomplete: {name} is missing"):
        read_exported(ExportSource(tmp_path))


def test_forged_tree_size_ends_at_the_first_missing_bundle(ledger: Branch, tmp_path: Path) -> None:
    path = write_export(ledger, tmp_path) / "checkpoint"
    path.write_bytes(path.read_bytes().replace(b"\n300\n", b"\n%d\n" % 2**62))
    with pytest.raises(SourceUnreadable, match="tile/attachments/001 is missing"):
        read_exported(ExportSource(tmp_path))
