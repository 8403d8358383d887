"""Starts and finds the jobs that copy a dataset (`node.gateway.exchange.consumer.export_jobs`)."""

from contracts.grants import get_grant
from contracts.row_filters import digest_row_filter
from ledger.tree import root_of
from node.gateway.exchange.consumer.client import DataRequest, derive_owner
from node.gateway.exchange.consumer.data_response import DataResponse
from node.gateway.exchange.consumer.export_jobs import ExportJob, ExportKeyReused, UnknownExport
from node.gateway.exchange.errors import ExchangeRefused
from node.web.handlers.catch_up import catch_up
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grant_choice import GrantSelector, choose_grant
from node.web.handlers.officials import check_may_state_official
from node.web.handlers.problems import Problem, explain_failure, refusal_problem
from node.web.handlers.schemas.exports import ExportFile, ExportRequestBody, ExportView
from node.web.handlers.scope import check_may_use
from node.web.tokens import Token


async def start_export(
    department: DepartmentContext,
    token: Token,
    payload: ExportRequestBody,
    idempotency_key: str | None,
) -> ExportJob:
    """Start a job, or return the one with the same idempotency key. Raises Problem."""
    check_may_state_official(token, is_stated=payload.actor is not None, carrier="`actor`")
    await catch_up(department)  # an outdated version would fail the job after it has started
    since = {} if payload.since is None else {"since": payload.since}
    query = {"all": True, "format": payload.format, **since}
    fields = tuple(payload.fields or ())
    owner = derive_owner(token.application, token.name)
    earlier_id = department.export_jobs.find_grant_id(owner, idempotency_key)
    selector = GrantSelector.from_body(payload, fields=fields, query=query, earlier_id=earlier_id)
    grant = await choose_grant(department, token, selector)
    request = DataRequest(
        grant_id=grant.grant_id,
        grant_version=grant.version,
        purpose=payload.purpose or grant.request.purpose,
        case=payload.case,
        query=query,
        fields=fields or grant.request.fields,
        actor=token.name,
        official=payload.actor or "",
        application=token.application,
    )
    try:
        return department.export_jobs.start(request, idempotency_key)
    except ExportKeyReused:
        raise Problem(
            "idempotency-key-reused", f"{idempotency_key} was used for another export"
        ) from None
    except ExchangeRefused as error:
        raise refusal_problem(error) from None


def get_job(department: DepartmentContext, token: Token, export_id: str) -> ExportJob:
    """Return the caller's job. Raises Problem if there is none, or its grant may not be used."""
    try:
        job = department.export_jobs.get(export_id, derive_owner(token.application, token.name))
    except UnknownExport as error:
        raise Problem("unknown-export", str(error)) from None
    grant = get_grant(department.node.executed_view(), job.request.grant_id)
    assert grant is not None, "every job has a grant"
    check_may_use(department.name, token, grant)
    return job


def export_view(job: ExportJob) -> ExportView:
    """Convert a job to its response schema."""
    view = ExportView(
        export_id=job.export_id,
        grant_id=job.request.grant_id.hex(),
        grant_version=None,
        row_filter_digest=None,
        state="preparing" if job.total_bytes is None else "transferring",
        received_bytes=job.received_bytes,
        total_bytes=job.total_bytes,
        expires_at_ms=job.expires_at_ms,
        file=None,
        error=None,
        warnings=[],
    )
    if job.failure is not None:
        view.state = "failed"
        view.error = explain_failure(job.failure.code, job.failure.detail)
    elif job.response is not None:
        view.state = "ready"
        view.grant_version = job.response.authorization.version
        view.row_filter_digest = digest_row_filter(job.response.authorization.row_filter)
        view.file = _describe_file(job.request, job.response)
        view.warnings = list(job.response.content.warnings)
    return view


def _describe_file(request: DataRequest, response: DataResponse) -> ExportFile:
    return ExportFile(
        exchange_id=response.exchange_id.hex(),
        media_type=response.content.media_type,
        fields=list(request.fields or ()),
        rows=response.content.rows,
        size_bytes=response.size_bytes,
        content_root=root_of(response.result.hashes).hex(),
        receipt_record=response.receipt.record_id.hex(),
        height=response.receipt.height,
        leaf_index=response.receipt.leaf_index,
        response_blinding=response.receipt.response_blinding.hex(),
        request_blinding=response.receipt.request_blinding.hex(),
    )
