"""`concordat-node doctor` on a stopped node: each problem is reported with a remedy."""

import asyncio
import errno
import json
import os
import shutil
import threading
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from support import databases
from support.cluster import Cluster, DemoFailed, build_command, run
from support.in_process_cluster import bootstrap_cluster, bootstrap_single_node

from node.admin.commands import main
from node.admin.doctor import run_checks
from node.admin.doctor.output import format_checks
from node.admin.doctor.running_node import _check_http
from node.config import load_config
from node.replication.credentials.identity import load_genesis, load_identity
from node.replication.peers.frames import (
    PROTOCOL_VERSION,
    REQUEST,
    Chunk,
    FrameType,
    Hello,
    StreamEnd,
    encode_format_frame,
    read_frame,
)
from node.replication.peers.tls import create_tls_context
from node.replication.replica.ports import Watermark
from node.replication.storage.leveldb import LedgerStore
from node.replication.storage.watermark import WatermarkFile
from node.web.health.checks import HealthCheck, run_local_checks

SOURCE = '\n[sources.x]\ndataset = "x"\n'


@pytest.fixture
def node_dir(tmp_path: Path) -> Path:
    """The directory of the housing bureau's node, in a consortium with the health commission."""
    made = Cluster(tmp_path, {"health": "Health Commission", "housing": "Housing Bureau"})
    bootstrap_cluster(made)
    (made["housing"].folder / "none.pem").write_text("nothing")
    return made["housing"].folder


def run_doctor(node_dir: Path) -> Result:
    """Run `doctor`. The node is not running, so the result is never healthy."""
    result = CliRunner().invoke(main, ["doctor", "--config", str(node_dir / "node.toml")])
    assert result.exit_code == 1 and result.output.startswith("NOT HEALTHY"), result.output
    return result


def check_line(result: Result, name: str) -> str:
    """Return the single output line of the check `name`."""
    [found] = [each for each in result.output.splitlines() if each[9:].startswith(f"{name} ")]
    return found


def append_config(node_dir: Path, text: str) -> None:
    with (node_dir / "node.toml").open("a", encoding="utf-8") as file:
        file.write(text)


def test_fresh_node_fails_only_liveness_checks(node_dir: Path) -> None:
    (node_dir / "x.csv").write_text("FLAT;rooms\na;1\n")
    append_config(
        node_dir,
        SOURCE + 'kind = "csv"\npath = "x.csv"\ndelimiter = ";"\ncolumns = {flat = "FLAT"}',
    )
    result = run_doctor(node_dir)
    assert result.output.count("FAILED") == 2  # neither node runs
    assert "it is not running" in check_line(result, "node") and "was refused" in check_line(
        result, "peers"
    )
    assert check_line(result, "keys").startswith("ok") and check_line(result, "keys").endswith(
        "of housing"
    )
    assert check_line(result, "sources").endswith("not published yet: x")


def test_check_command_inspects_only_files_and_sources(node_dir: Path) -> None:
    command = ["check", "--config", str(node_dir / "node.toml")]
    result = CliRunner().invoke(main, command)
    assert result.exit_code == 0 and result.output.startswith("working, but needs attention")
    assert "it is not running" not in result.output
    append_config(node_dir, SOURCE + 'kind = "csv"\npath = "missing.csv"\n')
    result = CliRunner().invoke(main, command)
    assert result.exit_code == 1 and check_line(result, "sources").startswith("FAILED")


@pytest.mark.parametrize("lost", ["spool/vault", "data"])
def test_missing_directory_fails_disk_check(node_dir: Path, lost: str) -> None:
    (node_dir / "spool" / "vault").mkdir(parents=True)
    (node_dir / "keys" / "vault.made").touch(0o600)
    LedgerStore(node_dir / "data").close()
    watermark = WatermarkFile(node_dir / "keys" / "watermark")
    watermark.write(Watermark(7, 1, None, 5))
    watermark.close()
    assert check_line(run_doctor(node_dir), "disk").startswith("ok")
    shutil.rmtree(node_dir / lost)
    config = load_config(node_dir / "node.toml")
    [found] = [each for each in run_local_checks(config, now_ms=0) if each.name == "disk"]
    assert found.state == "failed" and str(node_dir / lost) in found.text
    assert "mounted" in found.remedy


def test_changed_port_is_reported_until_address_is_updated(node_dir: Path) -> None:
    port = load_config(node_dir / "node.toml").rpc.listen.rpartition(":")[2]
    text = (node_dir / "node.toml").read_text()
    (node_dir / "node.toml").write_text(text.replace(f":{port}", ":7411"))
    assert "other nodes connect to" in check_line(run_doctor(node_dir), "address")
    (node_dir / "node.toml").write_text(
        text.replace(f":{port}", ":7411").replace("[rpc]", '[rpc]\naddress = "127.0.0.1:7411"')
    )
    assert "other nodes connect to" not in run_doctor(node_dir).output


def test_ipv6_address_with_an_ipv4_listener_is_reported(node_dir: Path) -> None:
    path = node_dir / "node.toml"
    path.write_text(path.read_text().replace("[rpc]", '[rpc]\naddress = "[fd00::1]:7400"'))
    [check] = (each for each in run_checks(path, probe_all=False) if each.name == "address")
    assert "only IPv6" in check.text and "[::]" in check.remedy


def test_permission_error_suggests_running_as_node_user(
    node_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def forbidden(path: Path, *_: object) -> bytes:
        raise PermissionError(errno.EACCES, "Permission denied", str(path))

    monkeypatch.setattr(Path, "open", forbidden)
    assert "Run this as root or as the node's user" in run_doctor(node_dir).output


@pytest.mark.parametrize("name", ["health", "huosing"])
def test_department_that_does_not_match_keys_is_reported(node_dir: Path, name: str) -> None:
    path = node_dir / "node.toml"
    path.write_text(path.read_text().replace('"housing"', f'"{name}"'))
    result = run_doctor(node_dir)
    assert f"lists this node under housing, not {name}" in result.output


def test_missing_genesis_is_reported_with_expected_location(node_dir: Path) -> None:
    (node_dir / "genesis.json").unlink()
    result = run_doctor(node_dir)
    assert "genesis.json does not exist" in check_line(result, "keys")
    assert "Put the signed genesis file next to node.toml" in result.output
    assert "concordat-node doctor" not in result.output


def test_node_missing_from_genesis_is_reported_as_not_admitted(node_dir: Path) -> None:
    shutil.rmtree(node_dir / "keys")
    made = CliRunner().invoke(
        main,
        ["init", str(node_dir / "new"), "--department=parks", "--title=Parks", "--rpc-address=a:1"],
    )
    assert made.exit_code == 0, made.output
    (node_dir / "new" / "keys").rename(node_dir / "keys")
    result = run_doctor(node_dir)
    assert "admitted by a governance vote" in check_line(result, "keys")
    assert "0 of 1 other departments" in check_line(result, "peers"), (
        "its old node does not count as a peer"
    )


@pytest.mark.slow
def test_hosted_department_is_not_advised_to_start_node(node_dir: Path) -> None:
    genesis, own, hosted_dir = (
        node_dir / "genesis.json",
        node_dir / "own",
        node_dir / "hosted" / "parks",
    )
    who = ["--department=parks", "--title=Parks", "--join", str(genesis)]
    hosting = ["host", str(own / "parks.enrolment.json"), str(hosted_dir)]
    for command in (
        ["enrol", str(own), *who],
        [*hosting, "--config", str(node_dir / "node.toml")],
    ):
        result = CliRunner().invoke(main, command)
        assert result.exit_code == 0, result.output
    assert 'parks = "hosted/parks"' in result.output  # relative, so the directory can move
    (hosted_dir / "x.csv").write_text("flat\n1\n")
    append_config(hosted_dir, SOURCE + 'kind = "csv"\npath = "x.csv"')
    result = CliRunner().invoke(main, ["doctor", "--config", str(hosted_dir / "node.toml")])
    assert "only connected; run `concordat-node doctor` for the host" in check_line(
        result, "sources"
    )
    assert (
        "its host's node" in check_line(result, "node") and "what to do: Start" not in result.output
    )
    text = (hosted_dir / "node.toml").read_text()
    (hosted_dir / "node.toml").write_text(text.replace(":7400", ":0").replace(":8400", ":0"))
    with pytest.raises(DemoFailed, match="parks is a hosted department"):
        run(build_command("concordat-node", "run", "--config", str(hosted_dir / "node.toml")))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "said"),
    [
        ('kind = "csv"\npath = "none.csv"', "none.csv is missing"),
        ('kind = "parquet"\npath = "none.pem"', "not valid parquet"),
        ('kind = "csv"\npath = "none.pem"\ncolumns = {flat = "FLAT"}', "there is no column FLAT"),
        ('kind = "csv"\npath = "none.pem"\ncolumns = {flat = 3}', "Expected `str`, got `int`"),
        ('kind = "csv"\npath = "none.pem"\ndelimiter = ""', "1 to 4 bytes"),
        ('kind = "csv"\npath = "none.pem"\nheader_lines = -1', "Expected `int` >= 0"),
        ('kind = ["csv"]\npath = "none.pem"', "one of 'sql', 'http', 'csv', 'parquet'"),
        ('kind = "sql"\nurl = "sqlite:///none.db"\ntable = "x"', "housing/none.db"),
        ('kind = "sql"\nurl = "sqlite://"\ntable = "x"', "specify a file"),
        ('kind = "http"\nurl = "timetable"', "does not begin with https://"),
        ('kind = "http"\nsingle = true\nurl = "http://127.0.0.1:1/x"', "sources.x: "),
        (
            'kind = "http"\nsingle = true\nurl = "https://h/"\nca_file = "no.pem"',
            "ca_file = 'no.pem'",
        ),
        (
            'kind = "http"\nsingle = true\nurl = "https://h/"\nca_file = "none.pem"',
            "ca_file = 'none.pem'",
        ),
    ],
)
def test_unusable_source_is_reported(node_dir: Path, source: str, said: str) -> None:
    append_config(node_dir, SOURCE + source)
    result = run_doctor(node_dir)
    assert "sources.x" in check_line(result, "sources") and said in check_line(result, "sources")
    assert check_line(result, "sources").startswith("FAILED")


@pytest.mark.slow
def test_hanging_database_is_reported(node_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The server accepts the login but never responds to a statement."""
    monkeypatch.setattr("node.admin.doctor.sources.SOURCE_TIMEOUT_S", 2.0)

    with databases.hanging_postgres() as url:
        append_config(node_dir, f'{SOURCE}kind = "sql"\nurl = "{url}"\ntable = "x"')
        result = run_doctor(node_dir)
    assert "the source of x did not respond" in check_line(result, "sources")


def test_checked_file_does_not_extend_the_timeout_of_another_source(
    node_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    released = threading.Event()

    def find_errors(name: str, *_: object, **__: object) -> list[Any]:
        if name == "x":
            released.wait(10)
        return []

    monkeypatch.setattr("node.admin.doctor.sources.find_source_errors", find_errors)
    monkeypatch.setattr("node.admin.doctor.sources.SOURCE_TIMEOUT_S", 0.2)
    monkeypatch.setattr("node.admin.doctor.sources.FILE_BYTES_PER_S", 0.01)
    (node_dir / "y.csv").write_text("a\n1\n")
    append_config(node_dir, f'{SOURCE}kind = "csv"\npath = "x.csv"')
    append_config(node_dir, '\n[sources.y]\ndataset = "y"\nkind = "csv"\npath = "y.csv"')
    result = run_doctor(node_dir)
    released.set()
    assert "the source of x did not respond" in check_line(result, "sources")


def test_timeout_of_a_file_is_reported_with_its_extension(
    node_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    released = threading.Event()
    monkeypatch.setattr(
        "node.admin.doctor.sources.find_source_errors", lambda *_, **__: released.wait(30) and []
    )
    monkeypatch.setattr("node.admin.doctor.sources.SOURCE_TIMEOUT_S", 0.2)
    monkeypatch.setattr("node.admin.doctor.sources.FILE_BYTES_PER_S", 4)
    (node_dir / "x.csv").write_text("a\n1\n")
    append_config(node_dir, f'{SOURCE}kind = "csv"\npath = "x.csv"')
    result = run_doctor(node_dir)
    released.set()
    assert "did not respond within 1 s" in check_line(result, "sources")


def test_stalled_disk_is_listed_before_the_unresponsive_node(
    node_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (node_dir / "data").mkdir()
    released = threading.Event()
    monkeypatch.setattr("node.admin.doctor.running_node.STALLED_S", 0.05)
    monkeypatch.setattr(os, "fsync", lambda _: released.wait(60))
    first = run_doctor(node_dir).output.splitlines()[2]
    released.set()
    assert first.startswith("FAILED   disk-latency") and "has stalled" in first


def test_unusable_certificate_is_reported(node_dir: Path) -> None:
    text = (node_dir / "node.toml").read_text()
    pair = '[http]\ntls_certificate = "none.pem"\ntls_key = "none.pem"'
    (node_dir / "node.toml").write_text(text.replace("[http]", pair))
    result = run_doctor(node_dir)
    assert "cannot be used" in check_line(result, "certificate")


def test_backup_check_passes_after_backup(node_dir: Path) -> None:
    assert "none has been made yet" in check_line(run_doctor(node_dir), "backup")
    command = ["backup", "--config", str(node_dir / "node.toml"), str(node_dir / "of.backup")]
    result = CliRunner().invoke(main, command)
    assert result.exit_code == 0, result.output
    assert check_line(run_doctor(node_dir), "backup").startswith("ok")


def run_doctor_with_fake_peer(node_dir: Path, department: str, response: bytes) -> Result:
    """Run `doctor` while a fake peer with health's key serves `response` on `department`'s port."""
    genesis = load_genesis(node_dir / "genesis.json")
    nodes = {each.department: each.nodes[0] for each in genesis.genesis.departments}
    health = load_identity(node_dir.parent / "health" / "keys")
    hello = Hello(PROTOCOL_VERSION, genesis.ledger_id, health.node_id, "rpc")

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await read_frame(reader)
            writer.write(encode_format_frame(FrameType.HELLO, hello))
            _, request = await read_frame(reader)
            number = REQUEST.decode(request).request_id
            writer.write(encode_format_frame(FrameType.CHUNK, Chunk(number, response)))
            writer.write(encode_format_frame(FrameType.END, StreamEnd(number)))
            await reader.read()
        except OSError, asyncio.IncompleteReadError:
            pass  # the client only probed the port
        finally:
            writer.close()

    async def examine() -> Result:
        host, _, port = nodes[department].rpc_address.rpartition(":")
        context = create_tls_context(health.tls_seed, [nodes["housing"].tls_key], server=True)
        async with await asyncio.start_server(serve, host, int(port), ssl=context):
            return await asyncio.to_thread(run_doctor, node_dir)

    return asyncio.run(examine())


def test_peer_response_needs_matching_key_and_plausible_time(node_dir: Path) -> None:
    fine = b'{"time_ms":1,"checks":[{"name":"ledger","state":"ok","text":"all is well"}]}'
    result = run_doctor_with_fake_peer(node_dir, "health", fine)
    assert "apart" in result.output or "behind" in result.output or "ahead" in result.output
    result = run_doctor_with_fake_peer(node_dir, "health", fine.replace(b"1", b"1" * 400, 1))
    assert "it does not respond" in check_line(result, "peers")
    result = run_doctor_with_fake_peer(node_dir, "health", b'{"more":' + b"[" * 100_000)
    assert "it does not respond" in check_line(result, "peers")
    result = run_doctor_with_fake_peer(node_dir, "housing", fine)
    assert "different keys" in check_line(result, "node") and "all is well" not in result.output


def test_missing_node_directory_suggests_restore(node_dir: Path) -> None:
    shutil.rmtree(node_dir)
    assert "`concordat-node restore`" in run_doctor(node_dir).output


def test_unresponsive_peers_suggest_pending_admission_of_new_node(node_dir: Path) -> None:
    command = ["replace-identity", "--force", "--config", str(node_dir / "node.toml")]
    result = CliRunner().invoke(main, command)
    assert result.exit_code == 0, result.output
    result = run_doctor_with_fake_peer(node_dir, "health", b"{}")
    assert "it does not respond" in check_line(result, "peers")
    assert "If this node has not been admitted yet, complete that first." in result.output


def test_non_http_server_on_http_port_is_reported(node_dir: Path) -> None:
    async def serve(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"no end of a line " * 10_000)
        await writer.drain()
        writer.close()

    async def examine() -> HealthCheck:
        config = load_config(node_dir / "node.toml")
        async with await asyncio.start_server(serve, *config.http.listen.split(":")):
            return await _check_http(config)

    assert "does not serve HTTP" in asyncio.run(examine()).text


def test_report_contains_no_control_characters() -> None:
    shown = format_checks([HealthCheck("alarm", "ok", "a\x1b[2J\x07b\nFAILED", "c\u202ed")])
    assert all(each.isprintable() for each in shown.splitlines()) and "\nFAILED" not in shown


def test_inaccessible_working_directory_falls_back_to_installed_config(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """As in `sudo -u concordat concordat-node check` from /root."""
    monkeypatch.setattr("node.config.INSTALLED_CONFIG", tmp_path / "node.toml")
    real_stat = os.stat

    def stat(path: Any, **options: Any) -> os.stat_result:
        if os.fspath(path) == "node.toml":
            raise PermissionError(errno.EACCES, "Permission denied", path)
        return real_stat(path, **options)

    monkeypatch.setattr(os, "stat", stat)
    assert f"cannot read {tmp_path / 'node.toml'}" in CliRunner().invoke(main, ["check"]).output


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "name"),
    [
        ("admin.doctor.load_config", "configuration"),
        ("admin.doctor.sources.load_sources", "sources"),
        ("admin.doctor.sources.find_source_errors", "sources"),
        ("admin.doctor.running_node.load_genesis", "node"),
        ("web.health.checks.load_identity", "keys"),
    ],
)
def test_crashing_check_is_reported_as_failed(
    node_dir: Path, monkeypatch: pytest.MonkeyPatch, fault: str, name: str
) -> None:
    def raises(*_: object, **__: object) -> None:
        raise RuntimeError("unexpected failure")

    (node_dir / "x.csv").write_text("flat\n1\n")
    append_config(node_dir, SOURCE + 'kind = "csv"\npath = "x.csv"')
    monkeypatch.setattr(f"node.{fault}", raises)
    command = ["doctor", "--format=json", "--config", str(node_dir / "node.toml")]
    result = CliRunner().invoke(main, command)
    failed = [
        each for each in json.loads(result.stdout)["checks"] if "RuntimeError" in each["text"]
    ]
    assert [each["name"] for each in failed] == [name] and "Report it" in failed[0]["remedy"]
    assert result.exit_code == 1 and "in raises" in result.stderr


def test_unreachable_identity_provider_is_named_but_does_not_fail_validation(
    tmp_path: Path,
) -> None:
    path, issuer = bootstrap_single_node(tmp_path) / "node.toml", "https://127.0.0.1:1"
    with path.open("a", encoding="utf-8") as file:
        file.write(f'[console]\nissuer = "{issuer}"\nclient_id = "a"\npublic_url = "https://b"\n')
    output = CliRunner().invoke(main, ["doctor", "--format=json", "--config", str(path)]).stdout
    [check] = [check for check in json.loads(output)["checks"] if check["name"] == "issuers"]
    assert (check["state"], issuer in check["text"]) == ("failed", True)
    assert "issuers" not in {check.name for check in run_checks(path, probe_all=False)}
