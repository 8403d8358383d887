"""The path of a request that writes: make or parse a signed record, submit it, wait, answer."""

import re
import unicodedata
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from typing import Annotated, Any, Literal, TypeAlias

from fastapi import Depends, Header, Query
from pydantic import BaseModel
from starlette.concurrency import run_in_threadpool

from contracts.admin_events import AdminEvent
from contracts.emergencies import EmergencyReview
from contracts.grants import GrantDecision
from contracts.refusals import REFUSALS
from contracts.registry import CONTRACTS
from ledger.codec import Format, text_fault
from ledger.errors import Malformed
from ledger.records import RECORD_BYTES_MAX, Record, parse_record
from node.credentials.record_signer import KeyReused, UnsignedRecord
from node.credentials.tokens import Token, holder
from node.errors import Unavailable
from node.http.problems import Problem
from node.http.schemas.sharing import DryRunResult, WriteResult
from node.replica import ports
from node.runtime.node import OutcomeUnknown, Wait
from node.tasks.department import Department

WaitQuery = Annotated[
    Literal["certified", "committed"],
    Query(
        description="certified: answer once enough voters have signed the block; "
        "committed: once this node has executed it"
    ),
]
DryRunQuery = Annotated[
    bool, Query(description="only say whether the record would be accepted now, and why not")
]
KeyHeader = Annotated[
    str | None,
    Header(
        alias="Idempotency-Key",
        max_length=200,
        description="a retry with the same key gets the answer of the first try",
    ),
]


class WriteOptions(BaseModel):
    """The options of a write: which certainty to wait for, whether to write, and its
    Idempotency-Key."""

    wait: Wait
    dry_run: bool
    key: str | None


async def write_options(
    wait: WaitQuery = "certified",
    dry_run: DryRunQuery = False,
    idempotency_key: KeyHeader = None,
) -> WriteOptions:
    """Collect the two queries and the header that every writing route takes."""
    return WriteOptions(wait=wait, dry_run=dry_run, key=idempotency_key)


Options = Annotated[WriteOptions, Depends(write_options)]


Completing: TypeAlias = Callable[[Any], Format]
"""Completes a body of which the client leaves something to the node. Takes the body of the first
try with the same key, or None, and repeats its content."""


async def write(
    service: Department,
    token: Token,
    options: WriteOptions,
    *,
    kind: str,
    body: Format | Completing,
    document: bytes | None = None,
) -> WriteResult | DryRunResult:
    """Write a record of this kind to the ledger. Raises Problem."""

    def draft() -> UnsignedRecord:
        said = body if isinstance(body, Format) else body(_first(service, token, options, kind))
        return UnsignedRecord(kind=kind, body=said, actor=token.name, document=document)

    try:
        return await _build_and_submit(service, draft(), options)
    except Problem as problem:
        if problem.code != "expired" and (problem.code != "replayed" or options.key is None):
            raise
    # If it expired, a first try was repeated late, or this node's clock was behind the last block:
    # build it anew. If it was replayed, a try from before a restart has reached the ledger since:
    # answer with that.
    return await _build_and_submit(service, draft(), options)


def _first(service: Department, token: Token, options: WriteOptions, kind: str) -> Format | None:
    """Return the body of the first try with this key, if it was of this kind."""
    if options.dry_run or options.key is None:
        return None
    header = service.author.first_try(token.name, options.key)
    if header is None or header.kind != kind:
        return None
    body: Format = CONTRACTS[kind].body.decode(bytes(header.body))
    return body


REPEATED_MIN = 4
"""Characters of the shortest value that the reason of a look must not repeat."""

ReasonQuery = Annotated[
    str,
    Query(
        max_length=500,
        description="why you look: every member reads it on the ledger, so name no person",
    ),
]


async def record_look(
    service: Department,
    token: Token,
    reason: str,
    *,
    act: str,
    about: bytes | None = None,
    secret: Any = None,
) -> None:
    """Return once the ledger has certified the record of a look, before anything is shown.

    act: as in `contracts.admin_events.AdminEvent`. about: id of the grant or exchange, None for
    several. secret: values, in lists and dicts. If the reason repeats one, the ledger gets no
    reason. An error instead would let people test values without a record. Raises Problem if the
    ledger does not certify the record in time.
    """
    fault = text_fault(reason)
    if fault is not None:
        raise Problem("invalid-request", f"reason: {fault}")
    if await run_in_threadpool(_repeats, reason, secret):
        reason = ""
    body = AdminEvent(act, () if about is None else (about.hex(),), reason)
    options = WriteOptions(wait="certified", dry_run=False, key=None)
    try:
        await write(service, token, options, kind="node.act", body=body)
    except Problem as problem:
        if problem.kind in ("invalid-request", "refused"):
            raise  # another try would fail, too
        raise Problem("not-recorded", problem.detail, retry_after_ms=1_000) from None


def _values(value: Any) -> Iterator[str]:
    """Yield the texts and numbers in nested lists and dicts, without the dicts' keys."""
    if isinstance(value, dict | list | tuple):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _values(each)
    elif value is not None and not isinstance(value, bool):
        yield str(value)


def _repeats(text: str, secret: Any) -> bool:
    """Return True if a text has one of some values as whole words, however both are spaced and
    punctuated. Blocks if there are many.

    Shorter values than REPEATED_MIN name nobody, except in scripts such as Chinese. These have
    names of two characters, and no spaces.
    """
    text = _even(text)
    letters = "".join(filter(str.isalnum, text))
    for value in _values(secret):
        signs = "".join(filter(str.isalnum, _even(value)))
        if not signs or signs not in letters:
            continue
        if not signs.isascii() and len(signs) > 1:
            return True
        words = r"[\W_]*".join(signs)
        found = re.search(rf"(?<![^\W_]){words}(?![^\W_])", text)
        if found is not None and len(value) >= REPEATED_MIN:
            return True
    return False


def _even(text: str) -> str:
    return unicodedata.normalize("NFKC", text).casefold()


async def _build_and_submit(
    service: Department, draft: UnsignedRecord, options: WriteOptions
) -> WriteResult | DryRunResult:
    key = None if options.dry_run else options.key
    idempotency = None if key is None else (draft.actor, key)
    try:
        record = service.author.build(draft, idempotency=idempotency)
    except KeyReused:
        raise Problem("key-reused", f"{options.key} stands for another request") from None
    except (Malformed, ValueError) as error:
        raise Problem("invalid-request", str(error)) from None
    return await submit(service, record, draft.actor, wait=options.wait, dry_run=options.dry_run)


async def take_record(
    service: Department, raw: bytes, token: Token, *, wait: Wait, dry_run: bool
) -> WriteResult | DryRunResult:
    """Submit a record that this department has signed itself. Raises Problem.

    Any node takes other departments' ballots and changes of keys: a department's host must not be
    able to hold them back.
    """
    if len(raw) > RECORD_BYTES_MAX:
        raise Problem("body-too-large", f"a record has at most {RECORD_BYTES_MAX} bytes")
    try:
        record = parse_record(raw)
    except Malformed as error:
        raise Problem("refused", str(error), code="malformed-record") from None
    contract = CONTRACTS.get(record.header.kind)
    is_own = record.header.department == service.author.department
    if not is_own and (contract is None or contract.by_host):
        raise Problem("wrong-role", f"this node takes records of {service.author.department} only")
    return await submit(service, record, token.name, wait=wait, dry_run=dry_run)


async def submit(
    service: Department,
    record: Record,
    sender: str,
    *,
    wait: Wait,
    dry_run: bool,
) -> WriteResult | DryRunResult:
    """Submit a signed record and wait for it. Raises Problem.

    sender: the token that submits it.

    If the record ends or suspends a grant, the node releases nothing more under that grant from now
    on (promise P2). A record that the ledger would refuse stops nothing.
    """
    if dry_run:
        return would_be(service, record)
    ended = None
    if record.header.kind in STOPPING and would_be(service, record).allowed:
        body = CONTRACTS[record.header.kind].body.decode(bytes(record.header.body))
        ended = ended_by(record.header.kind, body)
    if ended is None:
        return await _submit(service, record, sender, wait=wait)
    async with stopping(service, ended, record):
        return await _submit(service, record, sender, wait=wait)


async def _submit(service: Department, record: Record, sender: str, *, wait: Wait) -> WriteResult:
    timeout_s = service.node.config.http.wait_timeout_ms / 1000
    [outcome] = await service.node.submit_all(
        [record], wait=wait, timeout_s=timeout_s, sender=holder(service.author.department, sender)
    )
    if isinstance(outcome, ports.Accepted):
        return WriteResult(
            record_id=record.record_id.hex(),
            height=outcome.height,
            leaf_index=outcome.leaf_index,
            certified=service.node.events.certified_height >= outcome.height,
        )
    if isinstance(outcome, OutcomeUnknown):
        raise Problem(
            "unknown-outcome",
            f"record {record.record_id.hex()} is on its way",
            retry_after_ms=1_000,
            record_id=record.record_id.hex(),
        )
    raise refused(outcome, record_id=record.record_id.hex())


STOPPING = ("grant.revoke", "grant.suspend", "emergency.review")
"""Kinds of records that may end or suspend a grant. Each is submitted alone."""


@asynccontextmanager
async def stopping(service: Department, grant_id: bytes, record: Record) -> AsyncIterator[None]:
    """Release nothing under a grant while this node submits `record` (promise P2).

    The record ends or suspends the grant. Afterwards the ledger itself forbids releases. If the
    outcome is not known in time, the node goes on submitting the record, also after a restart. The
    stop stays until the ledger has the record or refuses it.
    """
    service.provider.revocations.pending.begin(grant_id)
    known_outcome = False
    try:
        yield
        known_outcome = True
    except Problem as problem:
        known_outcome = problem.kind != "unknown-outcome"
        raise
    finally:
        if known_outcome:
            service.provider.revocations.pending.end(grant_id)
        else:
            with suppress(Unavailable):  # the node's alarm names the disk
                await service.provider.revocations.resubmit(grant_id, record)


def ended_by(kind: str, body: Format) -> bytes | None:
    """Return the grant that a record of this kind ends or suspends, or None."""
    if kind in ("grant.revoke", "grant.suspend"):
        assert isinstance(body, GrantDecision), "the kind's body"
        return body.grant_id
    if isinstance(body, EmergencyReview) and body.verdict == "unjustified":
        return body.grant_id
    return None


def would_be(service: Department, record: Record) -> DryRunResult:
    """Check whether the next block would accept the record."""
    refusal = service.node.replica.would_refuse(record)
    if refusal is None:
        return DryRunResult(allowed=True)
    return DryRunResult(
        allowed=False,
        code=refusal.code,
        detail=refusal.detail,
        remedy=REFUSALS[refusal.code].remedy,
    )


def refused(outcome: ports.Rejected, **extra: Any) -> Problem:
    """Return the problem for a record that was not accepted."""
    if outcome.code == "busy":
        return Problem("busy", outcome.detail, retry_after_ms=outcome.retry_after_ms or 1_000)
    return Problem("refused", outcome.detail, code=outcome.code, **extra)
