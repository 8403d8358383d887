"""`concordat dataset`, `exchange` and `node`: a node's HTTP interface for people."""

import json
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click

from cli.client import Client, ReasonOption, connect, names_of, node_options
from cli.groups import Commands
from cli.show import Failure, JsonOption, console, emit_json, fields, table
from cli.writing import DryOption, Writer, writes
from contracts.catalog import INTEGER
from contracts.refusals import moment


@click.group()
def node() -> None:
    """State of a node."""


@node.command("status")
@node_options
@JsonOption
def node_status(url: str, token: str | None, as_json: bool) -> None:
    """Show whether a node is healthy, its checks, role, heights and peers.

    The checks are those of `concordat-node doctor`.
    """
    value = connect(url, token).get("/v1/status")
    if as_json:
        emit_json(value)
        return
    peers, checks = value.pop("peers"), value.pop("checks")
    names = {peer["node_id"]: peer["department"] for peer in peers}
    names[value["node_id"]] = value["department"]
    value["leader"] = names.get(value["leader"], value["leader"])
    fields(f"{value['department']} at {url}", value)
    table(
        "peers",
        ("department", "node", "connected", "match index"),
        [
            (peer["department"], peer["node_id"][:16], peer["connected"], peer["match_index"])
            for peer in peers
        ],
    )
    for check in checks:
        console.print(f"{check['state']:8} {check['name']:12} {check['text']}", markup=False)
        if check["remedy"]:
            console.print(f"{'':8} {'what to do:':12} {check['remedy']}", markup=False)


@click.group()
def dataset() -> None:
    """The catalogue."""


@dataset.command("list")
@node_options
@click.option("--publisher", help="Only this department's.")
@JsonOption
def dataset_list(url: str, token: str | None, publisher: str | None, as_json: bool) -> None:
    """List datasets.

    \b
    concordat dataset list --publisher civil-affairs
    """
    items = list(connect(url, token).pages("/v1/datasets", publisher=publisher))
    if as_json:
        emit_json(items)
        return
    rows = [
        (
            f"{item['publisher']}/{item['name']}",
            item["title"],
            item["classification"],
            item["sharing"],
            item["status"],
            len(item["fields"]),
        )
        for item in items
    ]
    table("datasets", ("dataset", "title", "classification", "sharing", "status", "fields"), rows)


@dataset.command("show")
@node_options
@click.argument("name")
@JsonOption
def dataset_show(url: str, token: str | None, name: str, as_json: bool) -> None:
    """Show the dataset NAME (publisher/name) with its fields."""
    names_of(name)
    client = connect(url, token)
    value = client.get(f"/v1/datasets/{name}")
    described = client.get(f"/v1/datasets/{name}/description")
    if as_json:
        emit_json(value | {"description": described})
        return
    value.pop("fields")
    fields(name, value)
    rows = [(f["name"], f["type"], f["meaning"]) for f in described["fields"]]
    table("fields", ("field", "type", "meaning"), rows)


@dataset.command("propose")
@node_options
@click.argument("name")
@click.option(
    "-o",
    "--output",
    type=click.Path(path_type=Path, dir_okay=False),
    help="File to write, for `dataset publish`; nothing is overwritten.",
)
@JsonOption
def dataset_propose(
    url: str, token: str | None, name: str, output: Path | None, as_json: bool
) -> None:
    """Draft the dataset NAME from its source, as a file to complete.

    `[sources]` in node.toml names the source.

    \b
    concordat dataset propose residents -o residents.json
    """
    value = connect(url, token).get(f"/v1/sources/{name}")
    offer = value["offer"]
    if not offer["fields"]:
        reasons = "".join(f"\n  {each}" for each in value["left_out"]) or " it has no columns"
        raise Failure(
            f"no field can hand over a column of {name}:{reasons}",
            "Correct the source or its settings in node.toml, then reload the node and ask again.",
        )
    if output is not None:
        try:
            with output.open("x", encoding="utf-8") as file:
                json.dump(offer, file, ensure_ascii=False, indent=2)
                file.write("\n")
        except OSError as error:
            raise Failure(f"{output}: {error.strerror}", "Choose another name.") from None
    if as_json:
        emit_json(value)
        return
    table(name, ("field", "type"), [(each["name"], each["type"]) for each in offer["fields"]])
    for each in value["left_out"]:
        console.print(f"no field can hand over {each}", markup=False)
    if value["columns"]:
        pairs = ", ".join(
            f"{key} = {json.dumps(each, ensure_ascii=False)}"
            for key, each in value["columns"].items()
        )
        console.print(
            f"first add to the source in node.toml: columns = {{ {pairs} }}", markup=False
        )
    named = output or "the file that -o writes"
    for line in (
        f"next: complete {named}. Remove the fields that nobody should get, say what the others",
        "mean, and decide on classification, sharing and subject_field. Then:",
        f"concordat dataset publish {output or 'FILE'}",
    ):
        console.print(line, markup=False)


def _offers(command: Any) -> Any:
    """Add the argument and the options of a command that writes a dataset's description."""
    unfit = click.option(
        "--unfit", is_flag=True, help="Offer also fields that the source cannot hand over."
    )
    return click.argument("offer", type=click.File("rb"))(unfit(writes(command)))


@dataset.command("publish")
@_offers
def dataset_publish(writer: Writer, offer: Any, unfit: bool) -> None:
    """Publish the dataset that the JSON file OFFER describes (- for standard input).

    OFFER is the JSON body of `POST /v1/datasets`. The command first reads a sample of the source,
    and writes nothing if the source cannot hand over a field.

    \b
    concordat dataset publish residents.json --idempotency-key residents-1
    """
    body = _json(offer)
    if _write_offer(writer, "/v1/datasets", body, unfit=unfit) is not None:
        name = f"{writer.client.get('/v1/status')['department']}/{body['name']}"
        console.print(f"next: others ask for it, as `concordat grant request {name} --help` says")


@dataset.command("change")
@_offers
def dataset_change(writer: Writer, offer: Any, unfit: bool) -> None:
    """Change this department's dataset to what the JSON file OFFER describes.

    Take the file that `dataset publish` had, and change it. Fields may be added, but not removed.
    Grants do not change. A consumer that needs a new field amends its grant.

    \b
    concordat dataset change residents.json
    """
    body = _json(offer)
    name = body.get("name") if isinstance(body, dict) else None
    if not isinstance(name, str):
        raise Failure(f"{offer.name} has no name of a dataset", "Take the file that published it.")
    _write_offer(writer, f"/v1/datasets/{quote(name, safe='')}", body, unfit=unfit, change=True)


def _write_offer(
    writer: Writer, path: str, body: Any, *, unfit: bool, change: bool = False
) -> Any | None:
    """Write a dataset's description, unless the source cannot hand over a field of it.

    Returns the answer for a person who reads on, else None.
    """
    if not unfit and not writer.dry_run:
        tried = writer.client.write("PUT" if change else "POST", path, body, dry_run=True)
        if tried["warnings"]:
            reasons = "".join(f"\n  {each}" for each in tried["warnings"])
            raise Failure(
                f"nothing was written: the source cannot hand over every field:{reasons}",
                "Correct the source, or the fields in the file. After a change of node.toml: "
                "`systemctl reload concordat`. --unfit offers them anyway.",
            )
    return writer.post(path, body, change=change)


@dataset.command("withdraw")
@click.argument("name")
@click.option("--reason", required=True, help="Why; it goes on the ledger.")
@writes
def dataset_withdraw(writer: Writer, name: str, reason: str) -> None:
    """End this department's dataset NAME."""
    writer.post(f"/v1/datasets/{name}/withdraw", {"reason": reason})


@click.group(commands=Commands({"import-xroad": "cli.imports:import_xroad"}))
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
            moment(item["time_ms"]),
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


def _json(file: Any) -> Any:
    try:
        return json.load(file)
    except ValueError as error:
        raise Failure(
            f"{file.name} is not JSON: {error}", "See docs/reference/format-fields.md."
        ) from None
