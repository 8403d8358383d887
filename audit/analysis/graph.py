"""The sharing graph in networkx: departments, datasets, grants and derivations.

    department ── publishes ──> dataset ── grant (purpose, exchanges) ──> department
                                   └── derived (grant) ──> dataset

No verifying module imports this one.
"""

from collections.abc import Iterator

import networkx as nx

from audit.analysis.lineage import Lineage

DATASET_COLUMNS = ("title", "classification", "sharing", "status", "fields")
GRANT_COLUMNS = ("purpose", "legal_basis", "status", "onward", "exchanges")
"""Columns of `audit.sql.tables` that become attributes of nodes and edges."""


def build_sharing_graph(lineage: Lineage) -> nx.MultiDiGraph:
    """Build the full graph. Attributes are strings and numbers, as GraphML requires.

    Grant edges are keyed by grant id, so each grant is a separate edge. Its counts span all
    versions, so its fields are those of the current version and of every version that was used.
    """
    graph = nx.MultiDiGraph()
    for name in lineage.departments:
        graph.add_node(name, kind="department")
    for name, row in lineage.datasets.items():
        graph.add_node(name, kind="dataset", **{column: row[column] for column in DATASET_COLUMNS})
        graph.add_edge(name.split("/")[0], name, key="publishes", kind="publishes")
        for grant_id in lineage.origin_grants(name):
            origin = lineage.grants[grant_id]["dataset"]
            graph.add_edge(origin, name, key=grant_id, kind="derived")
    fields = {key: set(grant["fields"].split(",")) for key, grant in lineage.grants.items()}
    for flow in lineage.flows:
        fields[flow.grant_id].update(
            name for dataset, name in flow.exposed_fields if dataset == flow.dataset
        )
    for grant_id, grant in lineage.grants.items():
        attributes = {column: grant[column] for column in GRANT_COLUMNS} | {
            "fields": ",".join(sorted(fields[grant_id])),
            "rows_at_most": grant["rows_at_most"],
            "active": lineage.is_active(grant_id),
        }
        graph.add_edge(
            grant["dataset"], grant["consumer"], key=grant_id, kind="grant", **attributes
        )
    return graph


def to_graphml(lineage: Lineage) -> bytes:
    """Serialize the graph as GraphML."""
    lines: Iterator[str] = nx.generate_graphml(build_sharing_graph(lineage))
    return ('<?xml version="1.0" encoding="UTF-8"?>\n' + "\n".join(lines) + "\n").encode()
