"""Checks that the sources are reachable and match their published datasets."""

import math
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from contracts.catalogue import SourceField
from contracts.state import View
from node.admin.offline_state import read_stored_state
from node.admin.server.source_monitor import find_source_errors, published_fields
from node.config import Config
from node.errors import NodeError
from node.gateway.sources.base import (
    Source,
    SourceRegistry,
    SourceUnavailable,
    find_missing_indexes,
)
from node.gateway.sources.config import load_sources
from node.gateway.sources.files import FileSource
from node.gateway.sources.service import ServiceSource
from node.outbound.http import Outgoing
from node.replication.credentials.identity import is_hosted
from node.web.health.checks import (
    HealthCheck,
    catch_as_failed_check,
    failed_check,
    format_names,
    is_healthy,
)

SOURCE_THREADS = 8
"""Maximum number of sources checked in parallel."""

SOURCE_TIMEOUT_S = 90.0
"""Timeout per source."""

FILE_BYTES_PER_S = 100_000
"""Until it is checked, a file adds the time to read it at this rate. A workbook is that slow."""

_POLL_S = 0.5


def check_all_sources(config: Config, hosted_configs: Sequence[Config]) -> list[HealthCheck]:
    """Check this department's sources, and those of the departments that its node hosts."""
    checks = _check_sources(config, config)
    for hosted in hosted_configs:
        name = hosted.node.department
        checks += [
            replace(check, text=f"{name}: {check.text}") for check in _check_sources(hosted, config)
        ]
    return checks


def _iter_source_problems(
    sources: SourceRegistry,
    published: Mapping[str, tuple[SourceField, ...]],
    *,
    has_ledger: bool = True,
) -> Iterator[HealthCheck]:
    """Check the sources in parallel, and yield a check for each error, timeout or missing index."""
    pending = iter(list(sources))
    results: dict[str, list[HealthCheck]] = {}
    timeouts_s = dict.fromkeys(sources.datasets, SOURCE_TIMEOUT_S)
    deadlines_s: dict[str, float] = {}
    rounds = math.ceil(len(sources.datasets) / SOURCE_THREADS)
    common_deadline_s = time.monotonic() + SOURCE_TIMEOUT_S * rounds

    def worker() -> None:
        for name, source in pending:
            deadlines_s[name] = max(common_deadline_s, time.monotonic() + SOURCE_TIMEOUT_S)
            if isinstance(source, FileSource) and source.local_file is not None:
                with suppress(OSError):  # The check reports it.
                    reading_s = source.local_file.path.stat().st_size / FILE_BYTES_PER_S
                    timeouts_s[name] += reading_s
                    deadlines_s[name] += reading_s
            checks: list[HealthCheck] = []
            with catch_as_failed_check("sources", checks):
                fields = published.get(name, ())
                errors = find_source_errors(
                    name, source, fields, identify_rows=True, is_draft=has_ledger and not fields
                )
                checks += [failed_check("sources", error) for error in errors]
                if isinstance(source, ServiceSource):
                    checks += _check_service(source)
                elif not errors:
                    checks += _check_indexes(name, source, fields)
                    checks += _check_untested_fields(name, source, fields)
                    if isinstance(source, FileSource) and fields:
                        checks += _check_recorded_layout(name, source, fields)
            results[name] = checks
            deadlines_s[name] = time.monotonic() + _POLL_S  # for this worker to take the next

    # Daemon threads, not an executor, so that a hung source cannot block the command's exit.
    threads = [threading.Thread(target=worker, daemon=True) for _ in range(SOURCE_THREADS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        while thread.is_alive() and time.monotonic() < max(
            [common_deadline_s, *deadlines_s.copy().values()]
        ):
            thread.join(_POLL_S)
    for name in sources.datasets:
        if name in results:
            yield from results[name]
        else:
            text = f"the source of {name} did not respond within {timeouts_s[name]:.0f} s"
            remedy = "Check whether its backend responds to other clients. If not, restart it."
            yield HealthCheck("sources", "failed", text, remedy)


def _check_indexes(
    dataset: str, source: Source, fields: Sequence[SourceField]
) -> list[HealthCheck]:
    return [
        HealthCheck(
            "source-indexes", "warning", f"lookups in {dataset} by {field} use no index", remedy
        )
        for field, remedy in find_missing_indexes(source, fields).items()
    ]


def _check_untested_fields(
    dataset: str, source: Source, fields: Sequence[SourceField]
) -> list[HealthCheck]:
    untested = source.find_untested_fields(fields) if fields else {}
    return [
        HealthCheck("sources", "warning", f"the sample of {dataset} does not confirm {field}", text)
        for field, text in untested.items()
    ]


def _check_recorded_layout(
    dataset: str, source: FileSource, fields: Sequence[SourceField]
) -> list[HealthCheck]:
    if not (settings := source.list_unrecorded_settings(fields)):
        return []
    text = f"later editions of {dataset} cannot be checked without {format_names(list(settings))}"
    remedy = (
        f"Check that the current file is right. Then run `concordat dataset record-layout "
        f"{dataset}` on this machine, as a steward."
    )
    return [HealthCheck("source-layouts", "warning", text, remedy)]


def _check_service(service: ServiceSource) -> list[HealthCheck]:
    try:
        service.check_connection()
    except SourceUnavailable as error:
        return [HealthCheck("sources", "failed", f"sources.{error}", error.operator_remedy)]
    return []


def _check_sources(config: Config, node_config: Config) -> list[HealthCheck]:
    """Compare a sample of each source with the published fields of its dataset.

    Args:
        node_config: Configuration of the node that has the ledger: the host's, for a hosted
            department.
    """
    try:
        outgoing = Outgoing.from_config(config)
        sources = load_sources(config.sources, config.base, file=config.file, outgoing=outgoing)
    except NodeError as error:
        return [failed_check("sources", error)]
    names = sources.datasets
    if not names:
        return [HealthCheck("sources", "ok", "none is configured")]

    def read(view: View) -> Mapping[str, tuple[SourceField, ...]]:
        return {name: published_fields(view, config.node.department, name) for name in names}

    has_ledger = not is_hosted(node_config)
    try:
        published, skip_reason = read_stored_state(node_config, read) or {}, "not published yet"
    except NodeError:
        published, skip_reason = {}, "only connected, because the local ledger cannot be read"
        has_ledger = False
    if is_hosted(node_config):
        skip_reason = (
            "only connected; run `concordat-node doctor` for the host, which has the ledger"
        )
    problems = list(_iter_source_problems(sources, published, has_ledger=has_ledger))
    sources.close()
    if not is_healthy(problems):
        return problems
    services = [name for name, source in sources if isinstance(source, ServiceSource)]
    tables = [name for name in names if name not in services]
    sampled = [name for name in tables if published.get(name)]
    messages = [f"a sample matches {format_names(sampled)}"] if sampled else []
    if skipped := [name for name in tables if name not in sampled]:
        messages.append(f"{skip_reason}: {format_names(skipped)}")
    if services:
        messages.append(f"connected without calling an operation: {format_names(services)}")
    return [HealthCheck("sources", "ok", "; ".join(messages)), *problems]
