"""`concordat audit verify` against directories, exports and nodes, including resumption."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from urllib.parse import parse_qs, urlparse

import pytest
from click.testing import CliRunner, Result
from support.factories import Consortium
from support.forged_ledgers import Branch, make_successor_genesis, write_store
from support.leveldb_ledger import dataset

from audit.sources import live_source
from audit.sources.directory import DirectorySource
from audit.sources.export_source import ExportSource
from audit.sources.leveldb_files import check_files
from audit.sources.live_source import LiveSource
from audit.verify import verifier
from audit.verify.trusted_checkpoint import TrustedCheckpointStore
from audit.verify.verifier import SourceUnreadable
from cli.main import main
from ledger import store_keys
from ledger.anchors import Anchor
from ledger.blocks import VoterSets
from ledger.checkpoints import Checkpoint, Cosignature, to_note
from ledger.codec import encode
from ledger.tree import index_path
from ledger.types import LeafIndex


@pytest.fixture
def branch(monkeypatch: pytest.MonkeyPatch) -> Branch:
    """Return a ledger of 14 leaves. Progress is saved at least every four leaves."""
    monkeypatch.setattr(verifier, "SAVE_INTERVAL_LEAVES", 4)
    consortium = Consortium(("health", "housing"), voter_count=1)
    made = Branch(consortium)
    for number in range(7):
        made.block(dataset(consortium, "health", f"table-{number}"))
    made.certify(("health",))
    return made


def run(branch: Branch, target: str, folder: Path, memory: str, *more: str) -> Result:
    genesis = folder / "genesis.json"
    genesis.write_bytes(branch.genesis.to_json())
    trusted = ["--genesis", str(genesis), "--state-dir", str(folder / memory)]
    resumed = ["--resume", str(folder / "kept")]
    return CliRunner().invoke(main, ["audit", "verify", target, *trusted, *resumed, *more])


def test_repeated_command_resumes_and_reports_start_height(branch: Branch, tmp_path: Path) -> None:
    """Applies to nodes and exports. A data directory may change, so a finished audit restarts."""
    store, data = str(write_store(branch, tmp_path / "data")), str(tmp_path / "public")
    (tmp_path / "genesis.json").write_bytes(branch.genesis.to_json())
    export = ["audit", "export", store, "-o", data, "--genesis", str(tmp_path / "genesis.json")]
    assert CliRunner().invoke(main, export).exit_code == 0
    first = run(branch, data, tmp_path, "mine", "--json")
    assert first.exit_code == 0, first.output
    assert json.loads(first.output)["resumed_height"] == 0
    second = run(branch, data, tmp_path, "mine", "--json")
    assert second.exit_code == 0, second.output
    assert json.loads(second.output)["resumed_height"] == 6
    said = run(branch, data, tmp_path, "mine").output
    assert "resumed     after block 6" in said and "valid from block 7 on" in said
    foreign = run(branch, data, tmp_path, "another's")
    assert foreign.exit_code == 1
    assert "belongs to a different auditor" in foreign.output


KILLED = """
import os, signal, sys
from audit.sources.spill_store import LevelDbScratchStore
from audit.verify import resume, verifier
from cli.main import main

verifier.SAVE_INTERVAL_LEAVES = 4
written, kept = LevelDbScratchStore.write, []

def write(folder, puts):
    written(folder, puts)
    kept.extend(key for key in puts if key == resume.PROGRESS_KEY)
    if len(kept) == 2:
        os.kill(os.getpid(), signal.SIGKILL)

LevelDbScratchStore.write = write
main(sys.argv[1:])
"""
"""Script that kills `concordat` after an audit has saved its progress twice."""


def test_killed_audit_resumes_from_saved_progress(branch: Branch, tmp_path: Path) -> None:
    data = str(write_store(branch, tmp_path / "data"))
    genesis = tmp_path / "genesis.json"
    genesis.write_bytes(branch.genesis.to_json())
    options = ["--state-dir", str(tmp_path / "mine"), "--resume", str(tmp_path / "kept")]
    words = ["audit", "verify", data, "--genesis", str(genesis), *options]
    own = os.environ | {"TMPDIR": str(tmp_path)}  # it cannot clean up
    ended = subprocess.run([sys.executable, "-c", KILLED, *words], check=False, env=own)
    assert ended.returncode == -signal.SIGKILL
    report = json.loads(run(branch, data, tmp_path, "mine", "--json").output)
    assert (report["resumed_height"], report["valid"], report["records"]) == (4, True, 7)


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
    for command, code in (("verify", "FOUND ledger-superseded"), ("policies", "is invalid")):
        words = ["audit", command, data, "--genesis", str(genesis)]
        done = CliRunner().invoke(
            main, words, env={"CONCORDAT_AUDIT_STATE_DIR": str(tmp_path / "no")}
        )
        assert done.exit_code == 0, done.output
        done = CliRunner().invoke(
            main, words, env={"CONCORDAT_AUDIT_STATE_DIR": str(tmp_path / "other")}
        )
        assert done.exit_code == 1 and code in done.output, done.output


def test_older_copy_of_ledger_can_be_queried(branch: Branch, tmp_path: Path) -> None:
    data, genesis = str(write_store(branch, tmp_path / "data")), tmp_path / "genesis.json"
    genesis.write_bytes(branch.genesis.to_json())
    seen = Checkpoint(branch.genesis.ledger_id, 10**6, 10**7, bytes(32))
    voters = VoterSets(branch.genesis.genesis.voters)
    TrustedCheckpointStore(tmp_path / "seen").save(Anchor(seen, voters, 0))
    words = ["audit", "policies", data, "--genesis", str(genesis)]
    done = CliRunner().invoke(
        main, words, env={"CONCORDAT_AUDIT_STATE_DIR": str(tmp_path / "seen")}
    )
    assert done.exit_code == 0, done.output


def test_steps_skipped_by_level_are_not_reported_missing(branch: Branch, tmp_path: Path) -> None:
    data = str(write_store(branch, tmp_path / "data"))
    genesis = tmp_path / "genesis.json"
    genesis.write_bytes(branch.genesis.to_json())
    words = ["audit", "verify", data, "--genesis", str(genesis), "--level", "structure"]
    said = CliRunner().invoke(main, [*words, "--state-dir", str(tmp_path / "mine")]).output
    assert "not checked at this level" in said and "not available from this source" not in said


def test_only_full_verification_can_be_resumed(branch: Branch, tmp_path: Path) -> None:
    done = run(branch, str(tmp_path), tmp_path, "mine", "--level", "structure")
    assert done.exit_code == 1
    assert "only a full verification" in done.output


@pytest.fixture
def node(branch: Branch) -> Iterator[tuple[str, list[int]]]:
    """Run a fake node with three leaves per page. Yields its URL and the requested leaves."""
    asked: list[int] = []

    class Answers(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            query = parse_qs(urlparse(self.path).query)
            start, count = int(query["start"][0]), int(query["count"][0])
            pairs, index = [], start
            while index < start + min(count, 3):
                leaf = store_keys.leaf_key(LeafIndex(index))
                if leaf not in branch.values:
                    break
                asked.append(index)
                attached = store_keys.attached_key(LeafIndex(index))
                for key in (leaf, attached):
                    if key in branch.values:
                        pairs.append((key, branch.values[key]))
                index += 1
            if start == 0:
                pairs += branch.scan(store_keys.CERTIFICATE, b"d")
            body = encode(pairs)
            self.send_response(200)
            self.send_header("Concordat-Next", str(index))
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    server = HTTPServer(("127.0.0.1", 0), Answers)
    thread = Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    yield f"http://127.0.0.1:{server.server_port}", asked
    server.shutdown()
    thread.join()
    server.server_close()


def test_verified_leaves_are_not_fetched_again(
    node: tuple[str, list[int]], branch: Branch, tmp_path: Path
) -> None:
    url, asked = node
    done = run(branch, url, tmp_path, "mine", "--json", "--token", "cct_x")
    assert done.exit_code == 0, done.output
    assert asked == list(range(14))
    asked.clear()
    branch.block(dataset(branch.consortium, "housing", "later"))
    branch.certify(("health",))
    done = run(branch, url, tmp_path, "mine", "--json", "--token", "cct_x")
    assert done.exit_code == 0, done.output
    report = json.loads(done.output)
    assert (report["resumed_height"], report["height"]) == (6, 8)
    assert asked == [0, 11, 12, 13, 14, 15]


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
    data, folder = str(write_store(branch, tmp_path / "data")), tmp_path / "export"
    genesis = tmp_path / "genesis.json"
    genesis.write_bytes(branch.genesis.to_json())
    export = ["audit", "export", data, "-o", str(folder), "--genesis", str(genesis)]
    assert CliRunner().invoke(main, export).exit_code == 0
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
    export = ["audit", "export", str(data), "-o", str(folder)]
    done = CliRunner().invoke(main, [*export, "--genesis", str(tmp_path / "genesis.json")])
    assert done.exit_code == 0, done.output
    (folder / "certificates" / "²").write_bytes(b"")
    assert run(branch, str(folder), tmp_path, "mine").exit_code == 0


def test_export_attachments_are_scanned_in_order(branch: Branch, tmp_path: Path) -> None:
    claimed = Checkpoint(branch.genesis.ledger_id, 1, 2**62, bytes(32))
    note = to_note(claimed, [Cosignature(bytes(32), 1, bytes(64))])
    (tmp_path / "checkpoint").write_bytes(note.to_bytes())
    numbers = [0, 7, 999, 1_000, 1_234, 999_999, 1_000_000, 1_234_067, 2**61]
    for number in reversed(numbers):
        path = tmp_path / "attached" / index_path(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"items")
    (tmp_path / "attached" / "x001" / "x999").symlink_to(tmp_path / "attached")
    with ExportSource(tmp_path) as source:
        for first in (0, 1_000):
            found = source.scan(store_keys.attached_key(LeafIndex(first)), b"b")
            keys = [store_keys.read_number(key[1:]) for key, _ in found]
            assert keys == [number for number in numbers if number >= first]


def test_symlink_in_untrusted_directory_is_not_followed(branch: Branch, tmp_path: Path) -> None:
    genesis, secret = tmp_path / "genesis.json", tmp_path / "auditor.token"
    genesis.write_bytes(branch.genesis.to_json())
    secret.write_text("a secret")

    def export(source: Path, name: str) -> Result:
        words = ["audit", "export", str(source), "--genesis", str(genesis)]
        return CliRunner().invoke(main, [*words, "-o", str(tmp_path / name)])

    assert export(write_store(branch, tmp_path / "data"), "first").exit_code == 0
    (tmp_path / "linked").symlink_to(tmp_path / "first")
    header = tmp_path / "first" / "attached" / index_path(1)
    header.write_text("of a block header")
    assert export(tmp_path / "linked", "second").exit_code == 0
    assert not (tmp_path / "second" / "attached" / index_path(1)).exists()
    for name, target in (("third", secret), ("fourth", Path("/dev/zero"))):
        header.unlink()
        header.symlink_to(target)
        told = export(tmp_path / "linked", name)
        assert told.exit_code == 1 and "it is a symbolic link" in told.output
        assert not (tmp_path / name / "attached" / index_path(1)).exists()


def test_store_with_symlink_or_pipe_as_log_is_corrupt(branch: Branch, tmp_path: Path) -> None:
    store = write_store(branch, tmp_path / "data")
    (store / "999999.log").symlink_to("/dev/zero")
    os.mkfifo(store / "999998.log")
    places = {damage.file: damage.description for damage in check_files(store)}
    assert places == {
        "999998.log": "it cannot be read: it is not a regular file",
        "999999.log": "it cannot be read: it is a symbolic link",
    }
    with DirectorySource(store) as source:
        assert len(list(source.find_corruption())) == 2
