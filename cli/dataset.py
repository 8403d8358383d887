"""`concordat dataset`: list, publish, change and withdraw datasets."""

import json
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click

from cli.client import connect, names_of, node_options
from cli.output import Failure, JsonOption, console, emit_json, fields, table
from cli.write_options import Writer, writes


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
        reasons = "".join(f"\n  {each}" for each in value["skipped_columns"]) or " it has no columns"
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
    for each in value["skipped_columns"]:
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


def _json(file: Any) -> Any:
    try:
        return json.load(file)
    except ValueError as error:
        raise Failure(
            f"{file.name} is not JSON: {error}", "See docs/reference/format-fields.md."
        ) from None
