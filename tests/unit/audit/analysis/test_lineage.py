"""Data lineage and the sharing graph, checked against a brute-force reference."""

import json
import random
import xml.etree.ElementTree as ElementTree
from collections.abc import Iterator
from pathlib import Path

import networkx as nx
import pytest
from click.testing import CliRunner
from support.audit_tables import build_tables
from support.mirrors import mirror_branch
from support.sample_ledger import SampleLedger, make_sample_ledger

from audit.analysis.graph import build_sharing_graph, to_graphml
from audit.analysis.heatmap import render_sharing_graph
from audit.analysis.lineage import Lineage
from audit.leaves import iter_contiguous_leaves
from audit.sql.tables import Tables
from cli.main import main
from common.charts import _format_count
from contracts.grants import GrantAmend, GrantApprove
from contracts.registry import CONTRACTS
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.records import Record, parse_leaf

RESIDENTS, TENANTS = "civil-affairs/residents", "housing/tenants"


@pytest.fixture(scope="module")
def network() -> SampleLedger:
    return make_sample_ledger()


@pytest.fixture(scope="module")
def tables(network: SampleLedger) -> Tables:
    return build_tables(network.branch, network.branch.genesis)


@pytest.fixture(scope="module")
def sharing(tables: Tables) -> Lineage:
    return Lineage(tables)


def seen(sharing: Lineage, dataset: str, field: str | None = None) -> set[tuple[str, str]]:
    return {(sight.department, sight.how) for sight in sharing.find_exposures(dataset, field)}


# Expected results.


def test_reach_follows_derived_data_in_ledger_order(sharing: Lineage) -> None:
    assert seen(sharing, RESIDENTS, "name") == {
        ("civil-affairs", "publishes"),
        ("civil-affairs", "may derive"),  # it read tenants before housing had read residents
        ("health", "may have read"),
        ("housing", "may have read"),
        ("tourism", "derived"),
    }
    (health,) = [
        each for each in sharing.find_exposures(RESIDENTS, "name") if each.department == "health"
    ]
    assert (health.exchanges, health.rows_at_most) == (2, 4), "only version 2 names the field"
    (tourism,) = [
        each for each in sharing.find_exposures(RESIDENTS) if each.department == "tourism"
    ]
    assert tourism.path == (RESIDENTS, TENANTS)


def test_ungranted_field_is_seen_only_by_publisher(sharing: Lineage) -> None:
    assert seen(sharing, RESIDENTS, "birth_date") == {("civil-affairs", "publishes")}
    assert seen(sharing, RESIDENTS, "address") == {
        ("civil-affairs", "publishes"),
        ("transport", "may read"),
    }


@pytest.mark.parametrize(("dataset", "field"), [("health/none", None), (RESIDENTS, "rent")])
def test_unknown_dataset_or_field_has_no_reach(
    sharing: Lineage, dataset: str, field: str | None
) -> None:
    with pytest.raises(KeyError):
        sharing.find_exposures(dataset, field)


def test_revocation_deactivates_grants_on_derived_data(sharing: Lineage) -> None:
    ended = make_sample_ledger()
    ended.revoke("housing", "civil-affairs")
    after = Lineage(build_tables(ended.branch, ended.branch.genesis))
    deactivated = {
        name
        for name, grant_id in ended.grants.items()
        if sharing.is_active(grant_id.hex()) and not after.is_active(grant_id.hex())
    }
    assert deactivated == {"housing", "tourism", "back"}


def test_leak_exposes_published_and_received_data(sharing: Lineage) -> None:
    held = {(each.dataset, each.how): each for each in sharing.list_exposed_data("tourism")}
    assert set(held) == {
        ("tourism/guests", "publishes"),
        (TENANTS, "may have read"),
        (RESIDENTS, "derived"),
    }
    assert held[RESIDENTS, "derived"].fields == ("id_number", "name")
    assert held[TENANTS, "may have read"].rows_at_most == 10


def test_data_returning_to_its_publisher_is_reported() -> None:
    made = make_sample_ledger()
    made.read("back", "housing")
    sharing = Lineage(build_tables(made.branch, made.branch.genesis))
    assert ("civil-affairs", "derived") in seen(sharing, RESIDENTS, "name")


# Reference implementation: enumerate every chain of receipts in the leaves.


def random_network(seed: int) -> SampleLedger:
    """Generate random datasets, grants and reads, including multi-level derivations."""
    chance = random.Random(seed)
    made = SampleLedger()
    departments = made.branch.consortium.departments
    held: list[tuple[str, str, str]] = []
    names = [f"{department}/source" for department in departments]
    for name in names:
        made.publish(name, "id_number a b c")
    depth = dict.fromkeys(names, 0)
    for number in range(14):
        dataset = chance.choice(names)
        provider = dataset.split("/")[0]
        consumer = chance.choice([each for each in departments if each != provider])
        fields = " ".join(sorted({"id_number", *chance.sample("abc", 2)}))
        made.grant(str(number), consumer, dataset, fields, onward=True)
        held.append((str(number), consumer, dataset))
        if chance.random() < 0.7 and depth[dataset] < 2:
            name = f"{consumer}/derived-{number}"
            made.publish(name, "id_number a b c", str(number))
            names.append(name)
            depth[name] = depth[dataset] + 1
        for grant, _, of in chance.choices(held, k=3):
            made.read(grant, of.split("/")[0])
    return made


Line = tuple[str, str, str, frozenset[str]]
"""Grant, consumer, dataset and fields of a receipt line."""


def lines_of(network: SampleLedger) -> tuple[list[Line], dict[str, list[str]]]:
    """Return all receipt lines in order, and the grants from which each dataset is derived."""
    asked: dict[str, tuple[str, str, frozenset[str]]] = {}
    origins: dict[str, list[str]] = {}
    lines: list[Line] = []
    for header, body in bodies(network):
        if header.kind == "grant.request":
            request = (header.department, f"{body.provider}/{body.dataset}", frozenset(body.fields))
            asked[header.record_id] = request
        elif header.kind == "dataset.publish":
            derived_from = [each.hex() for each in body.derived_from]
            origins[f"{header.department}/{body.name}"] = derived_from
        elif header.kind == "exchange.receipts":
            lines += [(line.grant_id.hex(), *asked[line.grant_id.hex()]) for line in body.lines]
    return lines, origins


class _Header:
    def __init__(self, record: Record) -> None:
        self.kind, self.department = record.header.kind, record.header.department
        self.record_id = record.record_id.hex()


def bodies(network: SampleLedger) -> Iterator[tuple[_Header, object]]:
    for data in iter_contiguous_leaves(network.branch):
        if not isinstance(parse_any_leaf(data), BlockHeader):
            record = parse_leaf(data)
            kind = record.header.kind
            yield _Header(record), CONTRACTS[kind].body.decode(bytes(record.header.body))


def chains(lines: list[Line], origins: dict[str, list[str]], start: int) -> Iterator[str]:
    """Return the consumers reached by all receipt chains that start at a line."""
    yield lines[start][1]
    for later in range(start + 1, len(lines)):
        if lines[start][0] in origins[lines[later][2]]:
            yield from chains(lines, origins, later)


@pytest.mark.parametrize("seed", range(3))
def test_reach_matches_brute_force_reference(seed: int) -> None:
    network = random_network(seed)
    sharing = Lineage(build_tables(network.branch, network.branch.genesis))
    lines, origins = lines_of(network)
    assert any(origins.values()), "nothing is derived"
    through_derived = 0
    for dataset, row in sharing.datasets.items():
        for field in row["fields"].split(","):
            expected = {
                consumer
                for start, line in enumerate(lines)
                if line[2] == dataset and field in line[3]
                for consumer in chains(lines, origins, start)
            }
            found = sharing.find_exposures(dataset, field)
            assert {each.department for each in found if each.exchanges} == expected
            through_derived += sum(each.how == "derived" for each in found)
            for department in sharing.departments:
                holds = any(
                    each.dataset == dataset and field in each.fields and each.exchanges
                    for each in sharing.list_exposed_data(department)
                )
                assert holds == (department in expected)
    assert through_derived


# Files and commands.


def test_graph_contains_each_grant_once_in_every_format(sharing: Lineage, tmp_path: Path) -> None:
    graph = build_sharing_graph(sharing)
    kinds = [kind for _, _, kind in graph.edges(data="kind")]
    assert (kinds.count("grant"), kinds.count("derived")) == (len(sharing.grants), 1)
    path = tmp_path / "graph.graphml"
    path.write_bytes(to_graphml(sharing))
    read = nx.read_graphml(path)
    assert set(read.nodes) == set(graph.nodes)
    assert read.number_of_edges() == graph.number_of_edges()


@pytest.mark.parametrize(("rows_max", "row"), [(60, "dataset"), (1, "provider")])
def test_heatmap_counts_exchanges_between_departments(
    sharing: Lineage, rows_max: int, row: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("audit.analysis.heatmap.DATASETS_MAX", rows_max)
    picture = render_sharing_graph(sharing, title="<Sharing> & more", note="of a test")
    assert picture == render_sharing_graph(sharing, title="<Sharing> & more", note="of a test")
    root = ElementTree.fromstring(picture)
    told = [element.text or "" for element in root.iter("{http://www.w3.org/2000/svg}title")]
    pairs: dict[tuple[str, str], list[str]] = {}
    for grant_id, grant in sharing.grants.items():
        pairs.setdefault((grant[row], grant["consumer"]), []).append(grant_id)
    for (provider, consumer), ids in pairs.items():
        standing = sum(sharing.is_active(each) for each in ids)
        exchanges = sum(sharing.grants[each]["exchanges"] for each in ids)
        said = f"{len(ids)} grants, {standing} in force, {exchanges} exchanges"
        assert f"{provider} to {consumer}: {said}, for Service provision" in told
    assert len(told) == len(pairs) + 1
    words = [element.text or "" for element in root.iter("{http://www.w3.org/2000/svg}text")]
    assert {"<Sharing> & more", "45", *(name for pair in pairs for name in pair)} <= set(words)
    counts = {0: "0", 999: "999", 1_240: "1.2k", 48_900: "48k", 3_100_000: "3.1M"}
    assert {count: _format_count(count) for count in counts} == counts


@pytest.mark.slow
def test_graph_commands_read_mirror(network: SampleLedger, tmp_path: Path) -> None:
    of = ["--mirror", str(mirror_branch(network.branch, tmp_path))]
    run = CliRunner().invoke

    def rows(*arguments: str) -> list[dict[str, object]]:
        done = run(main, ["audit", "graph", *arguments, *of, "--format=json"])
        assert done.exit_code == 0, done.output
        answer = json.loads(done.output)
        assert answer["verified"]["root"] == network.branch.checkpoint.root.hex()
        return list(answer["rows"])

    assert len(rows("reach", RESIDENTS, "--field", "name")) == 5
    assert "dpv:ServiceProvision" in [row["purpose"] for row in rows("reach", RESIDENTS)]
    shown = run(main, ["audit", "graph", "reach", RESIDENTS, *of], env={"COLUMNS": "60"}).output
    assert "Service provision" in shown and "dpv:" not in shown
    assert max(map(len, shown.splitlines())) <= 60
    assert [row["how"] for row in rows("leak", "tourism")] == [
        "derived",
        "may have read",
        "publishes",
    ]
    for wrong in (["reach", "no/thing"], ["leak", "nobody"]):
        assert run(main, ["audit", "graph", *wrong, *of]).exit_code == 3
    for suffix in ("svg", "graphml", "json"):
        output = tmp_path / f"sharing.{suffix}"
        done = run(main, ["audit", "graph", "draw", *of, "-o", str(output)])
        assert done.exit_code == 0, done.output
        assert output.stat().st_size > 1_000
    written = json.loads((tmp_path / "sharing.json").read_text(encoding="utf-8"))
    assert written["verified"]["height"] == network.branch.checkpoint.height
    assert run(main, ["audit", "graph", "draw", *of, "-o", str(tmp_path / "x.gif")]).exit_code == 2


def test_graph_keeps_the_fields_that_were_read_before_an_amendment() -> None:
    network = SampleLedger()
    network.publish("health/patients", "id_number ward")
    network.grant("it", "housing", "health/patients", "id_number ward")
    network.read("it", "health")
    grant_id, narrowed = network.grants["it"], network.request("health/patients", "id_number")
    network.send("housing", "grant.amend", GrantAmend(grant_id, narrowed))
    network.send("health", "grant.approve", GrantApprove(grant_id, 2))
    graph = build_sharing_graph(Lineage(build_tables(network.branch, network.branch.genesis)))
    assert graph.edges["health/patients", "housing", grant_id.hex()]["fields"] == "id_number,ward"
