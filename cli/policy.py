"""`concordat policy`: policies for automatic decisions."""

from typing import BinaryIO

import click

from cli.client import connect, names_of, node_options
from cli.output import Failure, JsonOption, console, emit_json, table
from cli.write_options import Writer, writes


@click.group()
def policy() -> None:
    """Policies in Cedar, by which a provider decides requests without a person."""


@policy.command("show")
@click.argument("dataset_name", metavar="PUBLISHER/DATASET")
@node_options
def policy_show(dataset_name: str, url: str, token: str | None) -> None:
    """Show the policy in force for a dataset."""
    publisher, name = names_of(dataset_name)
    answer = connect(url, token).request("GET", f"/v1/policies/{publisher}/{name}")
    console.print(answer.text, markup=False, end="")


@policy.command("try")
@click.argument("dataset")
@click.argument("file", type=click.File("rb"))
@node_options
@JsonOption
def policy_try(dataset: str, file: BinaryIO, url: str, token: str | None, as_json: bool) -> None:
    """Show how the policy in FILE would have decided past requests for DATASET.

    A steward decides a renewal with limits and a second grant with limits, even if the policy
    permits them. This policy approves requests for at most 100 rows:

    \b
    permit(principal, action, resource)
    when { context.rows_max > 0 && context.rows_max <= 100 };
    """
    items = connect(url, token).post(f"/v1/policies/{dataset}/simulate", _body(file))
    if as_json:
        emit_json(items)
        return
    rows = [
        (
            item["grant_id"][:16],
            item["consumer"],
            item["purpose"],
            item["status"],
            item["verdict"],
            ", ".join(item["policies"]),
        )
        for item in items
    ]
    columns = ("grant", "consumer", "purpose", "status", "policy says", "by")
    table(f"{len(items)} requests", columns, rows)


@policy.command("publish")
@click.argument("dataset")
@click.argument("file", type=click.File("rb"))
@writes
def policy_publish(writer: Writer, dataset: str, file: BinaryIO) -> None:
    """Decide requests for this department's DATASET by the policy in FILE from now on."""
    writer.post(f"/v1/policies/{dataset}", _body(file))


@policy.command("withdraw")
@click.argument("dataset")
@click.option("--reason", required=True, help="Why; it goes on the ledger.")
@writes
def policy_withdraw(writer: Writer, dataset: str, reason: str) -> None:
    """Let stewards decide requests for DATASET again."""
    writer.post(f"/v1/policies/{dataset}/withdraw", {"reason": reason})


def _body(file: BinaryIO) -> dict[str, str]:
    try:
        return {"policy": file.read().decode("utf-8")}
    except UnicodeDecodeError:
        raise Failure(f"{file.name} is not text in UTF-8", "Save the policy as UTF-8.") from None
