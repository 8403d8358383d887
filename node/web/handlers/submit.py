"""The write path: build or parse a signed record, submit it and wait for the outcome."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any, TypeAlias

from pydantic import BaseModel

from contracts.admission import ADMISSION_KINDS, find_admission_refusal
from contracts.emergencies import EmergencyReview
from contracts.governance import Propose
from contracts.grants import GrantDecision
from contracts.refusals import REFUSALS, Refusal
from contracts.registry import CONTRACTS, decode_body, find_body_text_error
from ledger.codec import Format
from ledger.errors import Malformed
from ledger.records import OFFLINE_ACTOR, RECORD_BYTES_MAX, Record, parse_record
from node.errors import Unavailable
from node.gateway.exchange.batcher import TRANSIENT_REJECTIONS
from node.replication.credentials.public_text import MASKED_WARNING
from node.replication.credentials.record_signer import IdempotencyKeyReused, UnsignedRecord
from node.replication.replica import ports
from node.replication.runtime.node import OutcomeUnknown, Wait
from node.system import tracing
from node.web.handlers.catch_up import read_with_catch_up
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grant_warnings import list_record_warnings
from node.web.handlers.officials import check_may_state_official
from node.web.handlers.problems import Problem
from node.web.handlers.proposal_checks import check_action
from node.web.handlers.public_text import check_public_text, check_signed_text
from node.web.handlers.schemas.sharing import DryRunResult, WriteResult
from node.web.handlers.scope import check_write_scope
from node.web.tokens import Token, principal_key


class WriteOptions(BaseModel):
    """The options of a write request: what to wait for, dry run, and the idempotency key."""

    wait: Wait
    dry_run: bool
    key: str | None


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
        if isinstance(body, Format):
            content = body
        else:
            content = body(_first_attempt_body(department, token, options, kind))
        return UnsignedRecord(kind=kind, body=content, actor=token.name, document=document)

    try:
        return await _build_and_submit(department, token, draft(), options)
    except Problem as problem:
        is_retry = problem.code == "replayed" and options.key is not None
        if problem.code != "expired" and not is_retry:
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
    body: Format = decode_body(header)
    return body


async def _build_and_submit(
    department: DepartmentContext, token: Token, draft: UnsignedRecord, options: WriteOptions
) -> WriteResult | DryRunResult:
    key = None if options.dry_run else options.key
    idempotency = None if key is None else (draft.actor, key)
    masked = department.signer.mask(draft).body
    await check_public_text(department, masked, document=draft.document)
    await department.signer.identity.wait_for_record_key()
    try:
        record = department.signer.build(draft, idempotency=idempotency)
    except IdempotencyKeyReused:
        raise Problem(
            "idempotency-key-reused", f"{options.key} was used for another request"
        ) from None
    except (Malformed, ValueError) as error:
        raise Problem("invalid-request", str(error)) from None
    if (invalid_text := find_body_text_error(record.header)) is not None:
        raise Problem("invalid-request", invalid_text)
    await read_with_catch_up(department, lambda: check_write_scope(department, token, record))
    try:
        result = await submit(
            department, record, draft.actor, wait=options.wait, dry_run=options.dry_run
        )
    except Problem as problem:
        if problem.code in TRANSIENT_REJECTIONS:  # this node dated and signed it, not the caller
            problem.kind = "internal-error"
        raise
    if masked != draft.body:
        result.warnings.append(MASKED_WARNING)
    return result


async def submit_signed(
    department: DepartmentContext, raw: bytes, token: Token, *, wait: Wait, dry_run: bool
) -> WriteResult | DryRunResult:
    """Parse and submit a record that the client has signed.

    Every node also accepts other departments' ballots and key changes, so that a department's host
    cannot censor them.

    Raises:
        Problem: The record is malformed, belongs to another department, has somebody else as its
            actor, or was not accepted.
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
    actor = record.header.actor
    is_sender = is_own and actor == token.name
    check_may_state_official(
        token, is_stated=not is_sender and actor != OFFLINE_ACTOR, carrier="the record's actor"
    )
    await read_with_catch_up(department, lambda: check_write_scope(department, token, record))
    await check_signed_text(department, record)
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
    grant, unless the ledger would refuse the record.

    Args:
        sender: Name of the submitting token.

    Raises:
        Problem: The record is refused, the node is busy, or the wait timed out.
    """
    if record.header.kind == "consortium.propose":
        return await _submit_proposal(department, record, sender, wait=wait, dry_run=dry_run)
    if dry_run:
        result = dry_run_record(department, record)
        if result.allowed:
            result.warnings = await list_record_warnings(department, record)
        return result
    if record.header.kind in ADMISSION_KINDS:
        await _check_admission(department, record)
    grant_id = None
    if record.header.kind in GRANT_STOPPING_KINDS and dry_run_record(department, record).allowed:
        body = decode_body(record.header)
        grant_id = stopped_grant_id(record.header.kind, body)
    if grant_id is None:
        return await _submit(department, record, sender, wait=wait)
    async with block_releases(department, grant_id, record):
        return await _submit(department, record, sender, wait=wait)


async def _check_admission(department: DepartmentContext, record: Record) -> None:
    """Raise Problem if the ledger would accept a record that can have no effect.

    A record that the ledger would refuse goes on, because it may be the retry of an accepted one.
    """
    preview = await read_with_catch_up(
        department, lambda: dry_run_record(department, record), lambda result: not result.allowed
    )
    if not preview.allowed and department.node.replica.find_record_refusal(record) is None:
        raise Problem("refused", preview.detail or "", code=preview.code)


async def _submit_proposal(
    department: DepartmentContext, record: Record, sender: str, *, wait: Wait, dry_run: bool
) -> WriteResult | DryRunResult:
    preview = await read_with_catch_up(
        department, lambda: dry_run_record(department, record), lambda result: not result.allowed
    )
    if preview.allowed:  # so only a member's signature can make this node contact a URL
        body: Propose = decode_body(record.header)
        preview.warnings = await check_action(department, body.action)
    if dry_run:
        return preview
    result = await _submit(department, record, sender, wait=wait)
    result.warnings = preview.warnings
    return result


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
            warnings=await list_record_warnings(department, record),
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
"""Record kinds that may end or suspend a grant."""


@asynccontextmanager
async def block_releases(
    department: DepartmentContext, grant_id: bytes, record: Record
) -> AsyncIterator[None]:
    """Block releases under a grant while the record that ends or suspends it is submitted.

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
        if not known_outcome:
            problem.detail += (
                "; until it is committed, other nodes may still release data under the grant, so "
                "repeat the request at each of your department's nodes"
            )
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
    """Check whether this node would submit the record, and the next block would accept it."""
    node, header = department.node, record.header
    refusal = node.replica.find_record_refusal(record)
    if refusal is None and header.kind in ADMISSION_KINDS:
        view, now_ms = node.executed_view(), node.ledger_clock.now_ms()
        refusal = find_admission_refusal(view, header.kind, decode_body(header), time_ms=now_ms)
    if refusal is None:
        return DryRunResult(allowed=True)
    return DryRunResult(
        allowed=False,
        code=refusal.code,
        detail=refusal.detail,
        remedy=REFUSALS[refusal.code].remedy,
    )


def refusal_problem(refusal: Refusal) -> Problem:
    """Return the problem for a record that would be refused."""
    return Problem("refused", refusal.detail, code=refusal.code)


def rejection_problem(outcome: ports.Rejected, **extra: Any) -> Problem:
    """Return the problem for a record that was not accepted."""
    if outcome.code == "busy":
        return Problem("busy", outcome.detail, retry_after_ms=outcome.retry_after_ms or 1_000)
    return Problem("refused", outcome.detail, code=outcome.code, **extra)
