"""Rolling upgrade under load, followed by the activation of a new rules version.

The next version is a patched copy of this source with one more rules version, which adds a setting
and a wire format field.
"""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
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
    consortium, catalog = "contracts/consortium.py", "contracts/catalogue.py"
    first = "\nSETTINGS: dict[str, SettingRule] = {\n"
    last = " = RETENTION_DEFAULT_MS\n"  # ends the last field of `DatasetOffer`
    return make_patched_version(
        tmp_path_factory.mktemp("next-version"),
        (consortium, "\nRULES_SUPPORTED = 1\n", "\nRULES_SUPPORTED = 2\n"),
        (consortium, first, f'{first}    "later": SettingRule(7, 0, 9, "new", since=2),\n'),
        (catalog, last, f'{last}    licence: str = ""\n    later = (2,)\n'),
    )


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
    assert "later" not in settings(cluster["health"])
    pass_proposal(cluster, by=(*updated, late), action="upgrade-rules", number=2)
    wait_for(lambda: settings(cluster["health"])["rules"] == 2, "the new rules to be in force")
    assert settings(cluster["health"])["later"] == 7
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
    assert "a newer version of Concordat wrote this node's store" in log
