"""`concordat-node doctor` beside a node that does not run: each fault is named, with a remedy."""

import asyncio
import errno
import json
import os
import shutil
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from demo.cluster import Cluster, DemoFailed, build_command, run
from support import databases
from support.in_process_cluster import bootstrap_cluster

from consensus.messages import PROTOCOL_VERSION
from node.admin.commands import main
from node.admin.doctor import _check_http, format_report
from node.config import load_config
from node.credentials.identity import load_genesis, load_identity
from node.peers.frames import (
    REQUEST,
    Chunk,
    FrameType,
    Hello,
    StreamEnd,
    encode_format_frame,
    read_frame,
)
from node.peers.tls import create_tls_context
from node.replica.ports import Watermark
from node.storage.leveldb import LevelStore
from node.storage.watermark import WatermarkFile
from node.tasks.health_checks import HealthCheck, run_local_checks

SOURCE = '\n[sources.x]\ndataset = "x"\n'


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """The housing bureau's node, founded with the health commission's."""
    made = Cluster(tmp_path, {"health": "Health Commission", "housing": "Housing Bureau"})
    bootstrap_cluster(made)
    (made["housing"].folder / "none.pem").write_text("nothing")
    return made["housing"].folder


def examined(folder: Path) -> Result:
    """Return the command's output. The node does not run, so it is never healthy."""
    done = CliRunner().invoke(main, ["doctor", "--config", str(folder / "node.toml")])
    assert done.exit_code == 1 and done.output.startswith("NOT HEALTHY"), done.output
    return done


def line(done: Result, name: str) -> str:
    """Return the only line of a check."""
    [found] = [each for each in done.output.splitlines() if each[9:].startswith(f"{name} ")]
    return found


def add(folder: Path, text: str) -> None:
    with (folder / "node.toml").open("a", encoding="utf-8") as file:
        file.write(text)


def test_a_node_as_it_was_founded_is_in_order(folder: Path) -> None:
    (folder / "x.csv").write_text("FLAT;rooms\na;1\n")
    add(folder, SOURCE + 'kind = "csv"\npath = "x.csv"\ndelimiter = ";"\ncolumns = {flat = "FLAT"}')
    done = examined(folder)
    assert done.output.count("FAILED") == 2  # neither node runs
    assert "it is not running" in line(done, "node") and "was refused" in line(done, "peers")
    assert line(done, "keys").startswith("ok") and line(done, "keys").endswith("of housing")
    assert line(done, "sources").endswith("not published yet: x")


def test_a_check_before_the_start_looks_at_files_and_sources_alone(folder: Path) -> None:
    command = ["check", "--config", str(folder / "node.toml")]
    done = CliRunner().invoke(main, command)
    assert done.exit_code == 0 and done.output.startswith("healthy")
    assert "it is not running" not in done.output
    add(folder, SOURCE + 'kind = "csv"\npath = "missing.csv"\n')
    done = CliRunner().invoke(main, command)
    assert done.exit_code == 1 and line(done, "sources").startswith("FAILED")


@pytest.mark.parametrize("lost", ["spool/vault", "data"])
def test_a_lost_folder_is_noticed_before_the_start_and_while_the_node_runs(
    folder: Path, lost: str
) -> None:
    (folder / "spool" / "vault").mkdir(parents=True)
    (folder / "keys" / "vault.made").touch(0o600)
    LevelStore(folder / "data").close()
    watermark = WatermarkFile(folder / "keys" / "watermark")
    watermark.write(Watermark(7, 1, None, 5))
    watermark.close()
    assert line(examined(folder), "disk").startswith("ok")
    shutil.rmtree(folder / lost)
    config = load_config(folder / "node.toml")
    [found] = [each for each in run_local_checks(config, now_ms=0) if each.name == "disk"]
    assert found.state == "failed" and str(folder / lost) in found.text
    assert "mounted" in found.remedy


def test_a_node_that_moved_is_dialled_at_its_new_port(folder: Path) -> None:
    port = load_config(folder / "node.toml").rpc.listen.rpartition(":")[2]
    text = (folder / "node.toml").read_text()
    (folder / "node.toml").write_text(text.replace(f":{port}", ":7411"))
    assert "other nodes connect to" in line(examined(folder), "address")
    (folder / "node.toml").write_text(
        text.replace(f":{port}", ":7411").replace("[rpc]", '[rpc]\naddress = "127.0.0.1:7411"')
    )
    assert "other nodes connect to" not in examined(folder).output


def test_another_user_is_told_to_become_the_nodes(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def forbidden(path: Path, **_: str) -> str:
        raise PermissionError(errno.EACCES, "Permission denied", str(path))

    monkeypatch.setattr(Path, "read_text", forbidden)
    assert "Run this as root or as the node's user" in examined(folder).output


@pytest.mark.parametrize("name", ["health", "huosing"])
def test_another_department_than_the_keys_are_of_is_refused(folder: Path, name: str) -> None:
    path = folder / "node.toml"
    path.write_text(path.read_text().replace('"housing"', f'"{name}"'))
    done = examined(folder)
    assert f"lists this node under housing, not {name}" in done.output


def test_a_node_without_a_genesis_yet_is_told_where_to_put_it(folder: Path) -> None:
    (folder / "genesis.json").unlink()
    done = examined(folder)
    assert "genesis.json does not exist" in line(done, "keys")
    assert "Put the signed genesis file next to node.toml" in done.output
    assert "concordat-node doctor" not in done.output


def test_a_node_that_the_genesis_does_not_name_has_to_be_admitted(folder: Path) -> None:
    shutil.rmtree(folder / "keys")
    made = CliRunner().invoke(
        main,
        ["init", str(folder / "new"), "--department=parks", "--title=Parks", "--rpc-address=a:1"],
    )
    assert made.exit_code == 0, made.output
    (folder / "new" / "keys").rename(folder / "keys")
    done = examined(folder)
    assert "admitted by a governance vote" in line(done, "keys")
    assert "0 of 1 other departments" in line(done, "peers"), "its old node is no other department"


def test_a_guest_is_not_told_to_start_a_node(folder: Path) -> None:
    genesis, own, guest = folder / "genesis.json", folder / "own", folder / "hosted" / "parks"
    who = ["--department=parks", "--title=Parks", "--join", str(genesis)]
    hosting = ["host", str(own / "parks.enrolment.json"), str(guest)]
    for command in (
        ["enrol", str(own), *who],
        [*hosting, "--config", str(folder / "node.toml")],
    ):
        done = CliRunner().invoke(main, command)
        assert done.exit_code == 0, done.output
    assert 'parks = "hosted/parks"' in done.output  # it counts also after the folder has moved
    (guest / "x.csv").write_text("flat\n1\n")
    add(guest, SOURCE + 'kind = "csv"\npath = "x.csv"')
    done = CliRunner().invoke(main, ["doctor", "--config", str(guest / "node.toml")])
    assert "only connected; run `concordat-node doctor` for the host" in line(done, "sources")
    assert "its host's node" in line(done, "node") and "what to do: Start" not in done.output
    text = (guest / "node.toml").read_text()
    (guest / "node.toml").write_text(text.replace(":7400", ":0").replace(":8400", ":0"))
    with pytest.raises(DemoFailed, match="parks is a hosted department"):
        run(build_command("concordat-node", "run", "--config", str(guest / "node.toml")))


@pytest.mark.parametrize(
    ("source", "said"),
    [
        ('kind = "csv"\npath = "none.csv"', "none.csv is missing"),
        ('kind = "parquet"\npath = "none.pem"', "not valid parquet"),
        ('kind = "csv"\npath = "none.pem"\ncolumns = {flat = "FLAT"}', "there is no column FLAT"),
        ('kind = "csv"\npath = "none.pem"\ncolumns = {flat = 3}', "Expected `str`, got `int`"),
        ('kind = "csv"\npath = "none.pem"\ndelimiter = ""', "1 to 4 bytes"),
        ('kind = "csv"\npath = "none.pem"\nskip_lines = -1', "Expected `int` >= 0"),
        ('kind = ["csv"]\npath = "none.pem"', "one of 'sql', 'http', 'csv', 'parquet'"),
        ('kind = "sql"\nurl = "sqlite:///none.db"\ntable = "x"', "housing/none.db"),
        ('kind = "sql"\nurl = "sqlite://"\ntable = "x"', "specify a file"),
        ('kind = "http"\nurl = "timetable"', "does not begin with https://"),
        ('kind = "http"\nurl = "http://127.0.0.1:1/x"', "sources.x: "),
        ('kind = "http"\nurl = "https://h/"\nca_file = "no.pem"', "ca_file = 'no.pem'"),
        ('kind = "http"\nurl = "https://h/"\nca_file = "none.pem"', "ca_file = 'none.pem'"),
    ],
)
def test_a_source_that_cannot_be_opened_is_named(folder: Path, source: str, said: str) -> None:
    add(folder, SOURCE + source)
    done = examined(folder)
    assert "sources.x" in line(done, "sources") and said in line(done, "sources")
    assert line(done, "sources").startswith("FAILED")


def test_a_database_that_hangs_is_named(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It takes the login, and answers no statement."""
    monkeypatch.setattr("node.admin.doctor.SOURCE_TIMEOUT_S", 2.0)

    with databases.hanging_postgres() as url:
        add(folder, f'{SOURCE}kind = "sql"\nurl = "{url}"\ntable = "x"')
        done = examined(folder)
    assert "the source of x did not respond" in line(done, "sources")


def test_a_certificate_that_cannot_be_used_is_refused(folder: Path) -> None:
    text = (folder / "node.toml").read_text()
    pair = '[http]\ntls_certificate = "none.pem"\ntls_key = "none.pem"'
    (folder / "node.toml").write_text(text.replace("[http]", pair))
    done = examined(folder)
    assert "cannot be used" in line(done, "certificate")


def test_a_backup_is_noticed(folder: Path) -> None:
    assert "none has been made yet" in line(examined(folder), "backup")
    command = ["backup", "--config", str(folder / "node.toml"), str(folder / "of.backup")]
    done = CliRunner().invoke(main, command)
    assert done.exit_code == 0, done.output
    assert line(examined(folder), "backup").startswith("ok")


def examined_beside(folder: Path, liar: str, answer: bytes) -> Result:
    """Examine housing's node while health's answers as it likes, at the port of `liar`."""
    genesis = load_genesis(folder / "genesis.json")
    nodes = {each.department: each.nodes[0] for each in genesis.genesis.departments}
    health = load_identity(folder.parent / "health" / "keys")
    hello = Hello(PROTOCOL_VERSION, genesis.ledger_id, health.node_id, "rpc", "modified")

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await read_frame(reader)
            writer.write(encode_format_frame(FrameType.HELLO, hello))
            _, request = await read_frame(reader)
            number = REQUEST.decode(request).request_id
            writer.write(encode_format_frame(FrameType.CHUNK, Chunk(number, answer)))
            writer.write(encode_format_frame(FrameType.END, StreamEnd(number)))
            await reader.read()
        except (OSError, asyncio.IncompleteReadError):
            pass  # the asker only looked whether somebody listens
        finally:
            writer.close()

    async def examine() -> Result:
        host, _, port = nodes[liar].rpc_address.rpartition(":")
        context = create_tls_context(health.tls_seed, [nodes["housing"].tls_key], server=True)
        async with await asyncio.start_server(serve, host, int(port), ssl=context):
            return await asyncio.to_thread(examined, folder)

    return asyncio.run(examine())


def test_only_a_members_own_key_and_a_possible_time_are_believed(folder: Path) -> None:
    fine = b'{"time_ms":1,"checks":[{"name":"ledger","state":"ok","text":"all is well"}]}'
    done = examined_beside(folder, "health", fine)
    assert "apart" in done.output or "behind" in done.output or "ahead" in done.output
    done = examined_beside(folder, "health", fine.replace(b"1", b"1" * 400, 1))
    assert "it does not respond" in line(done, "peers")
    done = examined_beside(folder, "health", b'{"more":' + b"[" * 100_000)
    assert "it does not respond" in line(done, "peers")
    done = examined_beside(folder, "housing", fine)
    assert "different keys" in line(done, "node") and "all is well" not in done.output


def test_a_lost_folder_is_to_be_restored(folder: Path) -> None:
    shutil.rmtree(folder)
    assert "`concordat-node restore`" in examined(folder).output


def test_a_new_node_hears_that_others_answer_only_once_it_is_admitted(folder: Path) -> None:
    command = ["replace-identity", "--force", "--config", str(folder / "node.toml")]
    done = CliRunner().invoke(main, command)
    assert done.exit_code == 0, done.output
    done = examined_beside(folder, "health", b"{}")
    assert "it does not respond" in line(done, "peers")
    assert "If this node has not been admitted yet, complete that first." in done.output


def test_another_program_at_the_apps_port_is_no_answer(folder: Path) -> None:
    async def serve(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"no end of a line " * 10_000)
        await writer.drain()
        writer.close()

    async def examine() -> HealthCheck:
        config = load_config(folder / "node.toml")
        async with await asyncio.start_server(serve, *config.http.listen.split(":")):
            return await _check_http(config)

    assert "does not serve HTTP" in asyncio.run(examine()).text


def test_a_report_has_no_control_characters() -> None:
    shown = format_report([HealthCheck("alarm", "ok", "a\x1b[2J\x07b\nFAILED", "c\u202ed")])
    assert all(each.isprintable() for each in shown.splitlines()) and "\nFAILED" not in shown


def test_a_folder_that_the_user_may_not_enter_has_no_configuration(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """As in `sudo -u concordat concordat-node check` from /root."""
    monkeypatch.setattr("node.admin.commands.options.INSTALLED_CONFIG", tmp_path / "node.toml")
    look = os.stat

    def stat(path: Any, **options: Any) -> os.stat_result:
        if os.fspath(path) == "node.toml":
            raise PermissionError(errno.EACCES, "Permission denied", path)
        return look(path, **options)

    monkeypatch.setattr(os, "stat", stat)
    assert f"cannot read {tmp_path / 'node.toml'}" in CliRunner().invoke(main, ["check"]).output


@pytest.mark.parametrize(
    ("fault", "name"),
    [
        ("admin.doctor.load_config", "configuration"),
        ("admin.doctor.load_sources", "sources"),
        ("admin.doctor.check_source", "sources"),
        ("admin.doctor.load_genesis", "node"),
        ("tasks.health_checks.load_identity", "keys"),
    ],
)
def test_a_check_that_has_a_fault_itself_fails_and_leaves_a_verdict(
    folder: Path, monkeypatch: pytest.MonkeyPatch, fault: str, name: str
) -> None:
    def raises(*_: object, **__: object) -> None:
        raise RuntimeError("nobody foresaw this")

    (folder / "x.csv").write_text("flat\n1\n")
    add(folder, SOURCE + 'kind = "csv"\npath = "x.csv"')
    monkeypatch.setattr(f"node.{fault}", raises)
    command = ["doctor", "--json", "--config", str(folder / "node.toml")]
    done = CliRunner().invoke(main, command)
    failed = [each for each in json.loads(done.stdout)["checks"] if "RuntimeError" in each["text"]]
    assert [each["name"] for each in failed] == [name] and "Report it" in failed[0]["remedy"]
    assert done.exit_code == 1 and "in raises" in done.stderr
