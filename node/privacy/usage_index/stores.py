"""The key-value stores of a department's own usage indexes, and of those that it recounts.

Each index has its own directory, `PROVIDER@PERIOD@FIRST_CUTOFF`. Deleting from LevelDB does not
erase, so an index expires by removing its directory. If only some of its receipts expire, the rest
is indexed again in a new store.
"""

import re
import shutil
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Lock
from typing import NamedTuple

from common.files import fsync_directory
from common.paths import path_exists
from contracts.periods import get_period
from contracts.state import View
from node.errors import Unavailable
from node.replication.storage.kv_store import KeyValueStore
from node.system.active_alarms import Alarms
from node.system.files import make_private_directory

VERSION = 1
"""The version of a store's layout (`node.privacy.usage_index.tree`)."""

INDEXES_DIRECTORY = "uses"
"""The directory in `node.spool` that contains the stores."""

IDLE_STORES_MAX = 2
"""Number of unused stores that stay open, so that memory does not grow with the periods."""

CORRUPTION_REMEDY = (
    "Stop the node, remove this directory, and start the node. It rebuilds the index."
)

_DIRECTORY_NAME = re.compile(r"([^@]+)@(\d+)@(\d+)")


class StoreId(NamedTuple):
    """Identifies the store of a usage index.

    Attributes:
        first_cutoff_ms: The cutoff at which it was begun. It contains nothing that expired earlier.
    """

    provider: str
    period: int
    first_cutoff_ms: int

    def is_expired(self, view: View) -> bool:
        """Return True if the store may contain expired tags."""
        period = get_period(view, self.provider, self.period)
        return period is None or period.has_expiry_since(self.first_cutoff_ms)


class IndexStores:
    """Opens and removes the stores in a directory. All methods are blocking and thread-safe.

    Args:
        get_view: Returns the current state of the ledger.
    """

    def __init__(self, directory: Path, get_view: Callable[[], View], alarms: Alarms) -> None:
        self.directory = directory
        self._get_view = get_view
        self._alarms = alarms
        self._lock = Lock()
        self._open_stores: dict[StoreId, KeyValueStore] = {}  # least recently used first
        self._users: Counter[StoreId] = Counter()

    def list_ids(self, provider: str = "*", period: int | None = None) -> list[StoreId]:
        """Return the stores on disk, optionally only those of one index, newest first."""
        paths = self.directory.glob(f"{provider}@{'*' if period is None else period}@*")
        matches = filter(None, (_DIRECTORY_NAME.fullmatch(path.name) for path in paths))
        ids = [StoreId(match[1], int(match[2]), int(match[3])) for match in matches]
        return sorted(ids, reverse=True)

    @contextmanager
    def open(self, store_id: StoreId) -> Iterator[KeyValueStore]:
        """Open or create a store. It stays open during the context, unless it is removed.

        Raises:
            Unavailable: The store has expired and does not exist, or the disk cannot be accessed.
            StoreCorrupt: The store is damaged.
        """
        with self._lock:
            store = self._open_stores.pop(store_id, None) or self._open_store(store_id)
            self._open_stores[store_id] = store
            self._users[store_id] += 1
        try:
            yield store
        finally:
            with self._lock:
                self._users -= Counter([store_id])
                idle = [each for each in self._open_stores if each not in self._users]
                for each in idle[:-IDLE_STORES_MAX]:
                    self._open_stores.pop(each).close()

    def remove(self, store_id: StoreId) -> None:
        """Remove a store durably. Whoever still uses it gets `Unavailable`."""
        with self._lock:
            if (store := self._open_stores.pop(store_id, None)) is not None:
                store.close()
            if path_exists(self._get_path(store_id)):
                shutil.rmtree(self._get_path(store_id))
                fsync_directory(self.directory)

    def close(self) -> None:
        """Close all stores."""
        with self._lock:
            for store in self._open_stores.values():
                store.close()
            self._open_stores.clear()

    def _open_store(self, store_id: StoreId) -> KeyValueStore:
        path = self._get_path(store_id)
        # The node may already have stated that it destroyed these tags.
        if not path_exists(path) and store_id.is_expired(self._get_view()):
            raise Unavailable(f"receipts in {store_id.provider}'s usage index have just expired")
        make_private_directory(self.directory)
        return KeyValueStore(
            path,
            version=VERSION,
            corruption_remedy=CORRUPTION_REMEDY,
            alarms=self._alarms,
            is_large=True,
        )

    def _get_path(self, store_id: StoreId) -> Path:
        return self.directory / "@".join(map(str, store_id))
