"""Sends spans to an OTLP collector, after removing everything that is not on an allow-list.

Standard instrumentation records URLs, query strings, hosts from headers and exception messages, all
of which can name a person. Every span is therefore rebuilt from the parts that are listed here.
Events, links, status descriptions and `tracestate` are never exported.

Importing this module requires the `otel` extra.
"""

import re
from collections.abc import Callable, Sequence
from http import HTTPMethod

from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import SERVICE_NAME, OTELResourceDetector, Resource
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExportResult
from opentelemetry.trace import SpanContext, Status

from common.error_codes import ERROR_CODES

SPAN_NAMES = frozenset(
    {
        "run exchange",
        "request release",
        "serve release",
        "authorize",
        "prepare response",
        "query source",
        "export source",
        "call service",
        "wait for certification",
        "verify receipt",
        "submit record",
    }
)
"""The node's own spans. An HTTP span is named after its allowed attributes."""

_NAME = re.compile(r"[\w.-]{1,200}").fullmatch

ATTRIBUTES: dict[str, Callable[[str], object]] = {
    "http.request.method": lambda value: value in HTTPMethod.__members__,
    "http.response.status_code": str.isdecimal,
    "http.route": lambda value: value.startswith("/"),  # the template, without its values
    "error.type": _NAME,  # a class name or an HTTP status code
    # A peer can send any text as an error code.
    "concordat.error.code": lambda value: value in ERROR_CODES,
    # These come from a grant on the ledger, never from a request.
    "concordat.consumer": _NAME,
    "concordat.provider": _NAME,
    "concordat.dataset": _NAME,
}
"""The attributes that are exported, each with a check of its value."""


class AllowListExporter(OTLPSpanExporter):
    """The standard OTLP/HTTP exporter, with `sanitize` applied to every span."""

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        """Send the allowed spans. Blocking."""
        return super().export([clean for span in spans if (clean := sanitize(span))])


def sanitize(span: ReadableSpan) -> ReadableSpan | None:
    """Return a copy with only the allowed parts, or None if the span itself is not allowed."""
    attributes = {
        key: value
        for key, value in (span.attributes or {}).items()
        if key in ATTRIBUTES and ATTRIBUTES[key](str(value))
    }
    if span.name in SPAN_NAMES:
        name = span.name
    elif "http.request.method" in (span.attributes or {}):
        method, route = attributes.get("http.request.method", "HTTP"), attributes.get("http.route")
        name = f"{method} {route or ''}".rstrip()
    else:
        return None
    return ReadableSpan(
        name,
        context=_without_tracestate(span.context),
        parent=_without_tracestate(span.parent),
        resource=span.resource,
        attributes=attributes,
        kind=span.kind,
        status=Status(span.status.status_code),
        start_time=span.start_time,
        end_time=span.end_time,
        instrumentation_scope=span.instrumentation_scope,
    )


def _without_tracestate(context: SpanContext | None) -> SpanContext | None:
    if context is None:
        return None
    return SpanContext(context.trace_id, context.span_id, context.is_remote, context.trace_flags)


def create_provider(service_name: str) -> TracerProvider:
    """Create a provider from the `OTEL_` variables. A thread sends its spans from a bounded queue.

    Args:
        service_name: Applies unless the variables set one.

    Raises:
        ValueError: A variable has an invalid value.
    """
    resource = Resource.create({SERVICE_NAME: service_name}).merge(OTELResourceDetector().detect())
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    provider.add_span_processor(BatchSpanProcessor(AllowListExporter()))
    return provider
