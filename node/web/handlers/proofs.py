"""Builds proof files from this node's ledger, against its latest certificate."""

import asyncio
from collections.abc import Callable
from contextlib import aclosing

from audit.proofs.build import Prover
from ledger.checkpoints import Certificate
from node.replication.runtime.node import Node
from node.replication.runtime.prover import CertifiedSnapshot, create_prover
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem

BUNDLE_LEAVES_MAX = 10_000
"""How many leaves after a receipt the node searches for the other parts of its bundle."""

ProofBuilder = Callable[[Prover], bytes]


CERTIFICATE_TIMEOUT_S = 2.0
"""Timeout for the latest block's certificate, in seconds."""


def require_certificate(department: DepartmentContext) -> Certificate:
    """Return the latest certificate. Raises Problem if there is none yet."""
    certificate = department.node.certificate
    if certificate is None:
        raise Problem("not-found", "nothing is certified yet")
    return certificate


async def wait_until_certified(node: Node) -> None:
    """Wait until the latest block is certified, without occupying the proof thread.

    Raises:
        Problem: `CERTIFICATE_TIMEOUT_S` has passed.
    """
    events = node.events
    try:
        async with asyncio.timeout(CERTIFICATE_TIMEOUT_S):
            while (certified := events.certified_height) < events.height:
                async with aclosing(events.heights(certified, certified=True)) as heights:
                    if await anext(heights, None) is None:
                        return  # the node is shutting down
    except TimeoutError:
        raise Problem(
            "busy", "the latest block is not certified yet", retry_after_ms=1_000
        ) from None


def prove_from_tree(department: DepartmentContext, build: ProofBuilder) -> bytes:
    """Build a proof that needs only leaves, against the latest certificate. Blocks."""
    certificate = require_certificate(department)
    with open_snapshot(department) as view:
        return build(create_prover(department.node, view.reader, certificate))


def prove_from_state(department: DepartmentContext, build: ProofBuilder) -> bytes:
    """Build a state proof. Blocks. Raises NotCertified unless the latest block is certified."""
    state = CertifiedSnapshot(department.node)
    with state as reader:
        return build(create_prover(department.node, reader, state.certificate))
