"""A mirror holds exactly the certified and verified blocks, whatever happens to a sync."""

import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import duckdb
import pytest
from click.testing import CliRunner
from support.audit_tables import build_tables
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch, write_store
from support.leveldb_ledger import dataset, grant_request
from support.mirrors import write_export
from support.sample_ledger import make_sample_ledger

from audit.mirror import Mirror, MirrorError, SyncResult, sync_mirror
from audit.mirror import sync as sync_module
from audit.proofs.build import Prover
from audit.sources.spill_store import LevelDbScratchStore
from audit.sql.database import Database
from audit.sql.tables import SCHEMA
from audit.verify.verifier import Verifier
from cli.main import main
from ledger import store_keys
from ledger.types import Height, LeafIndex


def sync(branch: Branch, mirror: Path, **options: Any) -> SyncResult:
    source = mirror.with_name("source")
    shutil.rmtree(source, ignore_errors=True)
    write_store(branch, source)
    return sync_mirror(mirror, str(source), genesis=branch.genesis, **options)


def extend(branch: Branch, name: str) -> Branch:
    """Return a copy of the branch with one more certified block."""
    longer = branch.copy()
    longer.block(dataset(branch.consortium, "health", name))
    longer.certify(("health",))
    return longer


def assert_mirrors(path: Path, branch: Branch) -> None:
    """Assert that a mirror's status, ledger and tables are those of the branch."""
    expected = build_tables(branch, branch.genesis).rows
    with Mirror.open(path) as mirror:
        assert mirror.status.checkpoint == branch.checkpoint
        assert Verifier(mirror.genesis, mirror.ledger).run().certified == branch.checkpoint
        Prover(mirror.genesis, mirror.ledger)
        for name in SCHEMA:
            rows = mirror.database.query(f"FROM {name}").rows
            assert sorted(map(repr, rows)) == sorted(map(repr, expected[name])), name


@pytest.fixture(scope="module")
def branch() -> Branch:
    return extend(
        extend(Branch(InMemoryConsortium(("health", "housing"), voter_count=1)), "a"), "b"
    )


@pytest.fixture(scope="module")
def original(branch: Branch, tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("original") / "mirror"
    sync(branch, path)
    return path


@pytest.fixture
def path(original: Path, tmp_path: Path) -> Path:
    """Return a mirror of `branch`."""
    return Path(shutil.copytree(original, tmp_path / "mirror"))


@pytest.mark.slow
def test_incremental_tables_equal_rebuilt_ones_and_withheld_items_arrive_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("audit.verify.replay.DERIVED_BYTES_MAX", 2_000)
    monkeypatch.setattr("audit.mirror.tables.BUFFERED_ROWS_MAX", 2)
    ledger, path = make_sample_ledger(), tmp_path / "mirror"
    ledger.read("housing", "civil-affairs", 2)
    departments = ledger.branch.consortium.departments
    ledger.branch.certify(departments)
    withholding = ledger.branch.copy()
    del withholding.values[
        store_keys.attached_key(LeafIndex(ledger.branch.checkpoint.tree_size - 2))
    ]
    result = sync(withholding, path)
    assert not result.findings and result.status and result.status.missing_attachments == 1
    result = sync(ledger.branch, path, retry_now=True)
    assert result.status and (result.new_blocks, result.status.missing_attachments) == (0, 0)

    ledger.read("housing", "civil-affairs", 3)
    ledger.amend("housing", "housing", "civil-affairs/residents", "name", version=2, onward=False)
    ledger.branch.certify(departments)
    certified = ledger.branch.copy()
    ledger.read("civil", "health")
    assert sync(ledger.branch, path).new_blocks > 1
    assert_mirrors(path, certified)


@pytest.mark.slow
def test_attachment_that_never_arrives_does_not_block_later_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sync_module, "RETRIED_ATTACHMENTS_MAX", 1)
    ledger, path, keys = make_sample_ledger(), tmp_path / "mirror", []
    for _ in range(2):
        ledger.read("housing", "civil-affairs", 2)
        ledger.branch.certify(ledger.branch.consortium.departments)
        keys.append(store_keys.attached_key(LeafIndex(ledger.branch.checkpoint.tree_size - 2)))
    source = ledger.branch.copy()
    del source.values[keys[0]], source.values[keys[1]]
    status = sync(source, path).status
    assert status and status.missing_attachments == 2
    source.values[keys[1]] = ledger.branch.values[keys[1]]
    statuses = (sync(source, path, retry_now=True).status for _ in range(40))  # each has even odds
    assert any(each and each.missing_attachments == 1 for each in statuses)


def test_sync_with_nothing_new_opens_neither_store_nor_tables(
    branch: Branch, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("MirrorSource", "LevelDbScratchStore", "update_tables"):
        monkeypatch.delattr(sync_module, name)
    result = sync(branch, path)
    assert (result.new_blocks, result.findings, result.is_older) == (0, (), False)


def test_older_source_is_reported_as_older(branch: Branch, path: Path) -> None:
    newer = sync(extend(branch, "c"), path)
    result = sync(branch, path)
    assert result.is_older and not result.findings and result.status == newer.status
    with Mirror.open(path) as mirror:
        assert mirror.ledger.get(store_keys.certificate_key(Height(2))) is None


def test_forked_source_is_a_finding_and_changes_nothing(branch: Branch, path: Path) -> None:
    ours, fork = extend(branch, "ours"), extend(branch, "theirs")
    status = sync(ours, path).status
    for source in (fork, extend(fork, "more")):
        result = sync(source, path)
        assert [finding.code for finding in result.findings] == ["ledger-forked"]
        assert result.status == status and result.evidence is not None
        kept = (result.evidence / "source-3.certificate").read_bytes()
        assert kept == fork.values[store_keys.certificate_key(Height(3))]
    assert_mirrors(path, ours)


def test_invalid_block_is_a_finding_and_changes_nothing(branch: Branch, path: Path) -> None:
    forged = extend(branch, "c")
    forged.certify(("housing",))
    assert sync(forged, path).findings[0].code == "certificate-invalid"

    record = dataset(branch.consortium, "health", "c")
    honest = branch.copy()
    honest.block(record)
    honest.certify(("health",))
    tampered, key = honest.copy(), store_keys.leaf_key(LeafIndex(4))
    tampered.values[key] = tampered.values[key].replace(record.signature, bytes(64))
    assert sync(tampered, path).findings[0].code == "bad-signature"
    assert_mirrors(path, branch)


def test_nonce_of_an_earlier_sync_cannot_be_reused(branch: Branch, path: Path) -> None:
    longer = branch.copy()
    for name in ("a", "b"):
        longer.replay._nonces.take_unsaved()  # the forger's replay forgets its nonces
        longer.block(grant_request(branch.consortium, "housing", "health", name, bytes(16)))
        longer.certify(("health",))
        findings = sync(longer, path).findings
        assert bool(findings) == (name == "b")
    assert findings[0].code == "record-refused" and "replayed" in findings[0].detail


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name"),
    [(LevelDbScratchStore, "write"), (sync_module, "replace_file"), (Database, "insert")],
)
def test_interrupted_sync_loses_nothing(
    branch: Branch, path: Path, monkeypatch: pytest.MonkeyPatch, owner: object, name: str
) -> None:
    """Continues with the files as they were right after a write, as if the process was killed."""
    longer, killed, write = extend(branch, "c"), path.with_name("killed"), getattr(owner, name)

    def write_and_die(*arguments: object) -> None:
        write(*arguments)
        shutil.copytree(path, killed)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(owner, name, write_and_die)
        sync(longer, path)
    assert_mirrors(killed, branch if name == "write" else longer)
    assert sync(longer, killed).new_blocks == (name == "write")


def test_damaged_tables_are_rebuilt_offline(branch: Branch, path: Path) -> None:
    (path / "tables.duckdb").write_bytes(b"damaged")
    assert_mirrors(path, branch)


def truncate(file: Path) -> None:
    file.write_bytes(file.read_bytes()[:-9])


@pytest.mark.parametrize(
    ("pattern", "damage"),
    [
        ("mirror.json", truncate),
        ("mirror.json", lambda file: file.write_text(file.read_text().replace(":2,", ":3,", 1))),
        ("genesis.json", Path.unlink),
        ("ledger-1/*.log", truncate),
        ("ledger-1/MANIFEST-*", Path.unlink),
        ("ledger-1", shutil.rmtree),
    ],
)
def test_damaged_mirror_is_an_error(
    branch: Branch, path: Path, pattern: str, damage: Callable[[Path], None]
) -> None:
    damage(max(path.glob(pattern)))
    with pytest.raises(MirrorError, match="is damaged"):
        sync(extend(branch, "c"), path)
    with pytest.raises(MirrorError, match="is damaged"), Mirror.open(path) as mirror:
        mirror.ledger.get(store_keys.TIP_MARK)


def test_unusable_source_is_an_error(branch: Branch, path: Path) -> None:
    before = (path / "mirror.json").read_bytes()
    with pytest.raises(MirrorError, match="cannot be reached"):
        sync_mirror(path, "http://127.0.0.1:1", token="cct_x")
    other = extend(Branch(InMemoryConsortium(("health", "tourism"), voter_count=1)), "a")
    with pytest.raises(MirrorError, match="belongs to another ledger"):
        sync_mirror(path, str(write_export(other, path.with_name("other"))))
    with pytest.raises(MirrorError, match="belongs to another genesis"):
        sync(other, path)
    assert (path / "mirror.json").read_bytes() == before


def test_export_writes_parquet_tables(path: Path, tmp_path: Path) -> None:
    words = ["audit", "export", "--layout=parquet", "--mirror", str(path), "--format=json", "-o"]
    done = CliRunner().invoke(main, [*words, str(tmp_path / "tables")])
    assert done.exit_code == 0 and json.loads(done.stdout)["verified"]["height"] == 2, done.output
    assert duckdb.sql(f"SELECT count(*) FROM '{tmp_path}/tables/datasets.parquet'").fetchall() == [
        (2,)
    ]
    for unusable in (tmp_path / "tables", path / "mirror.json" / "below"):
        assert CliRunner().invoke(main, [*words, str(unusable)]).exit_code == 3
