"""`run`, `maintenance` and `dev`: run or drain a node."""

import asyncio
import contextlib
import gc
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from common.number_declaration import patterns_option
from node.admin.commands.options import config_option, handle_errors
from node.admin.output import flush_result, report
from node.config import Config
from node.errors import NodeError
from node.ownership import become_owner, load_config_as_owner
from node.system import logs


@click.command()
@config_option
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    show_default=True,
    help="Minimum severity to log.",
)
@handle_errors
def run(config_path: Path, log_level: Any) -> None:
    """Run the node.

    As root, it first becomes the owner of the node's directory.

    SIGTERM or SIGINT stops it, and SIGHUP reloads the configuration. A reload covers `[http]`
    (except `listen` and switching TLS on or off), `[peers]`, `[sources]`, the tokens, and the TLS
    certificate and key. Changed settings that need a restart are logged. If any file is invalid,
    nothing is reloaded and the `reload-failed` alarm gives the reason.

    \b
    concordat-node run --config /var/lib/concordat/node.toml --log-level info
    """
    import uvloop

    gc.disable()  # imports create no garbage worth collecting
    from node.admin.server.main import serve
    from node.admin.server.tracing import export_traces

    gc.freeze()  # so that later collections skip the objects that the imports created
    gc.enable()
    logs.configure(level=log_level)
    config = load_config_as_owner(config_path)
    with export_traces(f"concordat-{config.node.department}"):
        uvloop.run(serve(config, ready=_ready_callback(config)))


def _ready_callback(config: Config) -> Callable[[Any], None]:
    def ready(_: Any) -> None:
        scheme = "https" if config.http.tls_certificate else "http"
        url = f"{scheme}://{config.http.listen}"
        report(f"ready {url}", url=url)
        flush_result(on_one_line=True)

    return ready


@click.command()
@click.argument("state", type=click.Choice(["on", "off"]))
@config_option
@click.option("--timeout-seconds", "timeout", default=60, show_default=True, help="Maximum wait.")
@click.option("--force", is_flag=True, help="Drain even if the ledger stops without this node.")
@handle_errors
def maintenance(state: str, config_path: Path, timeout: int, force: bool) -> None:
    """Drain this node before a stop, or return it to service.

    With `on`, the node transfers leadership, and GET /readyz returns 503 so that a load balancer
    stops routing to it. Other departments' requests move to the department's other nodes, if any
    respond. The command returns once no exchange is in progress; then stop the node. It exits with
    1 if the timeout expires first, or if too few other voters are working to keep the ledger
    running. A restart ends maintenance mode.

    \b
    concordat-node maintenance on
    """
    from node.admin.server.drain import DrainStatus, enter_maintenance, leave_maintenance

    config = load_config_as_owner(config_path)
    if state == "off":
        asyncio.run(leave_maintenance(config))
        report(
            "maintenance is off: this node serves applications again, and may become leader",
            maintenance=False,
        )
        return

    pending_work = ""

    def print_progress(status: DrainStatus) -> None:
        nonlocal pending_work
        pending_work = (
            f"{status.exchanges} exchanges are in progress"
            + ", and it is the leader" * status.is_leader
        )
        click.echo(f"waiting: {pending_work}")

    drain = enter_maintenance(config, timeout_s=timeout, force=force, on_progress=print_progress)
    if not asyncio.run(drain):
        remedy = "Wait, or cancel with `maintenance off`."
        raise NodeError(f"this node is not drained yet: {pending_work}", remedy=remedy)
    report("this node is drained: stop it now, or cancel with `maintenance off`", maintenance=True)


@click.command()
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False), required=False)
@click.option(
    "--http-listen",
    default="127.0.0.1:8400",
    show_default=True,
    help="host:port of the first HTTP API. The ports after it are used too; 0 chooses free ones.",
)
@click.option(
    "--department",
    "names",
    multiple=True,
    metavar="NAME",
    help="Run this department, without sample data, instead of the three samples; repeatable.",
)
@patterns_option
@handle_errors
def dev(
    directory: Path | None,
    http_listen: str,
    names: tuple[str, ...],
    number_patterns: tuple[str, ...],
) -> None:
    """Run a consortium for development.

    By default, it has three departments with sample data, and prints a first request to try. All
    departments run in one process, each on its own port. The tokens are fixed and easy to guess, so
    do not expose the ports beyond this machine. SIGHUP reloads all nodes, as with `run`. With
    --json, one line with the URLs and tokens is printed once they are ready.

    \b
    concordat-node dev --department tax --department portal \\
        --number-pattern '[0-9]{9}' --http-listen 127.0.0.1:0
    """
    import uvloop  # asyncio's loop leaves Nagle's algorithm on: an exchange would wait 40 ms

    from node.admin.dev import DEPARTMENTS
    from node.admin.dev_server import run_dev
    from node.admin.server.tracing import export_traces

    if directory is not None:
        existing = (path.parent.name for path in directory.glob("*/node.toml"))
        for name in sorted({*existing, *(names or DEPARTMENTS)}):
            _, directory = become_owner(directory / name / "node.toml", directory)
    logs.configure(level="warning")
    # SIGTERM and SIGINT cancel the main task.
    with export_traces("concordat-dev"), contextlib.suppress(asyncio.CancelledError):
        uvloop.run(
            run_dev(directory, http_listen=http_listen, names=names, patterns=number_patterns)
        )
