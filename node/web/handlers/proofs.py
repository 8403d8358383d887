"""Builds proof files from this node's ledger, against its latest certificate."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import aclosing, contextmanager

from audit.proofs.build import AmbiguousPrefix, Prover, Unprovable
from ledger.checkpoints import Certificate
from node.gateway.exchange.vault.entries import ProviderEntry
from node.replication.replica.ports import StoreReader
from node.replication.runtime.node import Node
from node.replication.runtime.prover import CertifiedSnapshot, NotCertified, create_prover
from node.replication.storage.ledger_view import LedgerView
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.scope import get_visible_grant
from node.web.tokens import Token

BUNDLE_LEAVES_MAX = 10_000
"""How many leaves the node reads in search of the other parts of a party's bundle."""

RECEIPT_LEAVES_MAX = 200_000
"""How many leaves the node searches for a receipt that it has submitted.

The search normally ends in the next block. The limit is high so that a consumer cannot put the
receipt out of reach by flooding the ledger.
"""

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


def prove_from_tree[Result](
    department: DepartmentContext, build: Callable[[Prover], Result]
) -> Result:
    """Build a proof that needs only leaves, against the latest certificate. Blocks."""
    certificate = require_certificate(department)
    with open_snapshot(department) as view:
        return build(_create_prover(department, view.reader, certificate))


def prove_from_state[Result](
    department: DepartmentContext, build: Callable[[Prover], Result]
) -> Result:
    """Build a state proof. Blocks. Raises NotCertified unless the latest block is certified."""
    state = CertifiedSnapshot(department.node)
    with state as reader:
        return build(_create_prover(department, reader, state.certificate))


def _create_prover(
    department: DepartmentContext, reader: StoreReader, certificate: Certificate | None
) -> Prover:
    find_indexed = department.shared.exchange_index.find
    return create_prover(department.node, reader, certificate, find_indexed)


@contextmanager
def as_problem() -> Iterator[None]:
    """Report the errors of building a proof as problems."""
    try:
        yield
    except NotCertified as error:
        raise Problem("busy", str(error), retry_after_ms=1_000) from None
    except Unprovable as error:
        kind = "invalid-request" if isinstance(error, AmbiguousPrefix) else "not-found"
        raise Problem(kind, f"{error}: {error.remedy}") from None


def find_receipt_record(
    view: LedgerView, leaves: range, *, grant_id: bytes, exchange_id: bytes, reverse: bool = False
) -> bytes | None:
    """Return the ID of the first record among `leaves` with an exchange's receipt. Blocks."""
    for record in view.iter_records(leaves, kinds=["exchange.receipts"], reverse=reverse):
        if exchange_id not in (view.find_attachment(record) or b""):
            continue
        # Other members can copy the ID into their own receipts, or into a request's commitments.
        for line, items in view.iter_lines(record):
            exchange_ids = [item.exchange_id for item in items.values() if item]
            if line.grant_id == grant_id and exchange_id in exchange_ids:
                return record.record_id
    return None


def find_served_receipt(
    department: DepartmentContext, token: Token, exchange_id: bytes, entry: ProviderEntry
) -> bytes:
    """Return the ID of the record with the receipt of an exchange that this node served. Blocks.

    Raises:
        Problem: The token may not see the grant, or the receipt was not found.
    """
    get_visible_grant(department, token, entry.grant_id.hex())
    with open_snapshot(department) as view:
        block = view.find_block(entry.prepared_height)
        start = 0 if block is None else block.record_leaves.stop
        leaves = range(start, start + RECEIPT_LEAVES_MAX)
        found = find_receipt_record(view, leaves, grant_id=entry.grant_id, exchange_id=exchange_id)
    if found is None:
        raise Problem("not-found", f"this node found no receipt for exchange {exchange_id.hex()}")
    return found
