"""Checks of signatures and attachments for the replica, on the event loop and in threads.

libsodium releases the interpreter's lock, so threads use the other processors. But after each
signature a thread needs the lock again, and takes it from the loop. For the signatures of a usual
block that costs more than it saves. So the loop checks a part of them itself, and then waits for
the threads: a record costs 10 % less processor time.

The loop does not wait for more work than that. Threads do it group by group, and the results come
back in the same way, so that execution need not wait for the last of them.

Each group takes the node's own questions first (cosignatures, entries, receipts), then one question
of each sender in turn. So no sender waits for all that another one has asked.
"""

import asyncio
import os
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from contracts.state_machine import find_attachment_error
from ledger.attachments import ITEMS_MAX
from ledger.signatures import verify
from node.replica import ports

CHUNK = 256
"""Signatures in a group, for each thread. A larger question is a group of its own."""

AT_ONCE_MAX = 256
"""Limit of signatures for which the loop waits: 26 ms of work, divided among the processors."""

PART_MIN = 8
"""Least signatures that a thread gets. The loop checks fewer sooner than a thread could."""

ITEMS_PER_SIGNATURE = 10
"""Attached items whose hashes take as long as the check of a signature."""

BYTES_PER_SIGNATURE = 50_000
"""Attached bytes whose digest takes as long as the check of a signature."""

GROUPS_MAX = 2
"""Groups that the threads have at a time: one that they check, and the next one."""

Results = list[tuple[ports.Verify, list[bool]]]
"""Questions, each with one result for each job."""


class SignaturePool:
    """The signature checks of one replica.

    done(results): called on the loop with the threads' results. failed(error): called if a check
    could not run, through a fault of its own or of the machine. Those questions are never answered.
    """

    def __init__(
        self, done: Callable[[Results], None], *, failed: Callable[[Exception], None]
    ) -> None:
        self._done = done
        self._failed = failed
        self._threads = max(1, (os.cpu_count() or 2) - 1)
        self._executor = ThreadPoolExecutor(self._threads, thread_name_prefix="verify")
        self._waiting: dict[ports.Sender, deque[ports.Verify]] = {}
        self._waiting_work = 0
        self._groups = 0

    @property
    def is_asked(self) -> bool:
        """True if questions wait for `begin`."""
        return bool(self._waiting)

    def ask(self, effect: ports.Verify) -> None:
        """Take a question. It is checked together with the others at `begin`."""
        self._waiting.setdefault(effect.sender, deque()).append(effect)
        self._waiting_work += _work(effect)

    def begin(self) -> Results:
        """Do the waiting jobs. Returns the results if it is little work.

        Otherwise it returns none, and threads do the work. While they are busy, the loop checks
        only a few signatures, alone.
        """
        if not self._waiting:
            return []
        if self._waiting_work <= (PART_MIN if self._groups else AT_ONCE_MAX):
            effects = self._next()
            own, *others = _parts(effects, self._threads + 1)
            asked = [self._executor.submit(check_all, part) for part in others]
            results = check_all(own)
            for each in asked:
                results += each.result()
            return _by_effect(effects, results)
        self._hand_out()
        return []

    def close(self) -> None:
        """Drop the questions that no thread has begun."""
        self._waiting.clear()
        self._executor.shutdown(cancel_futures=True)

    def _hand_out(self) -> None:
        """Give the threads as many groups as they may have at a time."""
        while self._waiting and self._groups < GROUPS_MAX:
            self._groups += 1
            self._divide(self._next())

    def _next(self) -> list[ports.Verify]:
        """Return the next group: as much as the threads check at once, or one question alone."""
        group: list[ports.Verify] = []
        size = 0
        while self._waiting:
            sender = "" if "" in self._waiting else next(iter(self._waiting))
            queued = self._waiting[sender]
            if group and size + _work(queued[0]) > CHUNK * self._threads:
                break
            group.append(queued.popleft())
            size += _work(group[-1])
            del self._waiting[sender]
            if queued:
                self._waiting[sender] = queued  # behind the others
        self._waiting_work -= size
        return group

    def _divide(self, effects: Sequence[ports.Verify]) -> None:
        """Divide a group among the threads."""
        loop = asyncio.get_running_loop()
        parts = _parts(effects, self._threads)
        gathered = asyncio.gather(
            *(loop.run_in_executor(self._executor, check_all, part) for part in parts)
        )

        def checked(results: asyncio.Future[list[list[bool]]]) -> None:
            try:
                valid = [each for part in results.result() for each in part]
            except asyncio.CancelledError:
                return  # closed
            except Exception as error:  # noqa: BLE001 - whatever it is
                self._failed(error)
                return
            self._groups -= 1
            self._hand_out()
            self._done(_by_effect(effects, valid))

        gathered.add_done_callback(checked)


def check_all(jobs: Sequence[ports.Job], check: ports.SignatureChecker = verify) -> list[bool]:
    """Do each job, in order. True means: the signature is valid, or the attached bytes fit."""
    return [
        find_attachment_error(job.record, job.attached) is None
        if isinstance(job, ports.AttachmentJob)
        else check(*job)
        for job in jobs
    ]


def _parts(effects: Sequence[ports.Verify], count: int) -> list[list[ports.Job]]:
    """Divide the jobs of a group, in order, into at most `count` parts of about the same length.

    Returns fewer parts if they would have fewer than PART_MIN jobs each, but at least one.
    """
    jobs = [job for effect in effects for job in effect.jobs]
    count = max(1, min(count, len(jobs) // PART_MIN))
    size = -(-len(jobs) // count)
    return [jobs[:size], *(jobs[at : at + size] for at in range(size, len(jobs), size))]


def _work(effect: ports.Verify) -> int:
    """Return the work of an effect's jobs, in signatures."""
    work = len(effect.jobs)
    for job in effect.jobs:
        if isinstance(job, ports.AttachmentJob):
            announced = job.record.header.attached
            items = 0 if announced is None else min(announced.count, ITEMS_MAX)
            work += items // ITEMS_PER_SIGNATURE + len(job.attached) // BYTES_PER_SIGNATURE
    return work


def _by_effect(effects: Sequence[ports.Verify], results: list[bool]) -> Results:
    found: Results = []
    start = 0
    for effect in effects:
        end = start + len(effect.jobs)
        found.append((effect, results[start:end]))
        start = end
    return found
