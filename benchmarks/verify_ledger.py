"""Measures the CPU cost of ledger verification beyond signature checks.

    python benchmarks/verify_ledger.py [RECORDS] [BULK_RECEIPTS] [PROCESSES]

Builds two ledgers on disk, with leaves and attachments as in a ledger export: one of individually
signed records and one of bulk receipts, 5,000 per record. Each is verified as by
`concordat audit verify`, by default with one process per core. As a baseline, the same number of
processes check only the signatures immediately before and after. CPU time covers all processes,
including the reader, and memory is the peak per process. The second table breaks down the remaining
time in a single process, and the third shows contract time per record kind.

Of every 100 signed records (`mix`), 46 are single receipts, 45 single acknowledgements, 3 denials,
2 voids, 2 grant requests and 2 approvals. There are 40 departments, 200 datasets and initially 500
grants. Each block has 500 records.
"""

import json
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import Any

from common import leveldb

ROOT = Path(__file__).resolve().parents[1]
for folder in (ROOT, ROOT / "tests"):
    sys.path.insert(0, str(folder))

from support.factories import START_MS, InMemoryConsortium  # noqa: E402
from support.forged_ledgers import cosign  # noqa: E402
from support.leveldb_ledger import dataset, grant_request, receipts  # noqa: E402
from support.lines import summarize  # noqa: E402

from audit.sources.spill_store import LevelDbScratchStore  # noqa: E402
from audit.verify.replay import Replay  # noqa: E402
from audit.verify.segment_reader import _read_segments  # noqa: E402
from audit.verify.segments import Leaf, audit_segment, parse_verified_leaves  # noqa: E402
from audit.verify.verifier import Level, Verifier  # noqa: E402
from audit.verify.workers import LocalWorkerPool  # noqa: E402
from contracts import exchanges, state_machine  # noqa: E402
from contracts.grants import GrantApprove  # noqa: E402
from contracts.refusals import Refusal  # noqa: E402
from contracts.state_machine import BlockExecution, Candidate  # noqa: E402
from ledger import store_keys  # noqa: E402
from ledger.blocks import BlockHeader, parse_any_leaf  # noqa: E402
from ledger.checkpoints import Certificate, Checkpoint  # noqa: E402
from ledger.codec import encode  # noqa: E402
from ledger.records import Record, parse_leaf  # noqa: E402
from ledger.signatures import is_valid_signature  # noqa: E402
from ledger.state_tree import StateTree  # noqa: E402
from ledger.types import Height  # noqa: E402

DEPARTMENTS, DATASETS, GRANTS, BLOCK_RECORDS = 40, 200, 500, 500
BULK_RECORD, BULK_BLOCK = 5_000, 8
LEVELS: tuple[Level, ...] = ("structure", "signatures", "full")


def batched(numbers: range, size: int) -> Iterator[range]:
    return (numbers[at : at + size] for at in range(0, len(numbers), size))


class Disk:
    """A ledger source in LevelDB with only leaves, attachments and a certificate."""

    is_full_store = False

    def __init__(self, folder: Path) -> None:
        self.db = leveldb.DB(str(folder), create_if_missing=True)

    def get(self, key: bytes) -> bytes | None:
        return self.db.get(key)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        return iter(self.db.iterator(start=start, stop=stop))

    def find_corruption(self) -> Iterable[tuple[str, str]]:
        return ()


class LedgerWriter:
    """Writes the blocks and the certificate of a ledger."""

    def __init__(self, consortium: InMemoryConsortium, disk: Disk) -> None:
        self.consortium, self._disk = consortium, disk
        self._replay = Replay(consortium.genesis_file)
        self.records = 0

    def block(self, records: list[Record]) -> None:
        tip = self._replay.tip
        header = BlockHeader(
            version=1,
            ledger_id=self.consortium.ledger_id,
            height=tip.height + 1,
            previous_hash=tip.block_hash,
            term=1,
            entry_hash=bytes(32),
            time_ms=START_MS + 10_000 + 100 * tip.height,
            tree_size=tip.tree_size,
            tree_root=tip.tree().root(),
            state_root=bytes(32),
            voters=tip.voters,
            record_count=len(records),
        )
        result = self._replay.execute(header, records)
        assert not result.block.refused, result.block.refused[:3]
        with self._disk.db.write_batch() as writes:
            for key, value in result.derived:
                if key[:1] in (store_keys.LEAF, store_keys.ATTACHED):
                    writes.put(key, value)
        self.records += len(records)

    def certify(self) -> None:
        tip = self._replay.tip
        checkpoint = Checkpoint(
            self.consortium.ledger_id, tip.height, tip.tree_size, tip.tree().root()
        )
        founder = self.consortium.departments[0]
        certificate = Certificate.of(checkpoint, [cosign(self.consortium, founder, checkpoint)])
        key = store_keys.certificate_key(Height(tip.height))
        self._disk.db.put(key, certificate.to_bytes())


class RecordMix:
    """Generates records in the proportions given in the module docstring."""

    def __init__(self, consortium: InMemoryConsortium) -> None:
        self._consortium = consortium
        self._names = consortium.departments
        self._numbers = iter(range(1, 1 << 40))
        self._positions = iter(range(1 << 40))
        self._grants: list[tuple[bytes, str, str]] = []
        self._open: list[tuple[bytes, str, str]] = []
        self._received: list[tuple[bytes, str, str, bytes]] = []

    def founding(self) -> Iterator[list[Record]]:
        """Yield blocks of datasets, requests and approvals."""
        offered = [
            dataset(self._consortium, self._names[at % DEPARTMENTS], f"table-{at}")
            for at in range(DATASETS)
        ]
        yield offered
        for _ in range(0, GRANTS, 250):
            yield [self._request() for _ in range(250)]
            yield [self._approval() for _ in range(250)]

    def block(self, count: int) -> list[Record]:
        """Generate `count` records."""
        return [self._record(next(self._positions)) for _ in range(count)]

    def _record(self, number: int) -> Record:
        position = number % 100
        if position < 2:
            return self._request()
        if position < 4 and self._open:
            return self._approval()
        grant_id, consumer, provider = self._grants[number * 7919 % len(self._grants)]
        if position < 7:
            denial = exchanges.Denial(self._id(), consumer, self._id(), "rows-exhausted", 1)
            return self._lines(provider, "denials", exchanges.Denials, grant_id, denial)
        if position >= 53 and self._received:
            grant_id, consumer, provider, receipt = self._received.pop(0)
            acknowledgement = exchanges.Acknowledgement(self._id(), receipt, self._id(), self._id())
            if position < 55:
                void = exchanges.Void(self._id(), receipt, 0, "the line went down")
                return self._lines(provider, "voids", exchanges.Voids, grant_id, void)
            kind = exchanges.Acknowledgements
            return self._lines(consumer, "acknowledgements", kind, grant_id, acknowledgement)
        at = next(self._numbers)
        result = receipts(self._consortium, provider, grant_id, range(at, at + 1))
        self._received.append((grant_id, consumer, provider, result.record_id))
        return result

    def _lines(
        self, author: str, kind: str, body_type: type, grant_id: bytes, item: exchanges.Item
    ) -> Record:
        items = (encode(item),)
        body = body_type((summarize(grant_id, [item]),))
        return self._consortium.record(
            author, f"exchange.{kind}", body, items=items, created_ms=START_MS + 9_000
        )

    def _request(self) -> Record:
        number = next(self._numbers)
        provider = self._names[number % DATASETS % DEPARTMENTS]
        consumer = self._names[(number % DATASETS + 1 + number % 7) % DEPARTMENTS]
        request = grant_request(
            self._consortium, consumer, provider, f"table-{number % DATASETS}", self._nonce()
        )
        self._open.append((request.record_id, consumer, provider))
        return request

    def _approval(self) -> Record:
        grant_id, consumer, provider = self._open.pop(0)
        self._grants.append((grant_id, consumer, provider))
        body = GrantApprove(grant_id, 1)
        return self._consortium.record(provider, "grant.approve", body, created_ms=START_MS + 9_000)

    def _id(self) -> bytes:
        return next(self._numbers).to_bytes(32, "big")

    def _nonce(self) -> bytes:
        return next(self._numbers).to_bytes(16, "big")


def build_ledger(folder: str, ledger_type: str, count: int) -> None:
    """Build a ledger with `count` mixed records or bulk receipts."""
    consortium = bench_consortium()
    writer = LedgerWriter(consortium, Disk(Path(folder)))
    mix = RecordMix(consortium)
    for block in mix.founding():
        writer.block(block)
    if ledger_type == "mix":
        while writer.records < count:
            writer.block(mix.block(min(BLOCK_RECORDS, count - writer.records)))
    else:
        grant_id, _, provider = mix._grants[0]
        starts = range(1 << 32, (1 << 32) + count, BULK_RECORD)
        for block in batched(starts, BULK_BLOCK):
            writer.block(
                [
                    receipts(consortium, provider, grant_id, range(at, at + BULK_RECORD))
                    for at in block
                ]
            )
    writer.certify()


def bench_consortium() -> InMemoryConsortium:
    return InMemoryConsortium(
        tuple(f"department-{at:02}" for at in range(DEPARTMENTS)), voter_count=1
    )


class Stopwatch:
    """Measures the CPU and wall time of this process and its terminated children."""

    def __init__(self) -> None:
        self._cpu, self._wall = self._now(), time.monotonic()

    def _now(self) -> float:
        parts = [
            resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)
        ]
        return sum(part.ru_utime + part.ru_stime for part in parts)

    def since(self) -> tuple[float, float]:
        return self._now() - self._cpu, time.monotonic() - self._wall


def time_verification(disk: Disk, level: Level, processes: int) -> tuple[float, float]:
    """Verify a ledger. Returns CPU and wall seconds."""
    stopwatch = Stopwatch()
    with LocalWorkerPool(processes) as pool, LevelDbScratchStore() as scratch:
        genesis = bench_consortium().genesis_file
        result = Verifier(genesis, disk, level=level, submit=pool, scratch=scratch).run()
    assert result.is_valid, result.findings[:3]
    return stopwatch.since()


def time_signatures(disk: Disk, processes: int) -> tuple[float, float]:
    """Check only the signatures, in parallel. Returns CPU and wall seconds."""
    jobs = []
    for _, data in disk.scan(store_keys.LEAF, bytes([store_keys.LEAF[0] + 1])):
        if not isinstance(parse_any_leaf(data), BlockHeader):
            record = parse_leaf(data)
            jobs.append((record.header.key, record.statement(), record.signature))
    cpu = wall = 0.0
    context = get_context("fork")  # avoids pickling the jobs
    shares = [jobs[at::processes] for at in range(processes)]
    barrier = context.Barrier(processes)
    results = context.SimpleQueue()

    def run(share: list[tuple[bytes, bytes, bytes]]) -> None:
        barrier.wait()
        began, started = time.process_time(), time.monotonic()
        assert all(is_valid_signature(*job) for job in share)
        results.put((time.process_time() - began, time.monotonic() - started))

    workers = [context.Process(target=run, args=(share,)) for share in shares]
    for worker in workers:
        worker.start()
    for _ in workers:
        worker_cpu, worker_wall = results.get()
        cpu, wall = cpu + worker_cpu, max(wall, worker_wall)
    for worker in workers:
        worker.join()
    return cpu, wall


def time_contracts(disk: Disk) -> dict[str, tuple[int, float]]:
    """Return the count and median contract time in seconds for each record kind."""
    spent: dict[str, list[float]] = {}
    original = BlockExecution.execute_record

    def timed(execution: BlockExecution, entry: Candidate) -> Refusal | None:
        began = time.perf_counter()
        refusal = original(execution, entry)
        assert entry.record is not None
        spent.setdefault(entry.record.header.kind, []).append(time.perf_counter() - began)
        return refusal

    BlockExecution.execute_record = timed
    Verifier(bench_consortium().genesis_file, disk).run()
    BlockExecution.execute_record = original
    return {kind: (len(times), sorted(times)[len(times) // 2]) for kind, times in spent.items()}


def time_phases(disk: Disk) -> dict[str, float]:
    """Return the CPU seconds of each verification phase except signatures, in one process."""
    spent: Counter[str] = Counter()

    def timed(label: str, function: Callable[..., Any]) -> Callable[..., Any]:
        def run(*args: Any, **kwargs: Any) -> Any:
            began = time.process_time()
            result = function(*args, **kwargs)
            spent[label] += time.process_time() - began
            return result

        return run

    replay = Replay(bench_consortium().genesis_file, derive=False)
    state_machine._execute_records = timed("contracts", state_machine._execute_records)
    StateTree.update = timed("state tree", StateTree.update)
    segments = _read_segments(disk, 0, None, signatures=False, attachments=True)
    read = timed("reading leaves and what is attached", partial(next, segments, None))
    check = timed("canonical bytes, hashes, attachments", audit_segment)
    decode = timed("decoding again", lambda *args: list(parse_verified_leaves(*args)))
    execute = timed("execution", replay.execute_candidates)
    block: list[Leaf] = []
    while (segment := read()) is not None:
        for leaf in decode(segment, check(segment)):
            if isinstance(leaf.parsed, BlockHeader):
                records = [Candidate(each.parsed, "", True, each.leaf_hash) for each in block]
                result = execute(leaf.parsed, records, attachments_verified=True)
                assert result.block.header_bytes == leaf.data
                block = []
            else:
                block.append(leaf)
    within = spent["contracts"] + spent["state tree"]
    spent["blocks, Merkle tree, nonces"] = spent.pop("execution") - within
    return dict(spent)


def peak_memory_mib() -> tuple[int, int]:
    """Return the peak memory in MiB of this process and of its largest terminated child."""
    return (
        resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024,
        resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss // 1024,
    )


def run_in_subprocess(name: str, folder: str, *numbers: int, ledger_type: str = "mix") -> Any:
    """Run a step in a subprocess, to measure its memory in isolation."""
    command = [sys.executable, __file__, "step", name, folder, ledger_type, *map(str, numbers)]
    return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)


def run_step(name: str, folder: str, ledger_type: str, *numbers: int) -> Any:
    """Run a step in this process."""
    match name:
        case "make":
            return build_ledger(folder, ledger_type, *numbers)
        case "alone":
            return time_signatures(Disk(Path(folder)), *numbers)
        case "kinds":
            return time_contracts(Disk(Path(folder)))
        case "parts":
            return time_phases(Disk(Path(folder)))
        case level:
            return (*time_verification(Disk(Path(folder)), level, *numbers), *peak_memory_mib())


def main(arguments: list[str]) -> None:
    """Build both ledgers, measure them and print the results."""
    if arguments and arguments[0] == "step":
        name, folder, ledger_type, *numbers = arguments[1:]
        print(json.dumps(run_step(name, folder, ledger_type, *map(int, numbers))))
        return
    values = [int(each) for each in arguments]
    cores = len(os.sched_getaffinity(0))
    count, bulk, processes = values + [20_000, 200_000, cores][len(values) :]
    with tempfile.TemporaryDirectory(prefix="concordat-bench-") as parent:
        mixed, batches = f"{parent}/mix", f"{parent}/bulk"
        run_in_subprocess("make", mixed, count)
        before = run_in_subprocess("alone", mixed, processes)
        costs = [(level, *run_in_subprocess(level, mixed, processes)) for level in LEVELS]
        after = run_in_subprocess("alone", mixed, processes)
        baseline, baseline_wall = (
            (one + other) / 2 for one, other in zip(before, after, strict=True)
        )
        print(
            f"{count} records, {processes} processes, load {os.getloadavg()[0]:.1f}; "
            f"signatures alone {baseline / count * 1e6:.1f} us of CPU each "
            f"({before[0] / count * 1e6:.1f} before, {after[0] / count * 1e6:.1f} after), "
            f"{baseline_wall:.1f} s\n"
        )
        print("                CPU us     beside   signatures' share            MiB at the peak")
        print("level           a record  signatures  of CPU  of wall    wall s   reader   worker")
        for level, cpu, wall, own, child in costs:
            print(
                f"{level:14} {cpu / count * 1e6:9.1f} {(cpu - baseline) / count * 1e6:11.1f}"
                f" {baseline / cpu:7.0%} {baseline_wall / wall:8.0%} {wall:9.1f} {own:8} {child:8}"
            )
        run_in_subprocess("make", batches, bulk, ledger_type="bulk")
        cpu, wall, own, child = run_in_subprocess("full", batches, processes, ledger_type="bulk")
        name = f"{bulk} bulk"
        print(f"{name:14} {cpu / bulk * 1e6:9.2f} {wall:38.1f} {own:8} {child:8}\n")
        for part, spent in run_in_subprocess("parts", mixed).items():
            print(f"  {part:38} {spent / count * 1e6:5.1f} us a record")
        print()
        for kind, (number, median) in sorted(run_in_subprocess("kinds", mixed).items()):
            print(
                f"  {kind:26} {number / count:6.1%} of the records, contract {median * 1e6:.1f} us"
            )


if __name__ == "__main__":
    main(sys.argv[1:])
