"""Signs governance records locally, with a record key that no node holds.

This is how a department without a node votes. Its host holds a different key, which cannot sign
ballots.
"""

import os
import secrets
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any

import click
import msgspec

from cli.client import Client
from cli.output import CommandError
from contracts.governance import Ballot, Propose, Withdraw
from contracts.keys import KeyAdd, KeyRevoke
from contracts.membership import action_from_json
from contracts.periods import CLOCK_JUMP_MS_MAX
from contracts.registry import find_body_text_error
from ledger.codec import Format, encode
from ledger.errors import InvalidText, LedgerError
from ledger.genesis import RecordKey
from ledger.records import OFFLINE_ACTOR, RecordHeader, assemble_record
from ledger.statements import record_statement
from node.errors import KeysLost, NodeError

VALIDITY_MS = 120_000
"""Validity period of a locally signed record, unless the ledger's record window is shorter.

The record is submitted immediately. If it is refused, any member can resubmit it until it expires.
"""


def sign_record(
    client: Client,
    keys: Path,
    path: str,
    body: Mapping[str, Any] | None,
    *,
    idempotency_key: str | None,
) -> bytes:
    """Build the record that a node would create for a request, and sign it locally.

    Args:
        keys: The directory that contains record.key.
        path: The request's path.
        body: The request's JSON body.
        idempotency_key: The ledger accepts at most one of the records built with the same key.

    Raises:
        CommandError: The key belongs to no department, or the request is invalid.
    """
    from node.ownership import become_owner  # slow to import
    from node.replication.credentials import public_text

    [keys] = become_owner(keys)
    signer = LocalRecordKey(keys)
    consortium = client.get("/v1/consortium")
    public_key = signer.public_key.hex()
    names = [
        member["department"]
        for member in consortium["departments"]
        if public_key in member["record_keys"]
    ]
    if not names:
        raise CommandError(
            f"no department on the ledger holds the key {public_key[:16]}… itself",
            "If the department has not been admitted yet, wait for the vote: `concordat "
            "consortium status`. If it is a member, pass the key directory that it enrolled with.",
        )
    kind, typed = _request_to_record(path, body or {})
    patterns = tuple((consortium["resident_number"] or {}).get("patterns", ()))
    content = public_text.mask_body(patterns, kind, typed)
    if (number_error := public_text.find_number_error(patterns, content)) is not None:
        raise CommandError(number_error, "Nothing was signed. Correct the text.")
    if content != typed:
        click.echo(f"warning: {public_text.MASKED_WARNING}", err=True)
    clock_ms = time.time_ns() // 1_000_000
    # Ledger time can be ahead. The cap keeps a node from obtaining a record for much later use.
    now_ms = min(max(clock_ms, consortium["time_ms"]), clock_ms + CLOCK_JUMP_MS_MAX)
    window_ms = consortium["settings"]["record-window-ms"]
    nonce = (
        secrets.token_bytes(16)
        if idempotency_key is None
        else sha256(idempotency_key.encode()).digest()
    )
    ledger_id = bytes.fromhex(consortium["ledger_id"])
    header = RecordHeader(
        version=1,
        ledger_id=ledger_id,
        kind=kind,
        department=names[0],
        actor=OFFLINE_ACTOR,
        key=signer.public_key,
        created_ms=now_ms,
        valid_until_ms=now_ms + min(VALIDITY_MS, window_ms),
        nonce=nonce[:16],
        body=msgspec.Raw(encode(content)),
        attached=None,
    )
    if (error := find_body_text_error(header)) is not None:
        raise CommandError(error, InvalidText.remedy)
    signature = signer.sign(record_statement(ledger_id, encode(header)))
    return assemble_record(header, signature).to_bytes()


def _request_to_record(path: str, body: Mapping[str, Any]) -> tuple[str, Format]:
    """Return the record kind and body that correspond to an HTTP request."""
    try:
        match path.split("/")[2:]:
            case ["proposals"]:
                action = action_from_json(body["action"])
                return "consortium.propose", Propose(action, body["reason"])
            case ["proposals", proposal_id, "ballot"]:
                return "consortium.ballot", Ballot(bytes.fromhex(proposal_id), body["approves"])
            case ["proposals", proposal_id, "withdraw"]:
                return "consortium.withdraw", Withdraw(bytes.fromhex(proposal_id))
            case ["keys"]:
                key = RecordKey(bytes.fromhex(body["key"]), body["holder"])
                signature = bytes.fromhex(body["signature"])
                return "key.add", KeyAdd(key, signature, body.get("host"))
            case ["keys", revoked, "revoke"]:
                return "key.revoke", KeyRevoke(bytes.fromhex(revoked), body["reason"])
    except (LedgerError, KeyError, ValueError) as error:
        raise CommandError(f"cannot sign the request: {error}", "Correct the input.") from None
    raise AssertionError(f"{path} has no record that can be signed locally")


def become_key_owner(keys: Path, output: Path | None, default: Path) -> tuple[Path, Path]:
    """Become the owner of the keys, and return their directory and the path of the signed file."""
    from node.ownership import become_owner, check_can_create  # slow to import

    keys, path = become_owner(keys, output or default)
    if output is None and not os.access(path.parent, os.W_OK | os.X_OK):
        path = keys.resolve().with_name(default.name)
    check_can_create(path)
    return keys, path


class LocalRecordKey:
    """The record key of a keys directory, in a file or a token. Raises `CommandError`."""

    def __init__(self, keys: Path) -> None:
        from node.replication.credentials.identity import load_signer  # slow to import

        with _reporting_key_errors():
            self._signer = load_signer(keys / "record.key")
        self.public_key = self._signer.public_key

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte signature over `message`."""
        with _reporting_key_errors():
            return self._signer.sign(message)


@contextmanager
def _reporting_key_errors() -> Iterator[None]:
    try:
        yield
    except KeysLost as error:
        raise CommandError(str(error), "Pass the `keys` directory that `init` created.") from None
    except NodeError as error:
        raise CommandError(str(error), error.remedy) from None
