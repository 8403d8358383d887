"""Rows about the Python client, with and without verification.

The application is that of the tutorial: one client with a genesis file, which names its grant by
dataset and description. Each lookup is about another resident, so no cache of tags helps.
"""

import asyncio
import csv
import itertools
import sqlite3
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Any

import httpx2
from concordat_client import AsyncClient, Client

from benchmarks.features.consortium import CONSUMER, PROVIDER, Consortium
from benchmarks.figures import FeatureCost
from benchmarks.machine import process_cpu_s
from benchmarks.registers import (
    DATASET,
    FIELDS,
    RESIDENTS,
    build_row,
    create_sqlite_register,
    run_database,
)

NAME = f"{PROVIDER}/residents"
TERMS: dict[str, Any] = {"description": "bus passes", "case": "A-18"}
FLOOR = "without verification"

CALLERS = (1, 16, 64)
ROUNDS = 4
ROUND_S = 1.5
"""Each client runs for `ROUNDS` rounds of this length. The two take turns to go first."""

LIST_S_MAX = 15
"""Time after which a call of `look_up` is stopped. Its rate is then that of the numbers so far."""

OTHER_NAME = "欧阳" * 40
"""The other shape has this name in every row, in SQLite, and two rows for each resident."""


@dataclass(slots=True)
class _Usage:
    """What one client has done in the measured rounds. `cpu_s` is that of the client and nodes."""

    operations: int = 0
    requests: int = 0
    wall_s: float = 0
    cpu_s: float = 0

    @property
    def rate(self) -> float:
        return self.operations / self.wall_s


class _Application:
    """Creates clients, and checks their results. `requests` has an item for each that they send."""

    def __init__(self, consortium: Consortium, register: str) -> None:
        self.register = register
        self.requests: list[object] = []
        self._pids = consortium.cluster.pids()
        self._node = consortium.cluster[CONSUMER]
        self._is_other_shape = consortium.settings.is_other_shape
        self._checkpoint_file = consortium.directory / "genesis.json.seen"
        self._residents = itertools.cycle(range(RESIDENTS))

    def connect(self, *, is_verified: bool) -> Client:
        hooks = {"request": [self.requests.append]}
        factory = partial(httpx2.Client, timeout=60, trust_env=False, event_hooks=hooks)
        return Client(**self._build_arguments(is_verified), http_factory=factory)

    def connect_async(self, *, is_verified: bool) -> AsyncClient:
        async def count(request: httpx2.Request) -> None:
            self.requests.append(request)

        hooks = {"request": [count]}
        factory = partial(httpx2.AsyncClient, timeout=60, trust_env=False, event_hooks=hooks)
        return AsyncClient(**self._build_arguments(is_verified), http_factory=factory)

    def _build_arguments(self, is_verified: bool) -> dict[str, Any]:
        return {
            "url": self._node.url,
            "token": self._node.tokens["app"],
            "genesis": self._node.folder / "genesis.json" if is_verified else None,
            "checkpoint_file": self._checkpoint_file,
        }

    def take_resident(self) -> list[str]:
        return build_row(next(self._residents))

    def check(self, rows: list[list[Any]], resident: list[str]) -> None:
        expected = [[*resident[:2], OTHER_NAME]] * 2 if self._is_other_shape else [resident]
        if rows != expected:
            raise RuntimeError(f"wrong rows for {resident[1]}")

    def run_threads(self, client: Client, callers: int, seconds: float) -> int:
        deadline_s = time.perf_counter() + seconds

        def call(_: int) -> int:
            count = 0
            while not count or time.perf_counter() < deadline_s:
                row = self.take_resident()
                result = client.exchange(NAME, query={"where": {"id_number": row[1]}}, **TERMS)
                self.check(result.rows, row)
                count += 1
            return count

        with ThreadPoolExecutor(callers) as pool:
            return sum(pool.map(call, range(callers)))

    async def run_tasks(self, client: AsyncClient, callers: int, seconds: float) -> int:
        deadline_s = time.perf_counter() + seconds

        async def call() -> int:
            count = 0
            while not count or time.perf_counter() < deadline_s:
                row = self.take_resident()
                query = {"where": {"id_number": row[1]}}
                self.check((await client.exchange(NAME, query=query, **TERMS)).rows, row)
                count += 1
            return count

        return sum(await asyncio.gather(*(call() for _ in range(callers))))

    def compare(
        self, verified: Callable[[], int], plain: Callable[[], int], rounds: int
    ) -> tuple[_Usage, _Usage]:
        usages = _Usage(), _Usage()
        pairs = list(zip(usages, (verified, plain), strict=True))
        for _ in range(rounds):
            for usage, action in pairs:
                self._measure(action, usage)
            pairs.reverse()
        return usages

    def _measure(self, action: Callable[[], int], usage: _Usage) -> None:
        self.requests.clear()
        wall_s, cpu_s = time.perf_counter(), self._read_cpu_s()
        usage.operations += action()
        usage.wall_s += time.perf_counter() - wall_s
        usage.cpu_s += self._read_cpu_s() - cpu_s
        usage.requests += len(self.requests)

    def _read_cpu_s(self) -> float:
        return time.process_time() + sum(map(process_cpu_s, self._pids))


@contextmanager
def _share_register(consortium: Consortium) -> Iterator[_Application]:
    directory, provider = consortium.directory, consortium.cluster[PROVIDER]
    is_other_shape = consortium.settings.is_other_shape
    database = (
        nullcontext(create_sqlite_register(directory))
        if is_other_shape
        else run_database(directory)
    )
    with database as register:
        if is_other_shape:
            with closing(sqlite3.connect(directory / "residents.db")) as table, table:
                table.execute("UPDATE residents SET name = ?", [OTHER_NAME])
                table.execute("INSERT INTO residents SELECT * FROM residents")
        consortium.cluster.add_source(PROVIDER, register.source)
        provider.client("steward").post("/v1/sources/reload", {})
        provider.client("steward").post("/v1/datasets", DATASET)
        consortium.grant("residents", FIELDS, "lookup", description=TERMS["description"])
        yield _Application(consortium, register.name)


def _report(name: str, unit: str, size: str, *usages: _Usage) -> Iterator[FeatureCost]:
    verified, plain = (usage.rate for usage in usages)
    yield FeatureCost(f"{name}, verified {unit}s/s", size, verified, FLOOR, plain, "≥ 0.8")
    verified, plain = (1e3 * usage.cpu_s / usage.operations for usage in usages)
    figure = f"{name}, CPU ms per {unit}, client and nodes"
    yield FeatureCost(figure, size, verified, FLOOR, plain, "≤ 1.25")


def _report_lookups(name: str, size: str, *usages: _Usage) -> Iterator[FeatureCost]:
    yield from _report(name, "lookup", size, *usages)
    verified, plain = (usage.requests / usage.operations for usage in usages)
    yield FeatureCost(f"{name}, requests per lookup", size, verified, FLOOR, plain)


def measure_async(consortium: Consortium) -> Iterator[FeatureCost]:
    """Lookups of one `AsyncClient` in several tasks."""
    round_s = ROUND_S / consortium.settings.feature_divisor
    with _share_register(consortium) as application, asyncio.Runner() as runner:

        def run(client: AsyncClient, callers: int, seconds: float) -> int:
            return runner.run(application.run_tasks(client, callers, seconds))

        clients = [application.connect_async(is_verified=each) for each in (True, False)]
        for callers in CALLERS:
            for client in clients:
                run(client, callers, round_s / 3)
            verified, plain = (partial(run, client, callers, round_s) for client in clients)
            usages = application.compare(verified, plain, ROUNDS)
            name = f"AsyncClient, {application.register}"
            yield from _report_lookups(name, f"{callers} in flight", *usages)
        for client in clients:
            runner.run(client.aclose())


def measure_sync(consortium: Consortium) -> Iterator[FeatureCost]:
    """Lookups of one `Client` in several threads."""
    round_s = ROUND_S / consortium.settings.feature_divisor
    with _share_register(consortium) as application:
        run = application.run_threads
        clients = [application.connect(is_verified=each) for each in (True, False)]
        for callers in CALLERS:
            for client in clients:
                run(client, callers, round_s / 3)
            verified, plain = (partial(run, client, callers, round_s) for client in clients)
            usages = application.compare(verified, plain, ROUNDS)
            name = f"Client, {application.register}"
            yield from _report_lookups(name, f"{callers} in flight", *usages)
        for client in clients:
            client.close()


def measure_lists(consortium: Consortium) -> Iterator[FeatureCost]:
    """`look_up` of many numbers."""
    with (
        _share_register(consortium) as application,
        application.connect(is_verified=True) as verified,
        application.connect(is_verified=False) as plain,
    ):

        def look_up(client: Client, count: int) -> int:
            deadline_s = time.perf_counter() + LIST_S_MAX
            rows = [application.take_resident() for _ in range(count)]
            results = client.look_up(NAME, [row[1] for row in rows], **TERMS)
            for done, (row, result) in enumerate(zip(rows, results, strict=True), start=1):
                application.check([[each[name] for name in FIELDS] for each in result.rows], row)
                if done % 1_000 == 0 and time.perf_counter() > deadline_s:
                    return done
            return count

        for client in (verified, plain):
            look_up(client, 10)
        for count, rounds in zip(consortium.get_sizes(1_000, 10_000), (4, 2), strict=True):
            actions = partial(look_up, verified, count), partial(look_up, plain, count)
            usages = application.compare(*actions, rounds)
            yield from _report("look_up", "number", f"{count:,} numbers", *usages)


def measure_results(consortium: Consortium) -> Iterator[FeatureCost]:
    """Searches with many rows, of which the larger has two pages, and an export."""
    small, large = consortium.get_sizes(1_000, 10_000)
    text = OTHER_NAME * 2 if consortium.settings.is_other_shape else "Example Street " * 32
    path = consortium.directory / "notices.csv"
    with path.open("w", encoding="utf-8", newline="") as file:
        rows = ([index, f"{text}{index}"] for index in range(large))
        csv.writer(file).writerows([["position", "notice"], *rows])
    consortium.add_dataset(path, subject=None)
    terms = {"description": TERMS["description"]}
    consortium.grant("notices", ["notice", "position"], "export", "search", **terms)
    application, name = _Application(consortium, "CSV"), f"{PROVIDER}/notices"

    def search(client: Client, count: int) -> int:
        result = client.exchange(name, query={"where": {"position": {"<": count}}}, **TERMS)
        if {row["notice"] for row in result} != {f"{text}{index}" for index in range(count)}:
            raise RuntimeError("wrong rows")
        return 1

    def export(client: Client, count: int) -> int:
        if client.export(name, consortium.directory / "copy.csv", **TERMS).rows != count:
            raise RuntimeError("wrong number of rows")
        return 1

    with (
        application.connect(is_verified=True) as verified,
        application.connect(is_verified=False) as plain,
    ):
        for request, count in ((search, small), (search, large), (export, large)):
            actions = partial(request, verified, count), partial(request, plain, count)
            application.compare(*actions, 1)
            usages = application.compare(*actions, 2 * ROUNDS)
            yield from _report(f"Client, {request.__name__}", "result", f"{count:,} rows", *usages)


ROWS = {
    "client-async": measure_async,
    "client-sync": measure_sync,
    "client-lists": measure_lists,
    "client-results": measure_results,
}
