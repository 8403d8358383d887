"""Rejects query filters that can never match: unknown record kinds and departments."""

from typing import Annotated

from fastapi import Depends, Query

from contracts.consortium import get_member
from contracts.registry import CONTRACTS
from contracts.state import View
from node.http.problems import Problem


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
