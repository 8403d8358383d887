"""The write path: build or parse a signed record, submit it and wait for the outcome."""

import re
import unicodedata
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from typing import Annotated, Any, Literal, TypeAlias

from anyio.to_thread import run_sync
from fastapi import Depends, Header, Query
from pydantic import BaseModel

from contracts.admin_events import AdminEvent
from contracts.emergencies import EmergencyReview
from contracts.grants import GrantDecision
from contracts.refusals import REFUSALS
from contracts.registry import CONTRACTS
from ledger.codec import Format, text_error
from ledger.errors import Malformed
from ledger.records import RECORD_BYTES_MAX, Record, parse_record
from node.credentials.record_signer import IdempotencyKeyReused, UnsignedRecord
from node.credentials.tokens import Token, principal_key
from node.errors import Unavailable
from node.handlers.context import DepartmentContext
from node.http.problems import Problem
from node.http.schemas.sharing import DryRunResult, WriteResult
from node.http.scope import check_write_scope
from node.replica import ports
from node.runtime.node import OutcomeUnknown, Wait
from node.system import tracing

WaitQuery = Annotated[
    Literal["certified", "committed"],
    Query(
        description=(
            "certified: respond once enough voters have signed the block; committed: respond "
            "once this node has executed it"
        )
    ),
]
DryRunQuery = Annotated[
    bool, Query(description="only report whether the record would be accepted now, and if not, why")
]
IdempotencyKeyHeader = Annotated[
    str | None,
    Header(
        alias="Idempotency-Key",
        max_length=200,
        description="a retry with the same key returns the response of the first attempt",
    ),
]


class WriteOptions(BaseModel):
    """The options of a write request: what to wait for, dry run, and the idempotency key."""

    wait: Wait
    dry_run: bool
    key: str | None


async def write_options(
    wait: WaitQuery = "certified",
    dry_run: DryRunQuery = False,
    idempotency_key: IdempotencyKeyHeader = None,
) -> WriteOptions:
    """Collect the query parameters and the header that every write route accepts."""
    return WriteOptions(wait=wait, dry_run=dry_run, key=idempotency_key)


Options = Annotated[WriteOptions, Depends(write_options)]


BodyFactory: TypeAlias = Callable[[Any], Format]
"""Builds a record body for which the node fills in defaults.

It receives the body of the first attempt with the same idempotency key, or None, so that a retry
can reuse the same defaults.
"""


async def write(
    department: DepartmentContext,
    token: Token,
    options: WriteOptions,
    *,
    kind: str,
    body: Format | BodyFactory,
    document: bytes | None = None,
) -> WriteResult | DryRunResult:
    """Build and sign a record of this kind, submit it and wait for the outcome.

    Raises:
        Problem: The record is invalid or refused, the node is busy, or the wait timed out.
    """

    def draft() -> UnsignedRecord:
        content = (
            body
            if isinstance(body, Format)
            else body(_first_attempt_body(department, token, options, kind))
        )
        return UnsignedRecord(kind=kind, body=content, actor=token.name, document=document)

    try:
        return await _build_and_submit(department, token, draft(), options)
    except Problem as problem:
        if problem.code != "expired" and (problem.code != "replayed" or options.key is None):
            raise
    # "expired": the retry came late, or this node's clock was behind the last block, so rebuild the
    # record. "replayed": an attempt from before a restart has since reached the ledger, so return
    # its result.
    return await _build_and_submit(department, token, draft(), options)


def _first_attempt_body(
    department: DepartmentContext, token: Token, options: WriteOptions, kind: str
) -> Format | None:
    """Return the body of the first attempt with this idempotency key, if its kind matches."""
    if options.dry_run or options.key is None:
        return None
    header = department.signer.find_first_attempt(token.name, options.key)
    if header is None or header.kind != kind:
        return None
    body: Format = CONTRACTS[kind].body.decode(bytes(header.body))
    return body


SECRET_LENGTH_MIN = 4
"""Minimum length of a value that counts as leaked if the reason for an access contains it."""

ReasonQuery = Annotated[
    str,
    Query(
        max_length=500,
        description=(
            "reason for this access; every member can read it on the ledger, so do not identify "
            "anyone"
        ),
    ),
]


async def log_data_access(
    department: DepartmentContext,
    token: Token,
    reason: str,
    *,
    act: str,
    about: bytes | None = None,
    secret: Any = None,
) -> None:
    """Write an audit record for an access to personal data, and wait until it is certified.

    Call this before returning the data.

    Args:
        act: The event type, as in `contracts.admin_events.AdminEvent`.
        about: ID of the grant or exchange, or None for several.
        secret: Sensitive values, nested in lists and dicts. If the reason contains one, the record
            is written without a reason. Returning an error instead would let callers probe for
            values without leaving a record.

    Raises:
        Problem: The reason is invalid, or the record was not certified in time.
    """
    error = text_error(reason)
    if error is not None:
        raise Problem("invalid-request", f"reason: {error}")
    if await run_sync(_contains_secret, reason, secret):
        reason = ""
    body = AdminEvent(act, () if about is None else (about.hex(),), reason)
    options = WriteOptions(wait="certified", dry_run=False, key=None)
    try:
        await write(department, token, options, kind="node.admin-event", body=body)
    except Problem as problem:
        if problem.kind in ("invalid-request", "refused"):
            raise  # a retry would fail too
        raise Problem("access-not-logged", problem.detail, retry_after_ms=1_000) from None


def _flatten(value: Any) -> Iterator[str]:
    """Yield the strings and numbers in nested lists and dicts, ignoring dict keys."""
    if isinstance(value, dict | list | tuple):
        for child in value.values() if isinstance(value, dict) else value:
            yield from _flatten(child)
    elif value is not None and not isinstance(value, bool):
        yield str(value)


def _contains_secret(text: str, secret: Any) -> bool:
    """Return whether `text` contains a secret value as whole words, ignoring spaces and
    punctuation.

    Values shorter than `SECRET_LENGTH_MIN` identify nobody, except in scripts such as Chinese,
    which have two-character names and no spaces. Blocks if there are many values.
    """
    text = _normalize(text)
    letters = "".join(filter(str.isalnum, text))
    for value in _flatten(secret):
        characters = "".join(filter(str.isalnum, _normalize(value)))
        if not characters or characters not in letters:
            continue
        if not characters.isascii() and len(characters) > 1:
            return True
        pattern = r"[\W_]*".join(characters)
        match = re.search(rf"(?<![^\W_]){pattern}(?![^\W_])", text)
        if match is not None and len(value) >= SECRET_LENGTH_MIN:
            return True
    return False


def contains_identifier(text: str, identifier: str) -> bool:
    """Return whether `text` contains an identifier, even within a word or spelled differently."""
    letters, needle = ("".join(filter(str.isalnum, _normalize(s))) for s in (text, identifier))
    return bool(needle) and (needle.lstrip("0") or needle) in letters


def _normalize(text: str) -> str:
    return unicodedata.normalize("NFKC", text).casefold()


async def _build_and_submit(
    department: DepartmentContext, token: Token, draft: UnsignedRecord, options: WriteOptions
) -> WriteResult | DryRunResult:
    key = None if options.dry_run else options.key
    idempotency = None if key is None else (draft.actor, key)
    await department.signer.identity.wait_for_record_key()
    try:
        record = department.signer.build(draft, idempotency=idempotency)
    except IdempotencyKeyReused:
        raise Problem(
            "idempotency-key-reused", f"{options.key} was used for another request"
        ) from None
    except (Malformed, ValueError) as error:
        raise Problem("invalid-request", str(error)) from None
    check_write_scope(department, token, record)
    return await submit(department, record, draft.actor, wait=options.wait, dry_run=options.dry_run)


async def submit_signed(
    department: DepartmentContext, raw: bytes, token: Token, *, wait: Wait, dry_run: bool
) -> WriteResult | DryRunResult:
    """Parse and submit a record that the client has signed.

    Every node also accepts other departments' ballots and key changes, so that a department's host
    cannot censor them.

    Raises:
        Problem: The record is malformed, belongs to another department, or was not accepted.
    """
    if len(raw) > RECORD_BYTES_MAX:
        raise Problem("body-too-large", f"a record has at most {RECORD_BYTES_MAX} bytes")
    try:
        record = parse_record(raw)
    except Malformed as error:
        raise Problem("refused", str(error), code="malformed-record") from None
    contract = CONTRACTS.get(record.header.kind)
    is_own = record.header.department == department.name
    if not is_own and (contract is None or contract.by_host):
        raise Problem("wrong-role", f"this node only accepts records of {department.name}")
    check_write_scope(department, token, record)
    return await submit(department, record, token.name, wait=wait, dry_run=dry_run)


async def submit(
    department: DepartmentContext,
    record: Record,
    sender: str,
    *,
    wait: Wait,
    dry_run: bool,
) -> WriteResult | DryRunResult:
    """Submit a signed record and wait for the outcome.

    If the record ends or suspends a grant, the node immediately stops releasing data under that
    grant (promise P2), unless the ledger would refuse the record.

    Args:
        sender: Name of the submitting token.

    Raises:
        Problem: The record is refused, the node is busy, or the wait timed out.
    """
    if dry_run:
        return dry_run_record(department, record)
    grant_id = None
    if record.header.kind in GRANT_STOPPING_KINDS and dry_run_record(department, record).allowed:
        body = CONTRACTS[record.header.kind].body.decode(bytes(record.header.body))
        grant_id = stopped_grant_id(record.header.kind, body)
    if grant_id is None:
        return await _submit(department, record, sender, wait=wait)
    async with block_releases(department, grant_id, record):
        return await _submit(department, record, sender, wait=wait)


@tracing.traced("submit record")
async def _submit(
    department: DepartmentContext, record: Record, sender: str, *, wait: Wait
) -> WriteResult:
    timeout_s = department.node.config.http.wait_timeout_ms / 1000
    [outcome] = await department.node.submit_all(
        [record],
        wait=wait,
        timeout_s=timeout_s,
        sender=principal_key(department.name, sender),
    )
    if isinstance(outcome, ports.Accepted):
        return WriteResult(
            record_id=record.record_id.hex(),
            height=outcome.height,
            leaf_index=outcome.leaf_index,
            certified=department.node.events.certified_height >= outcome.height,
        )
    if isinstance(outcome, OutcomeUnknown):
        raise Problem(
            "unknown-outcome",
            f"record {record.record_id.hex()} is still pending",
            retry_after_ms=1_000,
            record_id=record.record_id.hex(),
        )
    raise rejection_problem(outcome, record_id=record.record_id.hex())


GRANT_STOPPING_KINDS = ("grant.revoke", "grant.suspend", "emergency.review")
"""Record kinds that may end or suspend a grant. They cannot be submitted in a batch."""


@asynccontextmanager
async def block_releases(
    department: DepartmentContext, grant_id: bytes, record: Record
) -> AsyncIterator[None]:
    """Block releases under a grant while the record that ends or suspends it is submitted (P2).

    Once the record is committed, the ledger itself forbids releases. If the wait times out, the
    node keeps resubmitting the record, even after a restart, and releases stay blocked until the
    ledger accepts or refuses it.
    """
    department.provider.revocations.pending.begin(grant_id)
    known_outcome = False
    try:
        yield
        known_outcome = True
    except Problem as problem:
        known_outcome = problem.kind != "unknown-outcome"
        raise
    finally:
        if known_outcome:
            department.provider.revocations.pending.end(grant_id)
        else:
            with suppress(Unavailable):  # the node's alarm reports the failed disk
                await department.provider.revocations.resubmit(grant_id, record)


def stopped_grant_id(kind: str, body: Format) -> bytes | None:
    """Return the ID of the grant that this record ends or suspends, or None."""
    if kind in ("grant.revoke", "grant.suspend"):
        assert isinstance(body, GrantDecision), "the body matches the kind"
        return body.grant_id
    if isinstance(body, EmergencyReview) and body.verdict == "unjustified":
        return body.grant_id
    return None


def dry_run_record(department: DepartmentContext, record: Record) -> DryRunResult:
    """Check whether the next block would accept the record."""
    refusal = department.node.replica.would_refuse(record)
    if refusal is None:
        return DryRunResult(allowed=True)
    return DryRunResult(
        allowed=False,
        code=refusal.code,
        detail=refusal.detail,
        remedy=REFUSALS[refusal.code].remedy,
    )


def rejection_problem(outcome: ports.Rejected, **extra: Any) -> Problem:
    """Return the problem for a record that was not accepted."""
    if outcome.code == "busy":
        return Problem("busy", outcome.detail, retry_after_ms=outcome.retry_after_ms or 1_000)
    return Problem("refused", outcome.detail, code=outcome.code, **extra)
