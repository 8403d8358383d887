"""Batching of receipts, acknowledgements, voids and denials into signed records.

Items accumulate while the previous batch is in flight, and during an optional delay. A busier node
therefore makes larger batches, which helps because a block has a fixed cost at every node.

Before it submits a batch, the node runs the contract on each grant's items and leaves out those
that the ledger would reject now. So a batch has as many items as the grants' limits allow, and a
revoked grant delays no other. If the ledger has changed meanwhile and rejects the batch anyway,
each grant's items are retried separately.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

import structlog

from contracts.exchanges import (
    LINES_MAX,
    Acknowledgements,
    Denials,
    Line,
    ReceiptLine,
    Receipts,
    Voids,
)
from ledger.attachments import items_root
from ledger.codec import Format
from ledger.records import Record
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.errors import Unavailable
from node.exchange.vault import PendingEntry
from node.replica import ports
from node.runtime.node import Node, OutcomeUnknown

DISK_UNAVAILABLE = "the node cannot write to its disk; its operator sees why in its alarms"
"""The text for other nodes and apps. Path and cause stay in this node's alarms."""

ACTOR = "exchange gateway"
"""The actor that these records name."""

ITEMS_MAX = 2_000
"""Limit of the items in one batch."""

WAITING_MAX = 20_000
"""Limit of the items that wait for a batch. Beyond it, items are refused as busy."""

TRIES_MAX = 3
"""Limit of the records with which one item is submitted."""

TRANSIENT_REJECTIONS = ("busy", "expired", "key-spent", "not-yet-valid", "quota-exceeded")
"""Rejections after which a void or revocation is resubmitted, at the latest after a restart."""

TIMEOUT_S = 30.0
"""Seconds for which others wait until a record is certified."""

_BODIES: Mapping[str, Callable[..., Format]] = {
    "exchange.receipts": Receipts,
    "exchange.acknowledgements": Acknowledgements,
    "exchange.voids": Voids,
    "exchange.denials": Denials,
}

log = structlog.get_logger("concordat.exchange")


@dataclass(frozen=True, slots=True)
class CertifiedItem:
    """An item that is certified on the ledger, with its record and place."""

    record: Record
    place: ports.Accepted


Outcome = CertifiedItem | ports.Rejected | OutcomeUnknown


@dataclass(frozen=True, slots=True)
class ReceiptTerms:
    """The terms of a receipt: version, purpose and legal basis of its grant. subjects_epoch: of
    the key of its subject tags."""

    version: int
    purpose: str
    legal_basis: str
    subjects_epoch: int = 0


@dataclass(slots=True)
class _Item:
    grant_id: bytes
    data: bytes
    rows: int
    size_bytes: int
    right: ReceiptTerms | None
    begun: PendingEntry | None
    leaving: Callable[[], ports.Rejected | None] | None
    done: asyncio.Future[Outcome]


class Batcher:
    """A queue that puts items of one kind on the ledger.

    pause_s(): time that items gather after the first one, unless one has less. keep: writes to
    disk, for a whole batch, the data that has to be there before its record may be on the ledger.
    One batch is under way at a time, however long an outage lasts. So the next one becomes larger.
    Invariant: while an item waits, `_go` is due, or a batch is under way.
    """

    def __init__(
        self,
        kind: str,
        *,
        node: Node,
        author: RecordSigner,
        pause_s: Callable[[], float] = lambda: 0.0,
        keep: Callable[[Sequence[PendingEntry]], Awaitable[None]] | None = None,
    ) -> None:
        self._kind = kind
        self._node = node
        self._author = author
        self._pause_s = pause_s
        self._keep = keep
        self._waiting: list[_Item] = []
        self._due: asyncio.TimerHandle | None = None
        self._latest_s = 0.0
        self._task: asyncio.Task[None] | None = None

    def add(
        self,
        grant_id: bytes,
        data: bytes,
        *,
        rows: int = 0,
        size_bytes: int = 0,
        right: ReceiptTerms | None = None,
        begun: PendingEntry | None = None,
        leaving: Callable[[], ports.Rejected | None] | None = None,
        pause_s: float | None = None,
    ) -> asyncio.Future[Outcome]:
        """Put an item on the ledger. The future is its place once certified, or the reason why it
        has none. right, begun: of a receipt.

        leaving: called in the iteration that submits the batch; returns a reason to leave the item
        out. pause_s: time that items may still gather, if the batcher's pause does not end before.
        """
        loop = asyncio.get_running_loop()
        done: asyncio.Future[Outcome] = loop.create_future()
        if len(self._waiting) >= WAITING_MAX:
            busy = "too many exchanges are under way"
            done.set_result(ports.Rejected("busy", busy, retry_after_ms=1_000))
            return done
        self._waiting.append(_Item(grant_id, data, rows, size_bytes, right, begun, leaving, done))
        if len(self._waiting) == 1:
            self._latest_s = loop.time() + self._pause_s()  # else new items could delay it for ever
        if pause_s is not None or len(self._waiting) == 1:
            if self._due is not None:
                self._due.cancel()
            due_s = self._latest_s if pause_s is None else loop.time() + pause_s
            self._due = loop.call_at(min(due_s, self._latest_s), self._go)
        return done

    async def stop(self) -> None:
        """Send the waiting items, and wait for their outcomes."""
        while self._waiting or self._task is not None:
            self._go()
            assert self._task is not None, "an item waits, or a batch is under way"
            await asyncio.wait([self._task])

    def _go(self) -> None:
        """Send the waiting items. The rest follows once a batch has ended."""
        if self._due is not None:
            self._due.cancel()
            self._due = None
        if self._waiting and self._task is None:
            self._task = asyncio.create_task(self._send(self._take()))
            self._task.add_done_callback(self._sent)

    def _sent(self, _: asyncio.Task[None]) -> None:
        self._task = None
        if self._due is None:
            self._go()

    def _take(self) -> list[_Item]:
        """Take the next batch: at most ITEMS_MAX items of at most LINES_MAX grants, in order.

        All items of one grant have the same right.
        """
        rights: dict[bytes, ReceiptTerms | None] = {}
        taken: list[_Item] = []
        left: list[_Item] = []
        for item in self._waiting:
            if item.grant_id in rights:
                fits = rights[item.grant_id] == item.right
            else:
                fits = len(rights) < LINES_MAX
            if fits and len(taken) < ITEMS_MAX:
                rights[item.grant_id] = item.right
                taken.append(item)
            else:
                left.append(item)
        self._waiting = left
        return taken

    async def _send(self, items: Sequence[_Item]) -> None:
        try:
            if self._keep is not None:
                await self._keep([item.begun for item in items if item.begun is not None])
            await self._submit(items)
        except Unavailable as error:
            log.error("a batch is not kept", kind=self._kind, error=str(error), remedy=error.remedy)
            _finish(items, ports.Rejected("disk-unavailable", DISK_UNAVAILABLE))
        except Exception as error:
            log.error("a batch failed", kind=self._kind, error=repr(error))
            _finish(items, ports.Rejected("internal-error", type(error).__name__))
            raise

    async def _submit(self, items: Sequence[_Item], tries: int = TRIES_MAX) -> None:
        """Submit the items that may still leave. If the ledger refuses them, try each grant's."""
        left = []
        for item in sorted(items, key=_grant_of):
            if item.done.cancelled():
                continue  # its caller has given up
            stopped = None if item.leaving is None else item.leaving()
            if stopped is None:
                left.append(item)
            else:
                _finish([item], stopped)
        ordered = self._admitted(left)
        if not ordered:
            return
        lines = _lines(ordered)
        record = self._author.build(
            UnsignedRecord(
                kind=self._kind,
                body=_BODIES[self._kind](lines),
                actor=ACTOR,
                items=tuple(item.data for item in ordered),
                items_root=lines[0].items_root if len(lines) == 1 else None,
            )
        )
        outcome = await self._node.submit(record.to_bytes(), wait="certified", timeout_s=None)
        if isinstance(outcome, ports.Accepted):
            _finish(ordered, CertifiedItem(record, outcome))
        elif isinstance(outcome, ports.Rejected) and outcome.code != "busy" and tries > 1:
            parts = [list(part) for _, part in itertools.groupby(ordered, key=_grant_of)]
            await asyncio.gather(*(self._submit(part, tries - 1) for part in parts))
        else:
            _finish(ordered, outcome)

    def _admitted(self, items: Sequence[_Item]) -> list[_Item]:
        """Return the items that the next block would accept, and finish the others.

        The items are sorted by grant.
        """
        admitted: list[_Item] = []
        for _, found in itertools.groupby(items, key=_grant_of):
            part = list(found)
            amounts = [(item.rows, item.size_bytes) for item in part]
            line = partial(_line, part[0], bytes(32))
            refused = refusals(self._node, self._author.department, self._kind, amounts, line)
            for item, refusal in zip(part, refused, strict=True):
                if refusal is None:
                    admitted.append(item)
                else:
                    _finish([item], refusal)
        return admitted


def refusals(
    node: Node,
    department: str,
    kind: str,
    amounts: Sequence[tuple[int, int]],
    line: Callable[[int, int, int], ReceiptLine | Line],
) -> list[ports.Rejected | None]:
    """Return why the next block would refuse a department's items of one grant.

    None stands for each that it accepts. An item is accepted if it fits after the accepted ones
    before it. amounts: rows and bytes of each item. line(count, rows, size_bytes): makes the
    grant's line.
    """
    trial = node.replica.chain.trial(time_ms=node.ledger_clock.now_ms())

    def refusal(count: int, rows: int, size_bytes: int) -> ports.Rejected | None:
        body = _BODIES[kind]((line(count, rows, size_bytes),))
        found = trial.would_refuse(kind, body, department=department, actor=ACTOR, items=count)
        return None if found is None else ports.Rejected(found.code, found.detail)

    if refusal(len(amounts), *map(sum, zip(*amounts, strict=True))) is None:
        return [None] * len(amounts)
    found: list[ports.Rejected | None] = []
    count = all_rows = all_bytes = 0
    least: tuple[int, int, ports.Rejected] | None = None
    for rows, size_bytes in amounts:
        if least is not None and rows >= least[0] and size_bytes >= least[1]:
            found.append(least[2])  # less than this did not fit before
            continue
        refused = refusal(count + 1, all_rows + rows, all_bytes + size_bytes)
        found.append(refused)
        if refused is None:
            count, all_rows, all_bytes = count + 1, all_rows + rows, all_bytes + size_bytes
        else:
            least = rows, size_bytes, refused
    return found


def _grant_of(item: _Item) -> bytes:
    return item.grant_id


def _finish(items: Sequence[_Item], outcome: Outcome) -> None:
    for item in items:
        if not item.done.done():
            item.done.set_result(outcome)


def _lines(items: Sequence[_Item]) -> tuple[ReceiptLine | Line, ...]:
    """Make one line for each grant, in order. The items are sorted by grant."""
    lines = []
    for _, found in itertools.groupby(items, key=_grant_of):
        part = list(found)
        root = items_root([item.data for item in part])
        rows = sum(item.rows for item in part)
        size_bytes = sum(item.size_bytes for item in part)
        lines.append(_line(part[0], root, len(part), rows, size_bytes))
    return tuple(lines)


def _line(item: _Item, root: bytes, count: int, rows: int, size_bytes: int) -> ReceiptLine | Line:
    """Make the line for items of one grant, of which `item` is any."""
    right = item.right
    if right is None:
        return Line(item.grant_id, count, root)
    terms = (right.version, right.purpose, right.legal_basis)
    return ReceiptLine(item.grant_id, *terms, count, rows, size_bytes, root, right.subjects_epoch)
