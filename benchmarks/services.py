"""Workload `services`: a call with a response of 2 kB, and a document of 100 MB, through two nodes.

nginx is the service. The baselines are the table lookup of `exchanges` on the same cluster, and two
nginx proxies with mutual TLS. The cases alternate, and each ratio is the median over these rounds,
so a change in the machine's speed affects both of its terms. For the document, one operation is
one megabyte, and the latency is that of the whole document.
"""

import asyncio
import json
import os
import shutil
import statistics
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from hashlib import sha256
from http.client import HTTPConnection
from pathlib import Path

import click
from support.cluster import Cluster
from support.services import OPENAPI, describe_service

from benchmarks import exchanges
from benchmarks.cluster import BenchCluster, run_cluster
from benchmarks.driver import drive
from benchmarks.exchanges import CONSUMER, PROVIDER
from benchmarks.figures import Result, merge_results
from benchmarks.http_client import Connection
from benchmarks.machine import Primitives
from benchmarks.measure import System, measure
from benchmarks.nginx import HOST, Proxies, run_nginx
from benchmarks.settings import Settings
from contracts.services import Operation, Service, SubjectLocator
from node.web.handlers.serializers import to_jsonable

CONCURRENCY_LEVELS = (1, 16)
DOCUMENT_BYTES = 100_000_000
DOCUMENT_PATH, PERSON_PATH = "/document.pdf", "/persons/SYN-0007/record.json"
PERSON = {"id": "SYN-0007", "events": [{"day": "2001-02-03", "kind": "moved"}] * 50}

GET_PERSON = Operation("get_person", "read", "GET", "/persons/{id}/record.json")
PLAIN = (Operation("get_document", "read", "GET", DOCUMENT_PATH), GET_PERSON)
PERSONAL = (
    Operation(
        "get_person",
        "read",
        "GET",
        GET_PERSON.path,
        request_subjects=(SubjectLocator("path", "id"),),
        response_subjects=(SubjectLocator("json", "$.id"),),
    ),
)


@dataclass(frozen=True, slots=True)
class Route:
    """The way to the service: through the nodes or through the proxies."""

    system: System
    host: str
    port: int
    token: str = ""
    prefix: str = ""

    def connect(self) -> Connection:
        """Create a connection for small responses."""
        return Connection(self.host, self.port, self.token)


def services(directory: Path, settings: Settings, _primitives: Primitives) -> list[Result]:
    """Service calls and a large document, compared with a table lookup and two nginx proxies."""
    if shutil.which("nginx") is None:
        click.echo("nginx is not installed: skipped")
        return []
    root = directory / "files"
    for path, content in (
        (PERSON_PATH, json.dumps(PERSON).encode()),
        (DOCUMENT_PATH, os.urandom(DOCUMENT_BYTES)),
    ):
        file = root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content)
    with (
        run_nginx(directory / "nginx", root) as proxies,
        run_cluster(
            directory / "services", settings, before_start=partial(_add_sources, proxies)
        ) as running,
    ):
        cluster, node = running.cluster, running.cluster[CONSUMER]
        _share_service(cluster, "plain", PLAIN, ["get_document", "get_person"])
        _share_service(cluster, "personal", PERSONAL, ["get_person"])
        plain, personal = (
            Route(running, node.host, node.http_port, node.tokens["app"], prefix)
            for prefix in (f"/v1/services/{PROVIDER}/plain", f"/v1/services/{PROVIDER}/personal")
        )
        nginx = Route(proxies, HOST, proxies.consumer_port)
        document = (root / DOCUMENT_PATH.lstrip("/")).read_bytes()
        return _compare_calls(running, settings, nginx, plain, personal) + _compare(
            settings,
            partial(_measure_downloads, "100 MB, nginx", nginx, document),
            partial(_measure_downloads, "100 MB, nodes", plain, document),
        )


def _add_sources(proxies: Proxies, cluster: Cluster) -> None:
    exchanges.add_source(cluster)
    (cluster[PROVIDER].folder / "openapi.json").write_bytes(OPENAPI)
    url = f"http://{HOST}:{proxies.service_port}"
    for dataset in ("plain", "personal"):
        source = {"kind": "service", "dataset": dataset, "url": url, "description": "openapi.json"}
        cluster.add_source(PROVIDER, source)


def _share_service(
    cluster: Cluster, name: str, operations: tuple[Operation, ...], granted: list[str]
) -> None:
    service = Service("rest", sha256(OPENAPI).digest(), operations)  # type: ignore[arg-type]
    is_personal = any(operation.request_subjects for operation in operations)
    description = {
        "name": name,
        "title": name,
        "fields": to_jsonable(describe_service(service).fields),
        "service": to_jsonable(service),
        "subject_field": "id" if is_personal else None,
        "subject_kinds": {"id": "local"} if is_personal else {},
        "classification": "personal" if is_personal else "internal",
        "sharing": "conditional",
    }
    cluster[PROVIDER].client("steward").post("/v1/datasets", description)
    exchanges.grant_access(cluster, name, granted, "call")


def _compare_calls(
    running: BenchCluster, settings: Settings, nginx: Route, plain: Route, personal: Route
) -> list[Result]:
    exchanges.publish_dataset(running.cluster)
    grant_id = asyncio.run(exchanges.create_grant(running))
    return [
        result
        for count in CONCURRENCY_LEVELS
        for result in _compare(
            settings,
            partial(_measure_lookups, running, grant_id, count),
            partial(_measure_calls, "2 kB, nodes", plain, PERSON, count),
            partial(_measure_calls, "2 kB, personal", personal, PERSON, count),
            partial(_measure_calls, "2 kB, nginx", nginx, PERSON, count),
        )
    ]


def _compare(settings: Settings, *cases: Callable[[Settings], Awaitable[Result]]) -> list[Result]:
    """Measure the cases in turns, and note the ratios of each to the first."""
    turn = replace(
        settings, runs=1, seconds=settings.seconds / 2, warm_up_s=settings.warm_up_s / settings.runs
    )

    async def run_rounds() -> list[list[Result]]:
        return [[await case(turn) for case in cases] for _ in range(settings.runs)]

    baseline, *others = zip(*asyncio.run(run_rounds()), strict=True)
    return [merge_results(baseline)] + [
        replace(merge_results(each), notes=_describe_ratios(each, baseline)) for each in others
    ]


def _describe_ratios(results: Sequence[Result], baseline: Sequence[Result]) -> str:
    rate, latency, cpu = (
        statistics.median(
            getattr(result, name) / getattr(base, name)
            for result, base in zip(results, baseline, strict=True)
        )
        for name in ("rate", "p50_ms", "cpu_s_per_1000")
    )
    return (
        f"{rate:.2f} times the rate, {latency:.2f} times the latency and {cpu:.2f} times the CPU "
        f'time of "{baseline[0].setting}"'
    )


async def _measure_lookups(
    running: BenchCluster, grant_id: str, count: int, settings: Settings
) -> Result:
    apps = [exchanges.connect_to_consumer(running, "app") for _ in range(count)]

    async def look_up(number: int) -> int:
        await exchanges.exchange(apps[number], grant_id, time.perf_counter_ns())
        return 1

    return await measure(
        running,
        settings,
        workload="services",
        setting=f"table lookup, {count} in flight",
        run=lambda seconds: drive(count, look_up, seconds=seconds),
        connections=apps,
    )


async def _measure_calls(
    title: str, route: Route, expected: Mapping[str, object], count: int, settings: Settings
) -> Result:
    apps = [route.connect() for _ in range(count)]

    async def call(number: int) -> int:
        response = await apps[number].request("GET", route.prefix + PERSON_PATH)
        if response.status != 200 or response.json() != expected:
            raise RuntimeError(f"{response.status}: {response.body[:300]!r}")
        return 1

    return await measure(
        route.system,
        settings,
        workload="services",
        setting=f"{title}, {count} in flight",
        run=lambda seconds: drive(count, call, seconds=seconds),
        connections=apps,
    )


async def _measure_downloads(
    title: str, route: Route, document: bytes, settings: Settings
) -> Result:
    # A blocking read into one buffer, because `Connection` is slower than the proxies.
    received = bytearray(len(document))
    headers = {"Authorization": f"Bearer {route.token}"}

    async def download(_: int) -> int:
        with closing(HTTPConnection(route.host, route.port, timeout=120)) as connection:
            connection.request("GET", route.prefix + DOCUMENT_PATH, headers=headers)
            response = connection.getresponse()
            if response.status != 200 or response.readinto(received) != len(document):
                raise RuntimeError(f"{response.status}: {response.read(300)!r}")
        return len(document) // 1_000_000

    result = await measure(
        route.system,
        settings,
        workload="services",
        setting=title,
        run=lambda seconds: drive(1, download, seconds=seconds),
        connections=[],
    )
    if received != document:
        raise RuntimeError(f"{title}: the document was changed")
    return result
