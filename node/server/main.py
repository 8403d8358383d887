"""Runs a node with its HTTP server, and handles signals and restarts after a state sync."""

import asyncio
import gc
import signal
import socket
from collections.abc import Callable

import structlog

from node.config import Config, check_address
from node.credentials.tls_certificate import AppCertificate
from node.replica.errors import StateSyncDiverged
from node.server.http_server import AppServer
from node.server.reload import reloading
from node.server.wiring import running
from node.system.listener import bind
from node.system.rlimits import raise_descriptor_limit
from node.tasks.department import Department
from node.tasks.state_sync import NOBODY, find_giver, open_store_unless

GARBAGE_ALLOCATIONS = 20_000
"""Allocations, less releases, between two searches for cyclic garbage among young objects.

With the default of Python 3.11, the collector would stop the event loop 28 times as often.
"""


log = structlog.get_logger("concordat")


async def serve(config: Config, *, ready: Callable[[Department], None] | None = None) -> None:
    """Run a node with its HTTP interface until SIGTERM, SIGINT or a failure that ends it.

    SIGHUP reloads what can change meanwhile (`node.server.reload`). Raises NodeError with a
    remedy. ready: called once everything listens.
    """
    raise_descriptor_limit()
    stop, hang_up = asyncio.Event(), asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    loop.add_signal_handler(signal.SIGHUP, hang_up.set)
    giver: str | None = None
    while not stop.is_set():
        giver = await _serve(config, ready, giver, stop=stop, hang_up=hang_up)
        if giver is None:
            return
        log.info("the node begins anew", address=giver)


async def _serve(
    config: Config,
    ready: Callable[[Department], None] | None,
    giver: str | None,
    *,
    stop: asyncio.Event,
    hang_up: asyncio.Event,
) -> str | None:
    """Run a node as `serve` does, until `stop` is set, or it has to begin anew with a state.

    giver: address of a member whose state it begins with now, or NOBODY. Returns that for the next
    time.
    """
    certificate = AppCertificate(config)
    listener = listen(config.http.listen)
    try:
        store = await open_store_unless(stop, config, giver)
        if store is None:
            return None
        async with running(config, store) as service, reloading(service, certificate, hang_up):
            server = AppServer(service, listener, tls=lambda: certificate.context)
            serving = asyncio.create_task(server.serve())
            _settle_memory()
            if ready is not None:
                listener.listen()  # the server accepts in its first turn, and apps may be faster
                ready(service)
            failed = service.node.failed
            looking = asyncio.create_task(find_giver(service.node, tried=giver is not None))
            stopping = asyncio.create_task(stop.wait())
            ends = (failed, looking, serving, stopping)
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            giver = looking.result() if looking.done() else None
            looking.cancel()
            stopping.cancel()
            service.node.events.stop()
            server.stop()
            await serving
            if failed.done():
                error = failed.result()
                if isinstance(error, StateSyncDiverged):
                    log.warning("the node executes every block instead", why=str(error))
                    return NOBODY
                raise error
        return giver
    finally:
        gc.unfreeze()  # else libraries report frozen objects as leaked at exit
        listener.close()


def _settle_memory() -> None:
    """Exclude all present objects from garbage collection, and collect the others less often.

    Present objects stay, and most others are freed without the collector. A full collection
    has to be rare: with thousands of connections it takes longer than the election timeout.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(GARBAGE_ALLOCATIONS, 20, 20)


def listen(address: str) -> socket.socket:
    """Bind a socket for apps to host:port. It does not listen yet. Raises Unavailable."""
    host, port = check_address("http.listen", address)
    return bind("apps", host, port, setting="http.listen")
