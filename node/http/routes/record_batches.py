"""The route that submits many signed records at once. The ledger judges each by itself."""

from collections.abc import Sequence

import msgspec
from fastapi import APIRouter, Request, Response
from pydantic import BaseModel

from ledger.errors import Malformed
from ledger.records import Record, parse_record
from node.credentials.tokens import holder
from node.http.authorization import App, ServiceDep
from node.http.media import BYTES_TYPE, taking
from node.http.problems import Problem
from node.http.routing import StrictRoute
from node.http.schemas.sharing import Hex32
from node.http.submit import STOPPING, WaitQuery
from node.replica import ports
from node.runtime.node import OutcomeUnknown
from node.tasks.department import Department

router = APIRouter(tags=["ledger"], route_class=StrictRoute)

RECORDS_MAX = 1_000
"""Limit of the records in one request."""

MSGPACK = "application/msgpack"

_RECORDS = msgspec.msgpack.Decoder(list[bytes])


class RecordOutcome(BaseModel):
    """The outcome of one record: its place, or why it has none. code: as of `POST /v1/records`.

    `unknown-outcome`: the record was submitted, but its outcome was not known in time.
    """

    record_id: Hex32
    height: int | None = None
    leaf_index: int | None = None
    code: str | None = None
    detail: str | None = None


class BatchResult(BaseModel):
    """The outcomes in the order of the records. accepted: number of records on the ledger."""

    accepted: int
    certified: bool
    outcomes: list[RecordOutcome]


@router.post(
    "/records/batch",
    response_model=BatchResult,
    openapi_extra=taking(MSGPACK, BYTES_TYPE),
)
async def submit_batch(
    service: ServiceDep, request: Request, token: App, wait: WaitQuery = "certified"
) -> Response:
    """Submit up to 1,000 signed records of this department: a MessagePack array of their bytes.

    Each record is accepted or refused by itself. The node refuses the whole request if one record
    is malformed, belongs to another department, or may end or suspend a grant. Submit such a record
    alone to `POST /v1/records`. The node then stops the grant's exchanges at once.
    """
    submitted = _parsed(service, await request.body())
    timeout_s = service.node.config.http.wait_timeout_ms / 1000
    sender = holder(service.author.department, token.name)
    outcomes = await service.node.submit_all(
        submitted, wait=wait, timeout_s=timeout_s, sender=sender
    )
    answer = _answer(submitted, outcomes, certified=wait == "certified")
    return Response(msgspec.json.encode(answer), media_type="application/json")


def _parsed(service: Department, body: bytes) -> list[Record]:
    try:
        raws = _RECORDS.decode(body)
    except msgspec.MsgspecError as error:
        raise Problem("invalid-request", f"the body is no array of records: {error}") from None
    if not 0 < len(raws) <= RECORDS_MAX:
        raise Problem("invalid-request", f"{len(raws)} records; 1 to {RECORDS_MAX} are taken")
    records = []
    for place, raw in enumerate(raws, start=1):
        try:
            record = parse_record(raw)
        except Malformed as error:
            raise Problem("refused", f"record {place}: {error}", code="malformed-record") from None
        if record.header.department != service.author.department:
            only = f"this node takes records of {service.author.department} only"
            raise Problem("wrong-role", f"record {place}: {only}")
        if record.header.kind in STOPPING:
            detail = f"record {place}: a {record.header.kind} is submitted by itself"
            raise Problem("invalid-request", detail)
        records.append(record)
    return records


def _answer(
    records: Sequence[Record],
    outcomes: Sequence[ports.Accepted | ports.Rejected | OutcomeUnknown],
    *,
    certified: bool,
) -> dict[str, object]:
    """Build the content of `BatchResult` as plain values: models would cost more than the
    records."""
    shown: list[dict[str, object]] = []
    accepted = 0
    for record, outcome in zip(records, outcomes, strict=True):
        record_id = record.record_id.hex()
        match outcome:
            case ports.Accepted(height, leaf_index):
                accepted += 1
                shown.append({"record_id": record_id, "height": height, "leaf_index": leaf_index})
            case ports.Rejected():
                shown.append(
                    {"record_id": record_id, "code": outcome.code, "detail": outcome.detail}
                )
            case OutcomeUnknown():
                detail = "it is on its way"
                shown.append({"record_id": record_id, "code": "unknown-outcome", "detail": detail})
    return {"accepted": accepted, "certified": certified, "outcomes": shown}
