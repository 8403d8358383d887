"""Runs a node with its HTTP server, and handles signals."""

import asyncio
import gc
import signal
import socket
from collections.abc import Callable

from node.admin.server.http_server import HttpServer
from node.admin.server.reload import hot_reload
from node.admin.server.setup import validate_setup
from node.admin.server.wiring import run_node
from node.config import Config, parse_address
from node.system.listener import bind
from node.system.rlimits import raise_descriptor_limit
from node.web.handlers.context import DepartmentContext
from node.web.tls_certificate import HttpCertificate

GC_THRESHOLD = 20_000
"""Threshold of the youngest garbage collector generation (allocations minus deallocations).

With Python's default of 2,000, the collector would pause the event loop ten times as often.
"""


async def serve(
    config: Config, *, ready: Callable[[DepartmentContext], None] | None = None
) -> None:
    """Run a node and its HTTP server until SIGTERM, SIGINT or a fatal error.

    SIGHUP reloads the configuration (see `node.admin.server.reload`).

    Args:
        ready: Called once all ports are listening.

    Raises:
        NodeError: The node could not start, or has failed.
    """
    raise_descriptor_limit()
    validate_setup(config)
    stop, sighup = asyncio.Event(), asyncio.Event()
    loop = asyncio.get_running_loop()
    for signal_number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(signal_number, stop.set)
    loop.add_signal_handler(signal.SIGHUP, sighup.set)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGHUP])  # see `node.admin.launcher`
    certificate = HttpCertificate(config)
    http_socket = bind_http_socket(config.http.listen)
    try:
        async with (
            run_node(config) as department,
            hot_reload(department, certificate, sighup),
        ):
            server = HttpServer(department, http_socket, tls=lambda: certificate.context)
            await server.build_routes()
            serving = asyncio.create_task(server.serve())
            _tune_garbage_collector()
            if ready is not None:
                http_socket.listen()  # clients may connect before the server task has started
                ready(department)
            failed = department.node.failed
            stopping = asyncio.create_task(stop.wait())
            exit_conditions = (failed, serving, stopping)
            await asyncio.wait(exit_conditions, return_when=asyncio.FIRST_COMPLETED)
            stopping.cancel()
            department.node.events.stop()
            server.stop()
            await serving
            if failed.done():
                raise failed.result()
    finally:
        gc.unfreeze()  # otherwise libraries report frozen objects as leaked at exit
        http_socket.close()


def _tune_garbage_collector() -> None:
    """Freeze the objects created at startup, and run the garbage collector less often.

    Startup objects live until exit, and most later ones are freed by reference counting. Full
    collections must be rare: with thousands of connections, one takes longer than the election
    timeout.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, 20, 20)


def bind_http_socket(address: str) -> socket.socket:
    """Bind the HTTP socket to host:port without listening yet. Raises Unavailable."""
    host, port = parse_address("http.listen", address)
    return bind("applications", host, port, setting="http.listen")
