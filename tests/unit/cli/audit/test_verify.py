"""`concordat audit verify` against directories, exports and nodes."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest
from click.testing import CliRunner, Result
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch, make_successor_genesis, write_store
from support.leveldb_ledger import dataset
from support.mirrors import serve_branch, write_export

from audit.export_files import encode_attachment_sizes
from audit.sources import live_source
from audit.sources.directory import DirectorySource
from audit.sources.live_source import LiveSource
from audit.verify.findings import FINDINGS
from audit.verify.trusted_checkpoint import TrustedCheckpointStore
from audit.verify.verifier import STEP_BY_CODE, SourceUnreadable
from cli.main import main
from common.leveldb_files import find_corruptions
from ledger import store_keys
from ledger.anchors import Anchor
from ledger.blocks import VoterSets
from ledger.checkpoints import Checkpoint
from ledger.types import LeafIndex


@pytest.fixture
def branch() -> Branch:
    """Return a ledger of 14 leaves."""
    consortium = InMemoryConsortium(("health", "housing"), voter_count=1)
    made = Branch(consortium)
    for number in range(7):
        made.block(dataset(consortium, "health", f"table-{number}"))
    made.certify(("health",))
    return made


def run(branch: Branch, target: str, folder: Path, memory: str, *more: str) -> Result:
    genesis = folder / "genesis.json"
    genesis.write_bytes(branch.genesis.to_json())
    runner = CliRunner(env={"CONCORDAT_AUDIT_STATE_DIR": str(folder / memory)})
    return runner.invoke(main, ["audit", "verify", target, "--genesis", str(genesis), *more])


@pytest.mark.parametrize("has_same_voters", [True, False])
def test_older_copy_is_reported_as_older(
    branch: Branch, tmp_path: Path, has_same_voters: bool
) -> None:
    data = str(write_store(branch, tmp_path / "data"))
    seen = Checkpoint(branch.genesis.ledger_id, 10**6, 10**7, bytes(32))
    voters = VoterSets(branch.genesis.genesis.voters if has_same_voters else (bytes(32),))
    TrustedCheckpointStore(tmp_path / "mine").save(Anchor(seen, voters, 0))
    done = run(branch, data, tmp_path, "mine")
    assert done.exit_code == (0 if has_same_voters else 4), done.output
    assert "valid, but older" in done.output and "FOUND" not in done.output
    words = [data, "--genesis", str(tmp_path / "genesis.json"), "--mirror", str(tmp_path / "m")]
    state = {"CONCORDAT_AUDIT_STATE_DIR": str(tmp_path / "mine")}
    synced = CliRunner().invoke(main, ["audit", "sync", *words], env=state)
    assert synced.exit_code == done.exit_code, synced.output
    assert (tmp_path / "m" / "mirror.json").exists() == has_same_voters


ENDED = """
import os, signal, time
from audit.verify.verifier import Verifier
from cli.main import main

def run(_):
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(60)

Verifier.run = run
main()
"""


@pytest.mark.slow
def test_terminated_command_removes_temporary_copies(branch: Branch, tmp_path: Path) -> None:
    data = str(write_store(branch, tmp_path / "data"))
    (tmp_path / "genesis.json").write_bytes(branch.genesis.to_json())
    copies = tmp_path / "copies"
    copies.mkdir()
    words = ["audit", "verify", data, "--genesis", str(tmp_path / "genesis.json"), "--no-state"]
    settings = os.environ | {"TMPDIR": str(copies), "CONCORDAT_AUDIT_STATE_DIR": str(tmp_path)}
    ended = subprocess.run([sys.executable, "-c", ENDED, *words], env=settings, check=False)
    assert ended.returncode == 128 + signal.SIGTERM
    assert not list(copies.iterdir())


def test_predecessor_copy_is_not_mistaken_for_current_ledger(
    branch: Branch, tmp_path: Path
) -> None:
    data, genesis = str(write_store(branch, tmp_path / "data")), tmp_path / "genesis.json"
    newest = make_successor_genesis(branch, branch.certify(("health",)))
    genesis.write_bytes(newest.to_json())
    seen = Checkpoint(newest.ledger_id, 9, 20, bytes(32))
    TrustedCheckpointStore(tmp_path / "other").save(
        Anchor(seen, VoterSets(newest.genesis.voters), 0)
    )
    words = ["audit", "verify", data, "--genesis", str(genesis)]
    done = CliRunner().invoke(main, words, env={"CONCORDAT_AUDIT_STATE_DIR": str(tmp_path / "no")})
    assert done.exit_code == 0, done.output
    done = CliRunner().invoke(
        main, words, env={"CONCORDAT_AUDIT_STATE_DIR": str(tmp_path / "other")}
    )
    assert done.exit_code == 1 and "FOUND ledger-superseded" in done.output, done.output


def test_steps_skipped_by_level_are_not_reported_missing(branch: Branch, tmp_path: Path) -> None:
    data = str(write_store(branch, tmp_path / "data"))
    genesis = tmp_path / "genesis.json"
    genesis.write_bytes(branch.genesis.to_json())
    words = ["audit", "verify", data, "--genesis", str(genesis), "--level", "structure"]
    said = (
        CliRunner()
        .invoke(main, words, env={"CONCORDAT_AUDIT_STATE_DIR": str(tmp_path / "mine")})
        .output
    )
    assert "not checked at this level" in said and "not available from this source" not in said


@pytest.fixture
def node(branch: Branch) -> Iterator[tuple[str, list[int]]]:
    with serve_branch(branch) as served:
        yield served


def test_verified_leaves_are_not_fetched_again(
    node: tuple[str, list[int]], branch: Branch, tmp_path: Path
) -> None:
    url, asked = node
    genesis, mirror = tmp_path / "genesis.json", tmp_path / "mirror"
    genesis.write_bytes(branch.genesis.to_json())

    def sync(*words: str) -> tuple[int, int]:
        asked.clear()
        options = ["--mirror", str(mirror), "--format=json", "--token", "cct_secret"]
        done = CliRunner().invoke(main, ["audit", "sync", *words, *options])
        assert done.exit_code == 0, done.output
        result = json.loads(done.stdout)
        return result["new_blocks"], result["verified"]["height"]

    assert sync(url, "--genesis", str(genesis)) == (7, 7) and sorted(asked) == list(range(14))
    assert sync() == (0, 7) and asked == [0]
    branch.block(dataset(branch.consortium, "housing", "later"))
    branch.certify(("health",))
    assert sync() == (1, 8) and sorted(asked) == [0, 13, 14, 15]
    assert not any(b"cct_secret" in path.read_bytes() for path in mirror.glob("*.json"))


def test_ledger_is_fetched_page_by_page(node: tuple[str, list[int]]) -> None:
    url, asked = node
    with LiveSource(url, "cct_x") as source:
        assert sum(1 for _ in source.scan(store_keys.LEAF, b"m")) == 14
        assert any(source.scan(store_keys.CERTIFICATE, b"d"))
    assert asked == list(range(14))


def test_node_cannot_exhaust_memory_or_disk(
    node: tuple[str, list[int]], monkeypatch: pytest.MonkeyPatch
) -> None:
    url, _ = node
    monkeypatch.setattr(live_source, "PAGE_BYTES_MAX", 100)
    with pytest.raises(SourceUnreadable, match="exceeds 100 bytes"):
        LiveSource(url, "cct_x")
    monkeypatch.setattr(live_source, "PAGE_BYTES_MAX", 1 << 62)
    with pytest.raises(SourceUnreadable, match="not enough disk space"):
        LiveSource(url, "cct_x")


def test_node_cannot_add_unrequested_data(monkeypatch: pytest.MonkeyPatch) -> None:
    leaf, later = (store_keys.leaf_key(LeafIndex(number)) for number in (0, 1))
    answers = {"0": "1", "1": "1"}

    def answer(_: object, http: object, path: str, *, start: int, count: int) -> object:
        return [(leaf, b"own"), (later, b"more"), (b"junk", b"")], answers[str(start)]

    monkeypatch.setattr(LiveSource, "_request_page", answer)
    with LiveSource("http://127.0.0.1:1", "cct_x") as source:
        assert list(source.scan(b"", b"z")) == [(leaf, b"own")]
    for wrong in ("-1", "9999999", "1_0", ""):
        answers["0"] = wrong
        with pytest.raises(SourceUnreadable, match="as the next leaf"):
            LiveSource("http://127.0.0.1:1", "cct_x")


def test_export_that_overstates_leaf_count_is_rejected(branch: Branch, tmp_path: Path) -> None:
    folder = write_export(branch, tmp_path / "export")
    note = (folder / "checkpoint").read_text("utf-8").split("\n")
    note[1] = str(2**62)
    (folder / "checkpoint").write_text("\n".join(note), "utf-8")
    done = run(branch, str(folder), tmp_path, "mine")
    assert done.exit_code == 1 and "is incomplete: tile/entries/000 is missing" in done.output


def test_file_with_number_like_name_is_skipped(branch: Branch, tmp_path: Path) -> None:
    data, folder = write_store(branch, tmp_path / "data"), tmp_path / "export"
    (tmp_path / "genesis.json").write_bytes(branch.genesis.to_json())
    for name in ("²", "².ldb", "².log"):
        (data / name).write_bytes(b"")
    assert run(branch, str(data), tmp_path, "mine").exit_code == 0
    write_export(branch, folder)
    (folder / "certificates" / "²").write_bytes(b"")
    assert run(branch, str(folder), tmp_path, "mine").exit_code == 0


def test_symlink_in_untrusted_directory_is_not_followed(branch: Branch, tmp_path: Path) -> None:
    genesis, secret = tmp_path / "genesis.json", tmp_path / "auditor.token"
    genesis.write_bytes(branch.genesis.to_json())
    secret.write_text("a secret")

    def export(source: Path, name: str) -> Result:
        mirror = ["--mirror", str(tmp_path / f"{name}-mirror")]
        words = ["audit", "sync", str(source), "--genesis", str(genesis), *mirror]
        done = CliRunner().invoke(main, words)
        if done.exit_code:
            return done
        return CliRunner().invoke(main, ["audit", "export", *mirror, "-o", str(tmp_path / name)])

    assert export(write_store(branch, tmp_path / "data"), "first").exit_code == 0
    (tmp_path / "linked").symlink_to(tmp_path / "first")
    bundle = tmp_path / "first" / "tile/attachments/000.p/14"
    intact = bundle.read_bytes()  # its last leaf is a block header, which now gets an attachment
    bundle.write_bytes(intact[:52] + encode_attachment_sizes([5]) + intact[56:] + b"extra")
    assert export(tmp_path / "linked", "second").exit_code == 0
    assert (tmp_path / "second" / "tile/attachments/000.p/14").read_bytes() == intact
    for name, target in (("third", secret), ("fourth", Path("/dev/zero"))):
        bundle.unlink()
        bundle.symlink_to(target)
        told = export(tmp_path / "linked", name)
        assert told.exit_code == 3 and "it is a symbolic link" in told.output
        assert not (tmp_path / name).exists()


def test_store_with_symlink_or_pipe_as_log_is_corrupt(branch: Branch, tmp_path: Path) -> None:
    store = write_store(branch, tmp_path / "data")
    (store / "999999.log").symlink_to("/dev/zero")
    os.mkfifo(store / "999998.log")
    places = {damage.file: damage.description for damage in find_corruptions(store)}
    assert places == {
        "999998.log": "it cannot be read: it is not a regular file",
        "999999.log": "it cannot be read: it is a symbolic link",
    }
    with DirectorySource(store) as source:
        assert len(list(source.find_corruption())) == 2


def test_broken_ledger_and_refused_token_have_different_exit_codes(
    branch: Branch, tmp_path: Path
) -> None:
    class Refusing(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_error(401)

    branch.values[store_keys.leaf_key(LeafIndex(2))] += b"!"
    data = str(write_store(branch, tmp_path / "data"))
    broken = run(branch, data, tmp_path, "mine", "--format=json")
    assert (broken.exit_code, json.loads(broken.stdout)["valid"]) == (1, False)
    with HTTPServer(("127.0.0.1", 0), Refusing) as server:
        Thread(target=server.handle_request, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        refused = run(branch, url, tmp_path, "mine", "--format=json", "--token", "cct_unknown")
    assert refused.exit_code == 3 and "401" in json.loads(refused.stdout)["error"]["message"]


@pytest.mark.parametrize(("config", "data"), [("", "data"), ("node.data = 'store'", "store")])
def test_node_directory_is_accepted(branch: Branch, tmp_path: Path, config: str, data: str) -> None:
    write_store(branch, tmp_path / data)
    (tmp_path / "node.toml").write_text(config)
    (tmp_path / "checkpoint").write_text("a decoy")
    done = run(branch, str(tmp_path), tmp_path, "mine", "--format", "json")
    assert done.exit_code == 0, done.output
    assert json.loads(done.stdout)["target"] == str(tmp_path / data)


@pytest.mark.parametrize("config", ["node.data = '../data'", "node.data = 1", "node = 1", "["])
def test_copy_of_node_directory_cannot_point_elsewhere(
    branch: Branch, tmp_path: Path, config: str
) -> None:
    write_store(branch, tmp_path / "data")
    (tmp_path / "copy").mkdir()
    (tmp_path / "copy" / "node.toml").write_text(config)
    done = run(branch, str(tmp_path / "copy"), tmp_path, "mine")
    assert done.exit_code == 3 and "Specify the data directory" in done.output


def test_failed_step_is_marked(branch: Branch, tmp_path: Path) -> None:
    data = write_store(branch, tmp_path / "data")
    file = max(data.glob("0*"), key=lambda path: path.stat().st_size)
    content = bytearray(file.read_bytes())
    content[100] ^= 1
    file.write_bytes(content)
    output = run(branch, str(data), tmp_path, "mine").output
    assert re.search(r"genesis +ok", output) and re.search(r"files +FAILED file-corrupt", output)
    result = json.loads(run(branch, str(data), tmp_path, "mine", "--format", "json").stdout)
    assert result["failed_steps"] == ["files"] and "files" not in result["steps"]


def test_deleted_ledger_is_not_blamed_on_the_genesis(branch: Branch, tmp_path: Path) -> None:
    data = write_store(branch, tmp_path / "data")
    for file in data.glob("0*"):
        file.unlink()
    done = run(branch, str(data), tmp_path, "mine")
    assert done.exit_code == 1 and re.search(r"files +FAILED", done.output)
    assert "ledger-mismatch" not in done.output


def test_every_finding_belongs_to_a_step() -> None:
    assert STEP_BY_CODE.keys() == FINDINGS.keys()
