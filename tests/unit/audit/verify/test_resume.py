"""An interrupted audit can be resumed, but only by the same auditor on the same ledger."""

from pathlib import Path

import pytest
from support.factories import START_MS, Consortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import dataset, grant_request, receipts

from audit.sources.spill_store import LevelDbScratchStore
from audit.verify import verifier
from audit.verify.resume import PROGRESS_KEY, ProgressRefused
from audit.verify.segments import verify_inline
from audit.verify.trusted_checkpoint import CheckpointStoreCorrupt, TrustedCheckpointStore
from audit.verify.verifier import Report, SourceUnreadable, Verifier
from contracts.grants import GrantApprove
from ledger import store_keys
from ledger.types import LeafIndex

SECRET = bytes(31) + b"1"


class Interrupted(Exception):
    """Simulates a power failure."""


@pytest.fixture(autouse=True)
def often(monkeypatch: pytest.MonkeyPatch) -> None:
    """Save progress at least every four leaves."""
    monkeypatch.setattr(verifier, "SAVE_INTERVAL_LEAVES", 4)
    monkeypatch.setattr("audit.verify.segment_reader.SEGMENT_LEAVES_MAX", 3)


@pytest.fixture(scope="module")
def made() -> Branch:
    consortium = Consortium(("health", "housing"), voter_count=1)
    branch = Branch(consortium)
    for number in range(4):
        branch.block(dataset(consortium, "health", f"table-{number}"))
    asked = grant_request(consortium, "housing", "health", "table-0")
    branch.block(asked)
    approval = GrantApprove(asked.record_id, 1)
    branch.block(consortium.record("health", "grant.approve", approval, created_ms=START_MS + 9))
    for start in range(8):
        branch.block(receipts(consortium, "health", asked.record_id, range(start, start + 1)))
    branch.certify(("health",))
    return branch


@pytest.fixture
def branch(made: Branch) -> Branch:
    return made.copy()


@pytest.fixture
def folder(tmp_path: Path, branch: Branch) -> Path:
    """Return the scratch directory of an interrupted audit."""
    kept = tmp_path / "kept"

    def break_off(_: str, done: int) -> None:
        if done >= 15:
            raise Interrupted

    with LevelDbScratchStore(kept) as scratch, pytest.raises(Interrupted):
        Verifier(
            branch.genesis,
            branch,
            scratch=scratch,
            secret=SECRET,
            submit=verify_inline,
            progress=break_off,
        ).run()
    return kept


def resume_audit(folder: Path, branch: Branch, secret: bytes = SECRET) -> Report:
    with LevelDbScratchStore(folder) as scratch:
        return Verifier(branch.genesis, branch, scratch=scratch, secret=secret).run()


def test_resumed_audit_produces_same_report(folder: Path, branch: Branch) -> None:
    report = resume_audit(folder, branch)
    assert report.is_valid, report.findings
    assert 5 <= report.resumed_height <= 7
    report.resumed_height = 0
    assert report == Verifier(branch.genesis, branch).run()


def test_leaves_after_saved_progress_are_verified(folder: Path, branch: Branch) -> None:
    tip = branch.replay.tip
    key = store_keys.leaf_key(LeafIndex(tip.tree_size - 2))
    branch.values[key] = branch.values[key][:-1] + bytes([branch.values[key][-1] ^ 1])
    report = resume_audit(folder, branch)
    assert report.resumed_height
    assert [finding.code for finding in report.findings][:1] == ["bad-signature"]


def test_audit_resumes_on_ledger_that_has_grown(folder: Path, branch: Branch) -> None:
    assert resume_audit(folder, branch).is_valid
    branch.block(dataset(branch.consortium, "housing", "later"))
    branch.certify(("health",))
    report = resume_audit(folder, branch)
    assert report.is_valid
    assert report.height == branch.replay.tip.height
    assert report.certified == branch.checkpoint


def test_store_modified_after_finished_audit_is_reread(folder: Path, branch: Branch) -> None:
    """The first audit was itself resumed, and its progress remained until it ended."""
    assert resume_audit(folder, branch).is_valid
    first = store_keys.leaf_key(LeafIndex(0))
    branch.values[first] = branch.values[first][:-1] + bytes([branch.values[first][-1] ^ 1])
    report = resume_audit(folder, branch)
    assert report.resumed_height == 0
    assert "bad-signature" in [finding.code for finding in report.findings]


def test_export_with_missing_recent_items_is_valid_once_they_arrive(
    made: Branch, tmp_path: Path
) -> None:
    lacking, whole = made.copy(), made.copy()
    lacking.is_full_store = whole.is_full_store = False
    for key, value in whole.scan(store_keys.LEAF, store_keys.prefix_end(store_keys.LEAF)):
        if b"exchange.receipts" in value:
            del lacking.values[store_keys.ATTACHED + key[1:]]
    report = resume_audit(tmp_path / "kept", lacking)
    assert [finding.code for finding in report.findings] == ["key-missing"]
    report = resume_audit(tmp_path / "kept", whole)
    assert report.is_valid, report.findings


def tampered(folder: Path, prefix: bytes) -> None:
    with LevelDbScratchStore(folder) as scratch:
        key, value = next(scratch.scan(prefix, bytes([prefix[0] + 1])))
        scratch.write({key: value[:-1] + bytes([value[-1] ^ 1])})


@pytest.mark.parametrize(
    "prefix", [PROGRESS_KEY, store_keys.STATE_VALUE, store_keys.NONCE, store_keys.BLOCK]
)
def test_tampered_progress_is_rejected(prefix: bytes, folder: Path, branch: Branch) -> None:
    tampered(folder, prefix)
    with pytest.raises(ProgressRefused):
        resume_audit(folder, branch)


def test_tampered_pages_are_rebuilt(folder: Path, branch: Branch) -> None:
    tampered(folder, store_keys.STATE_PAGE)
    assert resume_audit(folder, branch).is_valid


def test_progress_of_other_auditor_is_rejected(folder: Path, branch: Branch) -> None:
    with pytest.raises(ProgressRefused, match="different auditor"):
        resume_audit(folder, branch, secret=bytes(32))


def test_progress_of_other_branch_is_rejected(folder: Path, branch: Branch) -> None:
    other = Branch(branch.consortium)
    for number in range(30):
        other.block(dataset(branch.consortium, "housing", f"other-{number}"))
    with pytest.raises(ProgressRefused, match="different ledger"):
        resume_audit(folder, other)
    with pytest.raises(ProgressRefused, match="different ledger"):
        resume_audit(folder, Branch(branch.consortium))


def test_findings_are_reported_again_after_resume(
    folder: Path, branch: Branch, tmp_path: Path
) -> None:
    key = store_keys.attached_key(LeafIndex(0))
    branch.values[key] += b"more"
    reports = [resume_audit(tmp_path / "other", branch) for _ in range(2)]
    assert "attachment-mismatch" in [finding.code for finding in reports[0].findings]
    assert reports[0] == reports[1] and reports[0].resumed_height == 0


def test_unrelated_directory_is_never_written_to(tmp_path: Path) -> None:
    (tmp_path / "precious").write_text("data")
    with pytest.raises(SourceUnreadable, match="neither empty nor"):
        LevelDbScratchStore(tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["precious"]


def test_secret_is_generated_once_and_readable_only_by_owner(tmp_path: Path) -> None:
    memory = TrustedCheckpointStore(tmp_path / "memory")
    secret = memory.get_secret()
    assert len(secret) == 32
    assert TrustedCheckpointStore(tmp_path / "memory").get_secret() == secret
    path = tmp_path / "memory" / "progress.key"
    assert path.stat().st_mode & 0o777 == 0o600
    path.write_bytes(b"short")
    with pytest.raises(CheckpointStoreCorrupt, match="found 5"):
        memory.get_secret()
