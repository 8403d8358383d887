"""A PySyncObj replica of a dictionary, with in-process callers that set values.

    python -m bench.peers.pysyncobj_process DIRECTORY ADDRESS OTHER_ADDRESS…

Each input line is a JSON list: the number of callers, the duration in seconds and the value size.
Each output line reports whether this replica is the leader, the elapsed seconds and the latency of
each call in milliseconds. The process exits when its input closes.

PySyncObj writes its journal through mmap and cannot be configured to sync it, so this module
subclasses its journal and transport. A replica syncs all new entries once before sending or
acknowledging them, which makes committed entries durable on a majority. The small file with the
term and vote relies on a synchronous directory (`bench.peers.synced`).
"""

import itertools
import json
import os
import sys
import threading
import time
from pathlib import Path
from typing import Any

from pysyncobj import SyncObj, SyncObjConf, syncobj
from pysyncobj.batteries import ReplDict
from pysyncobj.journal import FileJournal
from pysyncobj.transport import TCPTransport

STALLED_S_MAX = 60.0
"""How long to wait for outstanding calls after a run ends."""

NEVER = 10**9


class SyncedJournal(FileJournal):
    """A journal that can be flushed to disk on demand."""

    _synced = False

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Add an entry, without syncing it."""
        super().add(command, idx, term)
        self._synced = False

    def sync(self) -> None:
        """Flush the entries added since the last sync."""
        if not self._synced:
            self.flush()
            self._synced = True


class SyncedTransport(TCPTransport):
    """A transport that syncs entries before it sends messages that depend on them."""

    def send(self, node: Any, message: dict[str, Any]) -> Any:
        """Send a message, syncing first if it carries or acknowledges entries."""
        if message["type"] in ("append_entries", "next_node_idx"):
            self._syncObj._SyncObj__raftLog.sync()
        return super().send(node, message)


class Callers:
    """Closed-loop callers of one replica."""

    def __init__(self, values: ReplDict) -> None:
        self._values = values
        self._keys = itertools.count()

    def run(self, count: int, seconds: float, value_bytes: int) -> dict[str, Any]:
        """Run the callers. Callbacks are invoked on the replica's thread."""
        times_ms: list[float] = []
        ended = threading.Semaphore(0)
        start = time.perf_counter()

        def call(started: float) -> None:
            def acknowledged(_result: None, failure: int) -> None:
                now = time.perf_counter()
                if failure:  # the leader changed: retry, keeping the original start time
                    call(started)
                    return
                times_ms.append((now - started) * 1e3)
                if now < start + seconds:
                    call(now)
                else:
                    ended.release()

            value = os.urandom(value_bytes)  # fresh, because equal values would compress well
            self._values.set(next(self._keys), value, callback=acknowledged)

        for _ in range(count):
            call(time.perf_counter())
        for _ in range(count):
            if not ended.acquire(timeout=seconds + STALLED_S_MAX):
                raise TimeoutError("calls are not acknowledged")
        return {"seconds": time.perf_counter() - start, "times_ms": times_ms}


def main(directory: Path, own_address: str, others: list[str]) -> None:
    """Start the replica and perform one run per input line."""
    ready = threading.Event()
    values = ReplDict()
    conf = SyncObjConf(
        bindAddress=own_address,
        journalFile=str(directory / "journal"),
        onReady=ready.set,
        appendEntriesUseBatch=False,
        # One batch is sent per period, so the default of 100 ms would dominate the latency.
        appendEntriesPeriod=0.001,
        autoTickPeriod=0.001,
        # Log compaction would need synced snapshots. Without it, memory grows with every write.
        logCompactionMinEntries=NEVER,
        logCompactionMinTime=NEVER,
    )
    syncobj.createJournal = SyncedJournal
    replica = SyncObj(own_address, others, conf, [values], transportClass=SyncedTransport)
    ready.wait()
    callers = Callers(values)
    for line in sys.stdin:
        count, seconds, value_bytes = json.loads(line)
        conf.appendEntriesUseBatch = count > 1  # a single caller has nothing to batch with
        result = callers.run(count, seconds, value_bytes)
        leads = replica.getStatus()["leader"] == replica.selfNode
        print(json.dumps({"leads": leads, **result}), flush=True)
    replica.destroy()


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], sys.argv[3:])
