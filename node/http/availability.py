"""Which routes a node serves while it is out of service or still backfilling old blocks."""

import re

from node.handlers.problems import Problem, blocks_missing
from node.runtime.node import Node

ALWAYS_SERVED = ("/healthz", "/readyz", "/v1/status", "/v1/metrics", "/v1/openapi.json")
"""Routes that a node still serves when it is out of service."""

NEEDS_BACKFILL = re.compile(
    r"/v1/(records|blocks|ledger|exchanges|reports|openings|subject-accesses)(/.*)?|/tile/.*"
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
    """Raise the Problem `out-of-service` if the node no longer serves this path."""
    if node.out_of_service is not None and path not in ALWAYS_SERVED:
        raise Problem("out-of-service", node.out_of_service)


def check_backfilled(node: Node, path: str) -> None:
    """Raise the Problem `blocks-missing` if this path needs blocks that are not backfilled yet."""
    missing = node.replica.blocks_missing
    if missing and NEEDS_BACKFILL.fullmatch(path) and not SERVED_DURING_BACKFILL.fullmatch(path):
        raise blocks_missing(missing)
