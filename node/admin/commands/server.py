"""`run`, `maintenance` and `dev`: run or drain a node."""

import asyncio
import contextlib
import gc
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from node.admin.commands.options import ConfigOption, explained
from node.config import Config, load_config
from node.system import logs


@click.command()
@ConfigOption
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    show_default=True,
    help="The least severe lines that are logged.",
)
@explained
def run(config_path: Path, log_level: Any) -> None:
    """Run the node until SIGTERM or SIGINT; SIGHUP reloads.

    On SIGHUP the node reads again: `[http]` (but not `listen`, nor whether there is TLS), the
    addresses in `[peers]`, `[sources]`, tokens, certificate and key. The log names settings that
    count from the next start. If one of them cannot be used, all stay as they were, and the alarm
    `not-reloaded` says why.

    \b
    concordat-node run --config /var/lib/concordat/node.toml --log-level info
    """
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # until the node listens for it
    import uvloop

    gc.disable()  # nothing of what a start loads is garbage
    from node.server.main import serve

    gc.enable()
    logs.configure(level=log_level)
    config = load_config(config_path)
    uvloop.run(serve(config, ready=_announce(config)))


def _announce(config: Config) -> Callable[[Any], None]:
    def ready(_: Any) -> None:
        scheme = "https" if config.http.tls_certificate else "http"
        click.echo(f"ready {scheme}://{config.http.listen}")
        sys.stdout.flush()

    return ready


@click.command()
@click.argument("state", type=click.Choice(["on", "off"]))
@ConfigOption
@click.option("--timeout", default=60, show_default=True, help="Longest wait, seconds.")
@explained
def maintenance(state: str, config_path: Path, timeout: int) -> None:
    """Hand this node's work to others before it stops, or take part fully again.

    `on`: GET /readyz answers 503, so that a load balancer sends no more apps. The node hands over
    leadership. The command ends once no exchange is under way: then stop the node. A new start ends
    maintenance. Exit 1 if the node still has work after the timeout.

    \b
    concordat-node maintenance on
    """
    from node.server.drain import WorkLeft, begin, end

    config = load_config(config_path)
    if state == "off":
        asyncio.run(end(config))
        click.echo("this node serves apps again, and may lead")
        return

    left = ""

    def told(work: WorkLeft) -> None:
        nonlocal left
        left = f"{work.exchanges} exchanges are under way" + ", and it leads" * work.leads
        click.echo(f"waiting: {left}")

    if not asyncio.run(begin(config, timeout_s=timeout, told=told)):
        text = f"this node still has work: {left}. Wait, or end this with `maintenance off`"
        click.echo(text, err=True)
        sys.exit(1)
    click.echo("this node has no more work: stop it now, or end this with `maintenance off`")


@click.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False), required=False)
@click.option(
    "--http-listen", default="127.0.0.1:8400", show_default=True, help="Where apps reach it."
)
@explained
def dev(folder: Path | None, http_listen: str) -> None:
    """Run a consortium of three departments with sample data, for developers of apps.

    All three run in one process, each at an address of its own. The command prints a line for each
    thing to try. The tokens are the same after each start, and anybody can guess them: keep the
    addresses on this machine. SIGHUP reloads all three, as it does with `run`.
    """
    import uvloop  # asyncio's loop leaves Nagle's algorithm on: an exchange would wait 40 ms

    from node.admin.dev import run_dev

    logs.configure(level="warning")
    with contextlib.suppress(asyncio.CancelledError):  # SIGTERM, SIGINT
        uvloop.run(run_dev(folder, http_listen=http_listen))
