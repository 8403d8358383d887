"""The diagnostics behind `concordat-node doctor`, for a running, hung or stopped node.

A running node reports on its own ledger, peers and clocks (`running_node`). Configuration, files,
`sources` and `external_systems` are always checked from this process, so an operator can validate a
change before the node loads it.
"""

import asyncio
from collections.abc import Awaitable, Sequence
from dataclasses import replace
from pathlib import Path

from node.admin.doctor.external_systems import EXTERNAL_CHECKS, ExternalCheck
from node.admin.doctor.running_node import check_running_node
from node.admin.doctor.sources import check_all_sources
from node.config import Config, load_config, load_hosted_config
from node.credentials.identity import is_hosted
from node.health.checks import (
    HealthCheck,
    catch_as_failed_check,
    run_local_checks,
)
from node.outbound.http import Outgoing
from node.runtime.clock_guard import read_guarded_time_ms
from node.system.threads import in_thread, run_in_daemon_thread

EXTERNAL_TIMEOUT_S = 60.0
"""Timeout of one `ExternalCheck`, in case its own timeouts do not end it."""


def run_checks(path: Path, *, live: bool = True) -> list[HealthCheck]:
    """Run all health checks for a configuration file. Takes several seconds if the node is hung.

    Args:
        live: If False, check only the configuration, files and sources.
    """
    failed: list[HealthCheck] = []
    with catch_as_failed_check("configuration", failed):
        config = load_config(path)
        Outgoing.from_config(config)
        hosted_configs = [load_hosted_config(config, name) for name in config.hosted_departments]
    return failed or asyncio.run(_run_checks(config, hosted_configs, live=live))


async def _run_checks(
    config: Config, hosted_configs: Sequence[Config], *, live: bool
) -> list[HealthCheck]:
    now_ms = read_guarded_time_ms(config)
    hosted = is_hosted(config)
    sources, external, local, running = await asyncio.gather(
        _catch_errors("sources", in_thread(check_all_sources, config, hosted_configs)),
        _check_external_systems(config, hosted_configs, live=live),
        in_thread(run_local_checks, config, now_ms=now_ms),
        _catch_errors(
            "node", check_running_node(config) if live and not hosted else asyncio.sleep(0, [])
        ),
    )
    if hosted:
        running = [HealthCheck("node", "ok", "none: this department is served by its host's node")]
    configuration: list[HealthCheck] = []
    with catch_as_failed_check("configuration", configuration):
        config.read_secret("console.client_secret_file")
        config.read_secret("console.my_data_secret_file")
        configuration.append(HealthCheck("configuration", "ok", str(config.file)))
    # A probe is more recent than the node's result, but the node's environment may differ.
    for name in {check.name for check in external} & {check.name for check in running}:
        if all(check.state == "ok" for check in external if check.name == name):
            external = [check for check in external if check.name != name]
        else:
            running = [check for check in running if check.name != name]
    return [*running, *sources, *external, *configuration, *local]


async def _check_external_systems(
    config: Config, hosted_configs: Sequence[Config], *, live: bool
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
        if (live or check.before_start)
        and (check.per_department or (subject is config and not is_hosted(config)))
    ]
    return [result for results in await asyncio.gather(*runs) for result in results]


async def _catch_errors(name: str, pending: Awaitable[list[HealthCheck]]) -> list[HealthCheck]:
    """Await the checks, turning an error into a failed check called `name`."""
    checks: list[HealthCheck] = []
    with catch_as_failed_check(name, checks):
        checks += await pending
    return checks
