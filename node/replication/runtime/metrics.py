"""Prometheus counters and latency histograms of one node.

An observation takes a microsecond or two, so the event loop can record every request. Labels have
low cardinality: request kinds, status code classes, providers and the datasets with a local source.
"""

import time
from typing import Literal, get_args

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, disable_created_metrics

RequestOutcome = Literal["served", "denied", "failed"]

LATENCY_BUCKETS_S = (
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
    30.0,
)
"""Upper bounds of the histograms' buckets, in seconds."""

FAILING_S = 3_600
"""How long a service counts as failing after its last failure, if no request is served."""

disable_created_metrics()  # type: ignore[no-untyped-call] # omit the unused `_created` series


class FailingServices:
    """The services whose latest response was a server error. Use it only on the event loop."""

    def __init__(self) -> None:
        self._failed_s: dict[str, float] = {}  # at most one entry per source

    def record(self, dataset: str, *, has_failed: bool) -> None:
        """Record a service's response."""
        if has_failed:
            self._failed_s[dataset] = time.monotonic()
        elif self._failed_s:
            self._failed_s.pop(dataset, None)

    def list_datasets(self) -> list[str]:
        """Return the datasets of those that failed within `FAILING_S`, sorted."""
        since_s = time.monotonic() - FAILING_S
        return sorted(name for name, failed_s in self._failed_s.items() if failed_s > since_s)


class Metrics:
    """The counters and histograms of one node. Thread-safe."""

    def __init__(self) -> None:
        self.registry = CollectorRegistry()

        def latency_histogram(name: str, help_text: str, *labels: str) -> Histogram:
            name = f"concordat_{name}_seconds"
            return Histogram(
                name, help_text, labels, buckets=LATENCY_BUCKETS_S, registry=self.registry
            )

        def source_gauge(name: str, help_text: str) -> Gauge:
            name = f"concordat_source_{name}"
            return Gauge(name, help_text, ("dataset",), registry=self.registry)

        self.requests = latency_histogram(
            "http_request", "Duration of HTTP API requests, excluding event streams", "kind", "code"
        )
        self.certification = latency_histogram(
            "certification", "Time from the submission of records to their certification"
        )
        self.store_write = latency_histogram(
            "store_write", "Duration of a synced write to the ledger store or the vault", "store"
        )
        self.leader_changes = Counter(
            "concordat_leader_changes",
            "Terms in which this node has learned of a leader",
            registry=self.registry,
        )
        self.source_read = latency_histogram(
            "source_read", "Duration of a source read for an exchange", "dataset"
        )
        self.source_concurrency = source_gauge(
            "concurrency", "Requests that hold a slot of the dataset's source"
        )
        self.source_concurrency_limit = source_gauge(
            "concurrency_limit",
            "The source's concurrency_max, or less while its latency is near the timeout",
        )
        self.source_queue_length = source_gauge(
            "queue_length", "Requests that wait for a slot of the dataset's source"
        )
        self.exchanges_shed = Counter(
            "concordat_exchanges_shed",
            "Requests that were refused because this node had too little CPU time for them",
            registry=self.registry,
        )
        self.source_shed = Counter(
            "concordat_source_shed",
            "Requests that were refused because the source could not serve them in time",
            ("dataset",),
            registry=self.registry,
        )
        self.source_errors = Counter(
            "concordat_source_errors",
            "Failed source reads for exchanges, including a service's server errors",
            ("dataset",),
            registry=self.registry,
        )
        self.failing_services = FailingServices()
        self.consumer_latency = latency_histogram(
            "consumer_request",
            "Duration of the queries and calls that a provider served, over all attempts",
            "provider",
        )
        self._consumer_requests = Counter(
            "concordat_consumer_requests",
            "Requests to a provider, by their outcome after all attempts",
            ("provider", "outcome"),
            registry=self.registry,
        )
        self._request_histograms: dict[tuple[str, str], Histogram] = {}

    def observe_request(self, kind: str, code: str, seconds: float) -> None:
        """Record the duration of an HTTP request. `code` is the status class, such as "2xx"."""
        key = (kind, code)
        histogram = self._request_histograms.get(key)
        if histogram is None:  # cached, because the label lookup costs more than the observation
            histogram = self._request_histograms[key] = self.requests.labels(kind, code)
        histogram.observe(seconds)

    def count_consumer_request(self, provider: str, outcome: RequestOutcome) -> None:
        """Count a request that this node made for an application."""
        # All series start together, because `rate` does not see the first sample of a new one.
        for each in get_args(RequestOutcome):
            self._consumer_requests.labels(provider, each).inc(int(each == outcome))
