"""`concordat exchange`: request data under a grant, and find past exchanges."""

import json
import re
from typing import Any

import click

from cli.client import Client, ReasonOption, connect, node_options
from cli.grant_selection import describe_terms, grant_options
from cli.lazy_group import LazyCommands
from cli.output import (
    CommandError,
    ExitCode,
    Output,
    console,
    format_value,
    output_options,
    print_summary,
    print_table,
    print_wrapped,
    spell_out_terms,
)
from cli.terms import parse_dataset_or_id, resolve_exchange_purpose
from cli.write_options import DryRunOption, exit_with_dry_run
from common.click_help import SectionedGroup
from contracts.catalogue import INTEGER
from contracts.row_filters import NULL_KEYWORDS
from contracts.text_formatting import format_count
from ledger.timestamps import format_time

_ACTOR_KINDS = {
    "authenticated": "authenticated by the node",
    "named": "named by the application",
    "application": "no official named",
}

_WHERE = re.compile(r"(?P<name>[^\s=<>!]+)=(?!=)(?P<value>.*)", re.DOTALL)

_DOUBTFUL_VALUE = re.compile(r"[,;|，；、]|\A[\s<>!(\[]|\s\Z|\A\Z")
"""Finds a list, an operator, a stray blank or an unset variable, which data can also contain."""


@click.group(
    cls=SectionedGroup,
    commands=LazyCommands(
        {
            "export": "cli.export:export",
            "import-xroad": "cli.import_xroad:import_xroad",
        }
    ),
)
def exchange() -> None:
    """Exchange data under grants."""


@exchange.command("get")
@node_options
@click.argument("dataset", type=parse_dataset_or_id)
@grant_options
@click.option(
    "--case", required=True, help="Case number. The ledger stores only a commitment to it."
)
@click.option("--actor", help="Pseudonym of the acting official. Only with an app token.")
@click.option(
    "--where",
    multiple=True,
    help="Filter as field=value, with one literal value. Repeatable, once per field; all "
    "must match. field=null matches a missing value, and 'field=\"null\"' the text.",
)
@click.option("--query", help='JSON query instead of --where: {"where": {"age": {">=": 18}}}.')
@click.option("--all", "all_rows", is_flag=True, help="Request all rows, without a filter.")
@click.option(
    "--field", "names", multiple=True, help="Return only this field of the grant; repeatable."
)
@click.option(
    "--timeout-ms",
    type=click.IntRange(100, 600_000),
    help="The request's deadline. Default: the node's, usually 10,000.",
)
@DryRunOption
@output_options
def exchange_get(
    url: str,
    token: str | None,
    dataset: str,
    purpose: str | None,
    description: str | None,
    row_filter_digest: str | None,
    case: str,
    actor: str | None,
    where: tuple[str, ...],
    query: str | None,
    all_rows: bool,
    names: tuple[str, ...],
    timeout_ms: int | None,
    dry_run: bool,
    output: Output,
) -> None:
    """Request data under a grant, with a certified receipt.

    DATASET is PUBLISHER/NAME, for which the node chooses your grant, or the ID of a grant.

    \b
    concordat exchange get registry/residents --case A-17 \\
        --where id_number=SYN-000100
    concordat exchange get registry/residents --case S-3 \\
        --query '{"where": {"age": {">=": 18}}, "limit": 10}'
    """
    client = connect(url, token)
    query_body = _build_query(where, query, all_rows=all_rows)
    if where:
        query_body = {"where": _convert_conditions(client, dataset, query_body["where"])}
    body = {
        "dataset" if "/" in dataset else "grant_id": dataset,
        "purpose": resolve_exchange_purpose(client, dataset, purpose) if purpose else None,
        "case": case,
        "query": query_body,
        "fields": list(names) or None,
        "actor": actor,
    }
    # A node of 0.5.0 refuses these members, even if they are null.
    newer = {"description": description, "row_filter_digest": row_filter_digest}
    body |= {name: value for name, value in newer.items() if value is not None}
    client.timeout_s += (timeout_ms or 0) / 1000
    result = client.post("/v1/exchanges", body, dry_run=dry_run or None, timeout_ms=timeout_ms)
    if dry_run:
        exit_with_dry_run(result, output)
    if where and not result["rows"]:
        _check_values_are_plain(query_body["where"], result["exchange_id"])
    next_row = result.get("next")
    while next_row is not None:
        page = client.get(f"/v1/exchanges/{result['exchange_id']}/rows", start=next_row)
        result["rows"] += page["rows"]
        next_row = result["next"] = page["next"]
    title = format_count(len(result["rows"]), "row")
    if output.format == "csv":
        output.csv(result["fields"], result["rows"])
    else:
        output.result(result, lambda: print_table(title, result["fields"], result["rows"]))
    if not output.is_json:
        output.note(f"exchange: {result['exchange_id']}")
        output.note(f"receipt: record {result['receipt_record']} at height {result['height']}")
        if digest := result.get("row_filter_digest"):
            output.note(describe_terms(result["grant_version"], digest))


@exchange.command("find")
@node_options
@click.argument("case", required=False)
@click.option("--actor", help="Only exchanges requested by this actor pseudonym.")
@ReasonOption
@output_options
def exchange_find(
    url: str, token: str | None, case: str | None, actor: str | None, reason: str, output: Output
) -> None:
    """Find this node's exchanges by case number or actor.

    Denied exchanges are included. The ledger contains neither case numbers nor actors, so only the
    requesting node can search by them. The node returns nothing until this lookup is certified on
    the ledger. That record contains the reason, but not the case or the actor. Exchanges whose
    retention has ended are not found, because their case and actor have been destroyed.

    \b
    concordat exchange find A-17 --reason "the applicant objects"
    concordat exchange find --actor official-7 --reason "complaint 7"
    """
    if case is None and actor is None:
        raise click.UsageError("specify CASE, --actor, or both")
    client = connect(url, token)
    pages = list(client.iter_pages("/v1/exchanges", case=case, actor=actor, reason=reason))
    for gap in pages[0]["gaps"]:
        start, end = format_time(gap["from_ms"]), format_time(gap["until_ms"])
        output.note(f"incomplete: a restore has lost this node's exchanges from {start} to {end}")
    if other_nodes := pages[0]["other_nodes"]:
        names = ", ".join(node_id[:16] for node_id in other_nodes)
        output.note(f"only this node was searched; repeat with --url of the other nodes: {names}")
    items = [item for page in pages for item in page["items"]]
    items.sort(key=lambda item: item["time_ms"])
    output.result(items, lambda: _print_exchanges(items, case, actor))


def _print_exchanges(items: list[dict[str, Any]], case: str | None, actor: str | None) -> None:
    criteria = " ".join(
        f"{label} {value}" for label, value in (("under case", case), ("by", actor)) if value
    )
    if not items:
        console.print(
            f"this node has no request {criteria}. Check the spelling. Each node of a "
            "department stores only its own requests, and only until their retention ends.",
            markup=False,
        )
        return
    rows = [_describe_exchange(item) for item in items]
    # Values that all requests share are printed once, so that the table shows what differs.
    shared = {
        name: rows[0][name]
        for name in ("case", "identity", "actor", "application", "dataset", "fields", "grant")
        if all(row[name] == rows[0][name] for row in rows)
    }
    columns = [name for name in rows[0] if name not in shared]
    print_summary(f"requested {criteria}, as this node states", shared)
    title = format_count(len(rows), "request")
    print_table(title, columns, [[row[name] for name in columns] for row in rows])
    for failure in dict.fromkeys(
        tuple(item["failure"].values()) for item in items if item["failure"]
    ):
        text = "{}: {}\n  what to do: {}".format(*failure)
        print_wrapped(spell_out_terms(text, code=failure[0]))


def _describe_exchange(item: dict[str, Any]) -> dict[str, str]:
    failure = item["failure"]
    return {
        "exchange": item["exchange_id"][:16],
        "time": format_time(item["time_ms"]),
        "outcome": failure["code"] if failure else f"received, height {item['height']}",
        "case": item["case"],
        "identity": _ACTOR_KINDS[item["actor_kind"]],
        "actor": item["actor"],
        "application": item["application"] or "",
        "dataset": item["dataset"],
        "fields": format_value(item["fields"]),
        "query": json.dumps(item["query"], ensure_ascii=False),
        "grant": item["grant_id"][:16],
    }


def _build_query(where: tuple[str, ...], query: str | None, *, all_rows: bool) -> Any:
    if (query is not None) + bool(where) + all_rows != 1:
        raise click.UsageError("specify exactly one of --where, --query and --all")
    if all_rows:
        return {"all": True}
    if query is not None:
        try:
            return json.loads(query)
        except ValueError as error:
            raise CommandError(
                f"--query is not JSON: {error}",
                "Enclose it in single quotes.",
                exit_code=ExitCode.USAGE,
            ) from None
    conditions: dict[str, Any] = {}
    for condition in where:
        if (match := _WHERE.fullmatch(condition)) is None:
            raise CommandError(
                f"--where {condition} is not field=value",
                'Use --query for other filters, such as {"where": {"age": {">=": 18}}}.',
                exit_code=ExitCode.USAGE,
            )
        name, value = match.groups()
        if name in conditions:
            raise click.UsageError(f"--where specifies {name} twice: use --query instead")
        conditions[name] = value
    return {"where": conditions}


def _check_values_are_plain(conditions: dict[str, Any], exchange_id: str) -> None:
    """Refuse to report an empty result if a value of --where may not be meant literally."""
    for name, value in conditions.items():
        if isinstance(value, str) and _DOUBTFUL_VALUE.search(value):
            raise CommandError(
                f"--where took {value!r} as one literal value of {name}, and no row matched "
                f"(exchange {exchange_id[:16]})",
                'Use --query for a list such as {"where": {"district": {"in": ["Hill", "Lake"]}}}, '
                "for a comparison, or if the value is meant literally.",
                exit_code=ExitCode.USAGE,
            )


def _convert_conditions(client: Client, dataset: str, conditions: dict[str, str]) -> dict[str, Any]:
    """Convert filter values to their fields' types. The node validates the remaining ones."""
    if "/" not in dataset:
        grant = client.get(f"/v1/grants/{dataset}")
        dataset = f"{grant['provider']}/{grant['dataset']}"
    description = client.get(f"/v1/datasets/{dataset}/description")
    types = {field["name"]: field["type"] for field in description["fields"]}
    # Values often come from data, so only a field's name or an "or" shows a second condition.
    names = "|".join(map(re.escape, types))
    ambiguous = re.compile(
        rf"""(?a:\b)({names})(\s*!?[=<>]|\s+in\s*\()|\s(or|OR)\s|\|\||\A["'“].*["'”]\Z"""
    )

    def convert(name: str, value: str) -> Any:
        if value in NULL_KEYWORDS:
            return None
        if value in (f'"{keyword}"' for keyword in NULL_KEYWORDS):
            return value.strip('"')
        if ambiguous.search(value):
            raise click.UsageError(
                f"--where takes one value of {name}, without quotes: repeat --where for each "
                "condition, and use --query for alternatives or if the value is meant literally"
            )
        if types.get(name) == "integer" and INTEGER.fullmatch(value):
            return int(value)
        if types.get(name) == "boolean":
            return {"true": True, "false": False}.get(value.lower(), value)
        return value

    return {name: convert(name, value) for name, value in conditions.items()}
