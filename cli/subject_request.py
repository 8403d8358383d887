"""`concordat subject-request`: list, read and decide data subjects' requests, and make them."""

from pathlib import Path
from typing import Any, get_args

import click

from audit.id_prefix import normalize_id
from cli.client import connect, node_options
from cli.output import Output, format_option, output_options, print_fields, print_table
from cli.proof_files import save_proof
from common.click_help import SectionedGroup
from contracts.subject_requests import RequestKind
from ledger.timestamps import format_time

_PATH = "/v1/subject-requests"

_request_id = click.argument("request_id", type=normalize_id)
_text = click.option("--text", required=True, help="The request in words; stays off the ledger.")
_fields = click.option("--field", "fields", multiple=True, help="A field concerned. Repeatable.")
_reply = click.option("--reply", required=True, help="What the sender reads; stays off the ledger.")


@click.group("subject-request", cls=SectionedGroup)
def subject_request() -> None:
    """Handle people's requests about their data.

    A person can object, or request an explanation, access, rectification or erasure.
    """


def _print_request(output: Output, request: dict[str, Any]) -> None:
    fields = {name: value for name, value in request.items() if name != "content"}
    output.result(request, lambda: print_fields("request", fields | (request.get("content") or {})))


@subject_request.command("list")
@node_options
@click.option("--decided", is_flag=True, help="Decided requests instead of open ones.")
@click.option("--sent", is_flag=True, help="Requests to other departments instead of to this one.")
@output_options
def list_requests(url: str, token: str | None, decided: bool, sent: bool, output: Output) -> None:
    """List the open requests by deadline, without personal data."""
    items = connect(url, token).get(_PATH, decided=decided, sent=sent, limit=10_000)["items"]
    columns = ("kind", "author", "addressee", "status")
    rows = [
        (item["request_id"][:16], *map(item.get, columns), format_time(item["deadline_ms"]))
        for item in items
    ]
    output.result(items, lambda: print_table("requests", ("request", *columns, "deadline"), rows))


@subject_request.command()
@node_options
@_request_id
@output_options
def show(url: str, token: str | None, request_id: str, output: Output) -> None:
    """Show a request with the person's identifiers.

    This access is logged on the ledger.
    """
    _print_request(output, connect(url, token).get(f"{_PATH}/{request_id}"))


@subject_request.command()
@node_options
@_request_id
@_reply
@format_option
def fulfil(url: str, token: str | None, request_id: str, reply: str, output: Output) -> None:
    """Record that a request is fulfilled.

    Change the data in its source first.
    """
    body = {"outcome": "fulfilled", "reply": reply}
    _print_request(output, connect(url, token).post(f"{_PATH}/{request_id}/decision", body))


@subject_request.command()
@node_options
@_request_id
@_reply
@format_option
def reject(url: str, token: str | None, request_id: str, reply: str, output: Output) -> None:
    """Reject a request, with the reason as the reply."""
    body = {"outcome": "rejected", "reply": reply}
    _print_request(output, connect(url, token).post(f"{_PATH}/{request_id}/decision", body))


@subject_request.command()
@node_options
@click.option(
    "--kind", required=True, type=click.Choice(get_args(RequestKind)), help="What is requested."
)
@click.option(
    "--identifier",
    "identifiers",
    required=True,
    multiple=True,
    help="The person's identifier. Repeat it for former ones.",
)
@_text
@click.option("--dataset", help="The name of this department's dataset that is concerned.")
@_fields
@format_option
def enter(url: str, token: str | None, output: Output, **letter: Any) -> None:
    """Enter a request that arrived by letter.

    This needs the role of a data protection officer.
    """
    _print_request(output, connect(url, token).post(_PATH, letter))


@subject_request.command()
@node_options
@click.argument("exchange_id", type=normalize_id)
@click.option("--identifier", help="Whose data it is. Required for personal data.")
@_text
@_fields
@format_option
def report(url: str, token: str | None, exchange_id: str, output: Output, **body: Any) -> None:
    """Report that an exchange returned inaccurate data.

    The holder of the data is asked to rectify it.
    """
    path = f"/v1/exchanges/{exchange_id}/rectification-requests"
    _print_request(output, connect(url, token).post(path, body))


@subject_request.command()
@node_options
@_request_id
@click.option(
    "-o",
    "--output",
    "path",
    required=True,
    type=click.Path(dir_okay=False, path_type=Path),
    help="The file to create.",
)
@format_option
def prove(url: str, token: str | None, request_id: str, path: Path, output: Output) -> None:
    """Save the proof of a request's deadline and status.

    `concordat audit check` verifies it.
    """
    data = b"".join(connect(url, token).stream(f"{_PATH}/{request_id}/proof"))
    save_proof(path, data, output)
