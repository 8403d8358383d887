"""`audit prove` saves nothing that a dishonest node sends in place of the requested proof."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx2
import msgspec
import pytest
from click.testing import CliRunner, Result
from support.bundles import BundleLedger
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch

from audit.proofs.build import Prover
from cli.main import main
from ledger.codec import encode


class FakeNode:
    """Answers every request for a proof with `answer`, or else like a node without the route."""

    def __init__(self, folder: Path) -> None:
        self.ledger = BundleLedger(
            Branch(InMemoryConsortium(("civil-affairs", "health", "housing"), 3))
        )
        self.wanted, self.other = self.ledger.exchange("wanted"), self.ledger.exchange("other")
        self.branch = self.ledger.branch
        self.branch.certify(self.branch.consortium.departments)
        self.prover = Prover(self.branch.genesis, self.branch)
        self.exchange_id = self.wanted.receipt.exchange_id.hex()
        self.answer: bytes | None = None
        self.path, self.genesis = folder / "out", folder / "genesis.json"
        self.genesis.write_bytes(self.branch.genesis.to_json())

    def serve(self, request: httpx2.Request) -> httpx2.Response:
        status, headers, body = 200, {}, self.answer
        match request.url.path:
            case "/v1/whoami":
                identity = {"ledger_id": self.branch.genesis.ledger_id.hex(), "department": "x"}
                body = json.dumps(identity).encode()
            case "/v1/ledger/voters":
                body = self.prover.voters()
            case "/v1/ledger/entries":
                headers["Concordat-Next"] = str(self.branch.checkpoint.tree_size)
                body = encode(sorted(self.branch.values.items()))
        if body is None:
            problem = {"type": "urn:not-found", "detail": "there is no route /v1", "remedy": ""}
            status, body = 404, json.dumps(problem).encode()
        return httpx2.Response(status, headers=headers, stream=httpx2.ByteStream(body))

    def prove(self, *words: str) -> Result:
        options = [f"--genesis={self.genesis}", "--token=secret", f"--output={self.path}"]
        return CliRunner().invoke(main, ["audit", "prove", *words, "http://node", *options])

    def bundle(self, **options: Any) -> bytes:
        return self.prover.bundle(self.wanted.receipt.exchange_id, **options)


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeNode:
    fake = FakeNode(tmp_path)
    monkeypatch.setattr(httpx2.HTTPTransport, "handle_request", lambda _, each: fake.serve(each))
    return fake


def wrap(*files: bytes) -> bytes:
    return msgspec.json.encode({"files": [each.decode() for each in files], "key_state": None})


WRONG_BUNDLES: dict[str, Callable[[FakeNode], bytes]] = {
    "another exchange": lambda node: wrap(node.prover.bundle(node.other.receipt.exchange_id)),
    "another kind": lambda node: wrap(node.prover.receipt(node.wanted.receipt.exchange_id)),
    "forged": lambda node: wrap(node.bundle().replace(b'"item_index": 0', b'"item_index": 1')),
    "one receipt twice": lambda node: wrap(node.bundle(), node.bundle()),
    "personal data": lambda node: wrap(node.bundle(openings=node.wanted.openings)),
    "no file": lambda _: wrap(),
    "no JSON": lambda _: b"<html>",
}


@pytest.mark.parametrize("name", WRONG_BUNDLES)
def test_wrong_bundle_is_not_saved(node: FakeNode, name: str) -> None:
    node.answer = WRONG_BUNDLES[name](node)
    done = node.prove("bundle", node.exchange_id)
    assert done.exit_code == 1 and "sent no valid proof" in done.output, done.output
    assert list(node.path.parent.glob("out*")) == []


@pytest.mark.parametrize("kind", ["record", "tlog-proof", "grant", "receipts"])
def test_proof_of_something_else_is_not_saved(node: FakeNode, kind: str) -> None:
    node.answer = node.prover.record(node.other.record_id)
    assert node.prove(kind, node.ledger.grant_id.hex()).exit_code == 1
    assert not node.path.exists()


def test_consistency_from_wrong_tiles_is_not_saved(node: FakeNode) -> None:
    node.answer = bytes(32 * node.branch.checkpoint.tree_size)
    assert "valid proof" in node.prove("consistency", "2", "5").output
    assert not node.path.exists()


def test_honest_bundle_is_saved(node: FakeNode) -> None:
    node.answer = wrap(node.bundle())
    assert node.prove("bundle", node.exchange_id[:8]).exit_code == 0
    assert node.path.read_bytes() == node.bundle()


def test_node_of_an_earlier_release_is_replayed(node: FakeNode) -> None:
    done = node.prove("bundle", node.exchange_id)
    assert done.exit_code == 0 and "the whole ledger is replayed" in done.output, done.output
    assert node.path.read_bytes() == node.bundle()


def test_oversized_response_is_refused(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("audit.sources.live_source.PAGE_BYTES_MAX", 1_000)
    node.answer = wrap(node.bundle())
    assert "exceeds 1000 bytes" in node.prove("bundle", node.exchange_id).output
