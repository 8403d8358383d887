"""Which routes a node serves while it is out of service or has not caught up yet."""

import re

from contracts.consortium import find_retired_department_refusal, get_serving_department
from node.gateway.exchange.errors import ExchangeRefused
from node.replication.runtime.node import Node
from node.web.handlers.problems import Problem, refusal_problem

ALWAYS_SERVED = (
    "/healthz",
    "/readyz",
    "/v1/status",
    "/v1/whoami",
    "/v1/metrics",
    "/v1/openapi.json",
    "/my-data/end-session",  # every sign-in to a portal passes through it
)
"""Routes that a node still serves when it is out of service."""

STATIC_PREFIX = "/console/static/"
"""The console's style sheets and fonts, which its error pages need."""

NEEDS_NO_LEDGER = re.compile(r"/|/(docs|redoc|ui)(/.*)?|/console/(node|role|sign|static/).*")
"""Further paths that a node serves before it has caught up: documentation, sign-in and health."""


def check_in_service(node: Node, path: str) -> None:
    """Raise a Problem unless the node serves this path.

    A node on hold refuses reads too, because it cannot tell which tokens and grants have expired.
    """
    reason = node.out_of_service
    if reason is None or path in ALWAYS_SERVED or path.startswith(STATIC_PREFIX):
        return
    if node.status.is_final:
        view = node.executed_view()
        if (retired := find_retired_department_refusal(view, node.department)) is not None:
            raise refusal_problem(ExchangeRefused(retired.code, retired.detail))
        if (host := get_serving_department(view, node.department)) != node.department:
            reason = f"{reason}; use the node of {host}, which hosts {node.department}"
        raise Problem("out-of-service", reason)
    raise Problem("clock-unconfirmed", reason, retry_after_ms=10_000)


async def check_caught_up(node: Node, path: str) -> None:
    """Raise the Problem `catching-up` if this path needs the ledger, and the node lacks it."""
    catch_up = node.catch_up
    is_ready = node.has_caught_up and not catch_up.start_conditions
    if is_ready or path in ALWAYS_SERVED or NEEDS_NO_LEDGER.fullmatch(path):
        return
    if not (await catch_up.wait_during_startup() and await catch_up.wait_for_start_conditions()):
        raise Problem("catching-up", catch_up.describe_progress(), retry_after_ms=10_000)
