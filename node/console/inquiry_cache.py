"""An in-memory index of the inquiries on the ledger.

The ledger does not list inquiries by their addressee. The first lookup scans all inquiries, and
later lookups read only the new ones.
"""

import threading
from collections import deque
from collections.abc import Iterator
from itertools import chain, islice, zip_longest
from operator import itemgetter

from contracts.inquiries import InquiryState, get_inquiry
from contracts.state import inquiries_list
from ledger import store_keys
from ledger.quotas import select_fairly
from node.storage.leveldb import StateView

READ_MAX = 500
"""Maximum number of inquiries loaded for one page, divided fairly among their senders."""

_LIST_PREFIX = store_keys.LIST_ITEM + store_keys.hash_key(inquiries_list())


class InquiryCache:
    """Index of a ledger's inquiries. Methods block and are thread-safe.

    Invariant: `_open` contains every unanswered inquiry, and possibly some that now have a reply.
    """

    def __init__(self) -> None:
        """Create an empty index, which the first lookup fills."""
        self._lock = threading.Lock()
        self._indexed_count = 0
        # recipient -> inquiry id -> sender, which is the unit of fairness
        self._open: dict[str, dict[bytes, str]] = {}
        self._by_sender: dict[str, deque[bytes]] = {}

    def unanswered(self, view: StateView, department: str) -> list[InquiryState]:
        """Return the inquiries that a department has not replied to, newest first.

        If there are more than `READ_MAX`, the oldest are selected.
        """
        with self._lock:
            self._refresh(view)
            open_inquiries = self._open.get(department, {})
            inquiries = []
            for inquiry_id, _ in select_fairly(
                open_inquiries.items(), READ_MAX, owner_of=itemgetter(1)
            ):
                inquiry = get_inquiry(view, inquiry_id)
                if inquiry is not None and inquiry.reply is None:
                    inquiries.append(inquiry)
                elif inquiry is not None:
                    del open_inquiries[inquiry_id]
        return inquiries[::-1]

    def latest(self, view: StateView) -> list[InquiryState]:
        """Return the latest inquiries of each sender, newest first."""
        with self._lock:
            self._refresh(view)
            interleaved = zip_longest(*map(reversed, self._by_sender.values()))
            ids = [inquiry_id for inquiry_id in chain(*interleaved) if inquiry_id is not None]
        inquiries = (get_inquiry(view, inquiry_id) for inquiry_id in islice(ids, READ_MAX))
        return sorted(
            filter(None, inquiries), key=lambda inquiry: inquiry.event.height, reverse=True
        )

    def _refresh(self, view: StateView) -> None:
        """Index the inquiries added since the last call."""
        for inquiry in self._new_inquiries(view):
            body, sender = inquiry.body, inquiry.event.department
            self._by_sender.setdefault(sender, deque(maxlen=READ_MAX)).append(inquiry.inquiry_id)
            if inquiry.reply is None:
                open_inquiries = self._open.setdefault(body.department, {})
                open_inquiries[inquiry.inquiry_id] = sender
            self._indexed_count += 1

    def _new_inquiries(self, view: StateView) -> Iterator[InquiryState]:
        start = _LIST_PREFIX + self._indexed_count.to_bytes(8, "big")
        for _, inquiry_id in view.reader.scan(start, store_keys.prefix_end(_LIST_PREFIX)):
            inquiry = get_inquiry(view, inquiry_id)
            assert inquiry is not None, "a listed inquiry is in the state"
            yield inquiry
