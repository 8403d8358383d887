"""Options and output of commands that write a record to the ledger."""

import secrets
import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from typing import Any

import click

from audit.sources.paths import ExistingDirectory
from cli.client import Client, connect, node_options
from cli.consortium.offline_signer import signed_record
from cli.output import Failure, JsonOption, console, emit_json

RECORDS = "/v1/records"

KeyOption = click.option(
    "--idempotency-key",
    help="A retry with the same key gets the answer of the first try. If an outcome stays unknown, "
    "the command names the key that it used.",
)
DryOption = click.option("--dry-run", is_flag=True, help="Only say whether it would be accepted.")


@dataclass(frozen=True, slots=True)
class Writer:
    """A node, with the options for a write and for its output.

    keys: folder of the record key that signs what the node would sign otherwise.
    """

    client: Client
    key: str | None
    dry_run: bool
    as_json: bool
    keys: Path | None = None

    def post(self, path: str, body: Any, *, change: bool = False) -> Any | None:
        """Send a write and show the answer. If a dry run would be refused, exits with code 1.

        change: send a PUT request instead. Returns the answer if something was written and a person
        reads on, else None.
        """
        value = self._send(path, body, "PUT" if change else "POST")
        if self.as_json:
            emit_json(value)
            return None
        for warning in value.get("warnings", ()):
            console.print(f"warning: the source cannot hand over {warning}")
        if self.dry_run:
            allowed = value["allowed"]
            words = "would be accepted" if allowed else f"{value['code']}: {value['detail']}"
            console.print(words)
            sys.exit(0 if allowed else 1)
        else:
            place = f"height {value['height']}, leaf {value['leaf_index']}"
            state = "certified" if value["certified"] else "committed"
            console.print(f"record {value['record_id']} is {state}: {place}")
        return value

    def _send(self, path: str, body: Any, method: str) -> Any:
        """Send a write under a key, so that it can be repeated if its outcome is unknown."""
        key = self.key or secrets.token_hex(8)
        try:
            if self.keys is not None:
                record = signed_record(self.client, self.keys, path, body, retry_key=key)
                return self.client.send(RECORDS, record, dry_run=self.dry_run)
            if self.dry_run:
                return self.client.write(method, path, body, dry_run=True)
            return self.client.write(method, path, body, headers={"Idempotency-Key": key})
        except Failure as error:
            if error.code not in ("unknown-outcome", "no-answer"):
                raise
            raise Failure(
                f"{error.message}{self._obstacle()}",
                f"Give the same command again with --idempotency-key {key}: it writes only once.",
                exit_code=error.exit_code,
                code=error.code,
            ) from None

    def _obstacle(self) -> str:
        """Say what the node waits for, if it knows."""
        try:
            waits_for = self.client.get("/v1/status")["not_ready_reason"]
        except Failure:
            return ""
        return f"\n  the node waits: {waits_for}" if waits_for else ""


def decides(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of a command whose record a department without a node signs itself."""
    option = click.option(
        "--keys",
        type=ExistingDirectory,
        help="Sign with record.key in this folder, and not at the node. Any member's node takes "
        "that, with a token of role `app` or `steward`.",
    )
    made: Callable[..., Any] = option(writes(command))
    return made


def writes(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of a writing command. It gets a `Writer` as its first argument."""

    @wraps(command)
    def run(
        url: str,
        token: str | None,
        idempotency_key: str | None,
        dry_run: bool,
        as_json: bool,
        keys: Path | None = None,
        **arguments: Any,
    ) -> Any:
        writer = Writer(connect(url, token), idempotency_key, dry_run, as_json, keys)
        return command(writer, **arguments)

    options: Callable[..., Any] = JsonOption(DryOption(KeyOption(node_options(run))))
    return options
