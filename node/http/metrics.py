"""The metrics of one node in Prometheus' format. `docker/monitoring` has alerts and a dashboard.

Counters and latencies are in `node.runtime.metrics`. Other values are read here at each scrape.
Their number grows with members, datasets and tokens, and never with the ledger.
"""

from collections import Counter
from collections.abc import Iterable, Iterator

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from contracts.consortium import RULES_KNOWN
from node.tasks.department import Department
from node.tasks.health import VERSION
from node.tasks.health_checks import STATES


def exposition(service: Department) -> bytes:
    """Return all metrics of a node as text."""
    registry = CollectorRegistry()
    ProcessCollector(registry=registry)
    registry.register(_Present(service))
    return generate_latest(registry) + generate_latest(service.node.measures.registry)


class _Present(Collector):
    """The values of this moment."""

    def __init__(self, service: Department) -> None:
        self._service = service

    def collect(self) -> Iterator[Metric]:
        """Yield every metric."""
        yield from self._health()
        yield from self._ledger()
        yield from self._peers()
        yield from self._exchanges()
        yield from self._files()

    def _health(self) -> Iterator[Metric]:
        health, alarms = self._service.health, self._service.node.alarms
        states: dict[str, list[int]] = {}
        for check in health.checks:
            states.setdefault(check.name, []).append(STATES.index(check.state))
        yield _gauge("healthy", "1 if no check has failed", int(health.is_healthy))
        yield _gauges(
            "check_state",
            "Result of a health check: 0 ok, 1 warning, 2 failed",
            "check",
            ((name, max(found)) for name, found in states.items()),
        )
        counted = Counter({code: len(alarms.of(code)) for code in alarms.codes})
        yield _gauges("alarms", "Alarms of each kind", "code", counted.items())
        build = GaugeMetricFamily(
            "concordat_build_info", "Always 1", labels=("version", "rules_known")
        )
        build.add_metric((VERSION, str(RULES_KNOWN)), 1)
        yield build

    def _ledger(self) -> Iterator[Metric]:
        node = self._service.node
        raft, events = node.replica.raft, node.events
        leads = raft.leader == node.identity.node_id
        yield _gauge(
            "ready", "1 if records can be certified", self._service.health.obstacle() is None
        )
        yield _gauge("height", "Last executed, durable block", events.height)
        yield _gauge("certified_height", "Last certified block", events.certified_height)
        yield _gauge("term", "Raft term", raft.term)
        yield _gauge("is_leader", "1 if this node leads", leads)
        yield _gauge("has_leader", "1 if this node knows a leader", raft.leader is not None)
        yield _gauge("commit_index", "Raft commit index", raft.commit_index)
        yield _gauge("last_index", "End of the Raft log", raft.last_index)
        yield _gauge(
            "uncommitted_bytes", "A leader's uncommitted proposals", raft.uncommitted_bytes
        )
        yield _counter(
            "store_batches", "Synced writes over the store's whole life", node.store.batch_number
        )

    def _peers(self) -> Iterator[Metric]:
        node, peers = self._service.node, self._service.health.peers
        known = Counter(peer.department for peer in peers)
        here = Counter(peer.department for peer in peers if peer.missing is None)
        yield _gauges("peers", "Other nodes by department", "department", known.items())
        yield _gauges(
            "peers_connected",
            "Other nodes to which this one can send, by department",
            "department",
            ((department, here[department]) for department in known),
        )
        queued = 0 if node.network is None else node.network.queued_bytes
        yield _gauge("peer_queue_bytes", "Bytes that wait for other nodes", queued)
        yield _counter(
            "messages_dropped", "Messages to other nodes that were dropped", node.messages_dropped
        )
        yield _gauge(
            "clock_ahead_seconds",
            "Lead of this node's clock over most others, 0 within the tolerance",
            node.watch.own_apart_ms / 1000,
        )

    def _exchanges(self) -> Iterator[Metric]:
        service = self._service
        providers = [each.provider for each in service.departments]
        served = sum(each.served for each in providers)
        denied = sum(each.denied for each in providers)
        yield _gauge("exchanges_in_flight", "Exchanges under way", service.in_flight)
        yield _counter("exchanges_served", "Exchanges whose data has left", served)
        yield _counter("exchanges_denied", "Exchanges refused by this provider", denied)
        unfit = service.node.alarms.about("source-unfit")
        yield _gauges(
            "source_up",
            "1 if the source could serve its dataset when it was last tried",
            "dataset",
            (
                (each.unique(name), each.unique(name) not in unfit)
                for each in service.departments
                for name in each.sources.datasets
            ),
        )

    def _files(self) -> Iterator[Metric]:
        facts = self._service.health.facts
        free = ((disk.name, disk.free_bytes) for disk in facts.disks)
        size = ((disk.name, disk.size_bytes) for disk in facts.disks)
        yield _gauges("disk_free_bytes", "Free bytes on the disk of a folder", "folder", free)
        yield _gauges("disk_size_bytes", "Size of the disk of a folder", "folder", size)
        yield _gauges(
            "token_expires_timestamp_seconds",
            "When a token expires; the first 20 to expire",
            "token",
            ((name, until_ms / 1000) for name, until_ms in facts.tokens.items()),
        )
        if facts.certificate_ms is not None:
            yield _gauge(
                "certificate_expires_timestamp_seconds",
                "When the certificate for apps expires",
                facts.certificate_ms / 1000,
            )
        if facts.backup_ms is not None:
            yield _gauge(
                "backup_timestamp_seconds", "When the last backup was made", facts.backup_ms / 1000
            )


def _gauge(name: str, meaning: str, value: float) -> Metric:
    return GaugeMetricFamily(f"concordat_{name}", meaning, value=value)


def _counter(name: str, meaning: str, value: float) -> Metric:
    return CounterMetricFamily(f"concordat_{name}", meaning, value=value)


def _gauges(name: str, meaning: str, label: str, values: Iterable[tuple[str, float]]) -> Metric:
    family = GaugeMetricFamily(f"concordat_{name}", meaning, labels=(label,))
    for key, value in values:
        family.add_metric((key,), value)
    return family
