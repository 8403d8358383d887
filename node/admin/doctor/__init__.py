"""The diagnostics behind `concordat-node doctor`, for a running, hung or stopped node.

The set-up, files, `sources` and `external_systems` are checked from this process, so an operator
can validate a change before the node loads it. This process cannot enter the node's sandbox, so
every problem that a running node reports (`running_node`) counts as well.
"""

import asyncio
from collections.abc import Awaitable, Sequence
from dataclasses import replace
from pathlib import Path

from node.admin.doctor.external_systems import EXTERNAL_CHECKS, ExternalCheck
from node.admin.doctor.running_node import NOT_RUNNING, check_ip_version, check_running_node
from node.admin.doctor.sources import check_all_sources
from node.admin.server.setup import find_setup_errors
from node.config import Config, load_config, load_hosted_config
from node.outbound.http import Outgoing
from node.replication.credentials.identity import is_hosted
from node.replication.runtime.clock_guard import read_guarded_time_ms
from node.system.threads import in_thread, run_in_daemon_thread
from node.web.health.checks import HealthCheck, catch_as_failed_check, is_healthy, run_local_checks

EXTERNAL_TIMEOUT_S = 60.0
"""Timeout of one `ExternalCheck`, in case its own timeouts do not end it."""


def run_checks(path: Path, *, probe_all: bool = True) -> list[HealthCheck]:
    """Run all health checks for a configuration file. Takes several seconds if the node is hung.

    Args:
        probe_all: If False, a stopped node is no failure, and most external systems are skipped.
    """
    failed: list[HealthCheck] = []
    with catch_as_failed_check("configuration", failed):
        config = load_config(path)
        Outgoing.from_config(config)
        hosted_configs = [load_hosted_config(config, name) for name in config.hosted_departments]
    return failed or asyncio.run(_run_checks(config, hosted_configs, probe_all=probe_all))


async def _run_checks(
    config: Config, hosted_configs: Sequence[Config], *, probe_all: bool
) -> list[HealthCheck]:
    now_ms = read_guarded_time_ms(config)
    sources, external, local, running = await asyncio.gather(
        _catch_errors("sources", in_thread(check_all_sources, config, hosted_configs)),
        _check_external_systems(config, hosted_configs, probe_all=probe_all),
        in_thread(run_local_checks, config, hosted_configs, now_ms=now_ms),
        _catch_errors("node", check_running_node(config, probe_all=probe_all)),
    )
    external += await _catch_errors("node", check_ip_version(config))
    # Opening a store would never finish on a disk that has stalled.
    has_stalled = not is_healthy(check for check in running if check.name == "disk-latency")
    is_stopped = NOT_RUNNING in running and not has_stalled
    errors = await in_thread(find_setup_errors, config, is_stopped=is_stopped)
    configuration = HealthCheck("configuration", "ok", str(config.file))
    own = _merge([*sources, *external, configuration, *local], errors)
    if is_stopped and not probe_all:
        return own
    return _merge(own, running, prefix="the running node reports: ")


def _merge(
    checks: list[HealthCheck], others: list[HealthCheck], *, prefix: str = ""
) -> list[HealthCheck]:
    """Keep every problem of both lists. Those in `others` that overrule an "ok" get `prefix`."""
    names = {check.name for check in checks}
    # The running node reports its sources' errors and remedies as a single text.
    known = " ".join(
        f"{check.text}. {check.remedy}".strip() for check in checks if check.state == "failed"
    )
    added = [
        check
        for check in others
        if check not in checks
        and check.text not in known
        and (check.state != "ok" or check.name not in names)
    ]
    overruled = {each.name for each in added} & {each.name for each in checks if each.state == "ok"}
    return [
        *(
            replace(each, text=prefix + each.text) if each.name in overruled else each
            for each in added
        ),
        *(each for each in checks if each.state != "ok" or each.name not in overruled),
    ]


async def _check_external_systems(
    config: Config, hosted_configs: Sequence[Config], *, probe_all: bool
) -> list[HealthCheck]:
    """Run the applicable checks in parallel. A hosted department's results start with its name."""

    async def run(check: ExternalCheck, subject: Config) -> list[HealthCheck]:
        pending = _catch_errors(check.name, run_in_daemon_thread(check.run, subject))
        try:
            results = await asyncio.wait_for(pending, EXTERNAL_TIMEOUT_S)
        except TimeoutError:
            text = f"the check did not finish within {EXTERNAL_TIMEOUT_S:g} s"
            remedy = "Check whether that system responds to other clients. If not, restart it."
            results = [HealthCheck(check.name, "warning", text, remedy)]
        prefix = "" if subject is config else f"{subject.node.department}: "
        return [replace(result, text=prefix + result.text) for result in results]

    runs = [
        run(check, subject)
        for check in EXTERNAL_CHECKS
        for subject in (config, *hosted_configs)
        if (probe_all or check.before_start)
        and (check.per_department or (subject is config and not is_hosted(config)))
    ]
    return [result for results in await asyncio.gather(*runs) for result in results]


async def _catch_errors(name: str, pending: Awaitable[list[HealthCheck]]) -> list[HealthCheck]:
    """Await the checks, turning an error into a failed check called `name`."""
    checks: list[HealthCheck] = []
    with catch_as_failed_check(name, checks):
        checks += await pending
    return checks
