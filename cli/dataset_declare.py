"""`concordat dataset declare`: add what a service's description leaves out."""

from typing import Any

import click

from cli.dataset_add import (
    OFFER_TERMS,
    fetch_offer,
    find_latest_record,
    is_unchanged,
    parse_own_dataset_name,
    print_offer,
)
from cli.dataset_add_service import service_spelling_option
from cli.output import CommandError
from cli.write_options import Writer, write_command


@click.command("declare")
@click.argument("service")
@click.option(
    "--operation",
    "patterns",
    multiple=True,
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
@service_spelling_option
@write_command
def dataset_declare(
    writer: Writer, service: str, patterns: tuple[str, ...], spelling: str | None, **names: Any
) -> None:
    """Declare more of what a service accepts.

    Adds parameters, headers or media types to operations of this department's SERVICE. They apply
    to existing grants, and stay when a newer file is published. Undeclared headers are dropped.
    Undeclared parameters and bodies are refused if the operation is closed or has co-approvers.

    --spelling applies to the whole service, so it needs no --operation.

    \b
    concordat dataset declare registry/persons --operation 'get_*' \\
        --parameter language
    concordat dataset declare registry/persons --spelling '###.###.###-##'
    """
    from cli import service_source  # imports DuckDB

    if not any(names.values()) and spelling is None:
        raise CommandError(
            "there is nothing to declare",
            "Pass --slashes, --parameter, --header, --request-type or --spelling.",
        )
    if any(names.values()) and not patterns:
        raise click.UsageError("Missing option '--operation'.")
    if patterns and not any(names.values()):
        raise click.UsageError("--spelling applies to the whole service. Leave out --operation.")
    name = parse_own_dataset_name(writer.client, service)
    offer = fetch_offer(writer.client, name)
    if offer["service"] is None:
        raise CommandError(f"{service} is a table", "Use `concordat dataset change`.")
    published = {key: value for key, value in offer.items() if key not in OFFER_TERMS}
    with writer.output.previewing():
        offer |= service_source.add_declaration(published, patterns, names, spelling)
    if writer.output.is_table:
        print_offer(writer.client, offer, is_change=True)
    path = f"/v1/datasets/{name}"
    if is_unchanged(writer.client, offer, writer.client.write("PUT", path, offer, dry_run=True)):
        writer.skip(f"{name} already declares this", find_latest_record(writer.client, name))
    else:
        writer.post(path, offer, change=True)
