"""Common decisions of departments over their nodes' HTTP interfaces, and admission of newcomers."""

import json
from collections.abc import Iterable
from functools import partial
from typing import Any

from demo.cluster import Cluster, Department, program, run
from faults.load import wait_for

from cli.client import Client
from cli.output import Failure

ROLES = ("steward", "operator", "delegate")


def newcomer(cluster: Cluster, name: str) -> Department:
    """Make a department that is not a founder, to be admitted. Its node does not run yet."""
    http_port, rpc_port = cluster.spare_ports
    made = Department(name, cluster.folder / name, http_port, rpc_port)
    run(
        program(
            "concordat-node",
            *("init", str(made.folder), "--join", str(cluster.genesis)),
            *("--department", name, "--title", name.title()),
            *("--rpc-address", f"{made.host}:{rpc_port}"),
            *("--rpc-listen", f"{made.host}:{rpc_port}"),
            *("--http-listen", f"{made.host}:{http_port}"),
        )
    )
    for role in ROLES:
        arguments = ("token", "add", role, "--role", role)
        config = ("--config", str(made.folder / "node.toml"))
        made.tokens[role] = run(program("concordat-node", *arguments, *config)).strip()
    return made


def admitted(cluster: Cluster, joining: Department, *, by: Iterable[str]) -> None:
    """Let these departments admit a newcomer, and add it to the cluster."""
    cluster.departments[joining.name] = joining
    enrolment = json.loads((joining.folder / f"{joining.name}.enrolment.json").read_text())
    decided(cluster, by=by, action="admit-department", enrolment=enrolment)


def decided(cluster: Cluster, *, by: Iterable[str], **action: Any) -> None:
    """Let the first department propose an action, and as many others as necessary approve it."""
    first, *others = (cluster[name].client("delegate") for name in by)
    body = {"action": action, "reason": "as agreed"}
    path = f"/v1/proposals/{first.post('/v1/proposals', body)['record_id']}"
    missing = first.get(path)["needed"] - 1
    for other in others[:missing]:
        wait_for(partial(_is_there, other, path), "the proposal to come here")
        other.post(f"{path}/ballot", {"approves": True})
    wait_for(lambda: first.get(path)["status"] == "decided", "it to be decided")


def _is_there(client: Client, path: str) -> bool:
    """Return True if the node has it already."""
    try:
        client.get(path)
    except Failure:
        return False
    return True
