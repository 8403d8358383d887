"""Records that a department signs itself, with a record key that no node has.

A department without a node votes in this way. Its host has another key, which signs no ballots.
"""

import os
import secrets
import time
from collections.abc import Mapping
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec

from cli.client import Client
from cli.output import Failure
from contracts.governance import Ballot, Propose, Withdraw
from contracts.keys import KeyAdd, KeyRevoke
from contracts.membership import action_from_json
from ledger.codec import Format, encode
from ledger.errors import LedgerError
from ledger.genesis import RecordKey
from ledger.records import RecordHeader, assemble_record
from ledger.signatures import Signer
from ledger.statements import record_statement

VALID_MS = 120_000
"""Validity of such a record, in milliseconds, unless the ledger's is shorter.

The command hands it in at once. Until it ends, any member can hand in a refused record again.
"""

ACTOR = "delegate"
"""The actor that such a record names. No token stands for the person."""


def signed_record(
    client: Client, keys: Path, path: str, body: Mapping[str, Any] | None, *, retry_key: str | None
) -> bytes:
    """Make the record that a node would make of a request, and sign it with `keys`/record.key.

    path, body: of the request. retry_key: equal ones make records of which the ledger accepts one.
    Raises Failure if the ledger names no department for the key.
    """
    signer = Signer(read_key(keys / "record.key"))
    known = client.get("/v1/consortium")
    own = signer.public_key.hex()
    names = [each["department"] for each in known["departments"] if own in each["record_keys"]]
    if not names:
        raise Failure(
            f"the ledger names no department that keeps the key {own[:16]}… itself",
            "If the department has yet to be admitted, wait for the ballots: `concordat consortium "
            "status`. If it is a member, give the folder of keys with which it has enrolled.",
        )
    kind, content = _record_of(path, body or {})
    now_ms, window_ms = time.time_ns() // 1_000_000, known["settings"]["record-window-ms"]
    nonce = secrets.token_bytes(16) if retry_key is None else sha256(retry_key.encode()).digest()
    ledger_id = bytes.fromhex(known["ledger_id"])
    header = RecordHeader(
        version=1,
        ledger_id=ledger_id,
        kind=kind,
        department=names[0],
        actor=ACTOR,
        key=signer.public_key,
        created_ms=now_ms,
        valid_until_ms=now_ms + min(VALID_MS, window_ms),
        nonce=nonce[:16],
        body=msgspec.Raw(encode(content)),
        attached=None,
    )
    signature = signer.sign(record_statement(ledger_id, encode(header)))
    return assemble_record(header, signature).to_bytes()


def _record_of(path: str, body: Mapping[str, Any]) -> tuple[str, Format]:
    """Return kind and body of the record for a request. Raises Failure."""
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
        raise Failure(f"this cannot be signed: {error}", "Correct what was given.") from None
    raise AssertionError(f"{path} has no record that a department signs itself")


_KEYS = "Give the folder `keys` that `init` made."


def read_key(path: Path) -> bytes:
    """Read a key's seed from a file that only its owner may read. Raises Failure."""
    try:
        if os.stat(path).st_mode & 0o077:
            raise Failure(f"{path} can be read by others", f"chmod 600 {path}")
        seed = bytes.fromhex(path.read_text(encoding="ascii").strip())
    except OSError as error:
        raise Failure(f"cannot read {path}: {error.strerror}", _KEYS) from None
    except ValueError:
        raise Failure(f"{path} is no key", _KEYS) from None
    if len(seed) != 32:
        raise Failure(f"{path} is no key", _KEYS)
    return seed
