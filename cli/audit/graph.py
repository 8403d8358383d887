"""`concordat audit graph`: answers questions about who shares which data with whom."""

import json
from collections.abc import Sequence
from dataclasses import asdict, fields
from pathlib import Path
from typing import Any

import click
import networkx as nx

from audit.id_prefix import SHORT_MIN
from audit.reports import graph as graphs
from audit.reports.heatmap_svg import draw as draw_picture
from audit.reports.lineage import Exposure, HeldData, Onward, Sharing, Stopped
from audit.reports.queries import AnswerTable
from audit.reports.tables import Tables
from cli.audit.ask import FormOption, read_tables, show_answer, stated
from cli.audit.prove import GenesisOption, write_new
from cli.client import target_options
from cli.output import Failure, console
from contracts.refusals import format_time


@click.group()
def graph() -> None:
    """Departments, datasets, grants, exchanges and derived data as a graph.

    The graph shows what went through Concordat. It counts derived data as showing every field that
    its publisher had received under the grants in `derived_from`. A query may have asked for fewer
    fields, and a department may do with data what it does not declare.
    """


@graph.command()
@click.argument("target")
@GenesisOption
@click.option(
    "-o",
    "--output",
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    help="File to write: .svg, .graphml or .json; nothing is overwritten.",
)
@target_options
def draw(target: str, genesis_path: Path, output: Path, token: str | None) -> None:
    """Draw the sharing graph of the ledger in TARGET, or write it for other tools.

    TARGET is a data directory or copy, an export, or a running node's URL; verify it first.

    \b
    concordat audit graph draw node-a/data --genesis genesis.json -o sharing.svg
    concordat audit graph draw public --genesis genesis.json -o sharing.graphml
    """
    tables = read_tables(target, genesis_path, token)
    sharing = Sharing(tables)
    match output.suffix:
        case ".svg":
            data = draw_picture(sharing, title="Who shares what with whom", note=_of(tables))
        case ".graphml":
            data = graphs.as_graphml(sharing)
        case ".json":
            linked = nx.node_link_data(graphs.sharing_graph(sharing), edges="edges")
            data = json.dumps(stated(tables) | linked, ensure_ascii=False, indent=1).encode()
        case _:
            raise click.UsageError(f"{output}: write .svg, .graphml or .json")
    write_new(output, data)
    console.print(f"{output}: {_of(tables)}", markup=False)


@graph.command()
@click.argument("dataset")
@click.argument("target")
@click.option("--field", help="One of its fields; without it, any of them.")
@GenesisOption
@FormOption
@target_options
def reach(
    dataset: str,
    target: str,
    field: str | None,
    genesis_path: Path,
    form: str,
    token: str | None,
) -> None:
    """List who can have seen DATASET (publisher/name), directly or through derived data.

    TARGET as for `audit graph draw`. `publishes`, `read` and `derived`: it can have been seen.
    `may read` and `may derive`: a grant allows it, but nothing was sent under it yet.

    \b
    concordat audit graph reach civil-affairs/residents node-a/data \\
        --genesis genesis.json --field address
    """
    tables = read_tables(target, genesis_path, token)
    try:
        found = Sharing(tables).reach(dataset, field)
    except KeyError:
        what = dataset if field is None else f"{dataset} with a field {field}"
        raise Failure(
            f"there is no dataset {what}", '`audit sql "SELECT * FROM datasets"` lists all.'
        ) from None
    of = dataset if field is None else f"{field} of {dataset}"
    _show(f"Who can have seen {of}", tables, Exposure, found, form)


@graph.command()
@click.argument("grant")
@click.argument("target")
@GenesisOption
@FormOption
@target_options
def revocation(grant: str, target: str, genesis_path: Path, form: str, token: str | None) -> None:
    """List the grants that would stop if GRANT were revoked, including itself.

    TARGET as for `audit graph draw`. Data that was sent stays with its receivers: see `reach`.
    """
    tables = read_tables(target, genesis_path, token)
    sharing = Sharing(tables)
    meant = [each for each in sharing.grants if each.startswith(grant.lower())]
    if len(grant) < SHORT_MIN or len(meant) != 1:
        count = "more than one" if len(meant) > 1 else "no"
        remedy = '`audit sql "SELECT * FROM grants"` lists all: give the id, or its beginning.'
        raise Failure(f"{count} grant is meant by {grant}", remedy)
    found = sharing.stopped_by(meant[0])
    _show(f"What stops if grant {grant[:16]}… is revoked", tables, Stopped, found, form)


@graph.command()
@click.argument("department")
@click.argument("target")
@GenesisOption
@FormOption
@target_options
def leak(department: str, target: str, genesis_path: Path, form: str, token: str | None) -> None:
    """List the data that a leak at DEPARTMENT exposes: all that it publishes or has received.

    TARGET as for `audit graph draw`.
    """
    tables = read_tables(target, genesis_path, token)
    sharing = Sharing(tables)
    if department not in sharing.departments:
        raise Failure(f"{department} is no department of this ledger", "Check the short name.")
    title = f"What {department} holds, and can lose"
    _show(title, tables, HeldData, sharing.holdings(department), form)


@graph.command()
@click.argument("target")
@GenesisOption
@FormOption
@target_options
def cycles(target: str, genesis_path: Path, form: str, token: str | None) -> None:
    """List departments that share in a circle, and whether a department's own data comes back.

    TARGET as for `audit graph draw`.
    """
    tables = read_tables(target, genesis_path, token)
    found = graphs.cycles(Sharing(tables))
    _show("Departments that share in a circle", tables, graphs.Cycle, found, form)


@graph.command()
@click.argument("target")
@GenesisOption
@FormOption
@target_options
def providers(target: str, genesis_path: Path, form: str, token: str | None) -> None:
    """List how much others depend on each provider, the one hardest to replace first.

    TARGET as for `audit graph draw`.
    """
    tables = read_tables(target, genesis_path, token)
    found = graphs.providers(Sharing(tables))
    _show("How much hangs on each provider", tables, graphs.Dependence, found, form)


@graph.command()
@click.argument("target")
@GenesisOption
@FormOption
@target_options
def onward(target: str, genesis_path: Path, form: str, token: str | None) -> None:
    """List data that may no longer be shared on, and data that may be shared on undeclared.

    TARGET as for `audit graph draw`. `origin-grant-invalid`: no exchange is allowed any more.
    `undeclared`: a dataset with fields that its publisher had received before, a reason to ask.
    """
    tables = read_tables(target, genesis_path, token)
    found = Sharing(tables).onward()
    _show("Sharing further, to be looked into", tables, Onward, found, form)


def _show(title: str, tables: Tables, form: type, found: Sequence[Any], shown_as: str) -> None:
    columns = tuple(each.name for each in fields(form))
    rows = [tuple(_plain(value) for value in asdict(each).values()) for each in found]
    show_answer(title, tables, AnswerTable(columns, rows), shown_as)


def _plain(value: Any) -> Any:
    return ", ".join(value) if isinstance(value, tuple) else value


def _of(tables: Tables) -> str:
    return (
        f"ledger {tables.ledger_id.hex()[:16]}…, height {tables.height}, "
        f"{format_time(tables.time_ms)}, root {tables.root.hex()[:16]}…"
    )
