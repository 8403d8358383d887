"""`concordat-node record-key`: the department never is without a key that counts."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from demo.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster, get_recovery_key

from contracts.consortium import KeyState
from contracts.state import record_key_key
from ledger import store_keys
from ledger.codec import encode
from node.admin.commands import main
from node.admin.commands.options import handle_errors
from node.admin.init import enrol_without_node, init_hosted_department
from node.config import load_config
from node.credentials.identity import load_genesis, load_identity
from node.http.schemas.consortium import KeyRecoveryBody
from node.replica.ports import Batch, Watermark
from node.storage.leveldb import LevelStore


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """The housing bureau's node."""
    made = Cluster(tmp_path, {"housing": "Housing Bureau"})
    bootstrap_cluster(made)
    return made["housing"].folder


def record_key(folder: Path, command: str, *more: str) -> Result:
    config = ("--config", str(folder / "node.toml"))
    return CliRunner().invoke(main, ["record-key", command, *config, *more])


def test_a_record_key_is_used_once_the_stopped_nodes_ledger_names_it(folder: Path) -> None:
    old = load_identity(folder / "keys").record_key
    drawn = record_key(folder, "new")
    key = bytes.fromhex(drawn.output.split()[1])
    assert "does not list the key" in record_key(folder, "use").output
    store = LevelStore(folder / "data")
    refused = record_key(folder, "use")
    assert refused.exit_code == 1 and "Stop the node first" in refused.output
    state = encode(KeyState("housing", "the node", 1))
    puts = {store_keys.state_key(record_key_key(each)): state for each in (old, key)}
    store.write(Batch(1, puts, (), Watermark(1, 0, None, 0)))
    store.close()
    assert load_identity(folder / "keys").record_key == old
    used = record_key(folder, "use")
    assert used.exit_code == 0 and old.hex() in used.output
    assert load_identity(folder / "keys").record_key == key


@pytest.fixture
def guest(folder: Path) -> Path:
    """The folder of the transport bureau, which the housing bureau's node hosts."""
    guest = folder / "hosted" / "transport"
    join = load_genesis(folder / "genesis.json")
    names = {"department": "transport", "title": "Transport Bureau"}
    recovery = get_recovery_key("transport")
    enrolment = enrol_without_node(folder / "own", join=join, recovery=recovery, **names)
    init_hosted_department(guest, enrolment, host=load_config(folder / "node.toml"))
    with (folder / "node.toml").open("a", encoding="utf-8") as file:
        file.write('[hosted_departments]\ntransport = "hosted/transport"\n')
    return guest


def test_a_hosts_next_key_for_a_guest_is_the_hosts_whatever_the_guest_says(
    folder: Path, guest: Path
) -> None:
    assert record_key(folder, "new", "--hosted-department", "transport").exit_code == 0
    drawn = json.loads((guest / "record-key.json").read_text())
    assert drawn["host"] == "housing"
    record_key(folder, "new", "--hosted-department", "transport")  # after a theft
    assert json.loads((guest / "record-key.json").read_text())["key"] != drawn["key"]
    (guest / "record-key.json").unlink()
    for refused in (
        record_key(guest, "new"),
        record_key(guest, "new", "--recover"),
        record_key(folder, "new", "--hosted-department", "transport", "--recover"),
    ):
        assert refused.exit_code == 1 and "--hosted-department transport" in refused.output
    assert not (guest / "record-key.json").exists()


def test_a_hosts_next_key_for_a_guest_is_looked_up_in_the_hosts_ledger(
    folder: Path, guest: Path
) -> None:
    key = bytes.fromhex(
        record_key(folder, "new", "--hosted-department", "transport").output.split()[1]
    )
    store = LevelStore(folder / "data")
    state = encode(KeyState("transport", "the node of housing", 1))
    puts = {store_keys.state_key(record_key_key(key)): state}
    store.write(Batch(1, puts, (), Watermark(1, 0, None, 0)))
    store.close()
    used = record_key(folder, "use", "--hosted-department", "transport")
    assert used.exit_code == 0, used.output
    assert load_identity(guest / "keys").record_key == key


def test_a_recovery_asks_for_the_recovery_key_and_writes_what_the_route_takes(folder: Path) -> None:
    config = str(folder / "node.toml")
    paper = get_recovery_key("housing").format_for_paper()
    command = ["record-key", "new", "--recover", "--config", config]
    done = CliRunner().invoke(main, command, input=paper)
    assert done.exit_code == 0 and "recover-key" in done.output, done.output
    wanted = KeyRecoveryBody.model_validate_json((folder / "record-key.json").read_text())
    assert wanted.department == "housing"


def test_a_department_without_a_node_recovers_in_a_folder_of_its_own(folder: Path) -> None:
    new, genesis = folder / "new", str(folder / "genesis.json")
    command = ["enrol", str(new), "--recover", "--join", genesis, "--department=parks"]
    paper = get_recovery_key("parks").format_for_paper()
    done = CliRunner().invoke(main, [*command, "--title=Parks"], input=paper)
    assert done.exit_code == 0 and "recover-key" in done.output, done.output
    wanted = KeyRecoveryBody.model_validate_json((new / "record-key.json").read_text())
    assert wanted.department == "parks"
    assert bytes.fromhex(wanted.key) == load_identity(new / "keys").record_key


def test_a_guest_that_moves_out_is_not_told_to_keep_its_hosts_backup_key(guest: Path) -> None:
    command = ["replace-identity", "--force", "--new-recovery-key", "--rpc-address=a:1"]
    hosts = load_config(guest / "node.toml").node.backup_recipient
    done = CliRunner().invoke(main, [*command, "--config", str(guest / "node.toml")])
    assert done.exit_code == 0 and hosts and hosts not in done.output, done.output
    assert load_config(guest / "node.toml").node.backup_recipient != hosts


def test_a_department_that_enrolled_with_a_node_is_no_guest(folder: Path) -> None:
    """Its folder would pass for one of its own, and the host's next key for its own key."""
    command = ["host", str(folder / "housing.enrolment.json"), str(folder / "guest")]
    done = CliRunner().invoke(main, [*command, "--config", str(folder / "node.toml")])
    assert done.exit_code == 1 and "has enrolled with a node" in done.output, done.output


def test_a_key_that_is_in_use_already_is_not_drawn_anew(folder: Path) -> None:
    (folder / "keys" / "record.next.key").unlink(missing_ok=True)
    done = record_key(folder, "use")
    assert done.exit_code == 1 and "already activated the key, start the node" in done.output


def test_a_file_for_the_next_key_that_could_not_be_written_is_written_again(folder: Path) -> None:
    (folder / "record-key.json").mkdir()
    failed = record_key(folder, "new")
    assert failed.exit_code == 1 and "record-key.json" in failed.output
    (folder / "record-key.json").rmdir()
    drawn = (folder / "keys" / "record.next.key").read_text()
    again = record_key(folder, "new")
    assert again.exit_code == 0 and (folder / "record-key.json").is_file()
    assert (folder / "keys" / "record.next.key").read_text() == drawn


def test_a_fault_of_the_system_is_told_with_its_file_and_what_to_do(
    capsys: pytest.CaptureFixture[str],
) -> None:
    @handle_errors
    def command() -> None:
        raise PermissionError(13, "Permission denied", "/etc/concordat/node.toml")

    with pytest.raises(SystemExit):
        command()
    said = capsys.readouterr().err
    assert "/etc/concordat/node.toml: Permission denied" in said
    assert "what to do: Run this as root or as the node's user." in said
