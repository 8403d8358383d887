"""Exposes a node's metrics in Prometheus format. `docker/monitoring` has alerts and a dashboard.

Counters and latencies live in `node.replication.runtime.metrics`. All other values are read here on
each scrape. Their cardinality grows with members, datasets and tokens, but never with the ledger.
"""

from collections import Counter
from collections.abc import Iterable, Iterator

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from contracts.consortium import RULES_SUPPORTED
from node.web.handlers.context import DepartmentContext
from node.web.health.checks import STATES
from node.web.health.runtime_checks import VERSION


def render_metrics(department: DepartmentContext) -> bytes:
    """Return all of a node's metrics in the text exposition format."""
    registry = CollectorRegistry()
    ProcessCollector(registry=registry)
    registry.register(_NodeCollector(department))
    return generate_latest(registry) + generate_latest(department.node.metrics.registry)


class _NodeCollector(Collector):
    """Collects the values that are read at scrape time."""

    def __init__(self, department: DepartmentContext) -> None:
        self._department = department

    def collect(self) -> Iterator[Metric]:
        """Yield every metric."""
        yield from self._health()
        yield from self._ledger()
        yield from self._peers()
        yield from self._exchanges()
        yield self._ejections()
        yield from self._delays()
        yield from self._files()

    def _health(self) -> Iterator[Metric]:
        health, alarms = self._department.health, self._department.node.alarms
        states: dict[str, list[int]] = {}
        for check in health.checks:
            states.setdefault(check.name, []).append(STATES.index(check.state))
        yield _gauge("healthy", "1 if no check has failed", int(health.is_healthy))
        yield _labelled_gauge(
            "check_state",
            "Result of a health check: 0 ok, 1 warning, 2 failed",
            "check",
            ((name, max(results)) for name, results in states.items()),
        )
        alarm_counts = Counter({code: len(alarms.get_details(code)) for code in alarms.codes})
        yield _labelled_gauge("alarms", "Active alarms by code", "code", alarm_counts.items())
        build = GaugeMetricFamily(
            "concordat_build_info", "Always 1", labels=("version", "rules_known")
        )
        build.add_metric((VERSION, str(RULES_SUPPORTED)), 1)
        yield build

    def _ledger(self) -> Iterator[Metric]:
        node = self._department.node
        raft, events = node.replica.raft, node.events
        is_leader = raft.leader == node.identity.node_id
        yield _gauge(
            "ready",
            "1 if records can be certified",
            self._department.health.not_ready_reason() is None,
        )
        yield _gauge("height", "Height of the last executed and persisted block", events.height)
        yield _gauge(
            "certified_height", "Height of the last certified block", events.certified_height
        )
        yield _gauge("term", "Raft term", raft.term)
        yield _gauge("is_leader", "1 if this node is the leader", is_leader)
        yield _gauge("has_leader", "1 if this node knows a leader", raft.leader is not None)
        yield _gauge("commit_index", "Raft commit index", raft.commit_index)
        yield _gauge("last_index", "Last index of the Raft log", raft.last_index)
        yield _gauge(
            "uncommitted_bytes",
            "Size of the leader's uncommitted proposals",
            raft.uncommitted_bytes,
        )
        yield _counter(
            "store_batches",
            "Synced write batches since the store was created",
            node.store.batch_number,
        )

    def _peers(self) -> Iterator[Metric]:
        node, peers = self._department.node, self._department.health.peers
        peer_counts = Counter(peer.department for peer in peers)
        connected_counts = Counter(peer.department for peer in peers if peer.dial_failure is None)
        yield _labelled_gauge(
            "peers", "Other nodes by department", "department", peer_counts.items()
        )
        yield _labelled_gauge(
            "peers_connected",
            "Connected nodes by department",
            "department",
            ((name, connected_counts[name]) for name in peer_counts),
        )
        queued = 0 if node.network is None else node.network.queued_bytes
        yield _gauge("peer_queue_bytes", "Bytes queued for other nodes", queued)
        yield _counter(
            "messages_dropped", "Messages to other nodes that were dropped", node.messages_dropped
        )
        yield _gauge(
            "clock_unconfirmed",
            "1 while this node is on hold because its clock is far ahead of its trusted time",
            node.clock.is_on_hold,
        )
        yield _gauge(
            "clock_skew_seconds",
            "How far this node's clock is ahead of most others; 0 within the tolerance",
            node.peer_monitor.own_skew_ms / 1000,
        )

    def _exchanges(self) -> Iterator[Metric]:
        department = self._department
        providers = [context.provider for context in department.departments]
        served = sum(provider.served for provider in providers)
        denied = sum(provider.denied for provider in providers)
        yield _gauge("exchanges_in_flight", "Exchanges in progress", department.in_flight)
        yield _counter(
            "exchanges_served", "Exchanges whose data was released, without server errors", served
        )
        yield _counter("exchanges_denied", "Exchanges denied by this provider", denied)
        failing = {
            *department.node.alarms.get_subjects("source-incompatible"),
            *department.node.metrics.failing_services.list_datasets(),
        }
        yield _labelled_gauge(
            "source_up",
            "1 if the last attempt to read the dataset's source succeeded",
            "dataset",
            (
                (context.qualified_name(name), context.qualified_name(name) not in failing)
                for context in department.departments
                for name in context.sources.datasets
            ),
        )

    def _ejections(self) -> Metric:
        family = GaugeMetricFamily(
            "concordat_provider_node_ejected",
            "1 while a provider's node is avoided after a failure; without a dataset, for all",
            labels=("provider", "node", "dataset"),
        )
        labels = {
            (ejection.provider, ejection.node_id.hex(), ejection.dataset or "")
            for context in self._department.departments
            for ejection in context.consumer.balancer.list_ejections()
        }
        for values in sorted(labels):
            family.add_metric(values, 1)
        return family

    def _delays(self) -> Iterator[Metric]:
        lateness = self._department.health.lateness.latest
        yield _gauge(
            "delay_limit_seconds", "Longest delay that is on time", lateness.limit_ms / 1000
        )
        for check, name in (
            ("usage-index", "usage_index_delay_seconds"),
            ("recount", "recount_delay_seconds"),
            ("destruction", "destruction_delay_seconds"),
        ):
            delays_ms = lateness.delays_ms.get(check, {})
            yield _labelled_gauge(
                name,
                f"How long the oldest {check} job has been pending; 0 if there is none",
                "department",
                ((department, delay_ms / 1000) for department, delay_ms in delays_ms.items()),
            )

    def _files(self) -> Iterator[Metric]:
        stats = self._department.health.local_stats
        free = ((disk.name, disk.free_bytes) for disk in stats.disks)
        size = ((disk.name, disk.size_bytes) for disk in stats.disks)
        yield _labelled_gauge(
            "disk_free_bytes", "Free bytes on a directory's disk", "directory", free
        )
        yield _labelled_gauge("disk_size_bytes", "Size of a directory's disk", "directory", size)
        yield _labelled_gauge(
            "token_expires_timestamp_seconds",
            "Expiry time of each of the 20 tokens that expire next",
            "token",
            ((name, until_ms / 1000) for name, until_ms in stats.tokens.items()),
        )
        if stats.certificate_ms is not None:
            yield _gauge(
                "certificate_expires_timestamp_seconds",
                "Expiry time of the HTTP server's TLS certificate",
                stats.certificate_ms / 1000,
            )
        if stats.backup_ms is not None:
            yield _gauge(
                "backup_timestamp_seconds", "Time of the last backup", stats.backup_ms / 1000
            )


def _gauge(name: str, help_text: str, value: float) -> Metric:
    return GaugeMetricFamily(f"concordat_{name}", help_text, value=value)


def _counter(name: str, help_text: str, value: float) -> Metric:
    return CounterMetricFamily(f"concordat_{name}", help_text, value=value)


def _labelled_gauge(
    name: str, help_text: str, label: str, values: Iterable[tuple[str, float]]
) -> Metric:
    family = GaugeMetricFamily(f"concordat_{name}", help_text, labels=(label,))
    for key, value in values:
        family.add_metric((key,), value)
    return family
