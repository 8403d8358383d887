"""The `trial` container of `docker/compose.yaml`.

On the first start it creates the consortium of `node.admin.dev` in the departments' volumes. It
then serves the registry's sample API, and prints instructions once all nodes are ready.

Each department's volume is mounted at /trial/DEPARTMENT. The nodes, which run in containers of
their own, do not start before /trial/shared/complete exists.
"""

import json
import os
import shutil
import signal
import threading
import time
from contextlib import AsyncExitStack, closing, suppress
from dataclasses import replace
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import click
import uvicorn
import uvloop

from common.paths import is_directory, path_exists
from node.admin import sample_api
from node.admin.commands.options import handle_errors
from node.admin.dev import (
    DEPARTMENTS,
    Addresses,
    add_sample_sources,
    create_consortium,
    dev_token,
    publish_sample_data,
    write_tokens,
)
from node.admin.server.wiring import run_node
from node.config import load_config
from node.errors import ConfigInvalid
from node.replication.credentials.identity import load_genesis
from node.roles import ROLES
from node.system import logs
from node.system.files import write_atomically

_BASE = Path("/trial")
_STARTED = _BASE / "shared" / "started"
_COMPLETE = _BASE / "shared" / "complete"
"""Contains the id of the sample grant."""

_READY = Path("/tmp/ready")  # noqa: S108 (private to the container; read by its health check)
_API_PORT = 8406
_PROXY_PORTS = (8404, 8400, 8405)
"""The port of each department inside the nginx container, as in docker/trial/nginx.conf."""


@click.command()
@click.argument("published_ports", type=int, nargs=len(DEPARTMENTS))
@handle_errors
def main(published_ports: tuple[int, ...]) -> None:
    """Set up the trial and serve its sample API. The arguments are the ports on the host."""
    # Process 1 would ignore the signal. The set-up may be interrupted anywhere.
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])  # compose.yaml has blocked it
    logs.configure(level="error")
    _READY.unlink(missing_ok=True)
    _check_volumes()
    if not path_exists(_COMPLETE):
        _set_up()
    threading.Thread(target=_announce, args=(published_ports,), daemon=True).start()
    app = sample_api.create_app(_BASE / "registry" / "residents.db")
    host = "0.0.0.0"  # noqa: S104 (the port is not published)
    uvicorn.run(app, host=host, port=_API_PORT, ws="none", log_config=None, log_level="error")


def _check_volumes() -> None:
    """Refuse to continue if only some of the volumes have been removed."""
    has_node = [path_exists(_BASE / name / "node.toml") for name in DEPARTMENTS]
    is_node_missing = path_exists(_COMPLETE) and not all(has_node)
    is_shared_missing = any(has_node) and not path_exists(_STARTED)
    if is_node_missing or is_shared_missing:
        raise ConfigInvalid(
            "some of the trial's volumes are missing",
            remedy="Delete the others with `docker compose down -v`, and start again.",
        )


def _set_up() -> None:
    """Create the consortium, after discarding what an interrupted attempt has left."""
    click.echo("creating a trial consortium with sample data")
    write_atomically(_STARTED, b"")
    for path in [path for name in DEPARTMENTS for path in (_BASE / name).iterdir()]:
        if is_directory(path):
            shutil.rmtree(path)
        else:
            path.unlink()
    addresses = {name: Addresses("0.0.0.0:8400", f"{name}:7400") for name in DEPARTMENTS}
    create_consortium(_BASE, addresses)
    add_sample_sources(_BASE, f"trial:{_API_PORT}")
    for name in DEPARTMENTS:
        write_tokens(_BASE / name)
    grant_id = uvloop.run(_write_first_records())
    os.sync()
    write_atomically(_COMPLETE, grant_id.encode())


async def _write_first_records() -> str:
    """Run all nodes in this process, on loopback addresses, and return the sample grant's id."""
    genesis = load_genesis(_BASE / "registry" / "genesis.json").genesis
    addresses = {name: f"127.0.0.1:{7401 + number}" for number, name in enumerate(DEPARTMENTS)}
    peers = {
        each.nodes[0].node_id.hex(): addresses[each.department] for each in genesis.departments
    }
    async with AsyncExitStack() as stack:
        departments = []
        for name in DEPARTMENTS:
            config = load_config(_BASE / name / "node.toml")
            config = replace(config, rpc=replace(config.rpc, listen=addresses[name]), peers=peers)
            departments.append(await stack.enter_async_context(run_node(config)))
        return await publish_sample_data(_BASE, departments)


def _announce(published_ports: tuple[int, ...]) -> None:
    click.echo("waiting for nginx and the nodes")
    while not all(_is_ready(port) for port in _PROXY_PORTS):
        time.sleep(1)
    click.echo(_format_instructions(published_ports, _COMPLETE.read_text(encoding="ascii")))
    _READY.touch()


def _is_ready(port: int) -> bool:
    connection = HTTPConnection("nginx", port, timeout=5)  # ignores proxy variables
    with suppress(OSError, HTTPException), closing(connection):
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    return False


def _format_instructions(published_ports: tuple[int, ...], grant_id: str) -> str:
    ports = dict(zip(DEPARTMENTS, published_ports, strict=True))
    consoles = "\n".join(
        f"  http://{f'{name}.localhost:{port}/console':36} {dev_token(name, 'steward')}"
        for name, port in ports.items()
    )
    curl = (
        f"curl -H 'Authorization: Bearer {dev_token('service-desk', 'app')}' "
        f"http://127.0.0.1:{ports['service-desk']}"
    )
    exchange = {
        "grant_id": grant_id,
        "purpose": "dpv:ResearchAndDevelopment",
        "case": "A-1",
        "query": {"where": {"id_number": "SYN-0001"}},
    }
    return f"""
The trial consortium is ready. Do not give it real data: one process created all of its keys,
and its tokens are public.

Open a department's console, and sign in with its token:
{consoles}
For another role, replace steward with: {", ".join(role for role in ROLES if role != "steward")}

As the service desk, query the registry's database and call its REST API:
  {curl}/v1/exchanges -H 'Content-Type: application/json' -d '{json.dumps(exchange)}'
  {curl}/v1/services/registry/residence/residents/SYN-0001

docs/guides/containers.md explains how to add Prometheus and Grafana, and how to start afresh.
"""


if __name__ == "__main__":
    main()
