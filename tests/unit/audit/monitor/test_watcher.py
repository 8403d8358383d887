"""`concordat audit watch` against servers that present forged ledgers."""

import base64
import json
import subprocess
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest
from click.testing import CliRunner
from prometheus_client import CollectorRegistry, generate_latest
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch, build_upgraded_ledger
from support.leveldb_ledger import dataset
from support.requirements import needs_tool

from audit.evidence.forks import build_consistency_path
from audit.evidence.format import check_evidence
from audit.monitor.nodes import WatchedNode
from audit.monitor.store import FindingStore
from audit.monitor.watcher import UNAVAILABLE_MS, Watcher
from cli.main import main
from contracts.consortium import RULES_SUPPORTED, NodeSupports
from ledger import store_keys
from ledger.checkpoints import parse_certificate
from ledger.codec import encode

pytestmark = pytest.mark.slow

CITY = InMemoryConsortium()
HONEST = ("health", "housing", "transport")


class Server(ThreadingHTTPServer):
    """Serves each branch as a node at /NAME, and a webhook that fails its first call."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.branches: dict[str, Branch] = {}
        self.calls: list[dict[str, Any]] = []

    def url(self, name: str) -> str:
        return f"http://127.0.0.1:{self.server_port}/{name}"


class Handler(BaseHTTPRequestHandler):
    server: Server

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        query = {name: int(value) for name, value in parse_qsl(url.query) if value.isdigit()}
        branch = self.server.branches.get(url.path.split("/")[1])
        if branch is None:
            self.respond(503)
        elif url.path.endswith("checkpoint"):
            stop = store_keys.prefix_end(store_keys.CERTIFICATE)
            _, newest = max(branch.scan(store_keys.CERTIFICATE, stop))
            self.respond(200, parse_certificate(newest).to_note().to_bytes())
        elif url.path.endswith("consistency"):
            path = build_consistency_path(branch, old_size=query["old"], new_size=query["new"])
            hashes = [base64.b64encode(digest).decode() for digest in path]
            self.respond(200, json.dumps({"hashes": hashes}).encode())
        else:
            end = min(query["start"] + query["count"], branch.checkpoint.tree_size)
            self.respond(200, encode(sorted(branch.values.items())), max(end, query["start"]))

    def do_POST(self) -> None:
        self.server.calls.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.respond(500 if len(self.server.calls) == 1 else 200)

    def respond(self, status: int, body: bytes = b"", cursor: int = 0) -> None:
        self.send_response(status)
        self.send_header("Concordat-Next", str(cursor))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    for module in ("nodes", "watcher"):  # a busy machine must not look like an outage
        monkeypatch.setattr(f"audit.monitor.{module}.TIMEOUT_S", 60.0)
    with Server() as server:
        Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.fixture
def watcher(server: Server, tmp_path: Path) -> Iterator[Watcher]:
    nodes = [WatchedNode(server.url(name), "token") for name in "abc"]
    with FindingStore.open(tmp_path) as store:
        yield Watcher(tmp_path, store, nodes, CITY.genesis_file)


def grow(branch: Branch, name: str, blocks: int, signers: tuple[str, ...] = HONEST) -> Branch:
    branch = branch.copy()
    for number in range(blocks):
        branch.block(dataset(CITY, "health", f"{name}-{number}"))
    branch.certify(signers)
    return branch


TRUNK = grow(Branch(CITY), "trunk", 2)


@pytest.mark.parametrize(
    ("blocks", "is_followed"), [(1, False), (1, True), (3, True), (5, False)], ids=str
)
def test_forked_node_is_named_whichever_side_the_mirror_follows(
    server: Server, watcher: Watcher, blocks: int, is_followed: bool
) -> None:
    honest = grow(TRUNK, "honest", 3)
    forked = grow(TRUNK, "forked", blocks, ("health", "tourism", "transport"))
    server.branches = {"a": forked} if is_followed else {"b": honest}
    assert watcher.run_round(0).findings == []
    server.branches = {"a": forked, "b": honest, "c": honest}
    [finding] = watcher.run_round(1).findings
    assert finding.summary.startswith(f"{server.url('a')} may have forked")
    assert (finding.kind, finding.departments) == ("fork", ("health", "transport"))
    evidence = Path(str(finding.details["evidence"])).read_bytes()
    assert check_evidence(evidence, CITY.genesis_file).departments == finding.departments
    assert watcher.run_round(2).findings == [finding]


def test_monitor_asks_for_an_upgrade_when_later_rules_take_effect(
    server: Server, tmp_path: Path
) -> None:
    upgraded = build_upgraded_ledger()
    earlier = Branch(upgraded.consortium)
    genesis = tmp_path / "genesis.json"
    genesis.write_bytes(upgraded.genesis.to_json())
    options = ["--once", "--token=token", f"--genesis={genesis}", f"--mirror={tmp_path / 'mirror'}"]

    def watch(branch: Branch) -> tuple[int, bool]:
        server.branches = {"a": branch}
        result = CliRunner().invoke(main, ["audit", "watch", server.url("a"), *options])
        return result.exit_code, "Install a newer version" in " ".join(result.output.split())

    assert watch(upgraded) == (5, True)
    support = NodeSupports(upgraded.genesis.genesis.voters[0], RULES_SUPPORTED + 1)
    earlier.block(upgraded.consortium.record("health", "node.supports", support))
    earlier.certify(["health"])
    assert watch(earlier) == (0, False)
    assert watch(upgraded) == (5, True)


def test_uncertified_history_casts_no_suspicion_on_an_honest_node(
    server: Server, watcher: Watcher
) -> None:
    invented = grow(TRUNK, "invented", 1, ("tourism",))
    server.branches = {"a": invented, "b": invented, "c": grow(TRUNK, "honest", 2)}
    found = {(each.kind, each.details["nodes"]) for each in watcher.run_round(0).findings}
    assert found == {("invalid-ledger", server.url(name)) for name in "ab"}


def test_sync_sends_no_token_to_another_node_that_the_monitor_chose(
    server: Server, watcher: Watcher
) -> None:
    watcher.nodes = [WatchedNode(server.url(name), f"token-{name}") for name in "ab"]
    server.branches = {"a": TRUNK, "b": grow(TRUNK, "more", 1)}
    watcher.run_round(0)
    command = ["audit", "sync", f"--mirror={watcher.path}"]
    state = {"XDG_STATE_HOME": str(watcher.path / "state")}
    refused = CliRunner().invoke(main, [*command, "--token=token-a"], env=state)
    assert refused.exit_code != 0 and "another token" in refused.output
    assert CliRunner().invoke(main, [*command, "--token=token-b"], env=state).exit_code == 0


def test_lagging_is_a_metric_and_each_long_outage_a_finding(
    server: Server, watcher: Watcher
) -> None:
    server.branches = {"a": TRUNK, "b": grow(TRUNK, "more", 2)}
    assert watcher.run_round(0).findings == watcher.run_round(UNAVAILABLE_MS - 1).findings == []
    [outage] = watcher.run_round(UNAVAILABLE_MS).findings
    assert (outage.kind, outage.details["nodes"]) == ("node-unavailable", server.url("c"))
    registry = CollectorRegistry()
    registry.register(watcher)
    for name, node, value in (("lag_blocks", "a", 2), ("up", "c", 0), ("conflicting", "a", 0)):
        labels = {"node": server.url(node)}
        assert registry.get_sample_value(f"concordat_audit_node_{name}", labels) == value
    with FindingStore.open(watcher.path) as other:
        other.acknowledge(outage.id, "maintenance", 0)
    assert watcher.run_round(2 * UNAVAILABLE_MS).findings == []
    server.branches["c"] = TRUNK
    watcher.run_round(3 * UNAVAILABLE_MS)
    del server.branches["c"]
    watcher.run_round(4 * UNAVAILABLE_MS)
    assert len(watcher.run_round(5 * UNAVAILABLE_MS).findings) == 1
    needs_tool("promtool")
    command = ["promtool", "check", "metrics"]
    subprocess.run(command, input=generate_latest(registry), check=True, timeout=60)


def test_node_with_invalid_blocks_does_not_stop_the_mirror(
    server: Server, watcher: Watcher
) -> None:
    server.branches = {"a": grow(TRUNK, "alone", 1, ("health",)), "b": TRUNK}
    result = watcher.run_round(0)
    assert [finding.kind for finding in result.findings] == ["invalid-ledger"]
    assert result.status.height == TRUNK.checkpoint.height


def test_webhook_is_retried_across_restarts_until_delivered(server: Server, tmp_path: Path) -> None:
    server.branches = {"a": TRUNK}
    (tmp_path / "genesis.json").write_bytes(CITY.genesis_file.to_json())
    command = ["audit", "watch", server.url("a"), server.url("b"), "--token=a", "--token=b"]
    command += [f"--genesis={tmp_path}/genesis.json", f"--mirror={tmp_path}/mirror", "--once"]
    assert CliRunner().invoke(main, command).exit_code == 0
    for _ in range(3):
        options = ["--unavailable-minutes=0", "--webhook", server.url("hook")]
        done = CliRunner().invoke(main, [*command, *options])
        assert done.exit_code == 1 and "Verified up to block 2" in done.stdout, done.output
    failed, delivered = server.calls
    assert failed == delivered and delivered["kind"] == "node-unavailable"
