"""Parses a node's responses into results and errors."""

import re
from pathlib import Path
from typing import Any

import httpx2

from .errors import (
    CODES,
    AmbiguousGrant,
    ConsentRequired,
    Problem,
    ResponseMismatch,
    RowFilterChanged,
)
from .models import ExchangeResult, ExportResult, WriteResult

GATEWAY_STATUSES = frozenset({502, 503, 504})
"""HTTP statuses with which a proxy reports that the node is unavailable, as during a restart."""

ID_PATTERN = re.compile("[0-9a-f]{64}")


def parse_object(response: httpx2.Response) -> dict[str, Any]:
    """Return the response's JSON object, or raise `Problem` if the body is not one."""
    try:
        content = response.json()
    except ValueError:
        content = None
    if not isinstance(content, dict):
        raise parse_problem(response)
    return content


def is_from_service(response: httpx2.Response) -> bool:
    """Return whether a response is a service's own, whatever its status."""
    return "Concordat-Receipt" in response.headers and "Concordat-Error" not in response.headers


def parse_problem(response: httpx2.Response) -> Problem:
    """Return the error of a response, with the class that the node has stated."""
    problem = _parse_problem_details(response)
    stated = response.headers.get("Concordat-Error-Class", "failure")
    problem.error_class, *flags = (each.strip() for each in stated.split(";"))
    problem.is_transient = "transient" in flags or problem.kind == "unreachable"
    problem.may_have_run = "not-executed" not in flags
    return problem


def _parse_problem_details(response: httpx2.Response) -> Problem:
    """Parse an RFC 9457 problem, or synthesize one if the response is not from a node."""
    status = response.status_code
    try:
        content = response.json()
        kind = str(content["type"]).rpartition(":")[2]
        detail, remedy = str(content["detail"]), str(content["remedy"])
    except KeyError, TypeError, ValueError:
        content, kind, remedy = {}, "no-node", "Check the URL."
        detail = f"the response with status {status} is not from a Concordat node"
        if code := response.headers.get("Concordat-Error"):  # after HEAD, or a SOAP fault
            kind, remedy = code, "See this code in the reference of errors."
            detail = f"the node responded with status {status}"
        elif status in GATEWAY_STATUSES:
            kind, remedy = "unreachable", CODES["unreachable"][1]
            detail = f"a proxy received no response from the node (status {status})"
    match content.get("code", kind):
        case "consent-required":
            url = str(content.get("consent_url") or "")
            return ConsentRequired(status, kind, detail, remedy=remedy, url=url)
        case "ambiguous-grant":
            candidates = content.get("candidates") or []
            return AmbiguousGrant(status, kind, detail, remedy=remedy, candidates=candidates)
        case "row-filter-changed":
            digest = str(content.get("row_filter_digest") or "")
            return RowFilterChanged(status, kind, detail, remedy=remedy, row_filter_digest=digest)
    retry_after = response.headers.get("Retry-After", "")
    return Problem(
        status,
        kind,
        detail,
        code=str(content.get("code", kind)),
        remedy=remedy,
        retry_after_s=float(retry_after)
        if retry_after.isascii() and retry_after.isdigit()
        else None,
    )


def parse_exchange_result(content: dict[str, Any]) -> ExchangeResult:
    """Parse the first page of an exchange's result. Raises `ResponseMismatch`."""
    names = [name for name in ExchangeResult.__slots__ if name != "receipt"]  # set locally
    values: dict[str, Any] = {name: content.get(name) for name in names}
    rows, ids = values["rows"], (values["exchange_id"], values["receipt_record"])
    has_rows = isinstance(rows, list) and all(isinstance(row, list) for row in rows)
    if not has_rows or not all(ID_PATTERN.fullmatch(str(each)) for each in ids):
        raise ResponseMismatch("it is not the result of an exchange")
    return ExchangeResult(**values)


def parse_export_result(path: Path, job: dict[str, Any]) -> ExportResult:
    """Parse an export job that is ready. Raises `ResponseMismatch`."""
    if not isinstance(job.get("file"), dict) or not isinstance(job.get("warnings"), list):
        raise ResponseMismatch("it is not the result of an export")
    file = job | job["file"]
    names = [name for name in ExportResult.__slots__ if name not in ("path", "receipt")]
    values: dict[str, Any] = {name: file.get(name) for name in names}
    has_numbers = all(type(values[name]) is int for name in ("rows", "size_bytes", "leaf_index"))
    hashes = (values["exchange_id"], values["receipt_record"], values["content_root"])
    has_hashes = all(isinstance(each, str) and ID_PATTERN.fullmatch(each) for each in hashes)
    if not has_numbers or not has_hashes or not isinstance(values["media_type"], str):
        raise ResponseMismatch("it is not the result of an export")
    return ExportResult(path=path, **values)


def parse_write_result(content: dict[str, Any]) -> WriteResult:
    """Parse the response to a write to the ledger."""
    values: dict[str, Any] = {name: content.get(name) for name in WriteResult.__slots__}
    values["warnings"] = tuple(values["warnings"] or ())
    return WriteResult(**values)
