"""`exchange_checks`: overloaded and failing sources, and ejected nodes."""

import pytest
from support import event_loop

from ledger.types import NodeId
from node.gateway.exchange.consumer.balancer import Ejection
from node.replication.runtime.metrics import Metrics
from node.web.health.exchange_checks import SAMPLES_MAX, SourceLoadMonitor, check_ejections


def test_shedding_is_reported_for_its_source_for_one_minute() -> None:
    metrics = Metrics()
    monitor = SourceLoadMonitor(metrics)
    metrics.source_shed.labels("people").inc(7)
    metrics.source_shed.labels("flats")
    for _ in range(SAMPLES_MAX):
        [check] = monitor.iter_checks()
        assert check.state == "warning" and "concurrency_max" in check.remedy
        assert "people cannot keep up" in check.text and check.text.endswith(": 7")
        event_loop.run(monitor.sample())
    assert list(monitor.iter_checks()) == []


def test_source_that_hangs_is_not_called_overloaded() -> None:
    metrics = Metrics()
    monitor = SourceLoadMonitor(metrics)
    metrics.source_shed.labels("people").inc(40)
    metrics.source_errors.labels("people").inc(16)
    [check] = monitor.iter_checks()
    assert "failed reads: 16, requests shed: 40" in check.text
    assert "concurrency_max" not in check.remedy


def test_server_error_is_reported_until_an_answer_or_for_an_hour(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    metrics = Metrics()
    monitor = SourceLoadMonitor(metrics)
    for dataset in ("people", "tax/debts", "flats"):
        metrics.failing_services.record(dataset, has_failed=True)
    metrics.failing_services.record("flats", has_failed=False)
    own, hosted = monitor.iter_checks()
    assert "people is failing" in own.text and (own.department, hosted.department) == ("", "tax")
    monkeypatch.setattr("node.replication.runtime.metrics.FAILING_S", 0)
    assert list(monitor.iter_checks()) == []


def test_ejected_nodes_are_named_with_their_errors() -> None:
    assert check_ejections([], bytes.decode) == []
    ejections = [
        Ejection(NodeId(b"first"), "registry", "people", "source-unavailable"),
        Ejection(NodeId(b"second"), "tax", None, "provider-unavailable"),
    ]
    [check] = check_ejections(ejections, bytes.decode)
    assert check.state == "warning"
    assert "first (source-unavailable) for registry/people" in check.text
    assert check.text.endswith("second (provider-unavailable)")
