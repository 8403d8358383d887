"""Proves any department's exchange from this node's ledger, which its index finds by ID."""

import asyncio
from contextlib import aclosing, suppress

from audit.proofs.build import ExchangeKind, ExchangeProofs, Prover
from audit.proofs.format import BundleStatement, parse_proof
from contracts.exchanges import parse_item
from node.system.threads import REQUEST_POOL, in_thread
from node.web.handlers.catch_up import catch_up
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.proofs import as_problem, prove_from_state, wait_until_certified
from node.web.handlers.scope import check_unscoped
from node.web.tokens import Token

UNINDEXED_LEAVES_MAX = 200_000
"""How many leaves a search may scan because the index lacks them. Beyond that, it is refused."""

_FOLLOW_UP_KINDS = ("exchange.acknowledgements", "exchange.voids")


async def prove_exchange(
    department: DepartmentContext,
    token: Token,
    kind: ExchangeKind,
    hex_prefix: str,
    *,
    record_id: bytes | None = None,
    request_key: bytes | None = None,
    wait_ms: int = 0,
) -> ExchangeProofs:
    """Return the result of `Prover.exchange`, as of a block that follows this call.

    Args:
        wait_ms: How long to wait for the acknowledgement or void of a bundle that has neither.

    Raises:
        Problem: The token has a scope, no receipt matches, or the node cannot search yet.
    """

    def build(prover: Prover) -> ExchangeProofs:
        indexed_count = department.shared.exchange_index.count_leaves()
        if (tree_size := prover.certificate.tree_size) - indexed_count > UNINDEXED_LEAVES_MAX:
            detail = f"this node has indexed {indexed_count} of {tree_size} leaves by exchange ID"
            raise Problem("index-not-ready", detail, retry_after_ms=10_000)
        return prover.exchange(kind, hex_prefix, record_id=record_id, request_key=request_key)

    async def prove() -> ExchangeProofs:
        await wait_until_certified(department.node)
        async with department.shared.audit_proof_limiter:
            with as_problem():
                return await in_thread(prove_from_state, department, build, executor=REQUEST_POOL)

    check_unscoped(token)
    await catch_up(department)  # without a leader, the proof is of what this node has
    proofs = await prove()
    proof = await in_thread(parse_proof, proofs.files[0].encode(), executor=REQUEST_POOL)
    bundle = proof.statement
    if not wait_ms or not isinstance(bundle, BundleStatement):
        return proofs
    if bundle.acknowledgement or bundle.void:
        return proofs
    exchange_id = parse_item(bundle.receipt.item).exchange_id
    with suppress(TimeoutError):
        async with asyncio.timeout(wait_ms / 1000):
            await department.consumer.acknowledger.flush(exchange_id)
            await _wait_for_follow_up(department, exchange_id, proof.certificate.height)
    return await prove()


async def _wait_for_follow_up(
    department: DepartmentContext, exchange_id: bytes, height: int
) -> None:
    """Wait until a block after `height` has an acknowledgement or a void with an exchange ID."""

    def has_follow_up(after_height: int, last_height: int) -> bool:
        with open_snapshot(department) as view:
            first, last = map(view.read_block_header, (after_height + 1, last_height))
            leaves = range(first.tree_size, last.tree_size + last.record_count)
            records = view.iter_records(leaves, kinds=_FOLLOW_UP_KINDS)
            return any(exchange_id in (view.find_attachment(each) or b"") for each in records)

    async with aclosing(department.node.events.heights(height, certified=False)) as heights:
        async for latest in heights:
            if await in_thread(has_follow_up, height, latest, executor=REQUEST_POOL):
                return
            height = latest
