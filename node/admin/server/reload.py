"""Hot reload of settings, sources, tokens and the HTTP TLS certificate.

On SIGHUP, the node reloads its configuration file and the files that it references. A renewed
certificate is also picked up without a signal. A reload is all or nothing: if any file is invalid,
the node keeps its previous configuration and raises an alarm. The alarm is cleared only when the
same files load successfully, so renewing the certificate does not clear a configuration alarm.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

import structlog

from node.admin.server.setup import validate_setup
from node.admin.server.source_monitor import SourceMonitor
from node.alarms import Alarm
from node.config import Config, apply_reloadable, load_config, load_hosted_config
from node.gateway.sources.base import Source, SourceRegistry
from node.gateway.sources.config import load_sources
from node.gateway.sources.files import FileSource
from node.system.periodic import Worker, background_tasks, run_periodically
from node.system.threads import in_thread
from node.web.handlers.context import DepartmentContext
from node.web.health.checks import HealthCheck, catch_as_failed_check
from node.web.tls_certificate import FileVersion, HttpCertificate

CERTIFICATE_POLL_INTERVAL_S = 10.0
"""Interval between checks of the certificate files for changes."""

CONFIGURATION, CERTIFICATE = "configuration", "certificate"
"""The two subjects of the `reload-failed` alarm."""

log = structlog.get_logger("concordat")


@asynccontextmanager
async def hot_reload(
    department: DepartmentContext, certificate: HttpCertificate, sighup: asyncio.Event
) -> AsyncIterator[None]:
    """Reload the configuration and monitor the sources while the context is active.

    Args:
        sighup: Set on each SIGHUP.
    """
    reloader = _Reloader(department, certificate)
    workers: list[Worker] = [reloader.watch_certificate, partial(reloader.watch_sighup, sighup)]
    for monitor in map(SourceMonitor, department.departments):
        workers.append(monitor.run)
        department.health.refreshers.append(partial(monitor.check_due_sources, retry=True))
    department.shared.reload_sources = reloader.reload_sources
    try:
        async with background_tasks(workers):
            yield
    finally:
        department.shared.reload_sources = None
        reloader.close()


def _select_unchanged(
    department: DepartmentContext, loaded: Config, kind: type = Source
) -> dict[str, Source]:
    """Return the running sources of a kind whose settings are the same in a new configuration."""
    previous = department.config.sources if loaded.base == department.config.base else {}
    return {
        source.name: source
        for _, source in department.sources
        if isinstance(source, kind)
        and source.name in previous
        and previous[source.name] == loaded.sources.get(source.name)
    }


class _Reloader:
    """Performs reloads one at a time, reading files in worker threads."""

    def __init__(self, department: DepartmentContext, certificate: HttpCertificate) -> None:
        self._department = department
        self._certificate = certificate
        self._retired_sources: set[SourceRegistry] = set()
        self._last_file_version: FileVersion | None = None

    async def watch_sighup(self, sighup: asyncio.Event) -> None:
        """Reload everything on each SIGHUP, until cancelled."""
        while True:
            await sighup.wait()
            sighup.clear()
            await self._try_reload(self._reload, CONFIGURATION)

    async def watch_certificate(self) -> None:
        """Reload the certificate whenever its files change, until cancelled."""
        await run_periodically(
            self._reload_changed_certificate,
            interval_s=CERTIFICATE_POLL_INTERVAL_S,
            delay_s=CERTIFICATE_POLL_INTERVAL_S,
        )

    async def _reload_changed_certificate(self) -> None:
        """Load changed files once they are stable: certificate and key are written separately."""
        file_version = await in_thread(self._certificate.detect_change)
        if file_version is not None and file_version == self._last_file_version:
            await self._try_reload(self._renew_certificate, CERTIFICATE)
        self._last_file_version = file_version

    async def _reload(self) -> None:
        node = self._department.node
        new_config = await in_thread(load_config, node.config.file)
        await in_thread(validate_setup, new_config)
        config, needs_restart = apply_reloadable(node.config, new_config)
        hosted_departments = self._department.hosted_departments
        names = [hosted.name for hosted in hosted_departments]
        configs = [config]
        configs += [await in_thread(load_hosted_config, node.config, name) for name in names]
        departments = self._department.departments
        loaded: list[SourceRegistry] = []
        try:
            for department, department_config in zip(departments, configs, strict=True):
                # Other sources read their passwords and certificates when they are created.
                files = _select_unchanged(department, department_config, FileSource)
                loaded.append(await self._load_sources(department_config, files))
            await in_thread(self._certificate.load, config)
        except Exception:
            for department, sources in zip(departments, loaded, strict=False):
                for dataset, source in sources:
                    if source is not department.sources.for_dataset(dataset):
                        source.close()
            raise
        node.reconfigure(config)
        for hosted, hosted_config in zip(hosted_departments, configs[1:], strict=True):
            hosted.hosted_config = hosted_config
        for department, department_config, sources in zip(
            departments, configs, loaded, strict=True
        ):
            department.tokens.path = department_config.base / department_config.node.tokens
            self._retire(department.sources.replace_all(sources))
        await in_thread(self._department.sources.databases.reconnect)  # for a planned switchover
        node.alarms.clear("reload-failed", about=CERTIFICATE)
        log.info("configuration reloaded", needs_restart=needs_restart)

    async def reload_sources(self, department: DepartmentContext) -> None:
        """Apply one department's `[sources]` if they have changed, and no other setting.

        Unchanged sources stay as they are. Otherwise each table that is published would have all
        earlier ones checked and scanned again.

        Raises:
            NodeError: The configuration is invalid, so the previous sources remain.
        """
        node = department.node
        async with department.shared.reload_lock:
            if department.is_hosted:
                loaded = await in_thread(load_hosted_config, node.config, department.name)
            else:
                loaded = await in_thread(load_config, node.config.file)
            if loaded.sources == department.config.sources:
                return
            sources = await self._load_sources(loaded, _select_unchanged(department, loaded))
            config = replace(department.config, sources=loaded.sources)
            if department.is_hosted:
                department.hosted_config = config
            else:
                node.reconfigure(config)
            self._retire(department.sources.replace_all(sources))
            log.info("sources reloaded", sources_of=department.name)

    async def _load_sources(
        self, config: Config, unchanged: Mapping[str, Source]
    ) -> SourceRegistry:
        return await in_thread(
            load_sources,
            config.sources,
            config.base,
            file=config.file,
            outgoing=self._department.shared.outgoing,
            databases=self._department.sources.databases,
            unchanged=unchanged,
        )

    def _retire(self, sources: SourceRegistry) -> None:
        """Close replaced sources once all queued and running queries have had time to finish."""

        def close() -> None:
            self._retired_sources.discard(sources)
            sources.close()

        self._retired_sources.add(sources)
        timeout_s = self._department.node.config.limits.source_timeout_ms / 1000
        asyncio.get_running_loop().call_later(2 * timeout_s, close)

    def close(self) -> None:
        """Close the replaced sources that are still open."""
        for sources in self._retired_sources:
            sources.close()

    async def _renew_certificate(self) -> None:
        await in_thread(self._certificate.load, self._department.node.config)
        log.info("HTTP TLS certificate reloaded")

    async def _try_reload(self, reload: Callable[[], Awaitable[None]], about: str) -> None:
        """Run a reload under the lock. A failure raises an alarm until the same reload succeeds."""
        alarms = self._department.node.alarms
        async with self._department.shared.reload_lock:
            errors: list[HealthCheck] = []
            with catch_as_failed_check(about, errors):
                await reload()
                alarms.clear("reload-failed", about=about)
            for error in errors:
                detail = f"{error.text}; the previous configuration remains in effect."
                alarm = Alarm("reload-failed", f"{detail} {error.remedy}")
                alarms.activate(alarm, about=about, always_log=about == CONFIGURATION)
