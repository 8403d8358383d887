"""Workload `city-traffic`: personal lookups between several departments, at random times.

Three consumers use 300 grants of three providers, and a seventh node only keeps the ledger. One
node of each role votes. Arrivals are a Poisson process, and the grants' popularity follows Zipf's
law. The load is open-loop: a latency counts from the time at which its request was due.

Two providers read PostgreSQL, and the third an HTTP table (`benchmarks.registers`).
"""

import asyncio
import itertools
import json
import math
import random
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster

from audit.sources.directory import DirectorySource
from benchmarks.driver import Run, drive
from benchmarks.http_client import Connection
from benchmarks.machine import process_cpu_s
from benchmarks.registers import DATASET, FIELDS, RESIDENTS, build_row, run_api, run_database
from benchmarks.settings import Settings
from contracts.calendars import DAY_MS
from ledger import store_keys

PROVIDERS = ("police", "health", "taxes")
CONSUMERS = ("housing", "schools", "transport")
UNINVOLVED = "tourism"
ROLES = {"provider": PROVIDERS, "consumer": CONSUMERS, "uninvolved node": (UNINVOLVED,)}

GRANTS = 300
PURPOSE = "dpv:RequestedServiceProvision"

ORDINARY_RATE = 3.0
"""Lookups per second at the peak of a city with a million residents."""

RUN_S = 70.0
"""Long enough to include several updates of the access table."""

P99_MS_MAX = 1_000
SATURATING_CLIENTS = 128
SATURATION_S = 15.0

SEARCH_STEP = 0.9
"""The ratio of each rate that is tried to the one before it."""

SETTLE_S = 2.5
"""Time after the last lookup within which its acknowledgement is recorded."""

PERMANENT_PREFIXES = (
    store_keys.ATTACHED,
    store_keys.BLOCK,
    store_keys.LEAF,
    store_keys.LIST_ITEM,
    store_keys.NONCE,
    store_keys.RECORD,
)
"""The parts of the ledger store that grow with each lookup, and are never pruned."""


class UsedGrant(NamedTuple):
    """A grant, and the department that holds it."""

    grant_id: str
    consumer: str


class Traffic:
    """Sends lookups under grants, of which the first is the most popular."""

    _residents = itertools.cycle(range(RESIDENTS))

    def __init__(self, cluster: Cluster, grants: Sequence[UsedGrant]) -> None:
        self._cluster = cluster
        self._grants = grants
        self._weights = list(itertools.accumulate(1 / (rank + 1) for rank in range(len(grants))))
        self._random = random.Random(0)
        self._idle: defaultdict[str, list[Connection]] = defaultdict(list)

    def close(self) -> None:
        """Close the connections, before the nodes do so because they are idle."""
        for connection in itertools.chain(*self._idle.values()):
            connection.close()
        self._idle.clear()

    async def warm_up(self) -> None:
        """Use each grant once, which creates its tag key."""
        with closing(self):
            for start in range(0, len(self._grants), 10):
                await asyncio.gather(*map(self._look_up, self._grants[start : start + 10]))

    async def run_clients(self, clients: int, seconds: float) -> Run:
        """Let each client send one lookup after another (closed loop)."""
        with closing(self):
            return await drive(clients, lambda _: self._look_up(self._choose()), seconds=seconds)

    async def run_rate(self, rate: float, seconds: float, *, late_max: float = math.inf) -> Run:
        """Send lookups at a mean rate. One that is shed or times out has an infinite latency.

        Args:
            late_max: The run ends early once more lookups than this have exceeded `P99_MS_MAX`.
        """
        late = 0
        times_ms: list[float] = []

        async def look_up(due_s: float) -> None:
            nonlocal late
            is_served = await self._look_up(self._choose())
            times_ms.append(1e3 * (time.monotonic() - due_s) if is_served else math.inf)
            late += times_ms[-1] >= P99_MS_MAX

        # Given their number, the arrivals of a Poisson process are uniformly distributed.
        offsets_s = sorted(self._random.uniform(0, seconds) for _ in range(round(rate * seconds)))
        started_s = time.monotonic()
        with closing(self):
            async with asyncio.TaskGroup() as group:
                for offset_s in offsets_s:
                    await asyncio.sleep(started_s + offset_s - time.monotonic())
                    if late > late_max:
                        break
                    group.create_task(look_up(started_s + offset_s))
        return Run(sum(map(math.isfinite, times_ms)), seconds, sorted(times_ms))

    async def find_sustained_rate(self) -> float:
        """Lower the rate from saturation until p99 stays below `P99_MS_MAX` for `RUN_S`."""
        rate = (await self.run_clients(SATURATING_CLIENTS, SATURATION_S)).rate
        while rate >= ORDINARY_RATE:
            run = await self.run_rate(rate, RUN_S, late_max=0.01 * rate * RUN_S)
            if run.percentile_ms(0.99) < P99_MS_MAX:
                return rate
            rate *= SEARCH_STEP
        raise RuntimeError(f"not even {ORDINARY_RATE} lookups per second were sustained")

    def _choose(self) -> UsedGrant:
        return self._random.choices(self._grants, cum_weights=self._weights)[0]

    async def _look_up(self, grant: UsedGrant) -> bool:
        """Return False if a node is overloaded. Raises RuntimeError for any other failure."""
        node, idle = self._cluster[grant.consumer], self._idle[grant.consumer]
        # Taking the oldest keeps all of them from reaching the node's idle timeout.
        app = idle.pop(0) if idle else Connection(node.host, node.http_port, node.tokens["app"])
        row = build_row(next(self._residents))
        query = {"where": {"id_number": row[1]}}
        body = {"grant_id": grant.grant_id, "purpose": PURPOSE, "case": row[1], "query": query}
        response = await app.request("POST", "/v1/exchanges", json.dumps(body).encode())
        idle.append(app)
        if response.status in (429, 503, 504):
            return False
        if response.status != 200 or response.json()["rows"] != [row]:
            raise RuntimeError(f"{response.status}: {response.body[:300]!r}")
        return True


def city_traffic(directory: Path, settings: Settings, *_: object) -> Iterator[dict[str, float]]:
    """Lookups from three consumers to three providers: the sustained rate, and their cost."""
    cluster = Cluster(directory, {name: name.title() for name in itertools.chain(*ROLES.values())})
    bootstrap_cluster(cluster, voters=[names[0] for names in ROLES.values()])
    with run_database(directory) as database, run_api(directory) as api, closing(cluster):
        for name, register in zip(PROVIDERS, (database, api, database), strict=True):
            cluster.add_source(name, register.source)
        cluster.start()
        grants = share_registers(cluster, PROVIDERS, CONSUMERS)
        figures = asyncio.run(_measure(cluster, grants, seconds=2 * settings.seconds))
    yield {f"{database.name} and HTTP, {label}": value for label, value in figures.items()}


async def _measure(cluster: Cluster, grants: list[UsedGrant], seconds: float) -> dict[str, float]:
    city = Traffic(cluster, grants)
    one_consumer = Traffic(cluster, [each for each in grants if each.consumer == CONSUMERS[0]])
    await city.warm_up()
    lone = await one_consumer.run_clients(1, seconds / 2)
    ordinary = await _measure_cost(cluster, one_consumer, ORDINARY_RATE, 2 * seconds)
    rate = await city.find_sustained_rate()
    peak = await _measure_cost(cluster, city, rate, RUN_S)
    return {
        "sustained rate, lookups/s": rate,
        **{f"at that rate: {label}": value for label, value in peak.items()},
        **{f"at 3/s from one consumer: {label}": value for label, value in ordinary.items()},
        "one lookup after another: median latency, ms": lone.percentile_ms(0.5),
    }


async def _measure_cost(
    cluster: Cluster, traffic: Traffic, rate: float, seconds: float
) -> dict[str, float]:
    """Measure a lookup's cost. A role's CPU time is that of all its nodes, including idling."""
    await asyncio.sleep(SETTLE_S)
    before = _read_ledger_size(cluster) | _read_cpu_ms(cluster)
    run = await traffic.run_rate(rate, seconds)
    await asyncio.sleep(SETTLE_S)
    after = _read_cpu_ms(cluster) | _read_ledger_size(cluster)
    costs = {f"{name} per lookup": (after[name] - before[name]) / run.operations for name in before}
    return {"median latency, ms": run.percentile_ms(0.5), **costs}


def _read_cpu_ms(cluster: Cluster) -> dict[str, float]:
    pids = dict(zip(cluster.departments, cluster.pids(), strict=True))
    return {
        f"{len(names)} × {role}, CPU ms": 1e3 * sum(process_cpu_s(pids[name]) for name in names)
        for role, names in ROLES.items()
    }


def _read_ledger_size(cluster: Cluster) -> dict[str, float]:
    node = cluster[UNINVOLVED]
    with DirectorySource(node.folder / "data") as store:
        size_bytes = sum(
            len(key) + len(value)
            for prefix in PERMANENT_PREFIXES
            for key, value in store.scan(prefix, store_keys.prefix_end(prefix))
        )
    height = node.client("operator").get("/v1/status")["height"]
    return {"blocks": height, "ledger bytes": size_bytes}


def share_registers(
    cluster: Cluster, providers: Sequence[str], consumers: Sequence[str], *, grants: int = GRANTS
) -> list[UsedGrant]:
    """Publish each provider's register, and spread the grants over all pairs of departments."""
    for provider in providers:
        cluster[provider].client("steward").post("/v1/datasets", DATASET)
    _catch_up(cluster)
    now_ms = time.time_ns() // 1_000_000
    pairs = itertools.cycle(itertools.product(consumers, providers))
    requested = {}
    for number, (consumer, provider) in enumerate(itertools.islice(pairs, grants)):
        request = {
            "provider": provider,
            "dataset": "residents",
            "fields": FIELDS,
            "modes": ["lookup"],
            "purpose": PURPOSE,
            "description": f"public service {number}",
            "legal_basis": "dpv:LegalObligation",
            "applications": ["demo-app"],
            "valid_from_ms": now_ms - 60_000,
            "valid_until_ms": now_ms + DAY_MS,
        }
        grant_id = cluster[consumer].client("steward").post("/v1/grants", request)["record_id"]
        requested[UsedGrant(grant_id, consumer)] = provider
    _catch_up(cluster)
    for (grant_id, _), provider in requested.items():
        cluster[provider].client("steward").post(f"/v1/grants/{grant_id}/approve?version=1", {})
    _catch_up(cluster)
    return list(requested)


def _catch_up(cluster: Cluster) -> None:
    for node in cluster.departments.values():
        node.client("steward").get("/v1/datasets", consistent="true")
