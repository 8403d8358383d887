"""`audit compare` against running nodes.

The stores contain forged branches. The HTTP routes and sockets are real.
"""

import json
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import Thread
from types import SimpleNamespace
from typing import cast

import msgspec
import pytest
import uvicorn
from click.testing import CliRunner, Result
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import dataset
from support.ports import free_ports

from cli.main import main
from ledger import store_keys
from ledger.codec import encode
from ledger.evidence import ProposedTwice
from ledger.evidence import SignedProposal as KeptProposal
from node.admin.server.app import make_app
from node.config import HttpSection
from node.replication.runtime.metrics import Metrics
from node.web.handlers.context import DepartmentContext
from node.web.tokens import TokenStore

pytestmark = pytest.mark.slow


class Snapshot(Branch):
    """Presents a branch as a node's store."""

    def __init__(self, branch: Branch) -> None:
        self.__dict__.update(branch.__dict__)

    def snapshot(self) -> Snapshot:
        return self

    def close(self) -> None:
        pass


@contextmanager
def serve_branch(branch: Branch, folder: Path) -> Iterator[tuple[str, str]]:
    """Serve a branch through a node's HTTP API. Yields the URL and an auditor's token."""
    folder.mkdir()
    tokens = TokenStore(folder / "tokens.json")
    secret = tokens.add(name="auditor", role="auditor", expires_at_ms=2**62)
    node = SimpleNamespace(
        store=Snapshot(branch),
        ledger_id=branch.genesis.ledger_id,
        certificate=None,
        out_of_service=None,
        clock=SimpleNamespace(now_ms=lambda: 0),
        events=SimpleNamespace(height=0, certified_height=0),
        config=SimpleNamespace(http=HttpSection()),
        metrics=Metrics(),
        has_caught_up=True,
        catch_up=SimpleNamespace(start_conditions=[]),
    )
    config = SimpleNamespace(console=SimpleNamespace(enabled=False, root_path=""))
    service = SimpleNamespace(node=node, tokens=tokens, name="health", config=config)
    service.departments = (service,)
    app = make_app(cast("DepartmentContext", service))
    listener = socket.create_server(("127.0.0.1", free_ports(1)[0]))
    server = uvicorn.Server(uvicorn.Config(app, log_config=None, lifespan="off"))
    serving = Thread(target=server.run, args=([listener],))
    serving.start()
    try:
        yield f"http://127.0.0.1:{listener.getsockname()[1]}", secret
    finally:
        server.should_exit = True
        serving.join(timeout=20)
        listener.close()


def run(command: str, nodes: list[tuple[str, str]], *arguments: str) -> Result:
    (url, token), *others = nodes
    targets = [url, *(other for other, _ in others), "--token", token]
    targets += [part for _, other in others for part in ("--token", other)]
    return CliRunner().invoke(main, ["audit", command, *targets, "--format=json", *arguments])


CITY = InMemoryConsortium()


def trunk() -> Branch:
    branch = Branch(CITY)
    for number in range(3):
        branch.block(dataset(CITY, "health", f"table-{number}"))
    branch.certify(CITY.departments)
    return branch


@pytest.fixture
def genesis(tmp_path: Path) -> str:
    path = tmp_path / "genesis.json"
    path.write_bytes(CITY.genesis_file.to_json())
    return str(path)


def blamed(branches: list[Branch], tmp_path: Path, genesis: str) -> list[str]:
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(serve_branch(branch, tmp_path / str(number)))
            for number, branch in enumerate(branches)
        ]
        if len(nodes) == 2:
            compared = json.loads(run("compare", nodes).output)
            assert compared["relation"] == "fork" and compared["pairs"][0]["common_height"] == 3
        done = run("compare", nodes, "--genesis", genesis)
    shown = json.loads(done.output)["evidence"]
    assert done.exit_code == (1 if shown["departments"] else 0)
    return list(shown["departments"])


def test_signers_of_both_branches_are_accused_from_two_nodes(tmp_path: Path, genesis: str) -> None:
    one, other = trunk(), trunk()
    one.block(dataset(CITY, "health", "one"), log=False)
    other.block(dataset(CITY, "health", "other"), log=False)
    one.certify(("health", "housing", "transport"))
    other.certify(("health", "tourism", "transport"))
    assert blamed([one, other], tmp_path, genesis) == ["health", "transport"]


def test_equivocating_leader_is_accused_from_node_logs(tmp_path: Path, genesis: str) -> None:
    one, other = trunk(), trunk()
    one.block(dataset(CITY, "health", "one"), leader="tourism")
    other.block(dataset(CITY, "health", "other"), leader="tourism")
    assert blamed([one, other], tmp_path, genesis) == ["tourism"]


def test_signatures_above_newest_certificate_count_as_evidence(
    tmp_path: Path, genesis: str
) -> None:
    one, other = trunk(), trunk()
    one.block(dataset(CITY, "health", "one"), log=False)
    other.block(dataset(CITY, "health", "other"), log=False)
    one.add_own_signature("housing")
    other.add_own_signature("housing")
    assert blamed([one, other], tmp_path, genesis) == ["housing"]


def test_one_node_with_evidence_suffices(tmp_path: Path, genesis: str) -> None:
    holder = trunk()
    index = holder.replay.tip.height + 1
    kept = []
    for name in ("one", "other"):
        branch = trunk()
        branch.block(dataset(CITY, "health", name), leader="tourism")
        stored = branch.values[store_keys.entry_key(index)]
        (term, _, data, proposer, signature), _ = msgspec.msgpack.decode(stored)
        previous = msgspec.msgpack.decode(branch.values[store_keys.entry_key(index - 1)])[1]
        kept.append(KeptProposal(term, index, previous, data, proposer, signature))
    evidence = ProposedTwice(*kept)
    holder.values[store_keys.evidence_key(0)] = encode(evidence)
    assert blamed([holder], tmp_path, genesis) == ["tourism"]


def test_consistent_nodes_accuse_nobody(tmp_path: Path, genesis: str) -> None:
    behind, ahead = trunk(), trunk()
    ahead.block(dataset(CITY, "health", "more"))
    ahead.add_own_signature("housing")
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(serve_branch(branch, tmp_path / str(number)))
            for number, branch in enumerate((behind, ahead))
        ]
        assert json.loads(run("compare", nodes).output)["relation"] == "prefix"
        assert json.loads(run("compare", nodes, "--genesis", genesis).output)["evidence"] is None
        wrong = [nodes[0], (nodes[1][0], "cct_nobody")]
        refused = run("compare", wrong)
        assert refused.exit_code == 3 and "status 401" in refused.output
