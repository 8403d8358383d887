"""The options that every command of both programs has."""

import json
from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result

from docs.generate.pages import commands

LEAVES = [name for name, each in commands().items() if not isinstance(each, click.Group)]
INIT = "concordat-node init . --department housing --title Housing --rpc-address 127.0.0.1:7400"


def run(line: str, typed: str = "") -> Result:
    program, *words = line.split()
    return CliRunner().invoke(commands()[program], words, input=typed)


def list_flags(name: str) -> set[str]:
    return {flag for parameter in commands()[name].params for flag in parameter.opts}


@pytest.fixture(autouse=True)
def _work_in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_every_command_has_short_help() -> None:
    assert [name for name in commands() if not run(f"{name} -h").stdout.startswith("Usage:")] == []


def test_every_command_has_json_and_reports_usage_errors_in_it() -> None:
    for name in LEAVES:
        assert "--json" in list_flags(name), name
        result = run(f"{name} --json --unknown")
        assert (result.exit_code, json.loads(result.stdout)["error"]["code"]) == (2, "usage"), name


def test_every_client_command_takes_a_context() -> None:
    names = [name for name in LEAVES if name.startswith("concordat ")]
    assert [name for name in names if "--context" not in list_flags(name)] == []


@pytest.mark.parametrize(
    "option", ["-o json", "-oJSON", "-o=yaml", "--output csv", "--output=table"]
)
def test_format_is_refused_as_an_output_file(option: str, tmp_path: Path) -> None:
    for name in LEAVES:
        if "--output" in list_flags(name):
            result = run(f"{name} {option}")
            assert result.exit_code == 2 and "--json" in result.stderr, name
    assert list(tmp_path.iterdir()) == []


def test_file_can_be_named_after_a_format_with_a_path() -> None:
    run("concordat context --json -o ./json")
    assert json.loads(Path("json").read_text())["rows"] == []


def test_node_prints_secrets_only_in_the_json_result() -> None:
    created = run(f"{INIT} --json")
    result = json.loads(created.stdout)
    assert result.keys() == {"keys", "enrolment", "fingerprint", "recovery_key"}
    assert "next:" in created.stderr and result["recovery_key"] not in created.stderr
    key = run("concordat-node backup-key --json", result["recovery_key"])
    assert json.loads(key.stdout)["recipient"].startswith("age1")
    added = run("concordat-node token add anna --role steward --json")
    assert json.loads(added.stdout)["token"] not in added.stderr


@pytest.mark.parametrize(
    ("command", "member"),
    [
        ("public-keys", "keys"),
        ("confirm-time --yes", "confirmed_ms"),
        ("confirm-time", "error"),
        ("check", "checks"),
        ("token revoke nobody", "error"),
        ("resolve-pseudonym person-1f0c62b79a3d", "error"),
    ],
)
def test_node_prints_one_json_value(command: str, member: str) -> None:
    run(INIT)
    assert json.loads(run(f"concordat-node {command} --json").stdout)[member]
