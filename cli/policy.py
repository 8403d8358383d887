"""`concordat policy`: manage the policies that decide grant requests automatically."""

from contextlib import suppress
from typing import BinaryIO

import click

from cli.client import connect, node_options, parse_dataset_name
from cli.output import CommandError, Output, console, output_options, print_table
from cli.write_options import Writer, write_command
from common.click_help import SectionedGroup
from common.file_limits import DOCUMENT_FILE
from common.text_files import read_text_file
from contracts.text_formatting import format_count
from contracts.vocabularies import term_title


@click.group(cls=SectionedGroup)
def policy() -> None:
    """Decide grant requests automatically, with Cedar policies."""


@policy.command("show")
@click.argument("dataset_name", metavar="PUBLISHER/DATASET")
@node_options
@output_options
def policy_show(dataset_name: str, url: str, token: str | None, output: Output) -> None:
    """Show a dataset's current policy."""
    publisher, name = parse_dataset_name(dataset_name)
    response = connect(url, token).request("GET", f"/v1/policies/{publisher}/{name}")
    result = {"dataset": dataset_name, "policy": response.text}
    output.result(result, lambda: console.print(response.text, end=""))


@policy.command("simulate")
@click.argument("dataset")
@click.argument("file", type=click.File("rb"))
@node_options
@output_options
def policy_simulate(
    dataset: str, file: BinaryIO, url: str, token: str | None, output: Output
) -> None:
    """Show how a policy would have decided past requests.

    FILE contains a Cedar policy for DATASET. A renewal with limits, a second grant with limits, a
    request after a revocation or during a suspension, and one for a nested field under consent go
    to a steward, even if the policy permits them.

    This policy approves requests for at most 100 rows:

    \b
    permit(principal, action, resource)
    when { context.rows_max > 0 && context.rows_max <= 100 };
    """
    items = connect(url, token).post(f"/v1/policies/{dataset}/simulate", _read_policy(file))
    rows = [
        (
            item["grant_id"][:16],
            item["consumer"],
            term_title(item["purpose"]),
            item["status"],
            item["verdict"],
            ", ".join(item["policies"]),
        )
        for item in items
    ]
    columns = ("grant", "consumer", "purpose", "status", "verdict", "by")
    output.result(items, lambda: print_table(format_count(len(items), "request"), columns, rows))


@policy.command("publish")
@click.argument("dataset")
@click.argument("file", type=click.File("rb"))
@write_command
def policy_publish(writer: Writer, dataset: str, file: BinaryIO) -> None:
    """Publish a policy that decides pending and future requests.

    FILE contains a Cedar policy for this department's DATASET.
    """
    body, published = _read_policy(file), None
    with suppress(CommandError):  # it has no policy, or the write reports the problem
        path = f"/v1/policies/{writer.client.get('/v1/whoami')['department']}/{dataset}"
        published = writer.client.request("GET", path, parameters={"consistent": True}).text
    # A retry gets the first attempt's record, which only the node can find quickly.
    if published == body["policy"] and writer.idempotency_key is None:
        writer.skip(f"{dataset} already has this policy")
    else:
        writer.post(f"/v1/policies/{dataset}", body)


@policy.command("withdraw")
@click.argument("dataset")
@click.option("--reason", required=True, help="The reason; recorded on the ledger.")
@write_command
def policy_withdraw(writer: Writer, dataset: str, reason: str) -> None:
    """Withdraw a dataset's policy, so that stewards decide again."""
    writer.post(f"/v1/policies/{dataset}/withdraw", {"reason": reason})


def _read_policy(file: BinaryIO) -> dict[str, str]:
    try:
        return {"policy": read_text_file(file, DOCUMENT_FILE).decode()}
    except UnicodeDecodeError:
        raise CommandError(f"{file.name} is not valid UTF-8", "Save the policy as UTF-8.") from None
