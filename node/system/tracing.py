"""Creates OpenTelemetry spans. Until `enable` is called, it does nothing and imports nothing.

`node.admin.server.tracing` sets up the export, and `node.admin.server.span_export` decides what
leaves the
process: a span or an attribute that is not on its allow-list is dropped.

The tracer provider is never registered globally, so no library can add spans of its own.
"""

import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import wraps
from typing import TYPE_CHECKING, Any, Literal, cast

if TYPE_CHECKING:
    from opentelemetry.trace import Tracer, TracerProvider

TRACEPARENT_PATTERN = r"\A(00-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2})?\Z"
"""A `traceparent` header of version 0 (W3C Trace Context §3.2), or nothing."""

Attributes = Mapping[str, str | int]
Kind = Literal["INTERNAL", "CLIENT", "SERVER"]

NO_SPAN: AbstractContextManager[None] = nullcontext()

_provider: TracerProvider | None = None
_tracer: Tracer | None = None


def enable(provider: TracerProvider | None) -> None:
    """Create all further spans of this process with `provider`. None turns tracing off."""
    global _provider, _tracer
    _provider = provider
    _tracer = None if provider is None else provider.get_tracer("concordat")


def get_provider() -> TracerProvider | None:
    """Return the tracer provider, or None if tracing is off."""
    return _provider


def get_traceparent() -> str:
    """Return the `traceparent` header for the current span, or "" if there is none."""
    if _tracer is None:
        return ""
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    headers: dict[str, str] = {}
    TraceContextTextMapPropagator().inject(headers)
    return headers.get("traceparent", "")


def set_attributes(attributes: Attributes) -> None:
    """Add attributes to the current span, unless it has ended."""
    if _is_recording():
        from opentelemetry.trace import get_current_span

        get_current_span().set_attributes(attributes)


def span(name: str, *, kind: Kind = "INTERNAL") -> AbstractContextManager[None]:
    """Record a step of the current span, if there is one and it has not ended.

    A background task inherits the context of the request that started it, and must not add to that
    trace for ever. Do not yield from a generator within the context.
    """
    return _record(name, kind, "") if _is_recording() else NO_SPAN


def entry_span(
    name: str, *, kind: Kind = "INTERNAL", traceparent: str = ""
) -> AbstractContextManager[None]:
    """Record work that may outlive its parent span, or start a trace if it has none.

    Args:
        traceparent: The parent in another process. By default the parent is the current span.
    """
    return NO_SPAN if _tracer is None else _record(name, kind, traceparent)


def traced[Function: Callable[..., Any]](name: str) -> Callable[[Function], Function]:
    """Decorate a function or a coroutine function, so that each call is a `span`."""

    def decorate(function: Function) -> Function:
        def call(*arguments: Any, **options: Any) -> Any:
            with span(name):
                return function(*arguments, **options)

        async def call_async(*arguments: Any, **options: Any) -> Any:
            with span(name):
                return await function(*arguments, **options)

        wrapper = call_async if inspect.iscoroutinefunction(function) else call
        return cast("Function", wraps(function)(wrapper))

    return decorate


def _is_recording() -> bool:
    if _tracer is None:
        return False
    from opentelemetry.trace import get_current_span

    return get_current_span().is_recording()


@contextmanager
def _record(name: str, kind: Kind, traceparent: str) -> Iterator[None]:
    from opentelemetry.trace import SpanKind, StatusCode
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    assert _tracer is not None, "the callers check it"
    headers = {"traceparent": traceparent}
    parent = TraceContextTextMapPropagator().extract(headers) if traceparent else None
    with _tracer.start_as_current_span(
        name, parent, SpanKind[kind], record_exception=False, set_status_on_exception=False
    ) as current:
        try:
            yield
        except BaseException as error:
            current.set_status(StatusCode.ERROR)
            current.set_attribute("error.type", type(error).__name__)
            current.set_attribute("concordat.error.code", str(getattr(error, "code", "")))
            raise
