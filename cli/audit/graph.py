"""`concordat audit graph`: analyse the data flows between departments."""

import json
from collections.abc import Sequence
from dataclasses import asdict, fields
from pathlib import Path
from typing import Any

import click
import networkx as nx

from audit.analysis import graph as graphs
from audit.analysis.heatmap import render_sharing_graph
from audit.analysis.lineage import ExposedData, Exposure, Lineage
from audit.attribution import RECEIPTS_NOTE
from audit.mirror import Mirror
from audit.sql.database import QueryResult
from audit.sql.tables import Tables
from cli.audit.mirror_options import describe_status, mirror_option, open_mirror, status_json
from cli.audit.query import print_result
from cli.output import CommandError, Output, console, format_option, output_options
from cli.proof_files import write_new_file
from common.click_help import SectionedGroup
from contracts.vocabularies import term_title

_LINEAGE_TABLES = {
    "departments": "department",
    "datasets": "dataset",
    "grants": "grant_id",
    "grant_versions": "grant_id, version",
    "receipt_lines": "leaf_index, line",
}
"""The tables that `Lineage` reads, and the order of their rows."""


@click.group(cls=SectionedGroup)
def graph() -> None:
    """Analyse departments, datasets, grants, exchanges and derived data as a graph.

    The graph covers only data that went through Concordat. It assumes that a derived dataset
    exposes every field that its publisher had received under the grants in `derived_from`. A query
    may have requested fewer fields, and a department may use data in ways that it does not declare.
    """


@graph.command()
@click.option(
    "-o",
    "--output",
    "path",
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    help="File to create (.svg, .graphml or .json); it must not exist.",
)
@mirror_option
@format_option
def draw(path: Path, mirror_path: Path, output: Output) -> None:
    """Draw the sharing graph, or export it for other tools.

    \b
    concordat audit graph draw -o sharing.svg
    concordat audit graph draw -o sharing.graphml
    """
    mirror, lineage = _load(mirror_path)
    note = describe_status(mirror.status)
    match path.suffix:
        case ".svg":
            data = render_sharing_graph(
                lineage, title="Data sharing between departments", note=note
            )
        case ".graphml":
            data = graphs.to_graphml(lineage) + f"\n<!-- {RECEIPTS_NOTE} {note} -->\n".encode()
        case ".json":
            node_link = nx.node_link_data(graphs.build_sharing_graph(lineage), edges="edges")
            about = {"verified": status_json(mirror.status), "notes": [RECEIPTS_NOTE]}
            data = json.dumps(about | node_link, ensure_ascii=False, indent=1).encode()
        case _:
            raise click.UsageError(f"{path}: write .svg, .graphml or .json")
    write_new_file(path, data, is_public=True)
    result = {"file": path, "verified": status_json(mirror.status)}
    output.result(result, lambda: console.print(f"{path}: {note}"))


@graph.command()
@click.argument("dataset")
@click.option("--field", help="Consider only this field. Default: any field.")
@mirror_option
@output_options
def reach(dataset: str, field: str | None, mirror_path: Path, output: Output) -> None:
    """List who may have seen a dataset or data derived from it.

    DATASET is publisher/name. `publishes`, `may have read` and `derived` mean that the department
    may have seen the data; `audit query field-readers` shows whether it requested a field. `may
    read` and `may derive` mean that a grant allows it, but no data has been sent under that grant
    yet.

    \b
    concordat audit graph reach civil-affairs/residents --field address
    """
    mirror, lineage = _load(mirror_path)
    try:
        exposures = lineage.find_exposures(dataset, field)
    except KeyError:
        missing = dataset if field is None else f"{dataset} with a field {field}"
        raise CommandError(
            f"there is no dataset {missing}", '`audit sql "SELECT * FROM datasets"` lists all.'
        ) from None
    data_name = dataset if field is None else f"{field} of {dataset}"
    _print_rows(output, mirror, f"Who may have seen {data_name}", Exposure, exposures)


@graph.command()
@click.argument("department")
@mirror_option
@output_options
def leak(department: str, mirror_path: Path, output: Output) -> None:
    """List the data that a breach at DEPARTMENT would expose.

    That is everything it publishes or may have read.
    """
    mirror, lineage = _load(mirror_path)
    if department not in lineage.departments:
        raise CommandError(
            f"{department} is not a department of this ledger", "Check the short name."
        )
    title = f"Data exposed by a breach at {department}"
    _print_rows(output, mirror, title, ExposedData, lineage.list_exposed_data(department))


def _load(mirror_path: Path) -> tuple[Mirror, Lineage]:
    """Return the mirror, closed again, and its lineage."""
    with open_mirror(mirror_path) as mirror:
        tables = Tables(mirror.genesis.ledger_id, time_ms=mirror.status.time_ms)
        for name, order in _LINEAGE_TABLES.items():
            tables.rows[name] = mirror.database.query(f"FROM {name} ORDER BY {order}").rows
    return mirror, Lineage(tables)


def _print_rows(
    output: Output, mirror: Mirror, title: str, row_type: type, results: Sequence[Any]
) -> None:
    columns = tuple(field.name for field in fields(row_type))

    def format_cell(column: str, value: Any) -> Any:
        if output.is_table and column in ("purpose", "legal_basis"):
            return term_title(value)
        return ", ".join(value) if isinstance(value, tuple) else value

    rows = [tuple(format_cell(*cell) for cell in asdict(row).items()) for row in results]
    print_result(output, mirror, title, QueryResult(columns, rows), [RECEIPTS_NOTE])
