"""Nodes are updated one after the other under load, and then new rules come into force.

The next version is this one with one more number of rules, which brings a setting and a field of a
format. It runs from a copy of the source. The version before is the newest released one.
"""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from demo.cluster import Cluster, Department
from faults.load import Load, check_all, verify, wait_for
from support.patched_versions import changed_version
from support.proposals import decided
from support.releases import VERSIONS, install

from audit.sources import leveldb
from cli.output import Failure
from integration.test_governing import with_delegate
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
    """Returns the beginning of a command that runs the next version."""
    consortium, catalog = "contracts/consortium.py", "contracts/catalogue.py"
    first, last = "\nSETTINGS: dict[str, SettingRule] = {\n", '    delivery: Delivery = "nodes"\n'
    return changed_version(
        tmp_path_factory.mktemp("next-version"),
        (consortium, "\nRULES_SUPPORTED = 1\n", "\nRULES_SUPPORTED = 2\n"),
        (consortium, first, f'{first}    "later": SettingRule(7, 0, 9, "new", since=2),\n'),
        (catalog, last, f'{last}    licence: str = ""\n    later = (2,)\n'),
    )


@pytest.fixture(scope="module")
def version_before(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, ...]:
    """Returns the beginning of a command that runs the version before, with its own packages."""
    return (install(VERSIONS[-1], tmp_path_factory.mktemp("version-before")),)


@pytest.fixture(params=["this version", "the version before"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    """Four nodes of a version that are to be updated."""
    is_this = request.param == "this version"
    launcher = () if is_this else request.getfixturevalue("version_before")
    made = Cluster(tmp_path, TITLES, launcher=launcher)
    try:
        made.found()
        for department in made.departments.values():
            with_delegate(department)
        made.start()
        yield made
    finally:
        made.close()


def waits_for(department: Department) -> str:
    try:
        return str(department.client("operator").get("/v1/status")["not_ready_reason"])
    except Failure:  # it is still starting
        return ""


def settings(department: Department) -> dict[str, int]:
    found: dict[str, int] = department.client("delegate").get("/v1/consortium")["settings"]
    return found


def test_nodes_are_updated_one_by_one_and_the_rules_change_under_load(
    cluster: Cluster, next_version: tuple[str, ...]
) -> None:
    updated, late = ("health", "housing", "tourism"), "transport"
    load = Load(cluster, clients=4, at=updated)
    load.begin()
    load.wait_for_more(20)
    for name in updated:
        cluster[name].stop()
        cluster[name].launcher = next_version
        cluster[name].start()
        cluster.wait_ready(cluster[name])
        load.wait_for_more(20)
    decided(cluster, by=(*updated, late), action="change-setting", name="rules-notice-ms", value=0)
    assert "later" not in settings(cluster["health"])
    decided(cluster, by=(*updated, late), action="upgrade-rules", number=2)
    wait_for(lambda: settings(cluster["health"])["rules"] == 2, "the new rules to be in force")
    assert settings(cluster["health"])["later"] == 7
    wait_for(lambda: "Install a newer version" in waits_for(cluster[late]), "the old node to stop")
    load.wait_for_more(20)
    cluster[late].stop()
    cluster[late].start()
    wait_for(lambda: "Install a newer version" in waits_for(cluster[late]), "it to say so again")
    cluster[late].stop()
    cluster[late].launcher = next_version
    cluster[late].start()
    cluster.wait_ready(cluster[late])
    load.end()
    load.close()
    check_all(cluster, load.acknowledged, launcher=next_version)
    print(f"{len(load.acknowledged)} writes acknowledged, none lost")
    print(f"longest pause between two acknowledgements: {load.longest_pause_s:.2f} s")
    with pytest.raises(AssertionError, match=r"Install a newer version of Concordat\."):
        verify(cluster.genesis, cluster[late].folder / "data")


def contents(store: Path) -> dict[bytes, bytes]:
    """Every key of a closed store, and its value."""
    with closing(leveldb.DB(str(store))) as database:
        return dict(database.iterator())


def test_the_version_before_changes_nothing_in_the_store_of_a_later_one(
    version_before: tuple[str, ...], tmp_path: Path
) -> None:
    made = Cluster(tmp_path, {"housing": "Housing Bureau"}, launcher=version_before)
    made.found()
    housing = made["housing"]
    store = housing.folder / "data"
    try:
        made.start()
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
        made.close()
    assert contents(store) == before
    log = (housing.folder / "node.log").read_text(encoding="utf-8")
    assert "a newer version of Concordat wrote this node's store" in log
