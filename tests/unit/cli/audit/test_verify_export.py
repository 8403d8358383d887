"""`concordat audit verify` checks every file of a ledger export, and names a damaged one."""

import json
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import dataset
from support.mirrors import write_export

from cli.main import main

CONSORTIUM = InMemoryConsortium(("health", "housing"), voter_count=2)


def build_ledger(title: str, blocks: int = 260) -> Branch:
    """Return a ledger with full and partial tiles, and an attachment in each bundle."""
    branch = Branch(CONSORTIUM)
    for number in range(blocks):
        records = [dataset(CONSORTIUM, "health", f"{title}-{number}")] if number % 64 == 0 else []
        branch.block(*records, log=False)
    branch.certify(CONSORTIUM.departments)
    return branch


@pytest.fixture(scope="module")
def exports(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Write an export, and another whose files have the same names and other content."""
    folder = tmp_path_factory.mktemp("exports")
    (folder / "genesis.json").write_bytes(CONSORTIUM.genesis_file.to_json())
    write_export(build_ledger("table"), folder / "export")
    write_export(build_ledger("other"), folder / "other")
    other_genesis = InMemoryConsortium(("health",), voter_count=1).genesis_file
    (folder / "other/genesis.json").write_bytes(other_genesis.to_json())
    return folder


@pytest.fixture(autouse=True)
def _copy_exports(exports: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(shutil.copytree(exports, tmp_path / "copy"))


def verify(options: str = "") -> Result:
    command = f"audit verify export --genesis genesis.json --no-state {options}"
    return CliRunner().invoke(main, command)


def flip_a_bit(data: bytes, _: bytes) -> bytes:
    index = len(data) - 20
    return data[:index] + bytes([data[index] ^ 1]) + data[index + 1 :]


DAMAGES: dict[str, Callable[[bytes, bytes], bytes | None]] = {
    "zeroed": lambda data, _: bytes(len(data)),
    "empty": lambda *_: b"",
    "truncated": lambda data, _: data[: len(data) // 2],
    "doubled": lambda data, _: data + data,
    "flipped": flip_a_bit,
    "swapped": lambda _, other: other,
    "missing": lambda *_: None,
}


def test_intact_export_passes_the_step_for_files() -> None:
    done = verify("--json")
    assert done.exit_code == 0 and "every file" in json.loads(done.stdout)["steps"]["files"]


@pytest.mark.parametrize("damage", DAMAGES)
def test_every_damaged_file_is_named(damage: str) -> None:
    paths = [path for path in Path("export").rglob("*") if path.is_file()]
    assert len(paths) == 10
    for path in paths:
        name, intact = path.relative_to("export").as_posix(), path.read_bytes()
        damaged = DAMAGES[damage](intact, Path("other", name).read_bytes())
        path.unlink()
        if damaged is not None:
            path.write_bytes(damaged)
        done = verify("--level structure")
        blame = [line for line in done.output.splitlines() if not line[:1].isdigit()]
        assert done.exit_code in (1, 3) and name in "".join(blame), (name, done.output)
        path.write_bytes(intact)


def test_damaged_entry_bundle_does_not_discredit_the_tiles() -> None:
    shutil.copy("other/tile/entries/000", "export/tile/entries/000")
    findings = json.loads(verify("--json").stdout)["findings"]
    corrupt = [each["location"] for each in findings if each["code"] == "file-corrupt"]
    assert corrupt == ["tile/entries/000"]


def test_checkpoint_needs_all_its_signatures_and_may_have_those_of_witnesses() -> None:
    path = Path("export/checkpoint")
    lines = path.read_text("utf-8").splitlines(keepends=True)
    path.write_text("".join([*lines, f"— witness.example {'A' * 100}\n"]), "utf-8")
    assert verify().exit_code == 0
    path.write_text("".join(lines[:-1]), "utf-8")
    assert "file-corrupt at checkpoint" in verify().output


def test_full_tiles_of_a_later_export_replace_partial_ones() -> None:
    later = write_export(build_ledger("table", blocks=520), Path("later"))
    shutil.copytree(later / "tile", "export/tile", dirs_exist_ok=True)
    for stale in list(Path("export").glob("tile/*/001.p")):
        shutil.rmtree(stale)
    assert verify().exit_code == 0
