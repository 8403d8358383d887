"""Export routes, through which applications copy a dataset as one Parquet or CSV file."""

from typing import Annotated, Any

from fastapi import APIRouter, Header, Path, Request, Response
from starlette.responses import StreamingResponse

from contracts.grants import get_grant
from ledger.tree import root_of
from node.credentials.tokens import Token
from node.exchange.consumer.client import DataRequest, DataResponse
from node.exchange.consumer.export_jobs import ExportJob, UnknownExport
from node.exchange.consumer.idempotency import IdempotencyConflict, derive_owner
from node.exchange.errors import ExchangeRefused
from node.exchange.spool import ResultDiscarded
from node.handlers.context import DepartmentContext
from node.handlers.identifiers import resolve_id
from node.handlers.problems import Problem, explain_failure, refusal_problem
from node.handlers.schemas.exports import ExportFile, ExportRequestBody, ExportView
from node.handlers.schemas.sharing import Hex32
from node.handlers.scope import check_is_table, check_may_use
from node.http.authorization import App, DepartmentDep
from node.http.downloads import stream_download
from node.http.openapi_bodies import BYTES, BYTES_TYPE, UNBUFFERED
from node.http.ranges import parse_range
from node.http.routing import StrictRoute

router = APIRouter(prefix="/exports", tags=["exports"], route_class=StrictRoute)

ExportId = Annotated[Hex32, Path()]

ExportKey = Annotated[
    str | None,
    Header(
        alias="Idempotency-Key",
        pattern=r"^[\x20-\x7e]{1,64}$",
        description="a retry with the same key returns the same job, unless it failed or is gone",
    ),
]

# Client generators return a file only for application/octet-stream.
_FILE_RESPONSES: dict[int | str, dict[str, Any]] = {
    status: {"description": description, "content": {BYTES_TYPE: {"schema": BYTES}}}
    for status, description in ((200, "the file"), (206, "the requested range of the file"))
}


@router.post("", status_code=202)
async def create_export(
    department: DepartmentDep,
    token: App,
    payload: ExportRequestBody,
    response: Response,
    idempotency_key: ExportKey = None,
) -> ExportView:
    """Start a job that copies one snapshot of a dataset. `Location` is the job's URL."""
    grant_id = resolve_id(department, payload.grant_id, what="grant", token=token)
    grant = get_grant(department.node.executed_view(), bytes.fromhex(grant_id))
    if grant is None:
        raise Problem("not-found", f"there is no grant {grant_id}")
    check_may_use(department.name, token, grant)
    check_is_table(department.node.executed_view(), grant)
    since = {} if payload.since is None else {"since": payload.since}
    request = DataRequest(
        grant_id=grant.grant_id,
        purpose=payload.purpose,
        case=payload.case,
        query={"all": True, "format": payload.format, **since},
        fields=tuple(payload.fields or grant.request.fields),
        actor=token.name,
        official=payload.actor or "",
        application=token.application,
    )
    try:
        job = department.export_jobs.start(request, idempotency_key)
    except IdempotencyConflict:
        raise Problem(
            "idempotency-key-reused", f"{idempotency_key} was used for another export"
        ) from None
    except ExchangeRefused as error:
        raise refusal_problem(error) from None
    root_path = department.node.config.console.root_path
    response.headers["Location"] = f"{root_path}/v1/exports/{job.export_id}"
    return _describe(job)


@router.get("/{export_id}")
async def get_export(department: DepartmentDep, token: App, export_id: ExportId) -> ExportView:
    """Get a job's state and progress. Only the application that started a job can see it."""
    return _describe(_get_job(department, token, export_id))


@router.delete("/{export_id}")
async def delete_export(department: DepartmentDep, token: App, export_id: ExportId) -> ExportView:
    """Cancel a job if it is running, and delete it with its file. Its receipt remains."""
    job = _get_job(department, token, export_id)
    department.export_jobs.delete(job)
    return _describe(job)


@router.get("/{export_id}/content", response_class=Response, responses=_FILE_RESPONSES)
async def get_export_content(
    request: Request,
    department: DepartmentDep,
    token: App,
    export_id: ExportId,
    byte_range: Annotated[
        str | None,
        Header(alias="Range", max_length=200, description="one range, such as `bytes=1048576-`"),
    ] = None,
    if_range: Annotated[
        str | None,
        Header(alias="If-Range", max_length=200, description="the `ETag` of an earlier response"),
    ] = None,
) -> Response:
    """Download a job's file, or one range of it. The download stops if the grant is revoked."""
    job = _get_job(department, token, export_id)
    if job.failure is not None:
        raise refusal_problem(job.failure)
    if job.response is None:
        raise Problem("export-not-ready", "the export is still running", retry_after_ms=1_000)
    media_type, size_bytes = job.response.media_type, job.response.size_bytes
    etag = f'"{job.response.exchange_id.hex()}"'
    span = parse_range(byte_range, size_bytes) if if_range in (None, etag) else None
    headers = {
        "Accept-Ranges": "bytes",
        "Content-Disposition": f'attachment; filename="export.{job.request.query["format"]}"',
        "Content-Length": str(len(span) if span else size_bytes),
        "Content-Type": media_type,
        "ETag": etag,
        **UNBUFFERED,
    }
    if span:
        headers["Content-Range"] = f"bytes {span.start}-{span.stop - 1}/{size_bytes}"
    chunks = department.export_jobs.read(job, span or range(size_bytes))
    try:
        first_chunk = await anext(chunks)  # the last chance to respond with an error
    except ExchangeRefused as error:
        raise refusal_problem(error) from None
    except ResultDiscarded:
        raise Problem("unknown-export", "the export was deleted") from None
    body = stream_download(request, department, token, chunks, first_chunk=first_chunk)
    return StreamingResponse(body, 206 if span else 200, headers)


def _get_job(department: DepartmentContext, token: Token, export_id: str) -> ExportJob:
    """Return the caller's job. Raises Problem if there is none, or its grant may not be used."""
    try:
        job = department.export_jobs.get(export_id, derive_owner(token.application, token.name))
    except UnknownExport as error:
        raise Problem("unknown-export", str(error)) from None
    grant = get_grant(department.node.executed_view(), job.request.grant_id)
    assert grant is not None, "every job has a grant"
    check_may_use(department.name, token, grant)
    return job


def _describe(job: ExportJob) -> ExportView:
    view = ExportView(
        export_id=job.export_id,
        grant_id=job.request.grant_id.hex(),
        state="preparing" if job.total_bytes is None else "transferring",
        received_bytes=job.received_bytes,
        total_bytes=job.total_bytes,
        expires_at_ms=job.expires_at_ms,
        file=None,
        error=None,
    )
    if job.failure is not None:
        view.state, view.error = "failed", explain_failure(job.failure.code, job.failure.detail)
    elif job.response is not None:
        view.state, view.file = "ready", _describe_file(job.request, job.response)
    return view


def _describe_file(request: DataRequest, response: DataResponse) -> ExportFile:
    return ExportFile(
        exchange_id=response.exchange_id.hex(),
        media_type=response.media_type,
        fields=list(request.fields or ()),
        rows=response.rows,
        size_bytes=response.size_bytes,
        content_root=root_of(response.result.hashes).hex(),
        receipt_record=response.receipt_record.hex(),
        height=response.height,
        leaf_index=response.leaf_index,
        response_blinding=response.blinding.hex(),
        request_blinding=response.request_blinding.hex(),
    )
