"""Rows about service calls: links in JSON, bodies with locators, and responses about many persons.

Each figure is CPU time of the nodes. The service runs in the benchmark's own process.
"""

import json
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from hashlib import sha256
from typing import Any

import httpx2
from lxml import etree
from support.services import OPENAPI, RegistryService, Reply, describe_service, registry_service
from support.write_load import wait_for

from benchmarks.features.consortium import CONSUMER, PROVIDER, Consortium
from benchmarks.figures import FeatureCost
from benchmarks.machine import process_cpu_s
from benchmarks.meter import get_pid
from benchmarks.registers import FIRST_NUMBER
from contracts.services import Operation, Service, SubjectLocator
from contracts.subjects import subject_tag
from ledger.vrf import VrfKey
from node.web.handlers.serializers import to_jsonable

FILE, JSON, XML, TEXT = "application/octet-stream", "application/json", "text/xml", "text/plain"
OWN_LINKS = 20
REPEATED_PERSONS = 100
"""A body with locators names only so many persons, so that their tags do not hide its cost."""

REPORT_TIMEOUT_S = 60
FLOOR_TAGS = 2_000

_LOCATORS = (SubjectLocator("json", "$[*].id"), SubjectLocator("xml", "/items/item/id"))
_TYPES = (FILE, JSON, XML)
OPERATIONS = (
    Operation("get_located", "read", "GET", "/located", response_subjects=_LOCATORS),
    Operation("get_plain", "read", "GET", "/plain"),
    Operation(
        "post_located", "read", "POST", "/located", request_types=_TYPES, request_subjects=_LOCATORS
    ),
    Operation("post_plain", "read", "POST", "/plain", request_types=_TYPES),
)


class SharedService:
    """A service that the provider publishes with `OPERATIONS`, and the consumer may call."""

    def __init__(
        self, consortium: Consortium, server: RegistryService, client: httpx2.Client, name: str
    ) -> None:
        self._consortium, self._server, self._client = consortium, server, client
        provider = consortium.cluster[PROVIDER]
        server.configure(provider.folder, name)
        assert provider.process is not None
        provider.process.send_signal(signal.SIGHUP)
        service = Service("rest", sha256(OPENAPI).digest(), OPERATIONS)  # type: ignore[arg-type]
        description = {"name": name, "title": name, "service": to_jsonable(service)}
        description |= {"fields": to_jsonable(describe_service(service).fields)}
        description |= {"subject_field": "id", "subject_kinds": {"id": "resident"}}
        description |= {"classification": "personal", "sharing": "conditional"}
        provider.client("steward").post("/v1/datasets", description)
        self.grant_id = consortium.grant(name, [each.name for each in OPERATIONS], "call")
        self.url = f"{consortium.cluster[CONSUMER].url}/v1/services/{PROVIDER}/{name}"
        self._server.respond = lambda _: Reply({})
        wait_for(lambda: self._send("GET", "/plain").is_success, "the service", timeout_s=30)

    def get(self, path: str, media_type: str, body: bytes, expected: bytes | None = None) -> None:
        """Let the service respond with a body, and check what the application receives."""
        self._server.respond = lambda _: Reply(body, headers={"Content-Type": media_type})
        response = self._send("GET", path)
        if response.content != (expected or body):
            raise RuntimeError(f"{response.status_code}: {response.content[:300]!r}")

    def post(self, path: str, media_type: str, body: bytes) -> None:
        """Send a body, and check what the service receives."""
        self._server.respond = lambda _: Reply({})
        response = self._send("POST", path, body, {"Content-Type": media_type})
        if not response.is_success or self._server.received.pop().body != body:
            raise RuntimeError(f"{response.status_code}: {response.content[:300]!r}")

    def _send(
        self, method: str, path: str, body: bytes = b"", headers: dict[str, str] | None = None
    ) -> httpx2.Response:
        token = self._consortium.cluster[CONSUMER].tokens["app"]
        headers = {"Authorization": f"Bearer {token}", "Concordat-Case": "A-17", **(headers or {})}
        return self._client.request(method, self.url + path, content=body, headers=headers)


@contextmanager
def _share_service(consortium: Consortium, name: str) -> Iterator[tuple[SharedService, str]]:
    """Yield a new service, and the base URL in its own links."""
    with registry_service() as server, httpx2.Client(timeout=300, trust_env=False) as client:
        yield SharedService(consortium, server, client, name), server.url


def _format_number(consortium: Consortium, person: int) -> str:
    is_other_shape = consortium.settings.is_other_shape
    return f"{FIRST_NUMBER + person}X" if is_other_shape else f"SYN-{person:07}"


def _build_items(consortium: Consortium, count: int, persons: int) -> list[dict[str, Any]]:
    """Return records of about 200 bytes, with links to other hosts, time stamps and slashes."""
    if consortium.settings.is_other_shape:
        return [
            {
                "district": ("福田区", "罗湖区", "南山区")[index % 3],
                "pages": {"self": f"//cdn.example/{index}", "next": None, "last": index},
                "files": [f"/2024/{index}.pdf", f"/2025/{index}.pdf"],
                "id": _format_number(consortium, index % persons),
            }
            for index in range(count)
        ]
    return [
        {
            "id": _format_number(consortium, index % persons),
            "name": f"Name {index % 9973} Sample{index % 101}",
            "href": f"https://maps.example/streets/{index}",
            "photo": f"/photos/{index}.png",
            "changed": "2024-01-02T03:04:05+08:00",
            "day": "01/02/2024",
            "income": index % 5000 + 0.25,
        }
        for index in range(count)
    ]


def _encode_json(consortium: Consortium, items: object) -> bytes:
    if consortium.settings.is_other_shape:
        return json.dumps(items, ensure_ascii=False, indent=1, separators=(",", " : ")).encode()
    return json.dumps(items).encode()


def _encode_xml(items: list[dict[str, Any]]) -> bytes:
    rows = ("".join(f"<{name}>{value}</{name}>" for name, value in x.items()) for x in items)
    return (
        f"<items xmlns='urn:example'>{''.join(f'<item>{x}</item>' for x in rows)}</items>".encode()
    )


def _time_cpu_ms(action: Callable[[], object]) -> float:
    started_s = time.thread_time()
    action()
    return 1e3 * (time.thread_time() - started_s)


def measure_links(consortium: Consortium) -> Iterator[FeatureCost]:
    """JSON, XML and text through a service, beside the same bytes as a file."""
    with _share_service(consortium, "links") as (service, own_url):
        meter = consortium.create_meter()
        for count in consortium.get_sizes(10_000, 100_000):
            items = _build_items(consortium, count, count)
            for item in items[:: count // OWN_LINKS]:
                item["next"] = f"{own_url}/plain?page=2"
            body = _encode_json(consortium, items)
            rewritten = body.replace(own_url.encode(), service.url.encode())
            cpu_ms = dict.fromkeys((FILE, JSON, XML, TEXT), 0.0)
            rounds = 5
            for _ in range(rounds):
                for media_type in cpu_ms:
                    expected = rewritten if media_type == JSON else body
                    call = partial(service.get, "/plain", media_type, body, expected)
                    cpu_ms[media_type] += meter.measure(call).cpu_ms[PROVIDER] / rounds
            for name, media_type in (("JSON", JSON), ("XML", XML), ("Text", TEXT)):
                yield FeatureCost(
                    f"{name} through a service, provider's CPU ms",
                    f"{len(body) / 1e6:.1f} MB",
                    cpu_ms[media_type],
                    "the same bytes as a file",
                    cpu_ms[FILE],
                    "≤ 1.5",
                )


def measure_locators(consortium: Consortium) -> Iterator[FeatureCost]:
    """Bodies with a locator, beside the same bytes as a file and a library that parses them."""
    with _share_service(consortium, "located") as (service, _):
        meter = consortium.create_meter()
        small, large = consortium.get_sizes(1_500, 15_000)
        for count in (small, large):
            items = _build_items(consortium, count, REPEATED_PERSONS)
            for name, media_type, body, parse in (
                ("JSON", JSON, _encode_json(consortium, items), json.loads),
                ("XML", XML, _encode_xml(items), etree.fromstring),
            ):
                parse_ms = min(_time_cpu_ms(partial(parse, body)) for _ in range(3))
                # Both nodes read a request, but only the provider reads a response.
                for kind, send, readers in (
                    ("response", service.get, 1),
                    ("request", service.post, 2),
                ):
                    plain = meter.measure_median(partial(send, "/plain", FILE, body), 3)
                    located = meter.measure_median(partial(send, "/located", media_type, body), 3)
                    yield FeatureCost(
                        f"{name} {kind} with a locator, nodes' CPU ms",
                        f"{count:,} records, {len(body) / 1e6:.1f} MB",
                        located.total_cpu_ms,
                        "a file without a locator, and parsing it",
                        plain.total_cpu_ms + readers * parse_ms,
                        "linear",
                    )


def measure_persons(consortium: Consortium) -> Iterator[FeatureCost]:
    """One response about many persons, until the access report is complete."""
    key = VrfKey(bytes(32))
    numbers = [_format_number(consortium, person) for person in range(FLOOR_TAGS)]
    for count in consortium.get_sizes(7_500, 75_000):
        tag_ms = _time_cpu_ms(lambda: [subject_tag(key, bytes(32), each) for each in numbers])
        with _share_service(consortium, f"persons-{count}") as (service, _):
            cpu_s, is_complete = _respond_and_report(consortium, service, count)
        yield FeatureCost(
            "A response about many persons, with its access report, nodes' CPU µs per person",
            f"{count:,} persons" + ("" if is_complete else ", report still incomplete"),
            1e6 * cpu_s / count,
            "computing the tag",
            1e3 * tag_ms / FLOOR_TAGS,
            "linear",
        )


def _respond_and_report(
    consortium: Consortium, service: SharedService, count: int
) -> tuple[float, bool]:
    """Return the nodes' CPU seconds, and whether the report was complete before the timeout."""
    cluster = consortium.cluster
    numbers = [_format_number(consortium, person) for person in range(count)]
    body = _encode_json(consortium, [{"id": each} for each in numbers])

    def read_cpu_s() -> float:
        return sum(process_cpu_s(get_pid(node)) for node in cluster.departments.values())

    consortium.create_meter()
    cpu_s = -read_cpu_s()
    service.get("/located", JSON, body)
    cpu_s += read_cpu_s()
    # A restart moves the vault's log into a table file, as other traffic soon would.
    cluster[PROVIDER].stop()
    cluster.start()
    cpu_s -= read_cpu_s()
    deadline_s, is_complete = time.monotonic() + REPORT_TIMEOUT_S, False
    while not is_complete and time.monotonic() < deadline_s:
        request = {"identifier": numbers[-1], "reason": "measurement"}
        report = cluster[PROVIDER].client("auditor").post("/v1/subject-accesses", request)
        is_complete = report["is_unindexed_whole"]
    if is_complete:
        if service.grant_id not in [each["grant_id"] for each in report["unindexed"]]:
            raise RuntimeError("the report lacks the access")
        consortium.create_meter()
    return cpu_s + read_cpu_s(), is_complete


ROWS = {
    "service-links": measure_links,
    "service-locators": measure_locators,
    "service-persons": measure_persons,
}
