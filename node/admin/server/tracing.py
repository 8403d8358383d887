"""Turns on OpenTelemetry tracing if the standard environment variables name a collector.

Tracing never keeps a node from running: any problem with it is a warning in the log.
"""

import logging
import math
import os
import re
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import structlog

from node.errors import ConfigInvalid
from node.system import tracing
from node.web.health.checks import HealthCheck

SHUTDOWN_TIMEOUT_S = 2.0
"""How long a stopping node waits for the collector. Spans that are still queued then are lost."""

CHECK_TIMEOUT_S = 5.0

WARNING_INTERVAL_S = 300.0
"""Minimum time between two log lines about lost spans."""

_COLLECTOR_REMEDY = (
    "Check that the collector runs, and that OTEL_EXPORTER_OTLP_ENDPOINT names its OTLP/HTTP port, "
    "usually 4318. Exchanges are not affected."
)

log = structlog.get_logger("concordat")


@contextmanager
def export_traces(service_name: str) -> Iterator[None]:
    """Trace this process during the context, if a collector is configured.

    Args:
        service_name: The default for `OTEL_SERVICE_NAME`.
    """
    provider = None
    try:
        if (collector := _find_collector()) is not None:
            from node.admin.server.span_export import create_provider

            _LibraryLog(is_quiet=False)
            provider = create_provider(service_name)
            log.info("tracing is on", collector=collector)
    except (ConfigInvalid, ValueError) as error:
        remedy = getattr(error, "remedy", "Correct the OTEL_ variables.")
        log.warning("tracing is off", error=str(error), remedy=remedy)
    tracing.enable(provider)
    try:
        yield
    finally:
        tracing.enable(None)
        if provider is not None:  # the SDK would wait for 30 seconds
            flush = threading.Thread(target=provider.shutdown, name="trace-flush", daemon=True)
            flush.start()
            flush.join(SHUTDOWN_TIMEOUT_S)


def check_collector() -> list[HealthCheck]:
    """Send an empty batch to the collector, if one is configured. Blocking."""
    try:
        collector = _find_collector()
    except ConfigInvalid as error:
        return [HealthCheck("tracing", "warning", str(error), error.remedy)]
    if collector is None:
        return []
    from node.admin.server.span_export import AllowListExporter

    library_log = _LibraryLog(is_quiet=True)
    if AllowListExporter(timeout=CHECK_TIMEOUT_S).export([]).name == "SUCCESS":
        return [HealthCheck("tracing", "ok", f"the collector at {collector} accepts traces")]
    text = f"the collector at {collector} does not accept traces: {library_log.first_message}"
    return [HealthCheck("tracing", "warning", text, _COLLECTOR_REMEDY)]


def _find_collector() -> str | None:
    """Return the configured collector's host and port, or None if tracing is off.

    Raises:
        ConfigInvalid: The variables ask for something unsupported, or the extra is missing.
    """
    endpoint, exporter = _get_otlp_variable("ENDPOINT"), _get_variable("OTEL_TRACES_EXPORTER")
    if not endpoint or exporter == "none" or _get_variable("OTEL_SDK_DISABLED") == "true":
        return None
    if exporter not in ("", "otlp") or _get_otlp_variable("PROTOCOL") not in ("", "http/protobuf"):
        raise ConfigInvalid(
            "traces can be sent only with OTLP over HTTP",
            remedy="Set OTEL_TRACES_EXPORTER=otlp and OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf, "
            "and use the collector's HTTP port, usually 4318.",
        )
    if not re.match(r"https?://[^/]", endpoint):
        raise ConfigInvalid(
            "the OTLP endpoint does not begin with http:// or https:// and a host",
            remedy="Set OTEL_EXPORTER_OTLP_ENDPOINT to a URL such as http://127.0.0.1:4318.",
        )
    try:
        import node.admin.server.span_export  # noqa: F401
    except ImportError:
        raise ConfigInvalid(
            "an OTLP endpoint is set, but the OpenTelemetry SDK is not installed",
            remedy="Install Concordat with its `otel` extra, or set OTEL_SDK_DISABLED=true.",
        ) from None
    return endpoint.split("/")[2].rpartition("@")[2]


def _get_variable(name: str) -> str:
    return os.environ.get(name, "").strip().lower()


def _get_otlp_variable(name: str) -> str:
    specific = _get_variable(f"OTEL_EXPORTER_OTLP_TRACES_{name}")
    return specific or _get_variable(f"OTEL_EXPORTER_OTLP_{name}")


class _LibraryLog(logging.Handler):
    """Takes over OpenTelemetry's log, which has a line for each retry, and rate-limits it.

    Messages of the API are dropped, because they quote the malformed headers of requests.
    """

    def __init__(self, *, is_quiet: bool) -> None:
        super().__init__(logging.WARNING)
        self.first_message = ""
        self._next_s = math.inf if is_quiet else 0.0
        logger = logging.getLogger("opentelemetry")
        logger.handlers, logger.propagate = [self], False

    def emit(self, record: logging.LogRecord) -> None:
        if not record.name.startswith(("opentelemetry.sdk", "opentelemetry.exporter")):
            return
        self.first_message = self.first_message or record.getMessage()
        if time.monotonic() >= self._next_s:
            self._next_s = time.monotonic() + WARNING_INTERVAL_S
            log.warning("traces may be lost", error=record.getMessage(), remedy=_COLLECTOR_REMEDY)
