"""Which routes a node serves while it is out of service or still backfilling old blocks."""

import re

from node.replication.runtime.node import Node
from node.web.handlers.problems import Problem, blocks_missing

ALWAYS_SERVED = (
    "/healthz",
    "/readyz",
    "/v1/status",
    "/v1/whoami",
    "/v1/metrics",
    "/v1/openapi.json",
)
"""Routes that a node still serves when it is out of service."""

STATIC_PREFIX = "/console/static/"
"""The console's style sheets and fonts, which its error pages need."""

NEEDS_BACKFILL = re.compile(
    r"/v1/(records|blocks|ledger|exchanges|filings|reports|openings|subject-accesses)(/.*)?|/tile/.*"
    r"|/v1/grants/[^/]+/(receipts|history|proof)|/v1/policies/[^/]+/[^/]+"
    r"|/v1/datasets/[^/]+/[^/]+/description|/catalogue"
    r"|/verify(/.*)?|/my-data(/.*)?|/console/(?!node|role|sign|static/).+"
)
"""Routes and pages that read the whole ledger. During backfill they would miss older records."""

SERVED_DURING_BACKFILL = re.compile(
    r"/v1/(exchanges/[^/]+/rows|records/[0-9a-f]{64}(/inclusion)?|ledger/consistency)"
)
"""Exceptions to `NEEDS_BACKFILL`: applications need them to fetch and verify a recent exchange."""


def check_in_service(node: Node, path: str) -> None:
    """Raise the Problem `out-of-service` or `clock-unconfirmed` unless the node serves this path.

    A node on hold refuses reads too, because it cannot tell which tokens and grants have expired.
    """
    reason = node.out_of_service
    if reason is None or path in ALWAYS_SERVED or path.startswith(STATIC_PREFIX):
        return
    if node.status.is_final:
        raise Problem("out-of-service", reason)
    raise Problem("clock-unconfirmed", reason, retry_after_ms=10_000)


def check_backfilled(node: Node, path: str) -> None:
    """Raise the Problem `blocks-missing` if this path needs blocks that are not backfilled yet."""
    missing = node.replica.blocks_missing
    if missing and NEEDS_BACKFILL.fullmatch(path) and not SERVED_DURING_BACKFILL.fullmatch(path):
        raise blocks_missing(missing)
