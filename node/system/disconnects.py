"""Lets slow, read-only work find out that the HTTP client which asked for it has disconnected.

A client that times out closes its connection, so this covers timeouts too. The connection is kept
in a context variable, which a request's worker threads inherit.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_transport: ContextVar[asyncio.BaseTransport | None] = ContextVar("transport", default=None)


@contextmanager
def watch_client(transport: asyncio.BaseTransport | None) -> Iterator[None]:
    """Attribute the work in this context to a client's connection, or with None to no client."""
    token = _transport.set(transport)
    try:
        yield
    finally:
        _transport.reset(token)


def has_client_disconnected() -> bool:
    """Return True if the current work is for a client whose connection has closed."""
    transport = _transport.get()
    return transport is not None and transport.is_closing()
