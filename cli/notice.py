"""`concordat notice`: see that data which this department received was corrected, and confirm."""

import click

from cli.client import connect, node_options
from cli.output import Output, console, output_options, print_table
from common.click_help import SectionedGroup
from ledger.timestamps import format_time


@click.group(cls=SectionedGroup)
def notice() -> None:
    """List and confirm notices of corrected data."""


@notice.command("list")
@node_options
@click.option("--unconfirmed", is_flag=True, help="Only notices that are not confirmed yet.")
@output_options
def notice_list(url: str, token: str | None, unconfirmed: bool, output: Output) -> None:
    """List notices, oldest first.

    Access to the identifiers in them is logged on the ledger.
    """
    items = list(connect(url, token).pages("/v1/notices", unconfirmed=unconfirmed))
    columns = ("notice", "dataset", "kind", "person", "fields", "cases", "confirmed")
    rows = [
        (
            item["notice_id"],
            f"{item['provider']}/{item['dataset']}",
            item["kind"] or "",
            *(", ".join(item[name]) for name in ("identifiers", "fields")),
            ("(incomplete) " if item["is_incomplete"] else "") + ", ".join(item["cases"]),
            format_time(item["confirmed_ms"]) if item["confirmed_ms"] else "",
        )
        for item in items
    ]
    output.result(items, lambda: print_table("notices", columns, rows))


@notice.command("confirm")
@click.argument("notice_id")
@node_options
@output_options
def notice_confirm(notice_id: str, url: str, token: str | None, output: Output) -> None:
    """Confirm that this department has acted on a notice.

    The person sees the confirmation.
    """
    result = connect(url, token).post(f"/v1/notices/{notice_id}/confirm")
    output.result(result, lambda: console.print(f"confirmed {format_time(result['confirmed_ms'])}"))
