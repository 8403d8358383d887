"""`concordat question`: questions to the department that can explain something, and answers."""

import time

import click

from cli.client import connect, node_options
from cli.output import JsonOption, MomentType, console, emit_json, table
from cli.write_options import Writer, writes
from contracts.refusals import format_time


@click.group()
def question() -> None:
    """Questions to other departments about what stood out, and their answers."""


@question.command("ask")
@click.argument("department")
@click.option("--reason", required=True, help="The question. Every member can read it.")
@click.option("--grant", "grant_id", help="The grant under which it happened.")
@click.option(
    "--topic",
    default="use",
    show_default=True,
    help="What stood out, as `GET /v1/alerts` names it.",
)
@click.option(
    "--since", "since_ms", type=MomentType(), help="When it began, in UTC; now if left out."
)
@writes
def question_ask(
    writer: Writer,
    department: str,
    reason: str,
    grant_id: str | None,
    topic: str,
    since_ms: int | None,
) -> None:
    """Ask a department for an explanation, as an auditor.

    \b
    concordat question ask housing --grant $GRANT --since 2027-01-31 \\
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
    written = writer.post("/v1/inquiries", body)
    if written is not None:
        short = written["record_id"][:16]
        console.print(
            f"next: {department} answers: concordat question answer {short} --reason TEXT",
            markup=False,
        )


@question.command("answer")
@click.argument("inquiry_id")
@click.option("--reason", required=True, help="The answer. Every member can read it.")
@writes
def question_answer(writer: Writer, inquiry_id: str, reason: str) -> None:
    """Answer a question to this department, as a steward."""
    writer.post(f"/v1/inquiries/{inquiry_id}/reply", {"reason": reason})


@question.command("list")
@node_options
@click.option("--open", "is_open", is_flag=True, help="Only those without an answer.")
@JsonOption
def question_list(url: str, token: str | None, is_open: bool, as_json: bool) -> None:
    """List questions and answers."""
    answered = False if is_open else None
    items = list(connect(url, token).pages("/v1/inquiries", answered=answered))
    if as_json:
        emit_json(items)
        return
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
    table("questions", ("question", "time", "from", "to", "question", "answer"), rows)
