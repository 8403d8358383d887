"""The consumer's applications, and an open-loop load generator."""

import http.client
import json
import statistics
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from itertools import count, cycle
from typing import Any, Literal, NamedTuple, Self

from support import id_tokens
from support.reverse_proxy import TLS, Proxy

from system.faults.availability.deployment import (
    CONSUMER,
    PEOPLE,
    PROVIDER,
    PURPOSE,
    SERVICE,
    Deployment,
)

Kind = Literal["lookup", "call", "write", "my-data", "direct"]

HTTP_TIMEOUT_S = 60
PERSONS_PER_SCENARIO = 4
"""Few, because the invariants read the access log of each."""

REQUESTS_IN_FLIGHT_MAX = 1_000


@dataclass(frozen=True, slots=True)
class Sample:
    """One request and its result.

    Attributes:
        case: The case number, which is unique. It is also a write's idempotency key.
        error: The status and error code, such as "503 not-ready", or "" after a success.
        receipt_record: The record that the response names as its receipt.
        sent_s: When the request was due, on the monotonic clock. Its latency counts from then.
    """

    kind: Kind
    person: str = ""
    case: str = ""
    error: str = ""
    detail: str = ""
    retry_after: str = ""
    exchange_id: str = ""
    receipt_record: str = ""
    sent_s: float = 0.0
    latency_s: float = 0.0


class Response(NamedTuple):
    """A response of the consumer's node. Without one, the status is 0."""

    status: int
    headers: Mapping[str, str]
    body: dict[str, Any]


class Applications:
    """Sends requests to the consumer's node, without retries, and records them in `samples`.

    Each instance looks up persons that no earlier one did.

    Attributes:
        balancer: If set, requests go through it to either of the consumer's nodes.
    """

    _person_numbers = count()

    def __init__(self, deployment: Deployment) -> None:
        self.deployment = deployment
        self.balancer: Proxy | None = None
        self.samples: list[Sample] = []
        persons = [self.new_person() for _ in range(PERSONS_PER_SCENARIO)]
        self._persons = cycle(persons)

    def look_up(self, register: str = PEOPLE, *, timeout_ms: int | None = None) -> Sample:
        """Look up one person."""
        sample = self._new_sample("lookup")
        body = {
            "grant_id": self.deployment.grants[register],
            "purpose": PURPOSE,
            "case": sample.case,
            "query": {"where": {"id": sample.person}},
        }
        path = "/v1/exchanges" + (f"?timeout_ms={timeout_ms}" if timeout_ms else "")
        response = self.send("app", path, body, {})
        if response.status == 200:
            assert response.body["rows"] == [[sample.person, "Made Up"]], response.body
        return self._record(sample, response)

    def call(self) -> Sample:
        """Call a read operation of the service."""
        sample = self._new_sample("call")
        path = f"/v1/services/{PROVIDER}/{SERVICE}/persons/{sample.person}"
        return self._record(sample, self.send("app", path, None, {"Concordat-Case": sample.case}))

    def write(self, earlier: Sample | None = None) -> Sample:
        """Call a write operation of the service, or repeat an earlier call with its key."""
        sample = Sample("write", earlier.person, earlier.case) if earlier else None
        sample = sample or self._new_sample("write")
        path = f"/v1/services/{PROVIDER}/{SERVICE}/persons/{sample.person}/notices"
        headers = {"Concordat-Case": sample.case, "Idempotency-Key": sample.case}
        return self._record(sample, self.send("app", path, {"reference": sample.case}, headers))

    def visit_my_data(self) -> Sample:
        """Read the access log of a new person, so that no rate limit applies."""
        sample = Sample("my-data", self.new_person())
        response = self.fetch_access_log(sample.person)
        for provider in response.body.get("providers", ()):
            if provider["missing"] and not provider["index"]:
                missing = provider["missing"]
                sample = replace(sample, error=f"200 {missing['code']}", detail=missing["detail"])
        return self._record(sample, response)

    def fetch_access_log(self, person: str) -> Response:
        id_token = id_tokens.token(person, iss=self.deployment.issuer.url, sub=person)
        return self.send("portal", "/v1/my-data/access-log", {"id_token": id_token})

    def send(
        self, role: str, path: str, body: object = None, headers: Mapping[str, str] = {}
    ) -> Response:
        """Send a GET, or a POST if there is a body, on a new connection."""
        node = self.deployment[CONSUMER]
        headers = {"Authorization": f"Bearer {node.tokens[role]}", **headers}
        connection = self._connect()
        try:
            if body is None:
                connection.request("GET", path, headers=headers)
            else:
                headers["Content-Type"] = "application/json"
                connection.request("POST", path, json.dumps(body), headers)
            response = connection.getresponse()
            received = {name.lower(): value for name, value in response.getheaders()}
            if received.get("content-type") == "text/html":
                return Response(response.status, received, {"code": "from-balancer"})
            return Response(response.status, received, json.loads(response.read()))
        except (OSError, http.client.HTTPException) as error:
            return Response(0, {}, {"code": type(error).__name__, "detail": str(error)})
        finally:
            connection.close()

    def new_person(self) -> str:
        return f"SYN-{next(self._person_numbers):06}"

    def _connect(self) -> http.client.HTTPConnection:
        # The standard library's client needs the least CPU time, which the nodes compete for.
        if self.balancer:
            return http.client.HTTPSConnection(
                "127.0.0.1", self.balancer.port, timeout=HTTP_TIMEOUT_S, context=TLS
            )
        node = self.deployment[CONSUMER]
        return http.client.HTTPConnection(node.host, node.http_port, timeout=HTTP_TIMEOUT_S)

    def _new_sample(self, kind: Kind) -> Sample:
        return Sample(kind, next(self._persons), str(uuid.uuid4()))

    def _record(self, sample: Sample, response: Response) -> Sample:
        status, headers, body = response
        if status == 200:
            sample = replace(
                sample,
                exchange_id=headers.get("concordat-exchange") or body.get("exchange_id", ""),
                receipt_record=headers.get("concordat-receipt") or body.get("receipt_record", ""),
            )
        else:
            code = body.get("code") or body.get("type", "").rpartition(":")[2]
            sample = replace(
                sample,
                error=f"{status} {code}",
                detail=body.get("detail", ""),
                retry_after=headers.get("retry-after", ""),
            )
        self.samples.append(sample)
        return sample


@dataclass(slots=True)
class OpenLoop:
    """Starts requests at fixed rates, however long the earlier ones take.

    It runs for the duration of a `with` block, and then waits for the responses.

    Attributes:
        rates: Requests per second, by the function that sends one.
        samples: The results in the order of sending. They are available after the block.
    """

    rates: Mapping[Callable[[], Sample], float]
    samples: list[Sample] = field(default_factory=list)
    _futures: list[Future[Sample]] = field(default_factory=list)
    _pacers: list[threading.Thread] = field(default_factory=list)
    _stopped: threading.Event = field(default_factory=threading.Event)
    _pool: ThreadPoolExecutor = field(
        default_factory=lambda: ThreadPoolExecutor(REQUESTS_IN_FLIGHT_MAX)
    )

    def __enter__(self) -> Self:
        for request, rate in self.rates.items():
            self._pacers.append(threading.Thread(target=self._pace, args=(request, rate)))
            self._pacers[-1].start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop_sending()
        self._pool.shutdown()
        self.samples = sorted((each.result() for each in self._futures), key=lambda x: x.sent_s)

    def stop_sending(self) -> None:
        self._stopped.set()
        for pacer in self._pacers:
            pacer.join()

    def _pace(self, request: Callable[[], Sample], rate: float) -> None:
        due_s = time.monotonic()
        while not self._stopped.wait(max(0.0, due_s - time.monotonic())):
            self._futures.append(self._pool.submit(_time_request, request, due_s))
            due_s += 1 / rate


def _time_request(request: Callable[[], Sample], due_s: float) -> Sample:
    sample = request()
    return replace(sample, sent_s=due_s, latency_s=time.monotonic() - due_s)


def run_load(rates: Mapping[Callable[[], Sample], float], duration_s: float) -> list[Sample]:
    """Send requests at fixed rates for some time, and return their results."""
    with OpenLoop(rates) as load:
        time.sleep(duration_s)
    return load.samples


def select(samples: Iterable[Sample], kind: Kind) -> list[Sample]:
    return [sample for sample in samples if sample.kind == kind]


def get_median_s(samples: Sequence[Sample]) -> float:
    return statistics.median(sample.latency_s for sample in samples)


def count_errors(samples: Iterable[Sample]) -> str:
    """Return a summary such as "3 × lookup 503 not-ready", which is empty without failures."""
    errors = Counter(f"{sample.kind} {sample.error}" for sample in samples if sample.error)
    return ", ".join(f"{number} × {error}" for error, number in errors.most_common())
