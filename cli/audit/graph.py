"""`concordat audit graph`: analyse the data flows between departments."""

import json
from collections.abc import Sequence
from dataclasses import asdict, fields
from pathlib import Path
from typing import Any

import click
import networkx as nx

from audit.id_prefix import PREFIX_LENGTH_MIN
from audit.reports import graph as graphs
from audit.reports.heatmap_svg import render_heatmap
from audit.reports.lineage import AffectedGrant, ExposedData, Exposure, Lineage, OnwardSharingIssue
from audit.reports.queries import QueryResult
from audit.reports.tables import Tables
from cli.audit.prove import GenesisOption, write_new_file
from cli.audit.query import FormatOption, print_result, read_tables, result_metadata
from cli.client import target_options
from cli.output import CommandError, console
from contracts.refusals import format_time


@click.group()
def graph() -> None:
    """Analyse departments, datasets, grants, exchanges and derived data as a graph.

    The graph covers only data that went through Concordat. It assumes that a derived dataset
    exposes every field that its publisher had received under the grants in `derived_from`. A query
    may have requested fewer fields, and a department may use data in ways that it does not declare.
    """


@graph.command()
@click.argument("target")
@GenesisOption
@click.option(
    "-o",
    "--output",
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    help="File to create (.svg, .graphml or .json); it must not exist.",
)
@target_options
def draw(target: str, genesis_path: Path, output: Path, token: str | None) -> None:
    """Draw the sharing graph of the ledger in TARGET, or export it for other tools.

    TARGET is a data directory or a copy of one, an export, or a running node's URL. Verify it
    first.

    \b
    concordat audit graph draw node-a/data --genesis genesis.json -o sharing.svg
    concordat audit graph draw public --genesis genesis.json -o sharing.graphml
    """
    tables = read_tables(target, genesis_path, token)
    lineage = Lineage(tables)
    match output.suffix:
        case ".svg":
            data = render_heatmap(
                lineage, title="Data sharing between departments", note=_describe_ledger(tables)
            )
        case ".graphml":
            data = graphs.to_graphml(lineage)
        case ".json":
            node_link = nx.node_link_data(graphs.build_sharing_graph(lineage), edges="edges")
            data = json.dumps(
                result_metadata(tables) | node_link, ensure_ascii=False, indent=1
            ).encode()
        case _:
            raise click.UsageError(f"{output}: write .svg, .graphml or .json")
    write_new_file(output, data)
    console.print(f"{output}: {_describe_ledger(tables)}", markup=False)


@graph.command()
@click.argument("dataset")
@click.argument("target")
@click.option("--field", help="Consider only this field. Default: any field.")
@GenesisOption
@FormatOption
@target_options
def reach(
    dataset: str,
    target: str,
    field: str | None,
    genesis_path: Path,
    output_format: str,
    token: str | None,
) -> None:
    """List who may have seen DATASET (publisher/name), directly or through derived data.

    See `audit graph draw` for TARGET. `publishes`, `read` and `derived` mean that the department
    may have seen the data. `may read` and `may derive` mean that a grant allows it, but no data has
    been sent under that grant yet.

    \b
    concordat audit graph reach civil-affairs/residents node-a/data \\
        --genesis genesis.json --field address
    """
    tables = read_tables(target, genesis_path, token)
    try:
        exposures = Lineage(tables).find_exposures(dataset, field)
    except KeyError:
        missing = dataset if field is None else f"{dataset} with a field {field}"
        raise CommandError(
            f"there is no dataset {missing}", '`audit sql "SELECT * FROM datasets"` lists all.'
        ) from None
    data_name = dataset if field is None else f"{field} of {dataset}"
    _print_rows(f"Who may have seen {data_name}", tables, Exposure, exposures, output_format)


@graph.command()
@click.argument("grant")
@click.argument("target")
@GenesisOption
@FormatOption
@target_options
def revocation(
    grant: str, target: str, genesis_path: Path, output_format: str, token: str | None
) -> None:
    """List the grants that revoking GRANT would invalidate, including GRANT itself.

    See `audit graph draw` for TARGET. Recipients keep the data already sent: see `reach`.
    """
    tables = read_tables(target, genesis_path, token)
    lineage = Lineage(tables)
    matches = [grant_id for grant_id in lineage.grants if grant_id.startswith(grant.lower())]
    if len(grant) < PREFIX_LENGTH_MIN or len(matches) != 1:
        count = "more than one" if len(matches) > 1 else "no"
        remedy = '`audit sql "SELECT * FROM grants"` lists all: give the id, or its beginning.'
        raise CommandError(f"{count} grant matches {grant}", remedy)
    affected = lineage.find_revocation_impact(matches[0])
    _print_rows(
        f"Impact of revoking grant {grant[:16]}…", tables, AffectedGrant, affected, output_format
    )


@graph.command()
@click.argument("department")
@click.argument("target")
@GenesisOption
@FormatOption
@target_options
def leak(
    department: str, target: str, genesis_path: Path, output_format: str, token: str | None
) -> None:
    """List the data that a breach at DEPARTMENT would expose: all it publishes or has received.

    See `audit graph draw` for TARGET.
    """
    tables = read_tables(target, genesis_path, token)
    lineage = Lineage(tables)
    if department not in lineage.departments:
        raise CommandError(
            f"{department} is not a department of this ledger", "Check the short name."
        )
    title = f"Data exposed by a breach at {department}"
    _print_rows(title, tables, ExposedData, lineage.list_exposed_data(department), output_format)


@graph.command()
@click.argument("target")
@GenesisOption
@FormatOption
@target_options
def cycles(target: str, genesis_path: Path, output_format: str, token: str | None) -> None:
    """List sharing cycles, and whether a department's own data flows back to it.

    See `audit graph draw` for TARGET.
    """
    tables = read_tables(target, genesis_path, token)
    sharing_cycles = graphs.find_cycles(Lineage(tables))
    _print_rows("Sharing cycles", tables, graphs.Cycle, sharing_cycles, output_format)


@graph.command()
@click.argument("target")
@GenesisOption
@FormatOption
@target_options
def providers(target: str, genesis_path: Path, output_format: str, token: str | None) -> None:
    """Rank providers by how much other departments depend on them.

    See `audit graph draw` for TARGET.
    """
    tables = read_tables(target, genesis_path, token)
    ranking = graphs.rank_providers(Lineage(tables))
    _print_rows(
        "Dependence on each provider", tables, graphs.ProviderDependence, ranking, output_format
    )


@graph.command()
@click.argument("target")
@GenesisOption
@FormatOption
@target_options
def onward(target: str, genesis_path: Path, output_format: str, token: str | None) -> None:
    """List onward sharing that is no longer permitted or may be undeclared.

    See `audit graph draw` for TARGET. `origin-grant-invalid` means that exchanges are no longer
    allowed. `undeclared` marks a dataset with fields that its publisher had received earlier, which
    warrants an inquiry.
    """
    tables = read_tables(target, genesis_path, token)
    issues = Lineage(tables).find_onward_sharing_issues()
    _print_rows("Onward sharing to investigate", tables, OnwardSharingIssue, issues, output_format)


def _print_rows(
    title: str, tables: Tables, row_type: type, results: Sequence[Any], output_format: str
) -> None:
    columns = tuple(field.name for field in fields(row_type))
    rows = [tuple(_format_cell(value) for value in asdict(row).values()) for row in results]
    print_result(title, tables, QueryResult(columns, rows), output_format)


def _format_cell(value: Any) -> Any:
    return ", ".join(value) if isinstance(value, tuple) else value


def _describe_ledger(tables: Tables) -> str:
    return (
        f"ledger {tables.ledger_id.hex()[:16]}…, height {tables.height}, "
        f"{format_time(tables.time_ms)}, root {tables.root.hex()[:16]}…"
    )
