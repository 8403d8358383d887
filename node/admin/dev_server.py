"""`concordat-node dev`: runs a development consortium in one process."""

import asyncio
import os
import shlex
import signal
import socket
import sysconfig
import tempfile
import threading
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from pathlib import Path

import click
import structlog
import uvicorn

from common.paths import path_exists
from node.admin import sample_api
from node.admin.dev import (
    _API_DESCRIPTION,
    _API_PORT_OFFSET,
    DEPARTMENTS,
    _http_addresses,
    create_sample_consortium,
    dev_token,
    publish_sample_data,
    write_tokens,
)
from node.admin.output import flush_result, report
from node.admin.server.http_server import HttpServer
from node.admin.server.main import bind_http_socket
from node.admin.server.reload import hot_reload
from node.admin.server.wiring import run_node
from node.config import load_config
from node.errors import ConfigInvalid, Unavailable
from node.gateway.drafting import config_editor
from node.roles import ROLES
from node.system.listener import format_address, to_dialable_host
from node.web.handlers.context import DepartmentContext
from node.web.tls_certificate import HttpCertificate


async def run_dev(directory: Path | None, *, http_listen: str) -> None:
    """Run the consortium until SIGTERM or SIGINT. Without `directory`, its data is temporary.

    Raises:
        ConfigInvalid: The directory contains something else.
        Unavailable: A port is in use.
    """
    addresses = _http_addresses(http_listen)
    api_address = f"127.0.0.1:{int(http_listen.rpartition(':')[2]) + _API_PORT_OFFSET}"
    with ExitStack() as sockets, tempfile.TemporaryDirectory(prefix="concordat-dev-") as temporary:
        listeners = [sockets.enter_context(_bind(address)) for address in addresses]
        api_listener = sockets.enter_context(_bind(api_address))
        base = directory or Path(temporary)
        if not path_exists(base / DEPARTMENTS[0]):
            create_sample_consortium(base, http_listen=http_listen, api_address=api_address)
        if not path_exists(base / DEPARTMENTS[0] / _API_DESCRIPTION):
            raise ConfigInvalid(
                f"{base} does not contain a consortium of {', '.join(DEPARTMENTS)}",
                remedy="Use an empty or new directory.",
            )
        sockets.enter_context(_serve_sample_api(base / DEPARTMENTS[0], api_listener))
        sighup_events = [asyncio.Event() for _ in DEPARTMENTS]
        _install_signal_handlers(sighup_events)
        async with AsyncExitStack() as stack:
            departments = []
            for name, sighup in zip(DEPARTMENTS, sighup_events, strict=True):
                structlog.contextvars.bind_contextvars(department=name)
                write_tokens(base / name)
                config = load_config(base / name / "node.toml")
                department = await stack.enter_async_context(run_node(config))
                await stack.enter_async_context(
                    hot_reload(department, HttpCertificate(config), sighup)
                )
                departments.append(department)
            grant_id = await publish_sample_data(base, departments)
            await _wait_for_leader(departments)
            servers = []
            for department, listener in zip(departments, listeners, strict=True):
                listener.listen()  # queues connections until the server starts
                servers.append(HttpServer(department, listener))
            _print_instructions(
                base.resolve(), dict(zip(DEPARTMENTS, addresses, strict=True)), grant_id
            )
            try:
                await asyncio.gather(*(server.serve() for server in servers))
            finally:
                for department in departments:
                    department.node.events.stop()


async def _wait_for_leader(departments: Sequence[DepartmentContext]) -> None:
    """Wait for a leader. After a restart, no write has been made that would have waited for one."""
    with suppress(TimeoutError):
        async with asyncio.timeout(30):
            for department in departments:
                while department.health.not_ready_reason() is not None:
                    await asyncio.sleep(0.05)


def _bind(address: str) -> socket.socket:
    try:
        return bind_http_socket(address)
    except Unavailable as error:
        remedy = "If another consortium uses that port, try `--http-listen 127.0.0.1:9400`."
        raise Unavailable(str(error), remedy=remedy) from None


def _install_signal_handlers(sighup_events: list[asyncio.Event]) -> None:
    """Stop all nodes on SIGTERM or SIGINT, and reload them on SIGHUP.

    A SIGHUP caused by closing the terminal stops them instead.
    """
    main_task = asyncio.current_task()
    assert main_task is not None
    in_terminal = signal.getsignal(signal.SIGHUP) != signal.SIG_IGN and _has_terminal()

    def reload() -> None:
        if in_terminal and not _has_terminal():
            main_task.cancel()
            return
        click.echo("each department reloads its node.toml; any errors are logged below", err=True)
        for event in sighup_events:
            event.set()

    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGHUP, reload)
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, main_task.cancel)


def _has_terminal() -> bool:
    try:
        with open("/dev/tty", "rb"):
            return True
    except OSError:
        return False


@contextmanager
def _serve_sample_api(registry: Path, listener: socket.socket) -> Iterator[None]:
    """Serve the sample API in a thread, where Uvicorn leaves the signal handlers alone."""
    host, port, *_ = listener.getsockname()
    url = f"http://{format_address(to_dialable_host(host), port)}"
    # The port differs from the previous run's if `--http-listen` does.
    config_editor.change_setting(registry / "node.toml", "residence", "url", url)
    app = sample_api.create_app(registry / "residents.db")
    config = uvicorn.Config(app, ws="none", lifespan="off", log_config=None, log_level="error")
    server = uvicorn.Server(config)
    listener.listen()
    thread = threading.Thread(target=server.run, args=([listener],), name="sample-api")
    thread.start()
    try:
        yield
    finally:
        server.should_exit = server.force_exit = True
        thread.join()


def _print_instructions(base: Path, addresses: dict[str, str], grant_id: str) -> None:
    """Print the URLs and tokens, and one block of commands, on one screen."""
    urls = {name: f"http://{address}" for name, address in addresses.items()}
    lines = [
        f"ready {urls['service-desk']}",
        "Consoles, and the tokens to sign in with:",
        *(f"  {name:13} {url}/console  {dev_token(name, 'steward')}" for name, url in urls.items()),
        "For another role, replace steward with app, auditor, delegate, dpo or operator.",
        "",
        "Paste this into a second terminal. It looks up a resident as the service desk's",
        "application, developer-app. Later commands run as the tax office's steward.",
        "",
        f'  export PATH={shlex.quote(sysconfig.get_path("scripts"))}:"$PATH"',
        f"  export URL={urls['service-desk']} TOKEN={dev_token('service-desk', 'app')}",
        f"  export GRANT={grant_id}",
        f"  export GENESIS={shlex.quote(str(base / 'service-desk' / 'genesis.json'))}",
        f"  concordat login {urls['tax-office']} --token {dev_token('tax-office', 'steward')}",
        "  concordat exchange get registry/residents --url $URL --token $TOKEN \\",
        "    --case A-1 --where id_number=SYN-0001",
        "",
        f"After editing a node.toml in {base}, run: kill -HUP {os.getpid()}",
        "Next: docs/get-started/build-an-application.md. Press Ctrl-C to stop.",
    ]
    tokens = {name: {role: dev_token(name, role) for role in ROLES} for name in urls}
    report("\n".join(lines), directory=base, urls=urls, tokens=tokens, grant_id=grant_id)
    flush_result()
