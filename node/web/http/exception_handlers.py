"""The exception handlers that return the API's errors as problem details.

`_expand_missing_body` uses FastAPI's undocumented `body_field`, and `_allowed_methods` depends on
how FastAPI lists its routes. `pyproject.toml` caps FastAPI's version for this reason.
"""

from collections.abc import Mapping
from typing import Any

from fastapi import Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse
from fastapi.routing import iter_route_contexts
from starlette.exceptions import HTTPException
from starlette.routing import compile_path

from ledger.timestamps import format_time
from node.errors import describe_unavailable
from node.replication.runtime.ledger_time import get_standstill_end_ms
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import PATTERN_DESCRIPTIONS
from node.web.http.authorization import get_department

TIME_DEPENDENT_CODES = (
    "emergency-expired",
    "expired",
    "grant-expired",
    "grant-not-started",
    "invalid-disclosure",
    "invalid-validity",
    "origin-grant-invalid",
    "outside-hours",
    "rate-exceeded",
    "review-missing",
)
"""The refusals that ledger time can cause by being ahead of the clocks."""


async def handle_problem(request: Request, error: Exception) -> JSONResponse:
    """Handle a `Problem`, and say so if ledger time may have caused it."""
    assert isinstance(error, Problem)
    if error.code in TIME_DEPENDENT_CODES:
        until_ms = get_standstill_end_ms(get_department(request).node)
        if until_ms is not None:
            error.detail += (
                "; this may be because ledger time is ahead of this node's clock and stands "
                f"still until {format_time(until_ms)}"
            )
    return error.response()


_QUERY_ONLY = (("dry_run",), ("timeout_ms",), ("wait",))
"""Query parameters that clients often put into the body by mistake."""

_NO_JSON = "send Content-Type: application/json"
"""The message for a body that reached validation as unparsed bytes."""

ERRORS_MAX = 10
"""Maximum validation errors listed in a response. The rest are only counted."""

ERROR_LENGTH_MAX = 1_000
"""Maximum length of a field name or message that a response echoes."""


async def handle_validation_error(request: Request, error: Exception) -> JSONResponse:
    """Handle a validation failure by listing the first invalid fields."""
    assert isinstance(error, RequestValidationError)
    violations = [
        expanded
        for violation in error.errors()
        for expanded in _expand_missing_body(request, violation)
    ]
    errors = [
        {
            "field": ".".join(str(part) for part in violation["loc"])[:ERROR_LENGTH_MAX],
            "message": _error_message(violation)[:ERROR_LENGTH_MAX],
        }
        for violation in violations[:ERRORS_MAX]
    ]
    detail = "; ".join(f"{violation['field']}: {violation['message']}" for violation in errors)
    if len(violations) > ERRORS_MAX:
        detail += f"; and {len(violations) - ERRORS_MAX} more"
    return Problem("invalid-request", detail, errors=errors).response()


def _expand_missing_body(request: Request, violation: dict[str, Any]) -> list[dict[str, Any]]:
    """Expand the error for a missing body into one error per required field."""
    if violation["loc"] != ("body",) or violation["type"] != "missing":
        return [violation]
    _, missing = request.scope["route"].body_field.validate({}, loc=("body",))
    return missing or [violation]


def _error_message(violation: Mapping[str, Any]) -> str:
    """Return a readable message for a validation error."""
    if isinstance(violation.get("input"), bytes):
        return _NO_JSON
    if violation.get("type") == "json_invalid":
        return f"malformed JSON at this offset: {violation['ctx']['error']}"
    if violation.get("type") == "extra_forbidden" and violation["loc"][1:] in _QUERY_ONLY:
        return f"this belongs in the URL, as ?{violation['loc'][1]}="
    expected = PATTERN_DESCRIPTIONS.get(violation.get("ctx", {}).get("pattern", ""))
    return violation["msg"] if expected is None else f"Value should be {expected}"


async def handle_http_exception(request: Request, error: Exception) -> JSONResponse:
    """Handle FastAPI's own errors, including a Problem raised while it read the body."""
    assert isinstance(error, HTTPException)
    if isinstance(error.__cause__, Problem):
        return error.__cause__.response()
    if error.status_code == 405:
        allowed = ", ".join(sorted(_allowed_methods(request)))
        response = Problem(
            "method-not-allowed", f"{request.method} is not allowed; use {allowed}"
        ).response()
        response.headers["Allow"] = allowed
        return response
    if error.status_code != 404:
        return Problem("invalid-request", str(error.detail)).response()
    path = request.url.path
    if path.endswith("/"):
        return Problem("not-found", "no route ends with /; is an ID or a name empty?").response()
    return Problem("not-found", f"there is no route {path[:ERROR_LENGTH_MAX]}").response()


def _allowed_methods(request: Request) -> set[str]:
    """Return all methods that the request's path supports."""
    methods: set[str] = set()
    for route in iter_route_contexts(request.app.routes):
        if route.path and compile_path(route.path)[0].match(request.url.path):
            methods |= route.methods or set()
    return methods | {"HEAD"} if "GET" in methods else methods


async def handle_unavailable(_: Request, error: Exception) -> JSONResponse:
    """Handle a failed disk or token or a locked vault, without revealing the details."""
    return Problem(*describe_unavailable(error), retry_after_ms=10_000).response()


async def handle_stats_not_ready(_: Request, __: Exception) -> JSONResponse:
    """Handle a request for usage statistics that the node does not have."""
    return Problem(
        "statistics-not-ready", "usage statistics are not available", retry_after_ms=60_000
    ).response()


async def handle_unexpected_error(_: Request, __: Exception) -> JSONResponse:
    """Handle an unexpected error. The traceback goes to the node's log."""
    response = Problem("internal-error", "see the node's log").response()
    response.headers["Connection"] = "close"  # Uvicorn closes it, so the next request would fail
    return response
