"""`concordat dataset`, `exchange` and `node`: a node's HTTP interface for people."""

import json
from typing import Any

import click

from cli.client import Client, ReasonOption, connect, node_options
from cli.lazy_group import LazyCommands
from cli.output import Failure, JsonOption, console, emit_json, table
from cli.write_options import DryOption
from contracts.catalogue import INTEGER
from contracts.refusals import format_time


@click.group(commands=LazyCommands({"import-xroad": "cli.import_xroad:import_xroad"}))
def exchange() -> None:
    """Exchanges of data under grants."""


@exchange.command("get")
@node_options
@click.argument("grant_id")
@click.option("--purpose", required=True, help="The grant's term.")
@click.option("--case", required=True, help="Case number; only a commitment enters the ledger.")
@click.option("--actor", help="The official or service that acts, as a pseudonym.")
@click.option("--where", multiple=True, help="field=value, each field once; all must hold.")
@click.option("--query", help='JSON instead of --where: {"where": {"age": {">=": 18}}}.')
@click.option("--all", "everything", is_flag=True, help="All rows, without a condition.")
@click.option("--field", "names", multiple=True, help="Fewer fields than the grant names.")
@DryOption
@JsonOption
def exchange_get(
    url: str,
    token: str | None,
    grant_id: str,
    purpose: str,
    case: str,
    actor: str | None,
    where: tuple[str, ...],
    query: str | None,
    everything: bool,
    names: tuple[str, ...],
    dry_run: bool,
    as_json: bool,
) -> None:
    """Get data under the grant GRANT_ID, with a certified receipt.

    \b
    concordat exchange get $GRANT --purpose dpv:RequestedServiceProvision \\
        --case A-17 --where id_number=SYN-000100
    concordat exchange get $GRANT --purpose dpv:ProvideOfficialStatistics \\
        --case S-3 --query '{"where": {"age": {">=": 18}}, "limit": 10}'
    """
    client = connect(url, token)
    asked = _query(where, query, everything=everything)
    if where:
        asked = {"where": _typed(client, grant_id, asked["where"])}
    body = {
        "grant_id": grant_id,
        "purpose": purpose,
        "case": case,
        "query": asked,
        "fields": list(names) or None,
        "actor": actor,
    }
    value = client.post("/v1/exchanges", body, dry_run=dry_run or None)
    following = value.get("next")
    while following is not None:
        page = client.get(f"/v1/exchanges/{value['exchange_id']}/rows", start=following)
        value["rows"] += page["rows"]
        following = value["next"] = page["next"]
    if as_json or dry_run:
        emit_json(value)
        return
    table(f"{len(value['rows'])} rows", value["fields"], value["rows"])
    console.print(f"receipt: record {value['receipt_record']} at height {value['height']}")


@exchange.command("find")
@node_options
@click.argument("case", required=False)
@click.option("--actor", help="Only those that this official or service asked for; a pseudonym.")
@ReasonOption
@JsonOption
def exchange_find(
    url: str, token: str | None, case: str | None, actor: str | None, reason: str, as_json: bool
) -> None:
    """List the exchanges that this node requested under the number CASE, also refused ones.

    The ledger has neither case numbers nor the names of those who read. Only the node that asked
    finds its exchanges by them. It shows nothing before a record of this look is certified, with
    the reason, but without case and actor.

    \b
    concordat exchange find A-17 --reason "the applicant objects"
    concordat exchange find --actor official-7 --reason "complaint 7"
    """
    if case is None and actor is None:
        raise click.UsageError("give a CASE, or --actor, or both")
    items = list(connect(url, token).pages("/v1/exchanges", case=case, actor=actor, reason=reason))
    items.sort(key=lambda item: item["time_ms"])
    if as_json:
        emit_json(items)
        return
    asked = " ".join(
        f"{word} {value}" for word, value in (("under case", case), ("by", actor)) if value
    )
    if not items:
        console.print(
            f"this node requested nothing {asked}. Is that spelled right? Another node of this "
            "department keeps its own requests.",
            markup=False,
        )
        return
    columns = ("exchange", "time", "ended", "dataset", "who", "fields", "query", "grant")
    rows = [
        (
            item["exchange_id"][:16],
            format_time(item["time_ms"]),
            item["failure"]["code"] if item["failure"] else f"received, height {item['height']}",
            item["dataset"],
            item["actor"],
            item["fields"],
            json.dumps(item["query"], ensure_ascii=False),
            item["grant_id"][:16],
        )
        for item in items
    ]
    table(f"requested {asked}", columns, rows)
    for why in dict.fromkeys(tuple(item["failure"].values()) for item in items if item["failure"]):
        console.print("{}: {}\n  what to do: {}".format(*why), markup=False)


def _query(where: tuple[str, ...], query: str | None, *, everything: bool) -> Any:
    if (query is not None) + bool(where) + everything != 1:
        raise click.UsageError("say which rows: by --where, or by --query, or --all of them")
    if everything:
        return {"all": True}
    if query is not None:
        try:
            return json.loads(query)
        except ValueError as error:
            raise Failure(f"--query is not JSON: {error}", "Put it into single quotes.") from None
    conditions: dict[str, Any] = {}
    for condition in where:
        name, separator, value = condition.partition("=")
        if not separator:
            raise Failure(f"--where {condition} is not field=value", "Use --query for others.")
        if name in conditions:
            raise click.UsageError(f"--where names {name} twice: write a query with --query")
        conditions[name] = value
    return {"where": conditions}


def _typed(client: Client, grant_id: str, conditions: dict[str, str]) -> dict[str, Any]:
    """Convert what was typed by the types of the dataset's fields. The node judges the rest."""
    known = client.get(f"/v1/grants/{grant_id}")
    described = client.get(f"/v1/datasets/{known['provider']}/{known['dataset']}/description")
    types = {field["name"]: field["type"] for field in described["fields"]}

    def convert(name: str, value: str) -> Any:
        if types.get(name) == "integer" and INTEGER.fullmatch(value):
            return int(value)
        if types.get(name) == "boolean":
            return {"true": True, "false": False}.get(value.lower(), value)
        return value

    return {name: convert(name, value) for name, value in conditions.items()}
