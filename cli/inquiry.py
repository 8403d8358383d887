"""`concordat inquiry`: ask a department to explain its use of data, and reply."""

import time

import click

from audit.id_prefix import normalize_id
from cli.client import connect, node_options
from cli.output import Output, TimestampType, console, output_options, print_table
from cli.write_options import Writer, write_command
from common.click_help import SectionedGroup
from ledger.timestamps import format_time


@click.group(cls=SectionedGroup)
def inquiry() -> None:
    """Open and reply to inquiries about anomalous use of data."""


@inquiry.command("open")
@click.argument("department")
@click.option("--reason", required=True, help="The inquiry's text; visible to all members.")
@click.option(
    "--grant",
    "grant_id",
    type=normalize_id,
    metavar="ID",
    help="The grant that the inquiry concerns.",
)
@click.option(
    "--topic",
    default="use",
    show_default=True,
    help="The alert topic, as returned by `GET /v1/alerts`.",
)
@click.option(
    "--since",
    "since_ms",
    type=TimestampType(),
    help="When the activity began, in UTC. Default: now.",
)
@write_command
def inquiry_open(
    writer: Writer,
    department: str,
    reason: str,
    grant_id: str | None,
    topic: str,
    since_ms: int | None,
) -> None:
    """Ask DEPARTMENT for an explanation, as an auditor.

    \b
    concordat inquiry open housing --grant $GRANT --since 2027-01-31 \\
        --reason "Why did you read 400 addresses on Sunday?"
    """
    if grant_id is not None:
        grant_id = writer.client.get(f"/v1/grants/{grant_id}")["grant_id"]
    body = {
        "department": department,
        "topic": topic,
        "grant_id": grant_id,
        "since_ms": since_ms if since_ms is not None else time.time_ns() // 1_000_000,
        "reason": reason,
    }
    result = writer.post("/v1/inquiries", body)
    if result is not None:
        short_id = result["record_id"][:16]
        console.print(
            f"next: {department} replies: concordat inquiry reply {short_id} --reason TEXT",
            markup=False,
        )


@inquiry.command("reply")
@click.argument("inquiry_id", type=normalize_id)
@click.option("--reason", required=True, help="The reply's text; visible to all members.")
@write_command
def inquiry_reply(writer: Writer, inquiry_id: str, reason: str) -> None:
    """Reply to an inquiry addressed to this department, as a steward."""
    writer.post(f"/v1/inquiries/{inquiry_id}/reply", {"reason": reason})


@inquiry.command("list")
@node_options
@click.option("--open", "is_open", is_flag=True, help="Only inquiries without a reply.")
@output_options
def inquiry_list(url: str, token: str | None, is_open: bool, output: Output) -> None:
    """List inquiries and their replies."""
    answered = False if is_open else None
    items = list(connect(url, token).pages("/v1/inquiries", answered=answered))
    rows = [
        (
            item["inquiry_id"][:16],
            format_time(item["time_ms"]),
            item["opened_by"],
            item["department"],
            item["reason"],
            item["reply"]["reason"] if item["reply"] else "",
        )
        for item in items
    ]
    output.result(
        items,
        lambda: print_table("inquiries", ("inquiry", "time", "from", "to", "text", "reply"), rows),
    )
