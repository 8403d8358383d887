"""Measures the resource usage of processes and the cost of primitives on this machine."""

import ctypes
import os
import statistics
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

from ledger.signatures import Signer, is_valid_signature
from node.replication.replica.ports import Batch, Watermark
from node.replication.storage.leveldb import LedgerStore

_TICKS = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


@dataclass(frozen=True, slots=True)
class Usage:
    """Resource usage of a group of processes.

    Attributes:
        cpu_s: Total CPU time.
        written_bytes: Total bytes written to disk.
        rss_max_bytes: Largest resident set, including memory-mapped store tables, which the kernel
            can evict.
        own_max_bytes: Largest resident set without mapped files.
    """

    cpu_s: float
    written_bytes: int
    rss_max_bytes: int
    own_max_bytes: int


def usage(pids: Iterable[int]) -> Usage:
    """Read the resource usage of processes (proc(5): stat fields 14, 15, 24; io; statm)."""
    cpu_s, written, rss, own = 0.0, 0, 0, 0
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        cpu_s += (int(fields[11]) + int(fields[12])) / _TICKS
        rss = max(rss, int(fields[21]) * _PAGE_BYTES)
        _, resident, mapped, *_ = Path(f"/proc/{pid}/statm").read_text().split()
        own = max(own, (int(resident) - int(mapped)) * _PAGE_BYTES)
        for line in Path(f"/proc/{pid}/io").read_text().splitlines():
            if line.startswith("write_bytes:"):
                written += int(line.split()[1])
    return Usage(cpu_s, written, rss, own)


def process_cpu_s(pid: int) -> float:
    """Read a process's CPU time more precisely than `usage` does (clock_getcpuclockid(3))."""
    clock_id = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock_id)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock_id.value)


@dataclass(frozen=True, slots=True)
class Primitives:
    """Microseconds to verify, to sign, to hash 300 bytes (SHA-256) and to sync a 4 KiB write."""

    check_us: float
    sign_us: float
    hash_us: float
    sync_us: float


def measure_primitives(directory: Path) -> Primitives:
    """Measure the median cost of each primitive."""
    signer = Signer(bytes(32))
    message = bytes(350)
    signature = signer.sign(message)
    store = LedgerStore(directory)
    numbers = iter(range(1, 1_000))

    def write() -> None:
        number = next(numbers)
        mark = Watermark(number, 0, None, 0)
        store.write(Batch(number, {b"k%d" % number: bytes(4096)}, (), mark))

    try:
        return Primitives(
            check_us=_median_us(
                lambda: is_valid_signature(signer.public_key, message, signature), 2_000
            ),
            sign_us=_median_us(lambda: signer.sign(message), 2_000),
            hash_us=_median_us(lambda: sha256(message[:300]).digest(), 2_000),
            sync_us=_median_us(write, 200),
        )
    finally:
        store.close()


def _median_us(action: Callable[[], object], repetitions: int) -> float:
    durations = []
    for _ in range(repetitions):
        started = time.perf_counter()
        action()
        durations.append(time.perf_counter() - started)
    return statistics.median(durations) * 1e6
