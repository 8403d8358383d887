"""`concordat-node record-key`: a department keeps a valid key throughout key rotation."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster, get_recovery_key

from contracts.consortium import KeyState
from contracts.state import record_key_key
from ledger import store_keys
from ledger.codec import encode
from node.admin.backup_key import load_backup_key
from node.admin.commands import main
from node.admin.commands.options import handle_errors
from node.admin.init import enrol_without_node, init_hosted_department
from node.config import load_config
from node.replication.credentials.identity import load_genesis, load_identity
from node.replication.replica.ports import Batch, Watermark
from node.replication.storage.leveldb import LedgerStore
from node.web.handlers.schemas.consortium import KeyRecoveryBody


@pytest.fixture
def node_dir(tmp_path: Path) -> Path:
    """The directory of the housing bureau's node."""
    cluster = Cluster(tmp_path, {"housing": "Housing Bureau"})
    bootstrap_cluster(cluster)
    return cluster["housing"].folder


def run_record_key(node_dir: Path, command: str, *more: str) -> Result:
    config = ("--config", str(node_dir / "node.toml"))
    return CliRunner().invoke(main, ["record-key", command, *config, *more])


def test_record_key_is_activated_once_stopped_nodes_ledger_lists_it(node_dir: Path) -> None:
    old = load_identity(node_dir / "keys").record_key
    generated = run_record_key(node_dir, "new")
    key = bytes.fromhex(generated.output.split()[1])
    assert "does not list the key" in run_record_key(node_dir, "use").output
    store = LedgerStore(node_dir / "data")
    refused = run_record_key(node_dir, "use")
    assert refused.exit_code == 1 and "Stop the node first" in refused.output
    state = encode(KeyState("housing", "the node", 1))
    puts = {store_keys.state_key(record_key_key(each)): state for each in (old, key)}
    store.write(Batch(1, puts, (), Watermark(1, 0, None, 0)))
    store.close()
    assert load_identity(node_dir / "keys").record_key == old
    used = run_record_key(node_dir, "use")
    assert used.exit_code == 0 and old.hex() in used.output
    assert load_identity(node_dir / "keys").record_key == key


@pytest.fixture
def hosted_dir(node_dir: Path) -> Path:
    """The directory of the transport bureau, hosted by the housing bureau's node."""
    hosted_dir = node_dir / "hosted" / "transport"
    join = load_genesis(node_dir / "genesis.json")
    names = {"department": "transport", "title": "Transport Bureau"}
    recovery = get_recovery_key("transport")
    enrolment = enrol_without_node(node_dir / "own", join=join, recovery=recovery, **names)
    init_hosted_department(hosted_dir, enrolment, host=load_config(node_dir / "node.toml"))
    with (node_dir / "node.toml").open("a", encoding="utf-8") as file:
        file.write('[hosted_departments]\ntransport = "hosted/transport"\n')
    return hosted_dir


def test_only_host_generates_next_key_of_hosted_department(
    node_dir: Path, hosted_dir: Path
) -> None:
    assert run_record_key(node_dir, "new", "--hosted-department", "transport").exit_code == 0
    generated = json.loads((hosted_dir / "record-key.json").read_text())
    assert generated["host"] == "housing"
    run_record_key(node_dir, "new", "--hosted-department", "transport")  # after a theft
    assert json.loads((hosted_dir / "record-key.json").read_text())["key"] != generated["key"]
    (hosted_dir / "record-key.json").unlink()
    for refused in (
        run_record_key(hosted_dir, "new"),
        run_record_key(hosted_dir, "new", "--recover"),
        run_record_key(node_dir, "new", "--hosted-department", "transport", "--recover"),
    ):
        assert refused.exit_code == 1 and "--hosted-department transport" in refused.output
    assert not (hosted_dir / "record-key.json").exists()


def test_next_key_of_hosted_department_is_looked_up_in_hosts_ledger(
    node_dir: Path, hosted_dir: Path
) -> None:
    key = bytes.fromhex(
        run_record_key(node_dir, "new", "--hosted-department", "transport").output.split()[1]
    )
    store = LedgerStore(node_dir / "data")
    state = encode(KeyState("transport", "the node of housing", 1))
    puts = {store_keys.state_key(record_key_key(key)): state}
    store.write(Batch(1, puts, (), Watermark(1, 0, None, 0)))
    store.close()
    used = run_record_key(node_dir, "use", "--hosted-department", "transport")
    assert used.exit_code == 0, used.output
    assert load_identity(hosted_dir / "keys").record_key == key


def test_recovery_prompts_for_recovery_key_and_writes_valid_request_body(node_dir: Path) -> None:
    config = str(node_dir / "node.toml")
    recovery_text = get_recovery_key("housing").format_for_paper()
    command = ["record-key", "new", "--recover", "--config", config]
    result = CliRunner().invoke(main, command, input=recovery_text)
    assert result.exit_code == 0 and "recover-key" in result.output, result.output
    body = KeyRecoveryBody.model_validate_json((node_dir / "record-key.json").read_text())
    assert body.department == "housing"


def test_department_without_node_recovers_key_in_new_directory(node_dir: Path) -> None:
    new, genesis = node_dir / "new", str(node_dir / "genesis.json")
    command = ["enrol", str(new), "--recover", "--join", genesis, "--department=parks"]
    recovery_text = get_recovery_key("parks").format_for_paper()
    result = CliRunner().invoke(main, [*command, "--title=Parks"], input=recovery_text)
    assert result.exit_code == 0 and "recover-key" in result.output, result.output
    body = KeyRecoveryBody.model_validate_json((new / "record-key.json").read_text())
    assert body.department == "parks"
    assert bytes.fromhex(body.key) == load_identity(new / "keys").record_key


def test_department_leaving_its_host_gets_own_backup_key(hosted_dir: Path) -> None:
    command = ["replace-identity", "--force", "--new-recovery-key", "--rpc-address=a:1"]
    hosts = load_backup_key(load_config(hosted_dir / "node.toml")).mac_key
    assert not (hosted_dir / "keys" / "backup.key").exists()
    result = CliRunner().invoke(main, [*command, "--config", str(hosted_dir / "node.toml")])
    assert result.exit_code == 0, result.output
    assert load_backup_key(load_config(hosted_dir / "node.toml")).mac_key != hosts


def test_department_enrolled_with_node_cannot_be_hosted(node_dir: Path) -> None:
    """Its directory would look self-hosted, and the host's next key like its own key."""
    command = ["host", str(node_dir / "housing.enrolment.json"), str(node_dir / "guest")]
    result = CliRunner().invoke(main, [*command, "--config", str(node_dir / "node.toml")])
    assert result.exit_code == 1 and "has enrolled with a node" in result.output, result.output


def test_activating_key_twice_reports_that_it_is_already_active(node_dir: Path) -> None:
    (node_dir / "keys" / "record.next.key").unlink(missing_ok=True)
    result = run_record_key(node_dir, "use")
    assert result.exit_code == 1 and "already activated the key, start the node" in result.output


def test_retry_after_failed_write_reuses_generated_key(node_dir: Path) -> None:
    (node_dir / "record-key.json").mkdir()
    failed = run_record_key(node_dir, "new")
    assert failed.exit_code == 1 and "record-key.json" in failed.output
    (node_dir / "record-key.json").rmdir()
    generated = (node_dir / "keys" / "record.next.key").read_text()
    again = run_record_key(node_dir, "new")
    assert again.exit_code == 0 and (node_dir / "record-key.json").is_file()
    assert (node_dir / "keys" / "record.next.key").read_text() == generated


def test_os_error_is_reported_with_file_and_remedy(
    capsys: pytest.CaptureFixture[str],
) -> None:
    @handle_errors
    def command() -> None:
        raise PermissionError(13, "Permission denied", "/etc/concordat/node.toml")

    with pytest.raises(SystemExit):
        command()
    stderr = capsys.readouterr().err
    assert "/etc/concordat/node.toml: Permission denied" in stderr
    assert "what to do: Run this as root or as the node's user." in stderr
