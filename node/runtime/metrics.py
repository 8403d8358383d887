"""Prometheus counters and latency histograms of one node.

An observation takes a microsecond or two, so the event loop can record every request. Labels have
low cardinality: request kinds, status code classes, and the datasets with a local source.
"""

from prometheus_client import CollectorRegistry, Counter, Histogram, disable_created_metrics

SECONDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0)
"""Upper bounds of the histograms' buckets, in seconds."""

disable_created_metrics()  # type: ignore[no-untyped-call] # a time beside each value, which nobody reads


class Metrics:
    """The counters and histograms of one node. Safe from any thread."""

    def __init__(self) -> None:
        self.registry = CollectorRegistry()

        def seconds(name: str, meaning: str, *labels: str) -> Histogram:
            name = f"concordat_{name}_seconds"
            return Histogram(name, meaning, labels, buckets=SECONDS, registry=self.registry)

        self.requests = seconds(
            "http_request", "Time to answer an app's request, without event streams", "kind", "code"
        )
        self.certification = seconds(
            "certification", "Time from taking records to knowing that they are certified"
        )
        self.store_write = seconds("store_write", "Time of a synced write to the ledger's store")
        self.source_read = seconds(
            "source_read", "Time to read a source for an exchange", "dataset"
        )
        self.source_errors = Counter(
            "concordat_source_errors",
            "Reads for exchanges that a source has failed",
            ("dataset",),
            registry=self.registry,
        )
        self._known: dict[tuple[str, str], Histogram] = {}

    def answered(self, kind: str, code: str, seconds: float) -> None:
        """Count an answer to an app. code: the class of its status, as "2xx"."""
        place = (kind, code)
        known = self._known.get(place)
        if known is None:  # a look-up by labels takes longer than the rest
            known = self._known[place] = self.requests.labels(kind, code)
        known.observe(seconds)
