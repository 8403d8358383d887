"""`concordat dataset declare`: add what a service's description leaves out."""

from typing import Any

import click

from cli.dataset_add import OFFER_TERMS, fetch_offer, parse_own_dataset_name, print_offer
from cli.output import CommandError
from cli.write_options import Writer, write_command


@click.command("declare")
@click.argument("service")
@click.option(
    "--operation",
    "patterns",
    multiple=True,
    required=True,
    metavar="PATTERN",
    help="An operation's name or 'METHOD /path', with * for any text; repeatable.",
)
@click.option("--parameter", "parameters", multiple=True, help="A query parameter; repeatable.")
@click.option("--header", "headers", multiple=True, help="A request header; repeatable.")
@click.option(
    "--request-type", "request_types", multiple=True, help="A body's media type; repeatable."
)
@click.option(
    "--slashes",
    "allows_slashes",
    is_flag=True,
    help="The parameter that ends the path may have slashes, as a file's path does.",
)
@write_command
def dataset_declare(writer: Writer, service: str, patterns: tuple[str, ...], **names: Any) -> None:
    """Declare more of what an operation accepts.

    Adds parameters, headers or media types to operations of this department's SERVICE. They apply
    to existing grants, and stay when a newer file is published. Undeclared headers are dropped.
    Undeclared parameters and bodies are refused if the operation is closed or has co-approvers.

    \b
    concordat dataset declare registry/persons --operation 'get_*' \\
        --parameter language
    """
    from cli import service_source  # imports DuckDB

    if not any(names.values()):
        raise CommandError(
            "there is nothing to declare",
            "Pass --slashes, --parameter, --header or --request-type.",
        )
    name = parse_own_dataset_name(writer.client, service)
    offer = fetch_offer(writer.client, name)
    if offer["service"] is None:
        raise CommandError(f"{service} is a table", "Use `concordat dataset change`.")
    published = {key: value for key, value in offer.items() if key not in OFFER_TERMS}
    with writer.output.previewing():
        offer |= service_source.add_declaration(published, patterns, names)
    if writer.output.is_table:
        print_offer(writer.client, offer, is_change=True)
    writer.post(f"/v1/datasets/{name}", offer, change=True)
