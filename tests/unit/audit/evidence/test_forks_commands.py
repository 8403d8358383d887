"""`concordat audit compare` and `check` on data directories and checkpoint files."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch, cosign, make_successor_genesis, write_store
from support.leveldb_ledger import dataset

from audit.verify.trusted_checkpoint import TrustedCheckpointStore
from cli.main import main
from ledger.anchors import Anchor
from ledger.blocks import VoterSets
from ledger.checkpoints import Certificate, Checkpoint
from ledger.genesis import parse_genesis_file


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create stores that fork after five blocks, and their signed notes."""
    folder = tmp_path_factory.mktemp("forks")
    consortium = InMemoryConsortium()
    trunk = Branch(consortium)
    for number in range(5):
        trunk.block(dataset(consortium, "health", f"table-{number}"))
    continued = make_successor_genesis(trunk, trunk.certify(consortium.departments))
    (folder / "continued.json").write_bytes(continued.to_json())
    write_store(trunk, folder / "trunk")
    (folder / "genesis.json").write_bytes(consortium.genesis_file.to_json())
    TrustedCheckpointStore(folder).save(
        Anchor(trunk.checkpoint, VoterSets(trunk.genesis.genesis.voters), 0)
    )
    for name, third in (("one", "housing"), ("other", "tourism")):
        branch = trunk.copy()
        branch.block(dataset(consortium, "health", name), log=False)
        certificate = branch.certify(("health", "transport", third))
        write_store(branch, folder / name)
        (folder / f"{name}.note").write_bytes(certificate.to_note().to_bytes())
        (folder / f"{name}.certificate").write_bytes(certificate.to_bytes())
    other_ledger = Branch(InMemoryConsortium(settings=(("record-skew-ms", 4_000),)))
    other_ledger.block()
    write_store(other_ledger, folder / "other_ledger")
    return folder


def run(
    folder: Path, command: str, *names: str, genesis: bool = False, file: str = "genesis.json"
) -> Result:
    targets = [str(folder / name) if not name.startswith("-") else name for name in names]
    trusted = ["--genesis", str(folder / file)] if genesis else []
    return CliRunner().invoke(main, ["audit", command, *targets, *trusted])


def memory(folder: Path) -> str:
    return next(path.name for path in folder.glob("*.json") if len(path.stem) == 64)


@pytest.mark.parametrize(
    ("one", "other", "relation", "exit_code"),
    [
        ("trunk", "trunk", "same", 0),
        ("trunk", "one", "prefix", 0),
        ("one", "other", "fork", 1),
        ("one.note", "one", "same", 0),
        ("one", "one.certificate", "same", 0),
        ("one.note", "other", "fork", 1),
        ("one.note", "trunk", "unknown", 4),
        ("one.note", "one.certificate", "same", 0),
        ("one.note", "other.note", "fork", 1),
        ("memory", "one", "prefix", 0),
        ("memory", "other.note", "unknown", 4),
    ],
)
def test_compare_accepts_any_pair_of_target_types(
    folder: Path, one: str, other: str, relation: str, exit_code: int
) -> None:
    names = [memory(folder) if name == "memory" else name for name in (one, other)]
    done = run(folder, "compare", *names, "--format=json")
    assert json.loads(done.output)["relation"] == relation
    assert done.exit_code == exit_code
    assert run(folder, "compare", *names).exit_code == exit_code


@pytest.mark.parametrize(
    ("names", "relation"),
    [
        (("trunk", "one", "one.note", "one"), "prefix"),
        (("trunk", "one", "other"), "fork"),
        (("one", "trunk", "other.note"), "fork"),
    ],
)
def test_common_prefix_hides_no_fork(folder: Path, names: tuple[str, ...], relation: str) -> None:
    done = run(folder, "compare", *names, "--format=json")
    assert json.loads(done.output)["relation"] == relation


def test_different_ledgers_and_unreadable_files_are_rejected(folder: Path, tmp_path: Path) -> None:
    (tmp_path / "junk").write_bytes(b"{")
    for pair in (("one", "other_ledger"), ("one", "absent"), ("one", str(tmp_path / "junk"))):
        done = run(folder, "compare", *pair)
        assert done.exit_code == 3 and "what to do" in done.output, done.output


def test_blame_writes_evidence_that_check_accepts(folder: Path, tmp_path: Path) -> None:
    evidence = tmp_path / "evidence.json"
    done = run(folder, "compare", "one", "other", "--evidence", str(evidence), genesis=True)
    assert done.exit_code == 1 and "accused: health, transport" in done.output, done.output
    assert run(folder, "check", str(evidence), genesis=True).exit_code == 4, "no trust anchor"
    assert run(folder, "verify", "trunk", genesis=True).exit_code == 0
    done = run(folder, "check", str(evidence), genesis=True)
    assert done.exit_code == 0 and "accused: health, transport" in done.output, done.output
    done = run(folder, "check", str(evidence), "--format=json", genesis=True)
    shown = json.loads(done.output)
    assert (shown["proved"], shown["departments"]) == (True, ["health", "transport"])
    again = run(folder, "compare", "one", "other", "--evidence", str(evidence), genesis=True)
    assert "nothing is overwritten" in again.output
    evidence.write_bytes(evidence.read_bytes().rstrip()[:-1])
    assert run(folder, "check", str(evidence), genesis=True).exit_code == 1


def test_two_signed_notes_suffice_for_blame(folder: Path) -> None:
    done = run(folder, "compare", "one.note", "other.certificate", "--format=json", genesis=True)
    assert json.loads(done.output)["evidence"]["departments"] == ["health", "transport"]
    assert done.exit_code == 1


def test_successor_ledger_does_not_clear_equivocation_in_predecessor(
    folder: Path, tmp_path: Path
) -> None:
    """Each ledger gets its own evidence file. The newest genesis verifies all of them."""
    newest = parse_genesis_file((folder / "continued.json").read_bytes())
    city = InMemoryConsortium()
    for number in range(2):
        checkpoint = Checkpoint(newest.ledger_id, 9, 20, bytes([number]) * 32)
        signed = Certificate.of(checkpoint, [cosign(city, "tourism", checkpoint)])
        (tmp_path / f"{number}.note").write_bytes(signed.to_note().to_bytes())
    notes = [str(tmp_path / f"{number}.note") for number in range(2)]
    first, second = tmp_path / "found.json", tmp_path / "found-2.json"
    options = {"genesis": True, "file": "continued.json"}
    done = run(folder, "compare", "one", "other", *notes, "--format=json", **options)
    assert json.loads(done.output)["evidence"]["departments"] == ["health", "tourism", "transport"]
    done = run(folder, "compare", "one", "other", *notes, "--evidence", str(first), **options)
    assert done.exit_code == 1, done.output
    for evidence, names in ((first, "health, transport"), (second, "tourism")):
        done = run(folder, "check", str(evidence), **options)
        assert done.exit_code == 4 and f"accused: {names}\n" in done.output, "no trust anchor"


def test_blame_accuses_nobody_without_equivocation(folder: Path) -> None:
    for names in (("trunk", "one"), ("one",), ("one.note", "one")):
        done = run(folder, "compare", *names, genesis=True)
        assert done.exit_code == 0 and "No conflicting signatures" in done.output
        done = run(folder, "compare", *names, "--format=json", genesis=True)
        assert json.loads(done.output)["evidence"] is None
