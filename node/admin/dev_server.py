"""`concordat-node dev`: runs a development consortium in one process."""

import asyncio
import os
import shlex
import signal
import socket
import sysconfig
import tempfile
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from pathlib import Path

import click
import structlog
import uvicorn

from common.number_declaration import parse_declaration
from common.paths import path_exists
from node.admin import sample_api
from node.admin.dev import (
    API_DESCRIPTION,
    DEPARTMENTS,
    RESIDENT_NUMBER,
    TITLE,
    Addresses,
    add_sample_sources,
    create_consortium,
    dev_token,
    publish_sample_data,
    write_tokens,
)
from node.admin.init import check_names
from node.admin.output import flush_result, report
from node.admin.server.http_server import HttpServer
from node.admin.server.main import bind_http_socket
from node.admin.server.reload import hot_reload
from node.admin.server.wiring import run_node
from node.config import load_config, parse_address
from node.errors import ConfigInvalid, Unavailable
from node.gateway.drafting import config_editor
from node.replication.credentials.identity import load_genesis
from node.replication.storage.leveldb import is_locked
from node.roles import ROLES
from node.system.listener import format_address
from node.web.handlers.context import DepartmentContext
from node.web.tls_certificate import HttpCertificate

SAMPLE_PORT_OFFSETS = dict(zip(DEPARTMENTS, ((4, 1), (0, 2), (5, 3)), strict=True))
"""The offsets of each sample department's HTTP and peer ports from the base port."""

_API_PORT_OFFSET = 6
_SAMPLE_GUIDE = "get-started/build-an-application.md"
_TESTING_GUIDE = "guides/testing-an-application.md"


async def run_dev(
    directory: Path | None, *, http_listen: str, names: Sequence[str], patterns: tuple[str, ...]
) -> None:
    """Run the consortium until SIGTERM or SIGINT. Without `directory`, its data is temporary.

    Args:
        names: The departments of a consortium without sample data.
        patterns: Those of the resident number. An existing consortium needs neither argument.

    Raises:
        ConfigInvalid: The directory contains something else.
        Unavailable: A port is in use.
    """
    for name in names:
        check_names(department=name, title=name)
    with ExitStack() as stack, tempfile.TemporaryDirectory(prefix="concordat-dev-") as temporary:
        base = directory or Path(temporary)
        founders = _read_founders(base, names, patterns)
        has_samples = path_exists(base / DEPARTMENTS[0] / API_DESCRIPTION) or not (
            founders or names
        )
        offsets = {
            name: (2 * number, 2 * number + 1)
            for number, name in enumerate(founders or sorted(set(names)))
        }

        def bind(offset: int, host: str | None = None) -> socket.socket:
            return stack.enter_context(_bind(http_listen, offset, host))

        sockets = {
            name: (bind(http), bind(rpc, "127.0.0.1"))
            for name, (http, rpc) in (SAMPLE_PORT_OFFSETS if has_samples else offsets).items()
        }
        api_socket = bind(_API_PORT_OFFSET, "127.0.0.1") if has_samples else None
        addresses = {name: Addresses(*map(_get_address, pair)) for name, pair in sockets.items()}
        if not founders:
            if has_samples or not patterns:
                patterns = tuple(dict.fromkeys((*patterns, *RESIDENT_NUMBER.patterns)))
            number = parse_declaration(
                RESIDENT_NUMBER.title, patterns, RESIDENT_NUMBER.translations
            )
            create_consortium(base, addresses, number)
            if api_socket is not None:
                add_sample_sources(base, _get_address(api_socket))
        _save_addresses(base, addresses)
        if api_socket is not None:
            stack.enter_context(_serve_sample_api(base / DEPARTMENTS[0], api_socket))
        await _serve(base, sockets, has_samples=has_samples)


def _read_founders(base: Path, names: Sequence[str], patterns: Sequence[str]) -> list[str]:
    """Return the departments of the consortium in a directory, or none if it is yet to be created.

    Raises:
        ConfigInvalid: It contains other nodes, is running, or differs from the names or patterns.
    """
    found = sorted(path.parent.name for path in base.glob("*/node.toml"))
    if not found:
        return []
    remedy = "Use an empty or new directory."
    path = base / found[0] / "genesis.json"
    genesis = load_genesis(path).genesis if path_exists(path) else None
    if genesis is None or genesis.title != TITLE:
        raise ConfigInvalid(f"{base} does not contain a development consortium", remedy=remedy)
    config = load_config(base / found[0] / "node.toml")
    if is_locked(config.path(config.node.data)):  # its ports must stay in its node.toml files
        raise ConfigInvalid(
            f"{base} is already running", remedy="Stop it, or use another directory."
        )
    founders = [entry.department for entry in genesis.departments]
    declared = genesis.resident_number.patterns if genesis.resident_number else ()
    if (names and set(names) != set(founders)) or not set(patterns) <= set(declared):
        raise ConfigInvalid(
            f"{base} already contains a consortium of {', '.join(founders)}, whose resident "
            f"numbers match {' or '.join(declared)}",
            remedy=f"{remedy} To run this one, omit --department and --number-pattern.",
        )
    return founders


def _save_addresses(base: Path, addresses: Mapping[str, Addresses]) -> None:
    """Write this run's ports into each node.toml, if they differ from those of the previous run."""
    configs = {name: load_config(base / name / "node.toml") for name in addresses}
    if addresses == {name: (each.http.listen, each.rpc.listen) for name, each in configs.items()}:
        return
    genesis = load_genesis(base / min(addresses) / "genesis.json").genesis
    peers = {
        each.nodes[0].node_id.hex(): addresses[each.department].rpc for each in genesis.departments
    }
    for name, (http, rpc) in addresses.items():
        tables = {"http": {"listen": http}, "rpc": {"listen": rpc, "address": rpc}, "peers": peers}
        config_editor.update_tables(base / name / "node.toml", tables)


async def _serve(
    base: Path, sockets: Mapping[str, tuple[socket.socket, socket.socket]], *, has_samples: bool
) -> None:
    """Run each department's node on the ports of its HTTP and peer sockets."""
    sighup_events = [asyncio.Event() for _ in sockets]
    _install_signal_handlers(sighup_events)
    async with AsyncExitStack() as stack:
        departments = []
        for (name, (_, reserved)), sighup in zip(sockets.items(), sighup_events, strict=True):
            structlog.contextvars.bind_contextvars(department=name)
            write_tokens(base / name)
            config = load_config(base / name / "node.toml")
            reserved.close()  # the node binds its peer port itself
            department = await stack.enter_async_context(run_node(config))
            await stack.enter_async_context(hot_reload(department, HttpCertificate(config), sighup))
            departments.append(department)
        grant_id = await publish_sample_data(base, departments) if has_samples else None
        await _wait_for_leader(departments)
        servers = []
        for department, (listener, _) in zip(departments, sockets.values(), strict=True):
            listener.listen()  # queues connections until the server starts
            servers.append(HttpServer(department, listener))
        urls = {each.name: f"http://{each.config.http.listen}" for each in departments}
        _print_instructions(base.resolve(), urls, grant_id)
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


def _bind(http_listen: str, offset: int, host: str | None) -> socket.socket:
    """Bind a port above that of `http_listen`, or any free one if that is 0."""
    given_host, port = parse_address("--http-listen", http_listen)
    try:
        return bind_http_socket(format_address(host or given_host, port and port + offset))
    except Unavailable as error:
        remedy = (
            "If another program uses that port, pass `--http-listen 127.0.0.1:0` for free ones."
        )
        raise Unavailable(str(error), remedy=remedy) from None


def _get_address(bound: socket.socket) -> str:
    return format_address(*bound.getsockname()[:2])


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
    url = f"http://{_get_address(listener)}"
    # The port can differ from the previous run's.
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


def _print_instructions(base: Path, urls: Mapping[str, str], grant_id: str | None) -> None:
    """Print the URLs and tokens on one screen, with a block of commands if there is sample data."""
    width = max(map(len, urls))
    lines = [
        f"ready {urls['service-desk' if grant_id else min(urls)]}",
        "Consoles, and the tokens to sign in with:",
        *(
            f"  {name:{width}}  {url}/console  {dev_token(name, 'steward')}"
            for name, url in urls.items()
        ),
        "For another role, replace steward with app, auditor, delegate, dpo or operator.",
        "",
        *(_list_sample_commands(base, urls, grant_id) if grant_id else ()),
        f"After editing a node.toml in {base}, run: kill -HUP {os.getpid()}",
        f"Next: docs/{_SAMPLE_GUIDE if grant_id else _TESTING_GUIDE}. Press Ctrl-C to stop.",
    ]
    tokens = {name: {role: dev_token(name, role) for role in ROLES} for name in urls}
    report("\n".join(lines), directory=base, urls=urls, tokens=tokens, grant_id=grant_id)
    flush_result(on_one_line=True)


def _list_sample_commands(base: Path, urls: Mapping[str, str], grant_id: str) -> list[str]:
    return [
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
    ]
