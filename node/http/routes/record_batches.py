"""The route that submits a batch of signed records. The ledger validates each independently."""

from collections.abc import Sequence

import msgspec
from fastapi import APIRouter, Request, Response
from pydantic import BaseModel

from ledger.errors import Malformed
from ledger.records import Record, parse_record
from node.credentials.tokens import principal_key
from node.handlers.context import DepartmentContext
from node.handlers.problems import Problem
from node.handlers.schemas.sharing import Hex32
from node.handlers.scope import check_write_scope
from node.handlers.submit import GRANT_STOPPING_KINDS
from node.http.authorization import DepartmentDep, Steward
from node.http.openapi_bodies import BYTES_TYPE, consumes
from node.http.parameters import WaitQuery
from node.http.routing import StrictRoute
from node.replica import ports
from node.runtime.node import OutcomeUnknown

router = APIRouter(tags=["ledger"], route_class=StrictRoute)

RECORDS_MAX = 1_000
"""Maximum records in one request."""

MSGPACK = "application/msgpack"

_RECORDS = msgspec.msgpack.Decoder(list[bytes])


class RecordOutcome(BaseModel):
    """The outcome of one record: its location on the ledger, or an error.

    Attributes:
        code: As for `POST /v1/records`. `unknown-outcome` means that the record was submitted, but
            the wait timed out.
    """

    record_id: Hex32
    height: int | None = None
    leaf_index: int | None = None
    code: str | None = None
    detail: str | None = None


class BatchResult(BaseModel):
    """The outcomes, in the order of the request. `accepted` counts the records on the ledger."""

    accepted: int
    certified: bool
    outcomes: list[RecordOutcome]


@router.post(
    "/records/batch",
    response_model=BatchResult,
    openapi_extra=consumes(MSGPACK, BYTES_TYPE),
)
async def submit_batch(
    department: DepartmentDep, request: Request, token: Steward, wait: WaitQuery = "certified"
) -> Response:
    """Submit up to 1,000 signed records of this department, as a MessagePack array of byte strings.

    Each record is accepted or refused independently. The whole request is rejected if any record is
    malformed, belongs to another department, or may end or suspend a grant. Submit the latter
    individually to `POST /v1/records`, so that the node stops the grant's exchanges immediately.
    """
    submitted = _parse_batch(department, await request.body())
    for record in submitted:
        check_write_scope(department, token, record)
    timeout_s = department.node.config.http.wait_timeout_ms / 1000
    sender = principal_key(department.name, token.name)
    outcomes = await department.node.submit_all(
        submitted, wait=wait, timeout_s=timeout_s, sender=sender
    )
    result = _build_result(submitted, outcomes, certified=wait == "certified")
    return Response(msgspec.json.encode(result), media_type="application/json")


def _parse_batch(department: DepartmentContext, body: bytes) -> list[Record]:
    try:
        raws = _RECORDS.decode(body)
    except msgspec.MsgspecError as error:
        raise Problem("invalid-request", f"the body is not an array of records: {error}") from None
    if not 0 < len(raws) <= RECORDS_MAX:
        raise Problem(
            "invalid-request", f"a batch needs 1 to {RECORDS_MAX} records, not {len(raws)}"
        )
    records = []
    for position, raw in enumerate(raws, start=1):
        try:
            record = parse_record(raw)
        except Malformed as error:
            raise Problem(
                "refused", f"record {position}: {error}", code="malformed-record"
            ) from None
        if record.header.department != department.name:
            reason = f"this node only accepts records of {department.name}"
            raise Problem("wrong-role", f"record {position}: {reason}")
        if record.header.kind in GRANT_STOPPING_KINDS:
            detail = f"record {position}: {record.header.kind} must be submitted individually"
            raise Problem("invalid-request", detail)
        records.append(record)
    return records


def _build_result(
    records: Sequence[Record],
    outcomes: Sequence[ports.Accepted | ports.Rejected | OutcomeUnknown],
    *,
    certified: bool,
) -> dict[str, object]:
    """Build a `BatchResult` as plain values, because models would cost more than the records."""
    items: list[dict[str, object]] = []
    accepted = 0
    for record, outcome in zip(records, outcomes, strict=True):
        record_id = record.record_id.hex()
        match outcome:
            case ports.Accepted(height, leaf_index):
                accepted += 1
                items.append({"record_id": record_id, "height": height, "leaf_index": leaf_index})
            case ports.Rejected():
                items.append(
                    {"record_id": record_id, "code": outcome.code, "detail": outcome.detail}
                )
            case OutcomeUnknown():
                detail = "the record is still pending"
                items.append({"record_id": record_id, "code": "unknown-outcome", "detail": detail})
    return {"accepted": accepted, "certified": certified, "outcomes": items}
