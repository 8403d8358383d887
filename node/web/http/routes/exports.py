"""Export routes, through which applications copy a dataset as one Parquet or CSV file."""

from typing import Annotated, Any

from fastapi import APIRouter, Header, Path, Request, Response
from starlette.responses import StreamingResponse

from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.spool import ResultDiscarded
from node.web.handlers.exports import export_view, get_job, start_export
from node.web.handlers.problems import Problem, refusal_problem
from node.web.handlers.schemas.exports import ExportRequestBody, ExportView
from node.web.handlers.schemas.sharing import Hex32
from node.web.http.authorization import App, DepartmentDep
from node.web.http.downloads import stream_download
from node.web.http.openapi_bodies import BYTES, BYTES_TYPE, UNBUFFERED
from node.web.http.ranges import parse_range
from node.web.http.routing import StrictRoute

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
    job = await start_export(department, token, payload, idempotency_key)
    root_path = department.node.config.console.root_path
    response.headers["Location"] = f"{root_path}/v1/exports/{job.export_id}"
    return export_view(job)


@router.get("/{export_id}")
async def get_export(department: DepartmentDep, token: App, export_id: ExportId) -> ExportView:
    """Get a job's state and progress. Only the application that started a job can see it."""
    return export_view(get_job(department, token, export_id))


@router.delete("/{export_id}")
async def delete_export(department: DepartmentDep, token: App, export_id: ExportId) -> ExportView:
    """Cancel a job if it is running, and delete it with its file. Its receipt remains."""
    job = get_job(department, token, export_id)
    department.export_jobs.delete(job)
    return export_view(job)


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
    job = get_job(department, token, export_id)
    if job.failure is not None:
        raise refusal_problem(job.failure)
    if job.response is None:
        raise Problem("export-not-ready", "the export is still running", retry_after_ms=1_000)
    media_type, size_bytes = job.response.content.media_type, job.response.size_bytes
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
