"""The files that 0.4.0 wrote are refused with a clear error, and left untouched."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from concordat_client import Client, InvalidProof
from support.cluster import build_command
from support.golden_data import unpack_golden

from cli.main import main as concordat
from node.admin.commands import main as concordat_node


def read_tree(directory: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in directory.rglob("*")}


@pytest.fixture(autouse=True)
def older_data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Run a test inside a copy of the data, and assert that it changes nothing."""
    unpack_golden("0.4.0", tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CONCORDAT_AUDIT_STATE_DIR", str(tmp_path / "memory"))
    before = read_tree(tmp_path)
    yield
    assert read_tree(tmp_path) == before


def assert_refused(exit_code: int, output: str) -> None:
    text = " ".join(output.split())
    assert exit_code != 0, output
    assert "from an older version" in text, output
    assert "There is no migration" in text, output


@pytest.mark.slow
def test_node_does_not_start() -> None:
    command = build_command("concordat-node", "run", "--config", "health/node.toml")
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert_refused(done.returncode, done.stdout + done.stderr)


@pytest.mark.parametrize(
    "command",
    [
        "check --config housing/node.toml",
        "backup new.backup --config housing/node.toml",
        "backup --verify housing.backup",
        "restore housing.backup restored",
        "restore-vault housing.backup --config housing/node.toml",
        "replace-identity --config housing/node.toml",
        "token list --config housing/node.toml",
    ],
)
def test_operator_command_refuses(command: str) -> None:
    key = json.loads(Path("test-secrets.json").read_bytes())["recovery_key"]
    result = CliRunner().invoke(concordat_node, command, input=key)
    assert_refused(result.exit_code, result.output)


@pytest.mark.parametrize(
    "command",
    [
        "verify every-kind/data --genesis every-kind/genesis.json",
        "sync housing/data --mirror mirror",
        "sync housing/data --mirror new --genesis genesis.json",
        "findings --mirror mirror",
        "check proofs/record.json --genesis proofs/genesis.json",
        "check proofs/evidence.json --genesis proofs/genesis.json",
        "check bundles/patients.json --genesis genesis.json",
    ],
)
def test_auditor_refuses(command: str) -> None:
    result = CliRunner().invoke(concordat, f"audit {command}")
    assert_refused(result.exit_code, result.output)


def test_client_refuses() -> None:
    with pytest.raises(InvalidProof, match="older version of Concordat"):
        Client("http://127.0.0.1:1", "token", genesis=Path("genesis.json"))
