"""`concordat grant request` and `concordat grant amend`: ask for terms, as the consumer."""

import time
from collections.abc import Callable
from typing import Any

import click
from click.core import ParameterSource

from cli.client import Client, parse_dataset_name
from cli.grant_amendment import amendment_options, build_amendment
from cli.grant_options import build_limits, build_period, term_options
from cli.grant_submit import print_term_changes, submit_grant_record
from cli.output import error_console
from cli.terms import resolve_term
from cli.time_options import BoundType, resolve_bound
from cli.write_options import Writer, write_command
from common.click_options import add_options
from common.id_prefix import normalize_id


def request_options(
    command: Callable[..., None], *, days: int = 365, unlimited: str = "0 for no limit"
) -> Callable[..., None]:
    """Add the options of `term_options`, and those for the terms that a grant keeps for life."""

    def term(name: str, noun: str, example: str) -> Callable[..., Any]:
        help_text = f'A {noun} from the vocabulary, such as "{example}".'
        return click.option(name, required=True, help=help_text)

    options = (
        term("--purpose", "purpose", "Service provision"),
        term("--legal-basis", "legal basis", "Legal obligation"),
        click.option(
            "--folded", is_flag=True, help="Show one access log entry per day, not per exchange."
        ),
        click.option(
            "--deferred-until",
            type=BoundType(),
            help="Hide exchanges from data subjects until this time, or the start of this day, in "
            "the node's time zone. They are disclosed 36 hours later.",
        ),
    )
    return term_options(add_options(command, *options), days=days, unlimited=unlimited)


@click.command("request")
@click.argument("dataset_name", metavar="PUBLISHER/DATASET")
@request_options
@write_command
def grant_request(
    writer: Writer,
    dataset_name: str,
    **options: Any,
) -> None:
    """Request a grant.

    The response's record id is the grant id. If your department has already requested these
    terms, the command names that grant, and writes nothing.

    \b
    concordat grant request civil-affairs/residents --field name \\
        --purpose "Requested service provision" --description "social housing" \\
        --legal-basis "Legal obligation" --legal-reference "Housing Act §4"
    """
    from cli.grant_repeats import skip_repeated_request  # slow to import

    body = build_request_body(writer.client, dataset_name, options)
    if skip_repeated_request(writer, body):
        return
    submit_grant_record(writer, "/v1/grants", body)
    if not options["applications"] and not options["no_applications"]:
        error_console.print(
            "warning: the request names no application, so only stewards can use the grant. "
            "To name one, retract it and request again with --application NAME, or use "
            "`concordat grant amend --add-application` once it is approved."
        )


@click.command("amend")
@click.argument("grant_id", type=normalize_id)
@term_options
@amendment_options
@write_command
def grant_amend(writer: Writer, grant_id: str, **options: Any) -> None:
    """Change or renew a grant, as the consumer.

    Terms that no option names stay as they are, except that a renewal starts now. --field, --mode,
    --where and --application replace the whole list, and '' clears the description or the legal
    reference. The command prints what changes; use --dry-run to see that first. For another
    dataset, purpose, legal basis or disclosure, use `concordat grant request`.

    \b
    concordat grant amend $GRANT --add-field born --days 730
    """
    from cli.grant_repeats import skip_repeated_amendment  # slow to import

    get_source = click.get_current_context().get_parameter_source
    if all(get_source(name) is ParameterSource.DEFAULT for name in options):
        raise click.UsageError("say what to change, such as --add-field NAME or --days 365")
    current = writer.client.get(f"/v1/grants/{grant_id}", consistent=True)
    body = build_amendment(current, options, writer.client.zone)
    if skip_repeated_amendment(writer, current, body):
        return
    if writer.dry_run and writer.output.is_table:
        preview = current | body
        now_ms = time.time_ns() // 1_000_000  # the node's clock decides when it is submitted
        if "valid_for_ms" in body:
            preview["valid_until_ms"] = now_ms + body["valid_for_ms"]
        is_renewal = "valid_for_ms" in body or body["valid_until_ms"] > current["valid_until_ms"]
        preview["valid_from_ms"] = now_ms if is_renewal else min(now_ms, current["valid_from_ms"])
        print_term_changes("the amendment would change", current, preview, writer.client.zone)
    submit_grant_record(writer, f"/v1/grants/{grant_id}/amend", body, grant_id, amended=current)


def build_request_body(
    client: Client, dataset_name: str, options: dict[str, Any]
) -> dict[str, Any]:
    """Build a grant request body from the values of `request_options`.

    It omits the terms that are not used, because the node may be too old to know them.
    """
    provider, name = parse_dataset_name(dataset_name)
    plain_keys = ("description", "legal_reference", "onward", "modes", "row_filter", "applications")
    disclosure: dict[str, Any] = {}
    if options["applications"] and options["no_applications"]:
        raise click.UsageError("--application and --no-applications are mutually exclusive")
    if options["folded"] and options["deferred_until"]:
        raise click.UsageError("--folded and --deferred-until are mutually exclusive")
    if options["folded"]:
        disclosure = {"disclosure": "folded"}
    elif options["deferred_until"]:
        until_ms = resolve_bound(options["deferred_until"], client.zone)
        disclosure = {"disclosure": "deferred", "deferred_until_ms": until_ms}
    return {
        "provider": provider,
        "dataset": name,
        "fields": list(options["fields"]),
        "purpose": resolve_term(client, "purpose", options["purpose"]),
        "legal_basis": resolve_term(client, "legal basis", options["legal_basis"]),
        **build_period(options, client.zone),
        "limits": {key: value for key, value in build_limits(options).items() if value},
        **{key: options[key] for key in plain_keys if options[key]},
        **disclosure,
    }
