"""Reloading of settings, sources, tokens and the certificate for apps while a node runs.

On SIGHUP the node loads the configuration file and the files that it names. It also notices a
renewed certificate by itself. If a file cannot be used, the node keeps all that it has loaded
before. An alarm says why until the same files are loaded: a renewed certificate does not end the
alarm about a configuration.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial

import structlog

from node.config import load_config, load_guest, renewed
from node.credentials.tls_certificate import AppCertificate, Stamp
from node.credentials.tokens import Tokens
from node.replica.errors import NodeError
from node.replica.ports import Alarm
from node.server.source_monitor import SourceMonitor
from node.sources.base import Sources
from node.sources.config import load_sources
from node.system.files import unavailable
from node.system.periodic import Worker, background_tasks, run_periodically
from node.tasks.department import Department

WATCH_S = 10.0
"""Seconds between two checks of the certificate's files."""

CONFIGURATION, CERTIFICATE = "configuration", "certificate"
"""The two causes of the alarm `not-reloaded`."""

log = structlog.get_logger("concordat")


@asynccontextmanager
async def reloading(
    service: Department, certificate: AppCertificate, hang_up: asyncio.Event
) -> AsyncIterator[None]:
    """Reload a node's settings and check its sources while the context lasts.

    hang_up: set by each SIGHUP.
    """
    work = _Reloading(service, certificate)
    workers: list[Worker] = [work.watch_certificate, partial(work.obey, hang_up)]
    workers += [SourceMonitor(each).run for each in service.departments]
    try:
        async with background_tasks(workers):
            yield
    finally:
        work.close()


class _Reloading:
    """The reloading of files, in threads and one attempt at a time."""

    def __init__(self, service: Department, certificate: AppCertificate) -> None:
        self._service = service
        self._certificate = certificate
        self._former: set[Sources] = set()
        self._last_stamp: Stamp | None = None

    async def obey(self, hang_up: asyncio.Event) -> None:
        """Reload everything after each signal."""
        while True:
            await hang_up.wait()
            hang_up.clear()
            await self._try(self._reload, CONFIGURATION)

    async def watch_certificate(self) -> None:
        """Reload the certificate whenever its files change, until cancelled."""
        await run_periodically(self._check_certificate, interval_s=WATCH_S, delay_s=WATCH_S)

    async def _check_certificate(self) -> None:
        """Load changed files once they are stable, because certificate and key are two writes."""
        stamp = await asyncio.to_thread(self._certificate.changed)
        if stamp is not None and stamp == self._last_stamp:
            await self._try(self._renew_certificate, CERTIFICATE)
        self._last_stamp = stamp

    async def _reload(self) -> None:
        node = self._service.node
        wanted = await asyncio.to_thread(load_config, node.config.file)
        config, late = renewed(node.config, wanted)
        guests = self._service.guests
        names = [guest.author.department for guest in guests]
        configs = [config]
        configs += [await asyncio.to_thread(load_guest, node.config, name) for name in names]
        loaded: list[Sources] = []
        try:
            for each in configs:
                await asyncio.to_thread(Tokens(each.base / each.node.tokens).all)
                loaded.append(
                    await asyncio.to_thread(load_sources, each.sources, each.base, file=each.file)
                )
            await asyncio.to_thread(self._certificate.load, config)
        except Exception:
            for sources in loaded:
                sources.close()
            raise
        node.reconfigure(config)
        for guest, own in zip(guests, configs[1:], strict=True):
            guest.folder = own
        for service, each, sources in zip(self._service.departments, configs, loaded, strict=True):
            service.tokens.path = each.base / each.node.tokens
            self._retire(service.sources.renew(sources))
        node.alarms.is_over("not-reloaded", about=CERTIFICATE)
        log.info("configuration reloaded", counts_from_the_next_start=late)

    def _retire(self, former: Sources) -> None:
        """Close former sources once all that wait for them or read them have ended."""

        def close() -> None:
            self._former.discard(former)
            former.close()

        self._former.add(former)
        timeout_s = self._service.node.config.limits.source_timeout_ms / 1000
        asyncio.get_running_loop().call_later(2 * timeout_s, close)

    def close(self) -> None:
        """Close former sources that are still open."""
        for former in self._former:
            former.close()

    async def _renew_certificate(self) -> None:
        await asyncio.to_thread(self._certificate.load, self._service.node.config)
        log.info("certificate for apps renewed")

    async def _try(self, work: Callable[[], Awaitable[None]], about: str) -> None:
        """Do one task at a time. A failure is an alarm until the same task succeeds."""
        alarms = self._service.node.alarms
        async with self._service.shared.reloading:
            try:
                await work()
            except (NodeError, OSError) as error:
                known = unavailable(error) if isinstance(error, OSError) else error
                detail = f"{known}; what was loaded before counts. {known.remedy}"
                asked = about == CONFIGURATION
                alarms.stands(Alarm("not-reloaded", detail), about=about, asked=asked)
            except Exception:
                log.exception("a fault of this program: what was loaded before counts")
            else:
                alarms.is_over("not-reloaded", about=about)
