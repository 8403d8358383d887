"""Lookups between this version and one that sets a new field in every peer format."""

import ast
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster
from support.patched_versions import make_patched_version
from support.peer_formats import PEER_FORMATS, SEALED_PEER_FORMATS
from support.proposals import pass_proposal
from support.trial_release import RULES
from support.write_load import wait_for

from integration.consortium.small_dataset import add_source, count_rows, create_grant

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

TITLES = {"health": "Health Commission", "housing": "Housing Bureau"}
EXTENDED = {each.__name__: each.__module__ for each in PEER_FORMATS - SEALED_PEER_FORMATS}

LOG_NEW_FIELD = (
    "node/gateway/exchange/consumer/release_fetcher.py",
    "        self._header_bytes = header\n",
    "        self._header_bytes = header\n"
    "        print(f'received {self.header.added}', flush=True)\n",
)


def extend_peer_formats(directory: Path) -> None:
    """Append a field to each format that is not sealed, and set it wherever a node builds one."""
    for path in (*directory.glob("node/**/*.py"), *directory.glob("contracts/*.py")):
        module = ".".join(path.relative_to(directory).with_suffix("").parts)
        source = path.read_text(encoding="utf-8")
        if not any(f"{name}(" in source for name in EXTENDED):
            continue
        tree, is_sender = ast.parse(source), module.startswith("node.")
        for node in ast.walk(tree):
            if isinstance(node, ast.ClassDef) and EXTENDED.get(node.name) == module:
                earlier = getattr(import_module(module), node.name).later
                node.body += ast.parse(f"added: int = 0\nlater = {(*earlier, RULES)}").body
            elif is_sender and isinstance(node, ast.Call) and ast.unparse(node.func) in EXTENDED:
                node.keywords.append(ast.keyword("added", ast.Constant(5)))
        path.write_text(ast.unparse(tree), encoding="utf-8")


@pytest.fixture
def next_version(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, ...]:
    """Provide a command prefix that runs the next version."""
    directory = tmp_path_factory.mktemp("next-version")
    rules = ("contracts/consortium.py", "\nRULES_SUPPORTED = ", "\nRULES_SUPPORTED = 1 + ")
    launcher = make_patched_version(directory, rules, LOG_NEW_FIELD)
    extend_peer_formats(directory)
    return launcher


@pytest.fixture
def cluster(tmp_path: Path, next_version: tuple[str, ...]) -> Iterator[Cluster]:
    """Provide two providers, of which housing runs the next version."""
    cluster = Cluster(tmp_path, TITLES)
    try:
        bootstrap_cluster(cluster)
        for name in TITLES:
            add_source(cluster[name].folder, "numbers")
        cluster["housing"].launcher = next_version
        cluster.start()
        yield cluster
    finally:
        cluster.close()


def test_new_fields_are_sent_only_once_their_rules_are_in_force(
    cluster: Cluster, next_version: tuple[str, ...]
) -> None:
    grants = {
        "health": create_grant(cluster, "housing", "health", "numbers"),
        "housing": create_grant(cluster, "health", "housing", "numbers"),
    }

    def look_up() -> None:
        for consumer, grant_id in grants.items():
            assert count_rows(cluster, consumer, grant_id) == 3

    def read_log(name: str) -> str:
        return (cluster[name].folder / "node.log").read_text(encoding="utf-8")

    look_up()
    assert "malformed" not in read_log("health")

    cluster["health"].stop()
    cluster["health"].launcher = next_version
    cluster["health"].start()
    for department in cluster.departments.values():
        cluster.wait_ready(department)
    pass_proposal(cluster, by=TITLES, action="change-setting", name="rules-notice-ms", value=0)
    look_up()
    assert "received 0" in read_log("health") and "received 5" not in read_log("health")

    pass_proposal(cluster, by=TITLES, action="upgrade-rules", number=RULES)
    clients = [cluster[name].client("delegate") for name in TITLES]
    wait_for(
        lambda: all(each.get("/v1/consortium")["settings"]["rules"] == RULES for each in clients),
        "the new rules to be in force",
    )
    look_up()
    assert "received 5" in read_log("health")
