"""Options and output of commands that write a record to the ledger."""

import secrets
import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from typing import Any, NoReturn

import click

from cli.client import Client, connect, node_options
from cli.output import CommandError, ExitCode, Output, console, output_options, spell_out_terms
from common.click_types import ExistingDirectory

RECORDS_PATH = "/v1/records"

IdempotencyKeyOption = click.option(
    "--idempotency-key",
    help=(
        "A retry with the same key returns the first attempt's result. If the outcome is "
        "unknown, the command prints the key that it used."
    ),
)
DryRunOption = click.option(
    "--dry-run", is_flag=True, help="Only check whether it would be accepted."
)


@dataclass(frozen=True, slots=True)
class Writer:
    """Submits write requests to a node and prints their results.

    Attributes:
        idempotency_key: The user's key, or None to generate one per request.
        keys: If set, records are signed locally with the record key in this directory, rather than
            by the node.
    """

    client: Client
    idempotency_key: str | None
    dry_run: bool
    output: Output
    keys: Path | None = None

    def post(self, path: str, body: Any, *, change: bool = False, **parameters: Any) -> Any | None:
        """Send a write request and print the result.

        A dry run ends the command with `exit_with_dry_run`.

        Args:
            change: Use PUT instead of POST.
            parameters: Query parameters.

        Returns:
            The response, or None if it was printed as JSON or CSV, so that nothing may follow.
        """
        result = self._send(path, body, "PUT" if change else "POST", parameters)
        if self.output.is_table:
            for warning in result.get("warnings", ()):
                self.output.note(f"warning: {warning}")
        if self.dry_run:
            exit_with_dry_run(result, self.output)
        self.output.result(result, lambda: console.print(_describe_record(result)))
        return result if self.output.is_table else None

    def skip(self, message: str, record_id: str | None = None) -> None:
        """Report that nothing needs to be written.

        Args:
            record_id: The record that has already done it. It is printed like a new one, which
                scripts and retries with an idempotency key expect.
        """
        result: dict[str, Any] = {"allowed": True} if self.dry_run else {}
        text = f"nothing was written: {message}"
        if record_id is not None:
            record = self.client.get(f"/v1/records/{record_id}")
            result |= {name: record[name] for name in ("record_id", "height", "leaf_index")}
            certified_height = self.client.get("/v1/status")["certified_height"]
            result["certified"] = record["height"] <= certified_height
            text = f"{_describe_record(result)}\n{text}"
        self.output.result(result | {"unchanged": True}, lambda: console.print(text))

    def _send(self, path: str, body: Any, method: str, parameters: dict[str, Any]) -> Any:
        """Send the request with an idempotency key, so that an unknown outcome can be retried."""
        key = self.idempotency_key or secrets.token_hex(8)
        try:
            if self.keys is not None:
                from cli.consortium.offline_signer import sign_record  # slow to import

                record = sign_record(self.client, self.keys, path, body, idempotency_key=key)
                return self.client.post_bytes(RECORDS_PATH, record, dry_run=self.dry_run)
            if self.dry_run:
                return self.client.write(method, path, body, dry_run=True)
            return self.client.write(
                method, path, body, headers={"Idempotency-Key": key}, **parameters
            )
        except CommandError as error:
            if error.code not in ("unknown-outcome", "no-response"):
                raise
            raise CommandError(
                f"{error.message}{self._describe_not_ready()}",
                f"Repeat the command with --idempotency-key {key}; it will write at most once.",
                code=error.code,
            ) from None

    def _describe_not_ready(self) -> str:
        """Return a line that explains why the node is not ready, or "" if there is none."""
        try:
            reason = self.client.get("/v1/status")["not_ready_reason"]
        except CommandError:
            return ""
        return f"\n  the node is not ready: {reason}" if reason else ""


def _describe_record(result: dict[str, Any]) -> str:
    location = f"height {result['height']}, leaf {result['leaf_index']}"
    state = "certified" if result["certified"] else "committed"
    return f"record {result['record_id']} is {state}: {location}"


def exit_with_dry_run(result: dict[str, Any], output: Output) -> NoReturn:
    """Print the result of a dry run, and exit with FINDING if the request would be refused."""
    is_allowed = result["allowed"]
    message = "would be accepted"
    if not is_allowed:
        message = spell_out_terms(f"{result['code']}: {result['detail']}", code=result["code"])
    output.result(result, lambda: console.print(message))
    sys.exit(ExitCode.VALID if is_allowed else ExitCode.FINDING)


def governance_command(command: Callable[..., Any]) -> Callable[..., Any]:
    """Like `write_command`, but also add --keys for signing the record locally."""
    option = click.option(
        "--keys",
        type=ExistingDirectory,
        help=(
            "Sign locally with record.key in this directory. Any member's node accepts the "
            "record, with a token of role `operator`, `steward` or `delegate`."
        ),
    )
    decorated: Callable[..., Any] = option(write_command(command))
    return decorated


def write_command(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of a write command, and pass it a `Writer` as its first argument."""

    @wraps(command)
    def run(
        url: str,
        token: str | None,
        idempotency_key: str | None,
        dry_run: bool,
        output: Output,
        keys: Path | None = None,
        **arguments: Any,
    ) -> Any:
        writer = Writer(connect(url, token), idempotency_key, dry_run, output, keys)
        if keys is not None:
            writer.client.announcement = f"signing with the key in {keys}, and submitting as"
        return command(writer, **arguments)

    options: Callable[..., Any] = output_options(
        DryRunOption(IdempotencyKeyOption(node_options(run)))
    )
    return options
