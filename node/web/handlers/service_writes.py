"""Finds the state of an application's write to a service, and the evidence that it was filed."""

from audit.proofs.format import BundleOpenings, OpenedText
from contracts.writes import WriteState
from node.gateway.exchange.consumer.client import derive_owner
from node.gateway.exchange.errors import ExchangeRefused
from node.system.threads import REQUEST_POOL, in_thread
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem, refusal_problem
from node.web.handlers.proofs import BUNDLE_LEAVES_MAX, find_receipt_record
from node.web.handlers.schemas.service_writes import WriteStatus
from node.web.handlers.scope import get_visible_grant
from node.web.tokens import Token


async def get_write(department: DepartmentContext, token: Token, key: str) -> WriteStatus:
    """Get the state of the application's write with this idempotency key."""
    _, write = await _find_write(department, token, key)
    request = write.request
    return WriteStatus(
        write_id=request.write_id.hex(),
        grant_id=request.grant_id.hex(),
        exchange_id=request.exchange_id.hex(),
        operation=request.operation,
        state=department.writes.get_state(write),
        status=None if write.result is None else write.result.status,
        may_repeat=write.may_repeat,
        requested_ms=write.requested.time_ms,
        request_record=write.request_record.hex(),
        outcome_record=None if write.outcome_record is None else write.outcome_record.hex(),
    )


async def find_filing(
    department: DepartmentContext, token: Token, key: str
) -> tuple[bytes, bytes, BundleOpenings]:
    """Return a completed write's exchange ID, receipt record and openings. Raises Problem."""
    blinding, write = await _find_write(department, token, key)
    state = department.writes.get_state(write)
    if state != "completed" or write.outcome_record is None:
        raise Problem("not-found", f"the write is {state}, so there is no proof of filing")
    await department.vault.ready()
    call = department.vault.write_calls.get(write.request.call)
    if call is None and department.vault.entries.has_expired(write.request.exchange_id):
        raise Problem("retention-ended", "the retention of this write has ended")
    if call is None:
        raise Problem(
            "no-openings",
            "the write is completed, but its request went to another node or was lost in a "
            "restore; send it here with the same key, which does not call the service again",
        )
    receipt_record = await in_thread(_find_receipt_record, department, write, executor=REQUEST_POOL)
    openings = BundleOpenings(call=OpenedText(call.decode(), blinding))
    return write.request.exchange_id, receipt_record, openings


def _find_receipt_record(department: DepartmentContext, write: WriteState) -> bytes:
    """Return the id of the record with a write's receipt, which precedes its request. Blocks."""
    with open_snapshot(department) as view:
        request = view.find_record(write.request_record)
        end = 0 if request is None else request.leaf_index
        leaves = range(max(0, end - BUNDLE_LEAVES_MAX), end)
        grant_id, exchange_id = write.request.grant_id, write.request.exchange_id
        found = find_receipt_record(
            view, leaves, grant_id=grant_id, exchange_id=exchange_id, reverse=True
        )
    if found is None:
        raise Problem("not-found", "this node does not have the write's receipt; ask another node")
    return found


async def _find_write(
    department: DepartmentContext, token: Token, key: str
) -> tuple[bytes, WriteState]:
    """Return the blinding and the state of a write, or raise Problem."""
    blinding = department.writes.derive_blinding(derive_owner(token.application, token.name), key)
    try:
        write = await department.writes.find(blinding)
    except ExchangeRefused as error:
        raise refusal_problem(error) from None
    if write is None:
        raise Problem("not-found", "no write with this key has been sent to a service so far")
    get_visible_grant(department, token, write.request.grant_id.hex())
    return blinding, write
