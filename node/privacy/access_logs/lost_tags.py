"""Tells interrupted exchanges from gaps, among the receipts whose tags a provider has lost.

A busy provider always has receipts that are certified, but whose release has not begun. If its disk
is lost, they have neither a sealed copy nor an acknowledgement. Access logs show them as a dated
count, and do not call the provider missing. An acknowledged receipt without tags is a gap.

The provider lists the candidates. The portal believes neither party: it checks the list against the
index, and looks for the acknowledgements in its own ledger.
"""

from collections import Counter
from collections.abc import Sequence
from itertools import islice
from threading import Lock
from typing import Annotated, NamedTuple

from cachetools import LRUCache
from msgspec import Meta

from contracts.exchanges import Acknowledgement
from contracts.grants import get_grant
from contracts.usage_index import ACCESS_ID_BYTES, is_disclosed, untagged_key
from contracts.usage_index_proofs import AccessListProof, read_access
from ledger.codec import Format
from ledger.errors import ProofMismatch
from ledger.types import HASH_BYTES, Hash
from node.privacy.usage_index.recovery import TagRecovery
from node.replication.storage.ledger_view import LedgerView

INTERRUPTED_MAX = 1_000
"""Maximum number of interrupted exchanges per provider and period. More are a gap."""

ACKNOWLEDGEMENT_WINDOW_MS, ACKNOWLEDGEMENT_WINDOW_LEAVES = 600_000, 10_000
"""An acknowledgement is looked for until both have passed since its receipt."""


class LostReceipt(Format, frozen=True):
    """A receipt whose tags neither the provider nor the holder of its sealed copy has.

    Attributes:
        access: Record id ‖ zero-based index of the receipt in that record (2 bytes).
        proof: Its entry as an unopened receipt in the log's index, or None if it is not indexed.
    """

    grant_id: Hash
    access: Annotated[bytes, Meta(min_length=ACCESS_ID_BYTES, max_length=ACCESS_ID_BYTES)]
    proof: AccessListProof | None = None


class Interruptions(NamedTuple):
    """What a portal has found out about a provider's lost receipts.

    Attributes:
        times_ms: By id of a grant without gaps, the Unix times of its interrupted exchanges.
        acknowledged: The ids of the grants with a lost receipt that was acknowledged.
    """

    times_ms: dict[bytes, list[int]]
    acknowledged: set[bytes]


def list_lost_receipts(
    view: LedgerView, recovery: TagRecovery, period: int, *, now_ms: int
) -> list[LostReceipt]:
    """Return a period's lost receipts, except those whose tags may still arrive. Blocking.

    A grant's receipts are listed all or not at all. Deferred grants are left out.
    """
    lost: list[LostReceipt] = []
    for number, grant_id in recovery.receipts.list_grants():
        grant = get_grant(view, grant_id) if number == period else None
        if grant is None or not is_disclosed(grant, now_ms):
            continue
        if not recovery.is_settled(period, grant_id):
            continue
        room = INTERRUPTED_MAX - len(lost)
        receipts = list(islice(recovery.receipts.iter_receipts(period, grant_id), room + 1))
        if len(receipts) <= room:
            lost += (LostReceipt(grant_id, each.access) for each in receipts)
    return lost


class InterruptionChecker:
    """Checks providers' lists of lost receipts for a portal. Thread-safe."""

    def __init__(self) -> None:
        self._acknowledged: LRUCache[bytes, frozenset[bytes]] = LRUCache(INTERRUPTED_MAX)
        self._lock = Lock()

    def check(
        self,
        view: LedgerView,
        provider: str,
        lost: Sequence[LostReceipt],
        *,
        root: bytes,
        indexed: Counter[bytes],
    ) -> Interruptions:
        """Find the grants whose unopened receipts are all listed, and unacknowledged. Blocking.

        Args:
            root: That of the provider's index.
            indexed: The number of unopened receipts in that index, by grant id.

        Raises:
            LedgerError: The list is false.
        """
        found, proven = Interruptions({}, set()), Counter[bytes]()
        for each in {each.access: each for each in lost}.values():
            grant = get_grant(view, each.grant_id)
            time_ms, _, receipt = read_access(view.reader.get, each.grant_id, each.access)
            if grant is None or grant.request.provider != provider or receipt is None:
                raise ProofMismatch("access log", "a lost receipt is not one of the provider's")
            if (proof := each.proof) is not None:
                if proof.key != untagged_key(each.grant_id, each.access) or not proof.accesses:
                    raise ProofMismatch("access log", "a lost receipt has another's proof")
                proof.check(root)
                proven[each.grant_id] += 1
            if receipt.exchange_id in self._list_acknowledged(view, each.access[:HASH_BYTES]):
                found.acknowledged.add(each.grant_id)
            found.times_ms.setdefault(each.grant_id, []).append(time_ms)
        for grant_id in list(found.times_ms):
            if grant_id in found.acknowledged or proven[grant_id] != indexed[grant_id]:
                del found.times_ms[grant_id]
        return found

    def _list_acknowledged(self, view: LedgerView, record_id: bytes) -> frozenset[bytes]:
        """Return the ids of the exchanges in a record of receipts that were acknowledged."""
        with self._lock:
            if (cached := self._acknowledged.get(record_id)) is not None:
                return cached
        record, count = view.find_record(record_id), view.count_leaves()
        assert record is not None, "the receipt has been read"
        until_ms = view.read_block_header(record.height).time_ms + ACKNOWLEDGEMENT_WINDOW_MS
        stop = max(
            view.count_leaves_before(until_ms), record.leaf_index + ACKNOWLEDGEMENT_WINDOW_LEAVES
        )
        leaves = range(record.leaf_index, min(stop, count))
        ids = frozenset(
            item.exchange_id
            for each in view.iter_records(leaves, kinds=["exchange.acknowledgements"])
            if record_id in (view.find_attachment(each) or b"")
            for line, items in view.iter_lines(each)
            if line.grant_id in record.grant_ids
            for item in items.values()
            if isinstance(item, Acknowledgement) and item.receipt_record == record_id
        )
        if stop < count:
            with self._lock:
                self._acknowledged[record_id] = ids
        return ids
