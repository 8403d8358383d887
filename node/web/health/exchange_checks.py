"""Health checks on recent exchanges: the load of this node's sources, and ejected provider nodes.

They only warn. A failed check would mark this node as unhealthy for another system's fault.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping

from ledger.types import NodeId
from node.errors import LocalizedText
from node.gateway.exchange.consumer.balancer import Ejection
from node.replication.runtime.metrics import Metrics
from node.system.periodic import run_periodically
from node.web.health.checks import HealthCheck, format_names, to_plain_words

SAMPLE_INTERVAL_S = 5.0
SAMPLES_MAX = 12
"""The retained samples cover one minute."""

_OVERLOAD_REMEDY = LocalizedText(
    "If the source is as fast as usual and has spare capacity, raise its concurrency_max above the "
    "request rate times its latency. Otherwise make it faster, or ask its consumers to send less."
)

_FAILURE_REMEDY = LocalizedText(
    "The `sources` check of `concordat-node doctor` shows whether the source can be reached. If it "
    "can, the node's log says whether the reads timed out or the source reported an error."
)

_SERVICE_REMEDY = LocalizedText(
    "Look for the cause in the log of the service, or of the proxy in front of it. This warning "
    "ends when the service answers a call, or an hour after its last error."
)


class SourceLoadMonitor:
    """Derives what happened to each source in the last minute from the node's metrics."""

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics
        self._samples: deque[dict[str, Counter[str]]] = deque([{}], maxlen=SAMPLES_MAX)

    async def run(self) -> None:
        """Call `sample` periodically until cancelled."""
        await run_periodically(self.sample, interval_s=SAMPLE_INTERVAL_S)

    async def sample(self) -> None:
        """Record the counters, and drop the oldest record."""
        self._samples.append(self._read_counters())

    def iter_checks(self) -> Iterator[HealthCheck]:
        """Yield a warning for each source with shed requests, failed reads or server errors."""
        failing = self._metrics.failing_services.list_datasets()
        for dataset in failing:
            text = LocalizedText(
                "the service %(dataset)s is failing: it answered its latest call with a server "
                "error",
                dataset=dataset,
            )
            hosted = dataset.rpartition("/")[0]
            yield HealthCheck("services", "warning", text, _SERVICE_REMEDY, department=hosted)
        for dataset, counters in sorted(self._read_counters().items()):
            increase = counters - self._samples[0].get(dataset, Counter())
            if increase and dataset not in failing:
                yield _describe_load(dataset, increase)

    def _read_counters(self) -> dict[str, Counter[str]]:
        by_dataset: dict[str, Counter[str]] = {}
        metrics = self._metrics
        for name, metric in (("shed", metrics.source_shed), ("failed", metrics.source_errors)):
            for sample in (each for family in metric.collect() for each in family.samples):
                if sample.name.endswith("_total"):
                    counters = by_dataset.setdefault(sample.labels["dataset"], Counter())
                    counters[name] = round(sample.value)
        return by_dataset


def _describe_load(dataset: str, counts: Mapping[str, int]) -> HealthCheck:
    # A source that hangs also fills its slots, so shedding alone does not prove an overload.
    if counts["failed"]:
        text = LocalizedText(
            "the source of %(dataset)s is failing; in the last minute, failed reads: %(failed)s, "
            "requests shed: %(shed)s",
            dataset=dataset,
            failed=counts["failed"],
            shed=counts["shed"],
        )
        return HealthCheck("source-load", "warning", text, _FAILURE_REMEDY)
    text = LocalizedText(
        "the source of %(dataset)s cannot keep up; requests shed in the last minute: %(shed)s",
        dataset=dataset,
        shed=counts["shed"],
    )
    return HealthCheck("source-load", "warning", text, _OVERLOAD_REMEDY)


def check_ejections(
    ejections: Iterable[Ejection], describe_node: Callable[[NodeId], str]
) -> list[HealthCheck]:
    """Return a warning that names each ejected node with its error, or no check."""
    names = []
    for node_id, provider, dataset, code in ejections:
        name: str = LocalizedText(
            "%(who)s (%(code)s)", who=describe_node(node_id), code=to_plain_words(code)
        )
        if dataset is not None:
            qualified_name = f"{provider}/{dataset}"
            name = LocalizedText("%(node)s for %(dataset)s", node=name, dataset=qualified_name)
        names.append(name)
    if not names:
        return []
    text = LocalizedText(
        "requests to these nodes have failed, so their providers' other nodes are preferred: "
        "%(names)s",
        names=format_names(sorted(set(names))),
    )
    remedy = LocalizedText("Ask their operators to run `concordat-node doctor`.")
    return [HealthCheck("providers", "warning", text, remedy)]
