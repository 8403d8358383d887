"""Batches receipts, acknowledgements, voids and denials into signed records.

Items accumulate while the previous batch is in flight, and during an optional delay. A busier node
therefore builds larger batches, which helps because a block has a fixed cost at every node. A batch
with many grants becomes several records, which are submitted together.

Before it submits a batch, the node dry-runs the contract on each grant's items and omits those that
the ledger would reject. So a batch has as many items as the grants' limits allow, and a revoked
grant delays no other. If the ledger has changed meanwhile and rejects the batch anyway, each
grant's items are retried separately.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

import structlog

from contracts.catalogue import ReceiptMode
from contracts.exchanges import (
    LINES_MAX,
    Acknowledgements,
    DenialLine,
    Denials,
    ReceiptLine,
    Receipts,
    SummaryLine,
    Voids,
)
from ledger.attachments import items_root
from ledger.codec import Format
from ledger.records import Record
from node.errors import SigningUnavailable, Unavailable, describe_unavailable
from node.gateway.exchange.vault.journals import PendingEntry
from node.replication.credentials.record_signer import RecordSigner, UnsignedRecord
from node.replication.replica import ports
from node.replication.runtime.node import Node, OutcomeUnknown

ACTOR = "exchange gateway"
"""The actor of the records that the gateway writes."""

ITEMS_MAX = 2_000
"""Maximum number of items in one batch."""

GRANTS_MAX = 8 * LINES_MAX
"""Maximum number of grants in one batch. Each `LINES_MAX` of them need a record of their own."""

ACKNOWLEDGEMENT_DELAY_S = 2.0
"""How long a consumer collects acknowledgements into one batch."""

QUEUE_LENGTH_MAX = 20_000
"""Maximum queue length. Further items are rejected as `busy` (backpressure)."""

ATTEMPTS_MAX = 3
"""Maximum number of times that one item is submitted."""

TRANSIENT_REJECTIONS = (
    "busy",
    "expired",
    "key-disabled",
    "not-yet-valid",
    "quota-exceeded",
    "signing-unavailable",
)
"""Rejections after which an item or a revocation is resubmitted, at the latest after a restart."""

SIGNING_RETRY_S = 1.0
"""Delay before a batch that waits for the record key is signed again."""

TIMEOUT_S = 30.0
"""How long callers wait for a record to be certified."""

_BODY_TYPES: Mapping[str, Callable[..., Format]] = {
    "exchange.receipts": Receipts,
    "exchange.acknowledgements": Acknowledgements,
    "exchange.voids": Voids,
    "exchange.denials": Denials,
}

log = structlog.get_logger("concordat.exchange")


@dataclass(frozen=True, slots=True)
class CertifiedItem:
    """The certified record that contains an item, and its location on the ledger."""

    record: Record
    location: ports.Accepted


Outcome = CertifiedItem | ports.Rejected | OutcomeUnknown


@dataclass(frozen=True, slots=True)
class ReceiptTerms:
    """The grant terms under which a receipt is issued.

    Attributes:
        version: Version of the grant.
        subjects_epoch: Epoch of the key of the receipt's subject tags.
    """

    version: int
    purpose: str
    legal_basis: str
    subjects_epoch: int = 0
    mode: ReceiptMode = "lookup"


@dataclass(slots=True)
class _Item:
    grant_id: bytes
    data: bytes
    rows: int
    size_bytes: int
    requests: int
    terms: ReceiptTerms | None
    vault_entry: PendingEntry | None
    precheck: Callable[[], ports.Rejected | None] | None
    done: asyncio.Future[Outcome]


class Batcher:
    """A queue that submits items of one record kind to the ledger in batches.

    Only one batch is in flight at a time, however long an outage lasts; the next one grows
    meanwhile. Invariant: while an item is queued, `flush` is scheduled or a batch is in flight.

    Args:
        delay_s: Returns how long to collect items after the first. `add` can shorten this.
        persist: Writes a batch's vault entries, which must be durable before it is submitted.
        waits_for_key: Keep the items while the record key is unavailable, instead of rejecting
            them. `stop` ends the wait.
    """

    def __init__(
        self,
        kind: str,
        *,
        node: Node,
        author: RecordSigner,
        delay_s: Callable[[], float] = lambda: 0.0,
        persist: Callable[[Sequence[PendingEntry]], Awaitable[None]] | None = None,
        waits_for_key: bool = False,
    ) -> None:
        self._kind = kind
        self._node = node
        self._author = author
        self._delay_s = delay_s
        self._persist = persist
        self._waits_for_key = waits_for_key
        self._queue: list[_Item] = []
        self._flush_timer: asyncio.TimerHandle | None = None
        self._deadline_s = 0.0
        self._task: asyncio.Task[None] | None = None

    def add(
        self,
        grant_id: bytes,
        data: bytes,
        *,
        rows: int = 0,
        size_bytes: int = 0,
        requests: int = 0,
        terms: ReceiptTerms | None = None,
        vault_entry: PendingEntry | None = None,
        precheck: Callable[[], ports.Rejected | None] | None = None,
        delay_s: float | None = None,
    ) -> asyncio.Future[Outcome]:
        """Queue an item for the ledger.

        Args:
            data: The encoded item.
            requests: For a denial, the number of requests that it stands for.
            terms: For a receipt, the terms of its grant.
            vault_entry: For a receipt, the entry to persist before submission.
            precheck: Called in the loop iteration that submits the batch. If it returns a
                rejection, the item is omitted.
            delay_s: Flush after this delay, unless the batcher's own delay expires first.

        Returns:
            A future for the certified item, or for the reason why it was not certified.
        """
        loop = asyncio.get_running_loop()
        done: asyncio.Future[Outcome] = loop.create_future()
        if len(self._queue) >= QUEUE_LENGTH_MAX:
            busy = "too many exchanges are in progress"
            done.set_result(ports.Rejected("busy", busy, retry_after_ms=1_000))
            return done
        self._queue.append(
            _Item(
                grant_id=grant_id,
                data=data,
                rows=rows,
                size_bytes=size_bytes,
                requests=requests,
                terms=terms,
                vault_entry=vault_entry,
                precheck=precheck,
                done=done,
            )
        )
        if len(self._queue) == 1:
            self._deadline_s = loop.time() + self._delay_s()  # bounds the total delay
        if delay_s is not None or len(self._queue) == 1:
            if self._flush_timer is not None:
                self._flush_timer.cancel()
            due_s = self._deadline_s if delay_s is None else loop.time() + delay_s
            self._flush_timer = loop.call_at(min(due_s, self._deadline_s), self.flush)
        return done

    async def stop(self) -> None:
        """Submit the queued items and wait for their outcomes."""
        self._waits_for_key = False
        while self._queue or self._task is not None:
            self.flush()
            assert self._task is not None, "an item is queued or a batch is in flight"
            await asyncio.wait([self._task])

    def cancel(self) -> None:
        """Abandon all items without an outcome. The ledger may still accept those in flight."""
        self._queue.clear()
        if self._task is not None:
            self._task.cancel()

    def flush(self) -> None:
        """Submit the next batch now, or as soon as the one in flight has ended."""
        if self._flush_timer is not None:
            self._flush_timer.cancel()
            self._flush_timer = None
        if self._queue and self._task is None:
            self._task = asyncio.create_task(self._send(self._dequeue_batch()))
            self._task.add_done_callback(self._on_batch_done)

    def _on_batch_done(self, _: asyncio.Task[None]) -> None:
        self._task = None
        if self._flush_timer is None:
            self.flush()

    def _dequeue_batch(self) -> list[_Item]:
        """Dequeue at most `ITEMS_MAX` items of at most `GRANTS_MAX` grants, in order.

        Within a batch, all items of one grant have the same terms and access mode.
        """
        terms_by_grant: dict[bytes, ReceiptTerms | None] = {}
        batch: list[_Item] = []
        remaining: list[_Item] = []
        for item in self._queue:
            if item.grant_id in terms_by_grant:
                fits = terms_by_grant[item.grant_id] == item.terms
            else:
                fits = len(terms_by_grant) < GRANTS_MAX
            if fits and len(batch) < ITEMS_MAX:
                terms_by_grant[item.grant_id] = item.terms
                batch.append(item)
            else:
                remaining.append(item)
        self._queue = remaining
        return batch

    async def _send(self, items: Sequence[_Item]) -> None:
        try:
            if self._persist is not None:
                await self._persist(
                    [item.vault_entry for item in items if item.vault_entry is not None]
                )
            await asyncio.gather(*map(self._submit, _split_into_records(items)))
        except Unavailable as error:
            log.error(
                "cannot persist batch", kind=self._kind, error=str(error), remedy=error.remedy
            )
            _resolve(items, ports.Rejected(*describe_unavailable(error)))
        except Exception as error:
            log.error("batch failed", kind=self._kind, error=repr(error))
            _resolve(items, ports.Rejected("internal-error", type(error).__name__))
            raise

    async def _submit(self, items: Sequence[_Item], attempts: int = ATTEMPTS_MAX) -> None:
        """Submit items once the record key is available, or reject them if they cannot wait."""
        while True:
            try:
                await self._author.identity.wait_for_record_key()
                return await self._sign_and_submit(items, attempts)
            except SigningUnavailable as error:
                if not self._waits_for_key:
                    _resolve(items, ports.Rejected(*describe_unavailable(error)))
                    return None
            await asyncio.sleep(SIGNING_RETRY_S)

    async def _sign_and_submit(self, items: Sequence[_Item], attempts: int) -> None:
        """Submit the items that pass their checks. After a rejection, retry grant by grant."""
        candidates = []
        for item in items:
            if item.done.done():
                continue  # the caller has cancelled, or an earlier attempt has rejected it
            rejection = None if item.precheck is None else item.precheck()
            if rejection is None:
                candidates.append(item)
            else:
                _resolve([item], rejection)
        admitted = self._filter_admissible(candidates)
        if not admitted:
            return
        lines = _build_lines(admitted)
        record = self._author.build(
            UnsignedRecord(
                kind=self._kind,
                body=_BODY_TYPES[self._kind](lines),
                actor=ACTOR,
                items=tuple(item.data for item in admitted),
                items_root=lines[0].items_root if len(lines) == 1 else None,
            )
        )
        outcome = await self._node.submit(record.to_bytes(), wait="certified", timeout_s=None)
        if isinstance(outcome, ports.Accepted):
            _resolve(admitted, CertifiedItem(record, outcome))
        elif isinstance(outcome, ports.Rejected) and outcome.code != "busy" and attempts > 1:
            groups = [list(part) for _, part in itertools.groupby(admitted, key=_grant_of)]
            await asyncio.gather(*(self._submit(part, attempts - 1) for part in groups))
        else:
            _resolve(admitted, outcome)

    def _filter_admissible(self, items: Sequence[_Item]) -> list[_Item]:
        """Return the items that the next block would accept, and reject the others.

        The items must be sorted by grant.
        """
        admitted: list[_Item] = []
        for _, group in itertools.groupby(items, key=_grant_of):
            grant_items = list(group)
            amounts = [(item.rows, item.size_bytes) for item in grant_items]
            build_line = partial(_build_line, grant_items, bytes(32))
            rejections = predict_rejections(
                self._node, self._author.department, self._kind, amounts, build_line
            )
            for item, rejection in zip(grant_items, rejections, strict=True):
                if rejection is None:
                    admitted.append(item)
                else:
                    _resolve([item], rejection)
        return admitted


def predict_rejections(
    node: Node,
    department: str,
    kind: str,
    amounts: Sequence[tuple[int, int]],
    build_line: Callable[[int, int, int], ReceiptLine | SummaryLine],
) -> list[ports.Rejected | None]:
    """Predict which of a department's items under one grant the next block would reject.

    An item is accepted if it stays within the limits together with the accepted items before it.

    Args:
        amounts: Rows and bytes of each item.
        build_line: Builds the grant's line from an item count, rows and bytes.

    Returns:
        For each item its rejection, or None if it would be accepted.
    """
    trial = node.replica.chain.dry_run(time_ms=node.ledger_clock.now_ms())

    def dry_run(count: int, rows: int, size_bytes: int) -> ports.Rejected | None:
        body = _BODY_TYPES[kind]((build_line(count, rows, size_bytes),))
        result = trial.dry_run(kind, body, department=department, actor=ACTOR, items=count)
        return None if result is None else ports.Rejected(result.code, result.detail)

    if dry_run(len(amounts), *map(sum, zip(*amounts, strict=True))) is None:
        return [None] * len(amounts)
    result: list[ports.Rejected | None] = []
    count = total_rows = total_bytes = 0
    last_rejection: ports.Rejected | None = None
    rejected_rows = rejected_bytes = 0
    for rows, size_bytes in amounts:
        if last_rejection is not None and rows >= rejected_rows and size_bytes >= rejected_bytes:
            result.append(last_rejection)  # a smaller item was already rejected
            continue
        rejection = dry_run(count + 1, total_rows + rows, total_bytes + size_bytes)
        result.append(rejection)
        if rejection is None:
            count += 1
            total_rows += rows
            total_bytes += size_bytes
        else:
            last_rejection = rejection
            rejected_rows = rows
            rejected_bytes = size_bytes
    return result


def _grant_of(item: _Item) -> bytes:
    return item.grant_id


def _split_into_records(items: Sequence[_Item]) -> list[list[_Item]]:
    """Divide a batch into parts of at most `LINES_MAX` grants, keeping each grant's order."""
    records: list[list[_Item]] = []
    groups = itertools.groupby(sorted(items, key=_grant_of), key=_grant_of)
    for number, (_, group) in enumerate(groups):
        if number % LINES_MAX == 0:
            records.append([])
        records[-1].extend(group)
    return records


def _resolve(items: Sequence[_Item], outcome: Outcome) -> None:
    for item in items:
        if not item.done.done():
            item.done.set_result(outcome)


def _build_lines(items: Sequence[_Item]) -> tuple[ReceiptLine | SummaryLine, ...]:
    """Build one line per grant from items that are sorted by grant."""
    lines = []
    for _, group in itertools.groupby(items, key=_grant_of):
        grant_items = list(group)
        root = items_root([item.data for item in grant_items])
        rows = sum(item.rows for item in grant_items)
        size_bytes = sum(item.size_bytes for item in grant_items)
        lines.append(_build_line(grant_items, root, len(grant_items), rows, size_bytes))
    return tuple(lines)


def _build_line(
    items: Sequence[_Item], root: bytes, count: int, rows: int, size_bytes: int
) -> ReceiptLine | SummaryLine:
    """Build the line for a grant's items."""
    item = items[0]
    if item.requests:
        return DenialLine(item.grant_id, count, root, sum(each.requests for each in items))
    return build_grant_line(item.grant_id, item.terms, root, count, rows, size_bytes)


def build_grant_line(
    grant_id: bytes, terms: ReceiptTerms | None, root: bytes, count: int, rows: int, size_bytes: int
) -> ReceiptLine | SummaryLine:
    """Build a grant's line of receipts, or a summary line if `terms` is None."""
    if terms is None:
        return SummaryLine(grant_id, count, root)
    return ReceiptLine(
        grant_id=grant_id,
        version=terms.version,
        purpose=terms.purpose,
        legal_basis=terms.legal_basis,
        count=count,
        rows=rows,
        size_bytes=size_bytes,
        items_root=root,
        subjects_epoch=terms.subjects_epoch,
        mode=terms.mode,
    )
