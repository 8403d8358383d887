"""`concordat audit watch`: monitor several nodes."""

import time
from collections.abc import Callable, Sequence
from pathlib import Path

import click
import httpx2
from prometheus_client import CollectorRegistry, start_http_server

from audit.mirror import MirrorError
from audit.monitor.nodes import WatchedNode
from audit.monitor.store import FindingStore
from audit.monitor.watcher import UNAVAILABLE_MS, Round, Watcher
from audit.sources.loader import is_live
from audit.sources.mirror_source import STATUS_FILE
from cli.audit.compare import TokensOption, assign_tokens
from cli.audit.findings import print_findings
from cli.audit.mirror_options import mirror_option
from cli.client import CaOption
from cli.output import CommandError, ExitCode, Output, error_console, output_options
from cli.proof_files import GenesisOption, find_genesis
from common.ca_bundle import InvalidCaBundle, load_ca_bundle
from common.paths import is_directory, path_exists
from common.tokens import read_token
from ledger.errors import NewerVersion


@click.command("watch")
@click.argument("urls", metavar="NODE...", nargs=-1, required=True)
@TokensOption
@CaOption
@GenesisOption
@click.option("--once", is_flag=True, help="Run one round and exit, for example from cron.")
@click.option(
    "--interval-seconds",
    default=15.0,
    show_default=True,
    type=click.FloatRange(0.1, 86_400),
    help="Pause between rounds.",
)
@click.option(
    "--unavailable-minutes",
    default=UNAVAILABLE_MS // 60_000,
    show_default=True,
    type=click.IntRange(min=0),
    help="How long a node may be unavailable before that is a finding.",
)
@click.option("--metrics-listen", metavar="HOST:PORT", help="Serve Prometheus metrics here.")
@click.option(
    "--webhook",
    metavar="URL",
    envvar="CONCORDAT_WEBHOOK",
    show_envvar=True,
    help="POST each new finding here as JSON, until the response has a 2xx status.",
)
@mirror_option
@output_options
def watch_command(
    urls: tuple[str, ...],
    tokens: tuple[str, ...],
    genesis_path: Path | None,
    once: bool,
    interval_seconds: float,
    unavailable_minutes: int,
    metrics_listen: str | None,
    webhook: str | None,
    mirror_path: Path,
    output: Output,
) -> None:
    """Follow the nodes at these URLs, and report each new finding.

    Each round syncs the mirror, compares every node's checkpoint with it, and runs the checks of
    `audit findings`. A fork names the nodes on each side and the departments that signed both, and
    its evidence is saved in the mirror. A lagging node is only a metric.

    With --once, exits with 1 if a finding is open, and otherwise with 3 if no node answered.

    \b
    concordat audit watch https://a.example:8400 https://b.example:8400 \\
        --token @a.token --token @b.token --genesis genesis.json \\
        --metrics-listen 127.0.0.1:9464 --webhook https://chat.example/hook
    """
    if not all(map(is_live, [*urls, *filter(None, [webhook])])):
        raise click.UsageError("each NODE and the webhook must be an http:// or https:// URL")
    secrets = map(read_token, assign_tokens(urls, tokens))
    nodes = [WatchedNode(url, secret) for url, secret in zip(urls, secrets, strict=True)]
    has_mirror = path_exists(mirror_path / STATUS_FILE)
    genesis = None if has_mirror and genesis_path is None else find_genesis(genesis_path)
    if genesis is not None:
        mirror_path.mkdir(parents=True, exist_ok=True)
    elif not is_directory(mirror_path):
        raise CommandError(f"there is no mirror in {mirror_path}", "Pass --genesis to create it.")
    with FindingStore.open(mirror_path) as store, _create_webhook_client(webhook or "") as http:
        watcher = Watcher(mirror_path, store, nodes, genesis, 60_000 * unavailable_minutes)
        if metrics_listen is not None:
            _serve_metrics(watcher, metrics_listen)

        def run_round() -> Round:
            result = watcher.run_round(time.time_ns() // 1_000_000)
            if webhook and (error := watcher.deliver(http, webhook, result.findings)):
                error_console.print(f"the webhook failed and will be called again: {error}")
            return result

        if once:
            _report_round(run_round(), output)
        else:
            _repeat(run_round, interval_seconds, output)


def _create_webhook_client(url: str) -> httpx2.Client:
    if not url.lower().startswith("https:"):
        return httpx2.Client(trust_env=False)  # a proxy can read plain HTTP
    try:
        return httpx2.Client(verify=load_ca_bundle(url))
    except InvalidCaBundle as error:
        raise CommandError(str(error), "Correct that file, or unset the variable.") from None


def _report_round(result: Round, output: Output) -> None:
    for line in _describe_nodes(result):
        error_console.print(line)
    print_findings(output, result.findings, result.status)
    is_newer = any(each.is_newer for each in result.observations)
    if is_newer and all(each.kind == NewerVersion.code for each in result.findings):
        raise SystemExit(ExitCode.NEWER_VERSION)
    if result.findings:
        raise SystemExit(ExitCode.FINDING)
    if all(each.state == "unavailable" for each in result.observations):
        raise SystemExit(ExitCode.COULD_NOT_RUN)


def _repeat(run_round: Callable[[], Round], interval_s: float, output: Output) -> None:
    """Run rounds until interrupted, and print what changes."""
    previous: Round | None = None
    while True:
        try:
            result = run_round()
        except MirrorError as error:
            if previous is None:
                raise
            error_console.print(f"round skipped: {error}")  # another command may hold the lock
        else:
            known = [] if previous is None else _describe_nodes(previous)
            for line in _describe_nodes(result):
                if line not in known:
                    error_console.print(line)
            seen = set() if previous is None else {each.id for each in previous.findings}
            new = [finding for finding in result.findings if finding.id not in seen]
            if new or previous is None:
                print_findings(output, new, result.status)
            previous = result
        time.sleep(interval_s)


def _describe_nodes(result: Round) -> Sequence[str]:
    labels = {"consistent": "agrees with the mirror", "forked": "CONFLICTS with the mirror"}
    return [
        f"{each.node.url}: {labels.get(each.state) or f'{each.state}: {each.error}'}"
        for each in result.observations
    ]


def _serve_metrics(watcher: Watcher, address: str) -> None:
    host, _, port = address.rpartition(":")
    registry = CollectorRegistry()
    registry.register(watcher)
    try:
        server, _ = start_http_server(int(port), host.strip("[]") or "127.0.0.1", registry)
    except (OSError, ValueError, OverflowError) as error:
        raise CommandError(
            f"cannot serve metrics on {address}: {error}", "Pass a free HOST:PORT."
        ) from None
    click.get_current_context().call_on_close(server.server_close)
    click.get_current_context().call_on_close(server.shutdown)
