"""The progress of background jobs, saved beside their results."""

from typing import NamedTuple

import msgspec

from node.replication.storage.kv_store import KeyValueStore


class Progress(NamedTuple):
    """How many items of a list on the ledger a job has seen, and which of them need more work."""

    seen_count: int = 0
    unfinished: tuple[bytes, ...] = ()


class ProgressStore:
    """Stores one `Progress` per job."""

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store

    def get(self, job: bytes) -> Progress:
        """Return how far a job has followed a list on the ledger. Blocking."""
        stored = self._store.get(b"j" + job)
        return Progress() if stored is None else msgspec.msgpack.decode(stored, type=Progress)

    def put(self, job: bytes, progress: Progress) -> None:
        """Save a job's progress. A restored backup rewinds it with the job's results. Blocking."""
        if progress != self.get(job):
            self._store.write({b"j" + job: msgspec.msgpack.encode(progress)})
