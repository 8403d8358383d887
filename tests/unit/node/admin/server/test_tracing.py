"""Tracing: its configuration, the allow-list, and collectors that fail."""

import logging
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator

import msgpack
import pytest
from structlog.testing import capture_logs
from support.json_api import JsonApi, Reply, json_api, read
from support.otlp import Span, parse_spans, render_tree

from ledger.codec import encode
from ledger.errors import Malformed
from node.admin.server import tracing as setup
from node.admin.server.tracing import check_collector, export_traces
from node.replication.peers.frames import REQUEST, Request
from node.replication.peers.rpc import RpcError
from node.system import tracing

ENDPOINT = "OTEL_EXPORTER_OTLP_ENDPOINT"
TRACE_ID, PARENT = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
TRACEPARENT = f"00-{TRACE_ID}-{PARENT}-01"


@pytest.fixture
def collector(monkeypatch: pytest.MonkeyPatch) -> Iterator[JsonApi]:
    for name in [name for name in os.environ if name.startswith("OTEL_")]:
        monkeypatch.delenv(name)
    for name in ("handlers", "propagate"):  # restored after the test
        logger = logging.getLogger("opentelemetry")
        monkeypatch.setattr(logger, name, getattr(logger, name))
    monkeypatch.setattr(setup, "SHUTDOWN_TIMEOUT_S", 60)
    with json_api() as server:
        monkeypatch.setenv(ENDPOINT, server.url)
        yield server


def get_spans(collector: JsonApi) -> list[Span]:
    return parse_spans(b"".join(call.body for call in collector.calls))


def record_span() -> None:
    with tracing.entry_span("run exchange"):
        pass


def test_only_allowed_names_attributes_and_values_are_exported(collector: JsonApi) -> None:
    from opentelemetry.trace import Link, Status, StatusCode

    with export_traces("concordat-registry"):
        provider = tracing.get_provider()
        assert provider is not None
        tracer = provider.get_tracer("library")
        with tracer.start_as_current_span("SELECT canary") as first:
            pass
        attributes = {"http.request.method": "CANARY", "url.full": "http://canary/"}
        link = Link(first.get_span_context(), {"person": "canary"})
        with tracer.start_as_current_span(
            "GET /canary", attributes=attributes, links=[link]
        ) as span:
            span.record_exception(ValueError("canary"))
            span.set_status(Status(StatusCode.ERROR, "canary"))
        with pytest.raises(RpcError), tracing.entry_span("serve release"):
            raise RpcError("canary", "canary")
    assert [(span.name, span.has_failed, span.attributes) for span in get_spans(collector)] == [
        ("HTTP", True, {}),
        ("serve release", True, {"error.type": "RpcError"}),
    ]
    assert all(b"canary" not in call.body.lower() for call in collector.calls)


def test_http_source_gets_the_context_of_its_own_span(collector: JsonApi) -> None:
    with json_api() as api:
        source = api.create_source("/people/{code}")
        with export_traces("node"), tracing.entry_span("serve release", traceparent=TRACEPARENT):
            read(source, code="canary")
        read(source, code="canary")
    spans = get_spans(collector)
    assert render_tree(spans, PARENT) == ["serve release", "  GET"]
    assert [call.headers.get("traceparent") for call in api.calls] == [
        f"00-{TRACE_ID}-{spans[1].span_id}-01",
        None,
    ]
    assert all(b"canary" not in call.body for call in collector.calls)


def test_step_without_a_running_parent_starts_no_trace(collector: JsonApi) -> None:
    with export_traces("node"), tracing.span("authorize"):
        assert tracing.get_traceparent() == ""
    assert collector.calls == []


@pytest.mark.parametrize(
    ("variables", "services"),
    [
        ({}, ["concordat-registry"]),
        ({"OTEL_SERVICE_NAME": "ledger"}, ["ledger"]),
        ({"OTEL_TRACES_SAMPLER": "always_off"}, []),
        ({"OTEL_SDK_DISABLED": "TRUE"}, []),
        ({"OTEL_TRACES_EXPORTER": "none"}, []),
        ({ENDPOINT: ""}, []),
    ],
)
def test_standard_variables_apply(
    collector: JsonApi,
    monkeypatch: pytest.MonkeyPatch,
    variables: dict[str, str],
    services: list[str],
) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with export_traces("concordat-registry"):
        record_span()
    assert [span.service for span in get_spans(collector)] == services


@pytest.mark.parametrize(
    ("name", "value", "remedy"),
    [
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc", "http/protobuf"),
        ("OTEL_TRACES_EXPORTER", "zipkin", "OTEL_TRACES_EXPORTER=otlp"),
        (ENDPOINT, "collector:4318", "a URL such as"),
        ("OTEL_BSP_MAX_QUEUE_SIZE", "-1", "Correct the OTEL_ variables"),
    ],
)
def test_unusable_variable_is_a_warning(
    collector: JsonApi, monkeypatch: pytest.MonkeyPatch, name: str, value: str, remedy: str
) -> None:
    monkeypatch.setenv(name, value)
    with capture_logs() as logged, export_traces("node"):
        record_span()
    [line] = logged
    assert line["event"] == "tracing is off" and remedy in line["remedy"]
    assert collector.calls == []


@pytest.mark.usefixtures("collector")
def test_missing_extra_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "node.admin.server.span_export", raising=False)
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk.resources", None)
    with capture_logs() as logged, export_traces("node"):
        assert tracing.get_provider() is None
    [check] = check_collector()
    assert check.state == "warning" and check.remedy == logged[0]["remedy"]
    assert "`otel` extra" in check.remedy


def test_failing_collector_is_logged_once(collector: JsonApi) -> None:
    collector.reply_with(Reply(status=404))
    with capture_logs() as logged, export_traces("node"):
        for _ in range(3):
            record_span()
            tracing.get_provider().force_flush()  # type: ignore[union-attr]
    assert len(collector.calls) == 3
    assert [line["event"] for line in logged] == ["tracing is on", "traces may be lost"]


def test_hanging_collector_blocks_neither_spans_nor_shutdown(
    collector: JsonApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    arrived, released = threading.Event(), threading.Event()
    collector.respond = lambda _: arrived.set() or released.wait()
    monkeypatch.setattr(setup, "SHUTDOWN_TIMEOUT_S", 0.01)
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "600")
    monkeypatch.setenv("OTEL_BSP_MAX_QUEUE_SIZE", "10")
    monkeypatch.setenv("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "1")
    try:
        with export_traces("node"):
            record_span()
            assert arrived.wait(60)
            for _ in range(100):
                record_span()
        [flush] = (thread for thread in threading.enumerate() if thread.name == "trace-flush")
        assert len(get_spans(collector)) == 1
    finally:
        released.set()
    flush.join()
    assert len(get_spans(collector)) == 1 + 10


def test_doctor_checks_the_collector(collector: JsonApi, monkeypatch: pytest.MonkeyPatch) -> None:
    collector.reply_with(b"", Reply(status=401))
    [accepted], [refused] = check_collector(), check_collector()
    assert (accepted.state, refused.state) == ("ok", "warning") and "401" in refused.text
    monkeypatch.setattr(setup, "CHECK_TIMEOUT_S", 0.5)  # too short for a retry
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setenv(ENDPOINT, f"http://user:secret@127.0.0.1:{closed.getsockname()[1]}")
        [unreachable] = check_collector()
    assert unreachable.state == "warning" and "secret" not in unreachable.text
    monkeypatch.delenv(ENDPOINT)
    assert check_collector() == []


def test_spans_import_nothing_while_tracing_is_off() -> None:
    program = (
        "import sys; from node.system import tracing\n"
        "with tracing.entry_span('a'), tracing.span('b'): tracing.get_traceparent()\n"
        "sys.exit('opentelemetry' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_rpc_request_has_the_context_as_its_last_field() -> None:
    assert encode(Request(1, "exchange", b"")) == msgpack.packb([1, "exchange", b"", ""])
    traced = msgpack.packb([1, "exchange", b"", TRACEPARENT])
    assert REQUEST.decode(traced).traceparent == TRACEPARENT
    with pytest.raises(Malformed):
        REQUEST.decode(msgpack.packb([1, "exchange", b"", TRACEPARENT + "\nCookie: a"]))
