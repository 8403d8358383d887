"""Submits a record about a grant, and prints its status and the next step."""

import shlex
import sys
from datetime import tzinfo
from typing import Any

from cli.client import Client
from cli.grant_text import (
    describe_scope,
    format_next_action,
    format_status,
    list_term_changes,
    print_changes,
)
from cli.output import (
    CommandError,
    console,
)
from cli.prompts import confirm_on_terminal
from cli.write_options import Writer
from common.terms.grant_warnings import CONFLICT_WARNING_SUFFIX

NEXT_ACTION_COMMANDS = {
    "decide": "grant approve",
    "answer": "grant answer",
    "confirm": "emergency confirm",
    "review": "emergency review",
}
"""The command that performs each possible next action on a grant."""


def submit_grant_record(
    writer: Writer,
    path: str,
    body: Any,
    grant_id: str | None = None,
    *,
    amended: dict[str, Any] | None = None,
) -> None:
    """Submit a grant record, then print the grant's status and the next step.

    Args:
        grant_id: None if this record creates the grant.
        amended: The grant before this record, if that is an amendment.
    """
    if path == "/v1/grants" or amended is not None:
        _confirm_ambiguity(writer, path, body)
    result = writer.post(path, body)
    if result is None:
        return
    details = writer.client.get(f"/v1/grants/{grant_id or result['record_id']}")
    short_id, next_action = details["grant_id"][:16], details["next_action"]
    console.print(f"grant {details['grant_id']}: {format_status(details)}", markup=False)
    if path.endswith(("/hold", "/release-hold")):
        holders = ", ".join(each["event"]["department"] for each in details["retention"]["holds"])
        console.print(f"legal holds: {holders or 'none'}", markup=False)
        return
    pending, version = details["pending"], details["version"]
    is_amending = pending is not None and pending["version"] != version
    if amended is None or is_amending:
        print_changes(details, writer.client.zone)
    elif version > amended["version"]:  # a policy has already decided
        print_term_changes(f"version {version} is approved", amended, details, writer.client.zone)
    else:
        console.print(f"version {version} still applies; see: concordat grant history {short_id}")
    is_broad = {"search", "export", "call"} & set(details["modes"])
    if is_broad and details["allows_exchange"] and not is_amending:
        console.print(f"{details['consumer']} {describe_scope(details)}", markup=False)
    if next_action is not None:
        step = format_next_action(next_action, writer.client.zone)
        console.print(f"next: {step}, for example with:")
        console.print(f"  concordat {NEXT_ACTION_COMMANDS[next_action['action']]} {short_id}")
        is_ordinary_request = grant_id is None and details["emergency"] is None
        if is_ordinary_request and _has_policy(writer.client, details):
            console.print(
                f"The dataset's policy may already have decided: concordat grant show {short_id}\n"
                "A steward decides a second grant with limits, and a request after a revocation or "
                "during a suspension."
            )
    elif details["allows_exchange"]:
        use = _describe_use(writer.client, details)
        console.print(f"next: {details['consumer']} {use}", markup=False)


def check_approval(
    writer: Writer, path: str, body: Any, summary: dict[str, list[str]]
) -> dict[str, list[str]]:
    """Dry-run an approval, and return the summary of its terms with any further warnings.

    Raises:
        CommandError: It would be refused, so nobody should be asked to confirm it.
    """
    if writer.dry_run or writer.idempotency_key:  # the request itself has the right outcome
        return summary
    preview = writer.client.write("POST", path, body, dry_run=True)
    if not preview["allowed"]:
        message = f"{preview['code']}: {preview['detail']}"
        raise CommandError(message, preview["remedy"], code=preview["code"])
    shown = {line for lines in summary.values() for line in lines}
    return summary | {
        "Warning": [each for each in preview.get("warnings", ()) if each not in shown]
    }


def _confirm_ambiguity(writer: Writer, path: str, body: Any) -> None:
    """On a terminal, ask before terms are signed that would stop an application. Raises Abort."""
    if writer.dry_run or not (
        writer.output.is_table and sys.stdin.isatty() and sys.stdout.isatty()
    ):
        return
    preview = writer.client.write("POST", path, body, dry_run=True)
    if warnings := [
        each for each in preview.get("warnings", ()) if each.endswith(CONFLICT_WARNING_SUFFIX)
    ]:
        for warning in warnings:
            writer.output.note(f"warning: {warning}")
        confirm_on_terminal("Submit it anyway?")


def _describe_use(client: Client, details: dict[str, Any]) -> str:
    """Return how the consumer gets data under a grant."""
    name = f"{details['provider']}/{details['dataset']}"
    dataset = client.get(f"/v1/datasets/{name}")
    if dataset["delivery"] == "external":
        return f"gets data through the gateway of {details['provider']}"
    if dataset["service"]:
        return f"calls the service at /v1/services/{name} on its own node"
    command = f"concordat exchange get {name} --purpose {details['purpose']}"
    if details["emergency"] is not None:  # an ordinary grant would take precedence
        command = f"concordat exchange get {details['grant_id'][:16]}"
    elif details["description"] and "row_filter_digest" in details:  # 0.5.0 knows neither
        command += f" --description {shlex.quote(details['description'])}"
    query = "--all" if details["modes"] == ["export"] else "--where FIELD=VALUE"
    return f"gets data: {command} --case CASE {query}"


def _has_policy(client: Client, details: dict[str, Any]) -> bool:
    try:
        client.request("GET", f"/v1/policies/{details['provider']}/{details['dataset']}")
    except CommandError:
        return False
    return True


def print_term_changes(
    heading: str, old: dict[str, Any], new: dict[str, Any], zone: tzinfo
) -> None:
    """Print a heading, and the terms that differ between two versions of a grant."""
    console.print(f"{heading}:")
    for change in list_term_changes(old, new, zone) or ["no term changes"]:
        console.print(f"  {change}", markup=False)
