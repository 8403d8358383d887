"""Catches up with the ledger before a request is refused for what this node may not know yet.

A grant is often used as soon as another node has confirmed it. A read barrier costs a round trip to
the leader, so only a request that is about to fail waits for one.
"""

from collections.abc import Awaitable, Callable
from functools import partial

from contracts.grants import Grant, find_grant_refusal, get_grant
from node.web.handlers.context import DepartmentContext
from node.web.handlers.id_resolution import resolve_id
from node.web.handlers.problems import Problem
from node.web.handlers.scope import get_visible_grant
from node.web.tokens import Token

CATCH_UP_S = 5.0
"""Timeout of the read barrier."""

POSSIBLY_STALE_PROBLEMS = (
    "not-found",
    "denied",
    "outside-scope",
    "grant-required",
    "ambiguous-grant",
    "row-filter-changed",
)
"""Problems that may only mean that this node lags behind the ledger."""


async def catch_up(department: DepartmentContext) -> bool:
    """Wait until this node has every committed record. Return False if no leader confirms it."""
    node = department.node
    if node.cut_off_reason is not None:
        return False
    return await node.read_barrier(timeout_s=CATCH_UP_S) is not None


async def read_with_catch_up[Result](
    department: DepartmentContext,
    read: Callable[[], Result],
    is_stale: Callable[[Result], bool] = lambda _: False,
) -> Result:
    """Read this node's state. If the outcome may be due to lag, catch up and read it again.

    Args:
        read: Reads the state on the event loop, and may raise Problem.
        is_stale: Returns True for a result that a newer state may improve.

    Raises:
        Problem: Whatever `read` raises, but `no-leader` instead of an unconfirmed `not-found`
            or `row-filter-changed`.
    """

    async def run() -> Result:
        return read()

    return await run_with_catch_up(department, run, is_stale)


async def run_with_catch_up[Result](
    department: DepartmentContext,
    read: Callable[[], Awaitable[Result]],
    is_stale: Callable[[Result], bool],
) -> Result:
    """Like `read_with_catch_up`, for a coroutine function."""
    try:
        result = await read()
        if not is_stale(result):
            return result
    except Problem as problem:
        if problem.kind not in POSSIBLY_STALE_PROBLEMS:
            raise
    is_current = await catch_up(department)
    try:
        return await read()
    except Problem as problem:
        if problem.kind in ("not-found", "row-filter-changed") and not is_current:
            detail = (
                f"this node may be behind the ledger, so it cannot confirm that {problem.detail}"
            )
            raise Problem("no-leader", detail, retry_after_ms=1_000) from None
        raise


async def catch_up_with_grant(department: DepartmentContext, grant_id: bytes) -> None:
    """Catch up unless this node knows that a grant is valid."""
    grant = get_grant(department.node.executed_view(), grant_id)
    if grant is None or is_invalid(department, grant):
        await catch_up(department)


def is_invalid(department: DepartmentContext, grant: Grant) -> bool:
    """Return True if a grant allows no exchange now, as far as this node knows."""
    view, now_ms = department.node.executed_view(), department.node.ledger_clock.now_ms()
    return find_grant_refusal(view, grant, time_ms=now_ms) is not None


async def resolve_grant_id(
    department: DepartmentContext, token: Token, prefix: str, *, is_read: bool
) -> str:
    """Expand a grant's ID prefix, after catching up if the token cannot see the grant here yet.

    A hidden grant is treated like an unknown one, so that the delay does not reveal it.

    Args:
        is_read: Also catch up if the grant awaits a decision. A write does not, because nothing may
            delay a revocation.

    Raises:
        Problem: The prefix does not match exactly one ID, or the node cannot tell.
    """
    resolve = partial(resolve_id, department, prefix, what="grant", token=token)
    try:
        grant = await read_with_catch_up(
            department,
            lambda: get_visible_grant(department, token, resolve()),
            lambda grant: is_read and (grant.pending is not None or grant.status == "suspended"),
        )
    except Problem as problem:
        if problem.kind != "not-found":
            raise
        return resolve()  # each caller has its own response to an unknown grant
    return grant.grant_id.hex()
