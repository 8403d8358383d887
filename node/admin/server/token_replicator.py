"""Makes the revocation or rotation of a token take effect at every node of its department.

1. A node records each ending that the ledger lacks as an admin event. That includes those that a
   successor ledger has left behind.
2. Until the record is certified, it sends the ending to its siblings, which needs no quorum.
3. Each node applies its department's events. A new or restored one does so before it serves.
4. A node that restarts may have missed what a sibling recorded, so it first catches up. If it finds
   neither a leader nor a newer block, it serves with what it knows.
"""

import asyncio
import time
from collections.abc import AsyncGenerator
from contextlib import suppress
from functools import partial

import msgspec
import structlog

from contracts.admin_events import AdminEvent
from contracts.consortium import department_of_key
from node.errors import NodeError
from node.replication.credentials.record_signer import UnsignedRecord
from node.replication.peers import RpcError
from node.replication.replica.ports import Rejected
from node.replication.runtime.catch_up import STARTUP_GRACE_S
from node.replication.runtime.department_rpc import call_node, list_siblings
from node.replication.runtime.lifecycle import Lifecycle
from node.system.periodic import DONE, RETRY_S, run_periodically
from node.system.threads import in_thread
from node.web.handlers.context import DepartmentContext
from node.web.token_endings import Ending, LedgerProgress

ACT = "token-ended"
"""The admin event. It is about the three fields of an `Ending`, as strings."""

ENDINGS_METHOD = "token-endings"
"""The RPC method. The request is a JSON list of `Ending`, and the response is empty."""

INTERVAL_S = 0.5
STARTUP_POLL_INTERVAL_S = 0.05
BARRIER_TIMEOUT_S = 1.0

BATCH_ENDINGS = 100
"""Endings that are sent or submitted at a time."""

BATCH_LEAVES = 50_000
"""Leaves that are read at a time, and between two saves of the progress."""

log = structlog.get_logger("concordat")


class TokenReplicator:
    """Shares the endings of one department's tokens. Use it only on the event loop.

    Attributes:
        is_current: Set once the node has applied the endings that it missed while it was stopped,
            or has found that it cannot learn of any.
    """

    def __init__(self, department: DepartmentContext) -> None:
        self.is_current = asyncio.Event()
        self._department = department
        self._node, self._tokens = department.node, department.tokens
        self._started_s = time.monotonic()
        self._lock = asyncio.Lock()
        self._tokens.list_endings()  # loads the file
        progress = self._tokens.endings.stored.progress
        if progress.ledger_id != self._node.ledger_id.hex():
            progress = LedgerProgress()
        self._recorded = progress.recorded
        # A long ledger takes minutes to read for the first time, and new events must not wait.
        self._backlog = range(progress.leaves_read, self._count_certified_leaves())
        self._next_leaf = max(self._backlog.start, self._backlog.stop)

    async def follow(self) -> float | None:
        """Apply all new events, and the latest batch of the backlog."""
        async with self._lock:
            while leaves := range(self._next_leaf, self._count_certified_leaves())[:BATCH_LEAVES]:
                await self._apply_events(leaves)
                self._next_leaf = leaves.stop
            if self._backlog:
                await self._apply_events(self._backlog[-BATCH_LEAVES:])
                self._backlog = self._backlog[:-BATCH_LEAVES]
        return 0.0 if self._backlog else None

    async def save(self) -> None:
        """Write the endings and the progress to their file, if they have changed."""
        leaves_read = self._backlog.start if self._backlog else self._next_leaf
        leaves_read -= leaves_read % BATCH_LEAVES
        progress = LedgerProgress()
        if leaves_read or self._recorded:
            progress = LedgerProgress(self._node.ledger_id.hex(), leaves_read, self._recorded)
        if not self._tokens.endings.is_saved(progress):
            await in_thread(self._tokens.save_endings, progress)

    async def record(self) -> float | None:
        """Submit the endings that the ledger lacks, and wait through any outage (rule 1)."""
        node, signer = self._node, self._department.signer
        if not self._list_unrecorded() or node.out_of_service:
            return None
        if department_of_key(node.view(), signer.identity.record_key) != signer.department:
            return None  # such as a hosted department that has not yet authorized its host's key
        if not await node.certified_barrier(timeout_s=BARRIER_TIMEOUT_S):
            return None
        await self.follow()  # a sibling may have been faster
        events = [
            AdminEvent(ACT, tuple(map(str, msgspec.structs.astuple(ending))), "")
            for ending in self._list_unrecorded()
        ]
        records = [signer.build(UnsignedRecord("node.admin-event", x, "operator")) for x in events]
        outcomes = await node.submit_all(records, wait="certified", timeout_s=None)
        await self.follow()
        if codes := {outcome.code for outcome in outcomes if isinstance(outcome, Rejected)}:
            log.warning("the end of a token is not on the ledger yet", codes=sorted(codes))
            return RETRY_S
        return None

    async def send(self) -> None:
        """Send the endings that the ledger lacks to the siblings (rule 2)."""
        if endings := self._list_unrecorded():
            node, name, body = self._node, self._department.name, msgspec.json.encode(endings)
            siblings = list_siblings(node, name)
            await asyncio.gather(
                *(call_node(node, x, name, ENDINGS_METHOD, body) for x in siblings)
            )

    async def serve(self, sender: bytes, body: bytes) -> AsyncGenerator[bytes]:
        """Handle the `ENDINGS_METHOD` RPC."""
        if sender not in list_siblings(self._node, self._department.name):
            raise RpcError("not-the-provider", "only nodes of the same department end its tokens")
        try:
            self._tokens.endings.add(msgspec.json.decode(body, type=list[Ending]))
        except msgspec.DecodeError:
            raise RpcError("malformed-request", "the request is not a list of endings") from None
        yield b""

    async def prepare_to_serve(self) -> None:
        """Apply the events of the whole ledger (rule 3)."""
        await self.follow()
        while self._backlog:
            await self.follow()
        with suppress(NodeError):  # the worker reports it, and tries again
            await self.save()

    async def catch_up(self) -> float | None:
        """Set `is_current`, unless the node has to wait longer (rule 4)."""
        node = self._node
        has_siblings = bool(list_siblings(node, self._department.name))
        if has_siblings and not await node.certified_barrier(timeout_s=BARRIER_TIMEOUT_S):
            has_waited = time.monotonic() - self._started_s >= STARTUP_GRACE_S
            if node.catch_up.blocks_behind or not has_waited:
                return None
        await self.follow()
        self.is_current.set()
        return DONE

    def _list_unrecorded(self) -> list[Ending]:
        unrecorded = self._tokens.list_endings() - self._recorded
        return sorted(unrecorded, key=lambda ending: -ending.created_until_ms)[:BATCH_ENDINGS]

    def _count_certified_leaves(self) -> int:
        return 0 if self._node.certificate is None else self._node.certificate.tree_size

    async def _apply_events(self, leaves: range) -> None:
        endings = await in_thread(self._read_events, leaves)
        self._tokens.endings.add(endings)
        self._recorded |= endings

    def _read_events(self, leaves: range) -> set[Ending]:
        view, endings = self._node.view(), set()
        for record in view.iter_records(
            leaves, kinds=["node.admin-event"], containing=ACT.encode()
        ):
            if record.header.department == self._department.name and record.body.act == ACT:
                # The ledger accepts any strings here, for example from an offline signer.
                with suppress(msgspec.ValidationError):
                    endings.add(msgspec.convert(record.body.about, Ending, strict=False))
        return endings


def set_up_token_replication(lifecycle: Lifecycle, department: DepartmentContext) -> None:
    """Share the endings of a department's tokens among its nodes."""
    replicator = TokenReplicator(department)
    lifecycle.add_rpc_handlers({ENDINGS_METHOD: replicator.serve}, department=department.name)
    lifecycle.node.catch_up.preparations.append(replicator.prepare_to_serve)
    lifecycle.node.catch_up.start_conditions.append(replicator.is_current)
    # Separate workers, so that a full disk or a missing quorum stops none of the other steps.
    for step in (replicator.follow, replicator.save, replicator.send):
        worker = partial(run_periodically, step, interval_s=INTERVAL_S)
        lifecycle.add_worker(worker, start_immediately=True)
    lifecycle.add_worker(partial(run_periodically, replicator.record, interval_s=INTERVAL_S))
    catch_up = partial(run_periodically, replicator.catch_up, interval_s=STARTUP_POLL_INTERVAL_S)
    lifecycle.add_worker(catch_up, start_immediately=True)
