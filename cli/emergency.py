"""`concordat emergency`: declare, confirm and review emergencies."""

from functools import partial
from typing import Any

import click
from click.core import ParameterSource

from cli.client import connect, node_options
from cli.grant_request import build_request_body, request_options
from cli.grant_submit import check_approval, submit_grant_record
from cli.grant_text import (
    format_status,
    summarize_version,
)
from cli.output import (
    Output,
    output_options,
    print_summary,
    print_table,
)
from cli.prompts import confirm_on_terminal
from cli.write_options import Writer, write_command
from common.click_help import SectionedGroup
from common.id_prefix import normalize_id


@click.group(cls=SectionedGroup)
def emergency() -> None:
    """Declare, confirm and review emergencies.

    The consumer declares an emergency, the provider confirms it, and it is reviewed afterwards.
    """


@emergency.command("declare")
@click.argument("dataset_name", metavar="PUBLISHER/DATASET")
@click.option(
    "--situation", required=True, help="Description of the emergency; visible to all members."
)
@partial(request_options, days=1, unlimited="defaults to the most that the ledger's settings allow")
@write_command
def emergency_declare(
    writer: Writer,
    dataset_name: str,
    situation: str,
    **options: Any,
) -> None:
    """Declare an emergency, as the consumer.

    The record id is the grant id. By default the grant lasts one day, or --hours if given, and
    allows as many exchanges as the ledger's settings permit. For personal data, every query must
    identify its subjects.

    \b
    concordat emergency declare health/patients \\
        --situation "the river floods the old town" --field name \\
        --purpose "Public benefit" --legal-basis "Vital interest" --days 1 \\
        --exchanges-max 200
    """
    from cli.grant_repeats import skip_repeated_request  # slow to import

    source = click.get_current_context().get_parameter_source("days")
    if options["hours"] and source is ParameterSource.DEFAULT:
        options["days"] = 0
    if not options["exchanges_max"]:
        settings = writer.client.get("/v1/consortium")["settings"]
        options["exchanges_max"] = settings["emergency-exchanges-max"]
    body = build_request_body(writer.client, dataset_name, options) | {"situation": situation}
    if not skip_repeated_request(writer, body):
        submit_grant_record(writer, "/v1/emergencies", body)


@emergency.command("confirm")
@click.argument("grant_id", type=normalize_id)
@write_command
def emergency_confirm(writer: Writer, grant_id: str) -> None:
    """Confirm an emergency, as the provider.

    The command prints the terms and, on a terminal, asks before it signs.
    """
    path = f"/v1/emergencies/{grant_id}/confirm"
    if writer.output.is_table:
        details = writer.client.get(f"/v1/grants/{grant_id}", consistent=True)
        summary = check_approval(writer, path, None, summarize_version(details, writer.client.zone))
        print_summary(f"emergency {details['grant_id']}", summary)
        if not writer.dry_run:
            confirm_on_terminal("Confirm the emergency?")
    submit_grant_record(writer, path, None, grant_id)


@emergency.command("review")
@click.argument("grant_id", type=normalize_id)
@click.option(
    "--verdict",
    type=click.Choice(["justified", "unjustified"]),
    required=True,
    help="The result of the review.",
)
@click.option("--findings", required=True, help="The findings; visible to all members.")
@write_command
def emergency_review(
    writer: Writer,
    grant_id: str,
    verdict: str,
    findings: str,
) -> None:
    """Record whether an emergency was justified.

    A co-approver reviews it or, without one, the provider. "unjustified" revokes the grant, and
    "justified" is possible only after the grant has ended. Once the review is overdue, any other
    department can submit it.

    \b
    concordat emergency review $GRANT --verdict justified \\
        --findings "two hundred people were found"
    """
    body = {"verdict": verdict, "findings": findings}
    submit_grant_record(writer, f"/v1/emergencies/{grant_id}/review", body, grant_id)


@emergency.command("list")
@node_options
@output_options
def emergency_list(url: str, token: str | None, output: Output) -> None:
    """List emergency grants and the results of their reviews."""
    items = list(connect(url, token).pages("/v1/emergencies"))
    rows = [
        (
            item["grant_id"][:16],
            item["consumer"],
            f"{item['provider']}/{item['dataset']}",
            item["emergency"]["situation"],
            format_status(item),
            item["emergency"]["verdict"] or "no review",
            item["exchanges"],
        )
        for item in items
    ]
    columns = ("grant", "consumer", "dataset", "situation", "status", "review", "exchanges")
    output.result(items, lambda: print_table("emergencies", columns, rows))
