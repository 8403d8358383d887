"""Rolling upgrade under load, followed by the activation of a new rules version.

The next version is a copy of this source with the changes of `support/trial_release.py`. One node
is upgraded too late. `system/upgrade/` tests lookups, clients and backups with real installations.
"""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from support import trial_release
from support.cluster import Cluster, Department
from support.in_process_cluster import bootstrap_cluster
from support.patched_versions import make_patched_version
from support.proposals import pass_proposal
from support.write_load import WriteLoad, assert_consistent, verify, wait_for

from cli.output import CommandError
from common import leveldb
from ledger import store_keys

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

TITLES = {
    "health": "Health Commission",
    "housing": "Housing Bureau",
    "tourism": "Tourism Bureau",
    "transport": "Transport Bureau",
}


@pytest.fixture(scope="module")
def next_version(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, ...]:
    """Provide a command prefix that runs the next version."""
    directory = tmp_path_factory.mktemp("next-version")
    launcher = make_patched_version(directory)
    trial_release.change_node(directory)
    return launcher


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Provide four running nodes of this version."""
    cluster = Cluster(tmp_path, TITLES)
    try:
        bootstrap_cluster(cluster)
        cluster.start()
        yield cluster
    finally:
        cluster.close()


def not_ready_reason(department: Department) -> str:
    try:
        return str(department.client("operator").get("/v1/status")["not_ready_reason"])
    except CommandError:  # still starting
        return ""


def settings(department: Department) -> dict[str, int]:
    found: dict[str, int] = department.client("delegate").get("/v1/consortium")["settings"]
    return found


def test_rolling_upgrade_and_rules_change_under_load(
    cluster: Cluster, next_version: tuple[str, ...]
) -> None:
    updated, late = ("health", "housing", "tourism"), "transport"
    load = WriteLoad(cluster, clients=4, at=updated)
    load.start()
    load.wait_for_more(20)
    for name in updated:
        cluster[name].stop()
        cluster[name].launcher = next_version
        cluster[name].start()
        cluster.wait_ready(cluster[name])
        load.wait_for_more(20)
    pass_proposal(
        cluster, by=(*updated, late), action="change-setting", name="rules-notice-ms", value=0
    )
    assert "review-days" not in settings(cluster["health"])
    rules = trial_release.RULES
    pass_proposal(cluster, by=(*updated, late), action="upgrade-rules", number=rules)
    wait_for(lambda: settings(cluster["health"])["rules"] == rules, "the new rules to be in force")
    assert settings(cluster["health"])["review-days"] == 365
    wait_for(
        lambda: "Install a newer version" in not_ready_reason(cluster[late]), "the old node to stop"
    )
    load.wait_for_more(20)
    cluster[late].stop()
    cluster[late].start()
    wait_for(
        lambda: "Install a newer version" in not_ready_reason(cluster[late]), "it to say so again"
    )
    cluster[late].stop()
    cluster[late].launcher = next_version
    cluster[late].start()
    cluster.wait_ready(cluster[late])
    load.stop()
    load.close()
    assert_consistent(cluster, load.acknowledged, launcher=next_version)
    print(f"{len(load.acknowledged)} writes acknowledged, none lost")
    print(f"longest pause between two acknowledgements: {load.longest_pause_s:.2f} s")
    with pytest.raises(AssertionError, match=r"Install a newer version of Concordat\."):
        verify(cluster.genesis, cluster[late].folder / "data")


def contents(store: Path) -> dict[bytes, bytes]:
    """Return all keys and values of a closed store."""
    with closing(leveldb.DB(str(store))) as database:
        return dict(database.iterator())


def test_node_does_not_modify_newer_store(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, {"housing": "Housing Bureau"})
    bootstrap_cluster(cluster)
    housing = cluster["housing"]
    store = housing.folder / "data"
    try:
        cluster.start()
        housing.stop()
        with closing(leveldb.DB(str(store))) as database:
            name, _, number = database.get(store_keys.FORMAT_MARK).rpartition(b"/")
            database.put(store_keys.FORMAT_MARK, b"%b/%d" % (name, int(number) + 1))
        before = contents(store)
        housing.start()
        assert housing.process is not None
        assert housing.process.wait(60) == 1
        housing.process = None
    finally:
        cluster.close()
    assert contents(store) == before
    log = (housing.folder / "node.log").read_text(encoding="utf-8")
    assert "this node's store is from a newer version of Concordat" in log
