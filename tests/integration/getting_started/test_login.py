"""`concordat login` and the contexts that it saves, with a node that uses a private CA."""

import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest
from click.testing import CliRunner, Result
from support.cluster import Cluster, Department
from support.in_process_cluster import bootstrap_cluster
from support.private_ca import issue_certificates
from support.write_load import wait_for

from cli.main import main
from node.admin.commands import main as node_main
from node.roles import ROLES

OTHER_URL = "http://127.0.0.1:1"
WRITE = ("dataset", "withdraw", "trees", "--reason", "felled", "--json")


def run(*words: object, typed: str = "", status: int | None = 0, **variables: str) -> Result:
    environment = {"SSL_CERT_FILE": None, **variables}
    result = CliRunner().invoke(main, list(map(str, words)), input=typed, env=environment)
    assert status in (None, result.exit_code), result.output
    return result


def get_url(node: Department) -> str:
    return node.url.replace("http:", "https:")


def log_in(node: Department, role: str, *options: object, status: int = 0) -> Result:
    words = ("login", get_url(node), "--ca", node.folder / "city.pem", *options)
    return run(*words, typed=f"{node.tokens[role]}\n", status=status)


def list_contexts() -> dict[str, bool]:
    rows = json.loads(run("context", "--json").stdout)["rows"]
    return {row["name"]: row["current"] for row in rows}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Department]:
    cluster = Cluster(tmp_path_factory.mktemp("city"), {"housing": "Housing Bureau"})
    try:
        bootstrap_cluster(cluster)
        housing = cluster["housing"]
        issue_certificates(housing.folder)
        path = housing.folder / "node.toml"
        files = '[http]\ntls_certificate = "apps.pem"\ntls_key = "apps.key"\n'
        path.write_text(path.read_text().replace("[http]\n", files, 1))
        housing.start()

        def is_certified() -> bool:
            options = ("--url", get_url(housing), "--ca", housing.folder / "city.pem", "--json")
            token = housing.tokens["operator"]
            result = run("node", "status", *options, "--token", token, status=None)
            return bool(json.loads(result.stdout).get("certified_height"))

        wait_for(is_certified, "a certificate")
        yield housing
    finally:
        cluster.close()


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Work in an empty directory, and provide the directory of the contexts."""
    monkeypatch.chdir(tmp_path)
    return Path(os.environ["CONCORDAT_CONFIG_DIR"], "contexts")


@pytest.fixture(scope="module")
def other_genesis(tmp_path_factory: pytest.TempPathFactory) -> Path:
    cluster = Cluster(tmp_path_factory.mktemp("other"), {"health": "Health Bureau"})
    bootstrap_cluster(cluster)
    cluster.close()
    return cluster.genesis


@pytest.mark.parametrize("role", ROLES)
def test_new_token_of_any_role_can_be_piped_in(node: Department, role: str) -> None:
    add = ["token", "add", f"new-{role}", "--role", role, f"--config={node.folder}/node.toml"]
    token = CliRunner().invoke(node_main, add).stdout
    result = run("login", get_url(node), "--ca", node.folder / "city.pem", typed=token)
    assert f"new-{role} ({role}) of housing" in result.stdout
    assert list_contexts() == {f"housing-{role}": True}
    assert token.strip() not in result.output + run("context", "--json").output


def test_saved_ca_is_trusted_beside_the_machines_but_not_beside_the_option(
    node: Department,
) -> None:
    issue_certificates(Path.cwd())
    log_in(node, "operator")
    run("node", "status", SSL_CERT_FILE="city.pem")
    run("node", "status", "--ca", "city.pem", status=3)


def test_auditor_needs_neither_options_nor_the_original_files(node: Department) -> None:
    copies = [Path(shutil.copy(node.folder / name, ".")) for name in ("genesis.json", "city.pem")]
    log_in(node, "auditor", "--genesis", "genesis.json", "--ca", "city.pem")
    for path in copies:
        path.unlink()
    assert json.loads(run("audit", "verify", "--json").stdout)["valid"]
    run("audit", "sync")
    run("audit", "sync")
    assert "No conflicting" in run("audit", "compare", get_url(node), "audit-mirror").stdout
    run("audit", "watch", get_url(node), "--once", "--mirror", "watched")
    assert json.loads(run("audit", "graph", "draw", "-o", "a.svg", "--json").stdout)["verified"]


def test_proof_is_checked_against_the_saved_anchor_after_a_new_login(node: Department) -> None:
    log_in(node, "delegate")
    proposal = ("change-setting", "release-window-ms", "20000", "--reason", "test")
    record = json.loads(run("consortium", "propose", *proposal, "--json").stdout)
    log_in(node, "auditor", "--genesis", node.folder / "genesis.json")
    run("audit", "prove", "voters", "-o", "voters.json")
    run("audit", "prove", "record", record["record_id"], "-o", "proof.json")
    assert "anchor      genesis" in run("audit", "check", "proof.json", status=4).stdout
    log_in(node, "auditor", "--voters", "proof.json", status=3)
    log_in(node, "auditor", "--voters", "voters.json")
    run("login", get_url(node), typed=node.tokens["auditor"])
    assert "anchor      height" in run("audit", "check", "proof.json").stdout


def test_login_accepts_newer_and_older_chains_of_one_history(node: Department) -> None:
    for name, value in (("older", 21000), ("newer", 22000)):
        log_in(node, "delegate")
        run("consortium", "propose", "change-setting", "release-window-ms", value, "--reason", name)
        log_in(node, "auditor", "--genesis", node.folder / "genesis.json")
        run("audit", "prove", "voters", "-o", name)
        newest = log_in(node, "auditor", "--voters", name).stdout
        assert newest.splitlines()[-1].split()[:2] == ["anchor:", "height"]
    assert log_in(node, "auditor", "--voters", "older").stdout == newest
    assert "extends the trusted checkpoint" in run("audit", "verify").stdout


def test_audit_never_trusts_a_genesis_from_the_node(node: Department) -> None:
    log_in(node, "auditor")
    assert "--genesis" in run("audit", "verify", status=2).stderr
    assert "--genesis" in run("audit", "sync", status=3).stderr


def test_failed_login_saves_nothing(node: Department, other_genesis: Path) -> None:
    assert "another ledger" in log_in(node, "auditor", "--genesis", other_genesis, status=3).stderr
    assert "unknown-token" in log_in(node, "auditor", "--token", "cct_wrong", status=3).stderr
    assert "context name" in log_in(node, "auditor", "--name", "../escape", status=3).stderr
    assert "--ca" in run("login", get_url(node), typed=node.tokens["auditor"], status=3).stderr
    assert "https://" in run("login", "housing.example:8400", status=2).stderr
    assert list_contexts() == {}


def test_saved_genesis_and_url_are_replaced_only_on_request(
    node: Department, directory: Path, other_genesis: Path
) -> None:
    log_in(node, "auditor")
    path = directory / "housing-auditor.json"
    changes = {"url": OTHER_URL, "genesis": other_genesis.read_text()}
    path.write_text(json.dumps(json.loads(path.read_text()) | changes))
    assert "--name" in log_in(node, "auditor", status=3).stderr
    assert "another ledger" in log_in(node, "auditor", "--name", path.stem, status=3).stderr
    log_in(node, "auditor", "--name", path.stem, "--genesis", node.folder / "genesis.json")


def test_write_says_as_whom_it_acts(node: Department) -> None:
    def get_actor(*words: str, **variables: Any) -> str:
        result = run(*words, status=3, **variables)
        assert "error" in json.loads(result.stdout)
        [line] = result.stderr.splitlines()
        assert line.startswith("acting as ") and line.endswith(f" of housing at {get_url(node)}")
        return line

    log_in(node, "steward", "--name", "work")
    log_in(node, "auditor")
    token = node.tokens["delegate"]
    assert "(auditor)" in get_actor(*WRITE)
    assert "(delegate)" in get_actor(*WRITE, CONCORDAT_TOKEN=token, CONCORDAT_URL=get_url(node))
    assert "(delegate)" in get_actor(*WRITE, "--token", token, "--context", "work")
    assert "(steward)" in get_actor("--context", "work", *WRITE)
    variables = {"CONCORDAT_TOKEN": token, "CONCORDAT_URL": OTHER_URL}
    assert "(steward)" in get_actor(*WRITE, "--context", "work", **variables)
    assert "CONCORDAT_TOKEN" in run("context", "use", "work", CONCORDAT_TOKEN=token).stderr
    assert "(steward)" in get_actor(*WRITE)
    assert run("dataset", "list").stderr == ""


def test_saved_token_is_sent_to_no_other_url(
    node: Department, monkeypatch: pytest.MonkeyPatch
) -> None:
    log_in(node, "auditor", "--genesis", node.folder / "genesis.json")
    run("audit", "sync")
    monkeypatch.setattr(httpx2.Client, "send", lambda *_, **__: pytest.fail("a request was sent"))
    for url in (OTHER_URL, node.url, f"{get_url(node)}/other", f"{get_url(node)}@evil.example"):
        assert "no token" in run(*WRITE, status=3, CONCORDAT_URL=url).stdout
        for command in (
            "node status --context housing-auditor --url",
            "exchange export 5b88aa01 --case 1 -o rows.csv --url",
            "audit verify",
            "audit verify --url",
            "audit sync",
            "audit sync --url",
            "audit prove voters -o voters.json",
            "audit check audit-mirror/genesis.json --ledger",
            "audit compare audit-mirror",
            "audit watch --once",
            "audit openings",
            "audit subject SYN-1 --reason test --provider",
            "login",
        ):
            result = run(*command.split(), url, status=None)
            assert result.exit_code in (2, 3) and "token" in result.stderr, command


def test_logout_deletes_the_token_and_selects_no_other_context(node: Department) -> None:
    log_in(node, "steward")
    log_in(node, "auditor")
    run("logout")
    assert list_contexts() == {"housing-steward": False}
    assert "concordat login" in run("node", "status", status=3).stderr
    for command in ("logout", "context use", "node status --context"):
        assert "no context" in run(*command.split(), "housing-auditor", status=3).stderr


def test_context_file_is_private(node: Department, directory: Path) -> None:
    log_in(node, "steward")
    path = directory / "housing-steward.json"
    assert (directory.stat().st_mode & 0o777, path.stat().st_mode & 0o777) == (0o700, 0o600)
    path.chmod(0o644)
    assert "chmod 600" in run("node", "status", status=3).stderr


@pytest.mark.parametrize("content", [b"", b"[]", b'{"url": "\xff"}'])
def test_corrupt_context_stops_only_commands_that_need_it(
    node: Department, directory: Path, content: bytes
) -> None:
    log_in(node, "auditor")
    log_in(node, "steward")
    (directory / "housing-steward.json").write_bytes(content)
    assert "concordat logout housing-steward" in run("node", "status", status=3).stderr
    run("node", "status", "--context", "housing-auditor")
    options = ("--url", get_url(node), "--ca", node.folder / "city.pem")
    run("node", "status", *options, "--token", node.tokens["steward"])
    run("logout", "housing-steward")
    assert list_contexts() == {"housing-auditor": False}
