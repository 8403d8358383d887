"""Validates query parameters: unknown or repeated names, and filters that cannot match."""

from collections import Counter
from collections.abc import Collection
from typing import Annotated

from fastapi import Depends, Query, Request
from fastapi.dependencies.models import Dependant
from fastapi.exceptions import RequestValidationError

from contracts.consortium import get_member
from contracts.registry import CONTRACTS
from contracts.state import View
from node.http.problems import Problem


def check_query_names(request: Request, allowed: Collection[str]) -> None:
    """Raise RequestValidationError if a query parameter is unknown or repeated."""
    unknown = (
        f"unknown; expected one of {', '.join(allowed)}"
        if allowed
        else "unknown; this route has no query parameters"
    )
    names = Counter(name for name, _ in request.query_params.multi_items())
    errors = [
        {"loc": ("query", name), "msg": unknown if name not in allowed else f"given {count} times"}
        for name, count in names.items()
        if name not in allowed or count > 1
    ]
    if errors:
        raise RequestValidationError(errors)


def declared_query_names(dependant: Dependant) -> list[str]:
    """Return the names of the query parameters that a route and its dependencies declare."""
    names = [field.alias for field in dependant.query_params]
    for dependency in dependant.dependencies:
        names += declared_query_names(dependency)
    return names


async def validate_kind(kind: Annotated[str | None, Query(max_length=64)] = None) -> str | None:
    """Return the `kind` query parameter. Raises Problem if it is not a known record kind."""
    if kind is not None and kind not in CONTRACTS:
        kinds = ", ".join(CONTRACTS)
        raise Problem("invalid-request", f"{kind} is not a record kind; expected one of {kinds}")
    return kind


KindQuery = Annotated[str | None, Depends(validate_kind)]


def check_departments(view: View, *names: str | None) -> None:
    """Raise Problem if any of these names has never been a department on this node's ledger."""
    for name in names:
        if name is not None and get_member(view, name) is None:
            detail = f"{name} is not a department; GET /v1/consortium lists them"
            raise Problem("invalid-request", detail)
