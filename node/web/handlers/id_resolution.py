"""Expands the abbreviated IDs that users enter, and validates department names."""

import re

from common.id_prefix import find_ids
from contracts.consortium import get_member
from contracts.state import View
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem
from node.web.tokens import Token

RESTRICTED_PREFIX_LENGTH_MIN = 16
"""Shortest prefix for a restricted token, which could otherwise enumerate hidden IDs."""


def check_departments(view: View, *names: str | None) -> None:
    """Raise Problem if any of these names has never been a department on this node's ledger."""
    for name in names:
        if name is not None and not (name.isascii() and get_member(view, name)):
            detail = f"{name} is not a department; GET /v1/consortium lists them"
            raise Problem("invalid-request", detail)


def resolve_id(
    department: DepartmentContext, prefix: str, *, what: str, token: Token | None = None
) -> str:
    """Expand an ID prefix using this node's store. A full ID is returned without a lookup.

    Args:
        what: "grant", "proposal", "request", "record key" or "record".
        token: The caller, if it may be restricted.

    Raises:
        Problem: The prefix is malformed, or does not match exactly one ID.
    """
    if re.fullmatch("[0-9a-f]{1,64}", prefix) is None:
        raise Problem("invalid-request", f"a {what} ID has up to 64 hexadecimal digits")
    if len(prefix) == 64:
        return prefix
    if token is not None and token.is_restricted and len(prefix) < RESTRICTED_PREFIX_LENGTH_MIN:
        detail = f"give at least {RESTRICTED_PREFIX_LENGTH_MIN} digits of the {what} ID"
        raise Problem("invalid-request", detail)
    ids = find_ids(department.node.store, prefix, kind=what)
    if not ids:
        raise Problem("not-found", f"there is no {what} {prefix}…")
    if len(ids) > 1:
        raise Problem(
            "invalid-request", f"{prefix} matches more than one {what}; use a longer prefix"
        )
    return ids[0]
