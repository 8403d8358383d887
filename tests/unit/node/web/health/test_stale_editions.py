"""`SiblingComparison`: what nodes remember of each other's files, and what they then serve."""

import os
import time
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest
from support import event_loop

from node.gateway.sources import digests
from node.gateway.sources.config import load_sources
from node.replication.peers import RpcError
from node.web.health import siblings
from node.web.health.siblings import HISTORIES_FILE, SiblingComparison

OLD, NEW = "id\nP1\nP2\n", "id\nP1\n"

STALE = "source-unavailable"


class OldFileCopy(msgspec.Struct):
    """What 0.5.0 sends and reads."""

    path: str
    digest: str | None


class Department:
    """Nodes with one-letter names and a file each. A second passes before each comparison."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.members = "ab"
        self.running: dict[str, SiblingComparison] = {}
        self.outdated = ""
        self._now_ns = time.time_ns() + 10**15  # later than any file's own times

    def read_clock_ns(self) -> int:
        return self._now_ns

    def write(self, name: str, content: str) -> None:
        (self.folder / name).mkdir(exist_ok=True)
        (self.folder / name / "people.csv").write_text(content)

    def start(self, name: str) -> None:
        node, tokens = Mock(), Mock(compute_digest=lambda: "tokens")
        node.identity.node_id = name.encode()
        table = {"kind": "csv", "dataset": "people", "path": "people.csv"}
        sources = load_sources({"people": table}, self.folder / name)
        self.running[name] = SiblingComparison(node, "hosted", tokens, sources, self.folder / name)

    def agree(self) -> None:
        for name in self.members:
            self.write(name, OLD)
            self.start(name)
        assert set(self.compare().values()) == {None}

    def compare(self) -> dict[str, str | None]:
        """Let each node compare, and return the code with which it then refuses requests."""
        self._now_ns += 10**9
        for comparison in self.running.values():
            event_loop.run(comparison.compare())
        return {name: self.find_refusal(name) for name in self.running}

    def find_refusal(self, name: str) -> str | None:
        try:
            self.running[name].check_edition("people")
        except RpcError as error:
            return error.code
        return None

    def list_siblings(self, node: Mock, _: str) -> list[bytes]:
        return [each.encode() for each in self.members if each.encode() != node.identity.node_id]

    async def call_node(self, node: Mock, node_id: bytes, *_: object) -> bytes | None:
        if (callee := self.running.get(node_id.decode())) is None:
            return None
        response = await anext(callee.serve(node.identity.node_id, b""))
        if node_id.decode() in self.outdated:
            return msgspec.json.encode(msgspec.json.decode(response, type=dict[str, OldFileCopy]))
        return response


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Department:
    department = Department(tmp_path)
    monkeypatch.setattr(time, "time_ns", department.read_clock_ns)
    monkeypatch.setattr(siblings, "GRACE_S", 1)
    monkeypatch.setattr(siblings, "HASH_WAIT_S", 60)
    monkeypatch.setattr(digests, "PAUSE_FACTOR", 0)
    monkeypatch.setattr(siblings, "list_siblings", department.list_siblings)
    monkeypatch.setattr(siblings, "call_node", department.call_node)
    return department


@pytest.fixture
def stale(nodes: Department) -> Department:
    """Provide two nodes, of which `b` has missed an edition."""
    nodes.agree()
    nodes.write("a", NEW)
    nodes.compare()
    assert nodes.compare() == {"a": None, "b": STALE}
    return nodes


def test_check_tells_a_hosted_department_what_is_not_served(stale: Department) -> None:
    [check] = stale.running["b"].iter_checks(bytes.decode)
    assert (check.state, check.department) == ("failed", "hosted")
    assert "does not serve hosted/people, because a has a newer edition" in check.text
    assert "Copy the current file" in check.remedy


def test_stale_node_stays_stale_alone_and_after_a_restart(stale: Department) -> None:
    del stale.running["a"]
    assert stale.compare() == {"b": STALE}
    stale.write("b", OLD)
    stale.start("b")
    assert stale.find_refusal("b") == "not-ready"
    assert stale.compare() == {"b": STALE}
    stale.write("b", NEW)
    assert stale.compare() == {"b": None}


def test_restart_of_the_current_node_changes_nothing(stale: Department) -> None:
    stale.start("a")
    assert stale.compare() == {"a": None, "b": STALE}


def test_damaged_histories_are_replaced_by_those_of_a_sibling(stale: Department) -> None:
    (stale.folder / "b" / HISTORIES_FILE).write_text("{")
    stale.start("b")
    assert stale.compare() == {"a": None, "b": STALE}


def test_missing_file_at_the_current_node_does_not_revive_the_other(stale: Department) -> None:
    (stale.folder / "a" / "people.csv").unlink()
    assert stale.compare()["b"] == STALE


def test_retired_sibling_is_no_difference(stale: Department) -> None:
    del stale.running["a"]
    stale.members = "b"
    assert stale.compare() == {"b": None}


def test_sibling_without_the_source_is_no_difference(stale: Department) -> None:
    stale.running["a"]._sources.replace_all(load_sources({}, stale.folder))
    assert stale.compare() == {"a": None, "b": None}


def test_rollback_with_an_old_modification_time_is_a_new_edition(stale: Department) -> None:
    stale.write("b", NEW)
    stale.compare()
    saved = stale.folder / "b" / "saved.csv"
    saved.write_text(OLD)
    os.utime(saved, (0, 0))
    saved.rename(saved.with_name("people.csv"))
    stale.compare()
    assert stale.compare() == {"a": STALE, "b": None}


def test_third_node_learns_of_the_edition_from_a_stale_one(nodes: Department) -> None:
    nodes.members = "abc"
    nodes.agree()
    del nodes.running["c"]
    nodes.write("a", NEW)
    nodes.compare()
    assert nodes.compare() == {"a": None, "b": STALE}
    del nodes.running["a"]
    nodes.start("c")
    assert nodes.compare() == {"b": STALE, "c": STALE}


@pytest.mark.parametrize(("changed", "expected"), [("a", STALE), ("b", None)])
def test_sibling_without_histories_is_understood(
    nodes: Department, changed: str, expected: str | None
) -> None:
    nodes.outdated = "a"
    nodes.agree()
    nodes.write(changed, NEW)
    nodes.compare()
    assert nodes.compare()["b"] == expected


def test_only_node_serves_at_once(nodes: Department) -> None:
    nodes.members = "a"
    nodes.write("a", OLD)
    nodes.start("a")
    assert nodes.find_refusal("a") is None
