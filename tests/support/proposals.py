"""Helpers that pass governance proposals and admit departments through the HTTP API."""

import json
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Any

from cli.client import Client
from cli.output import CommandError
from support.cluster import Cluster, Department, build_command, run
from support.write_load import wait_for

ROLES = ("steward", "operator", "delegate")


def write_invitation(cluster: Cluster, name: str) -> Path:
    """Have the first department write an invitation for the department `name`."""
    member = next(iter(cluster.departments.values()))
    path = cluster.folder / f"{name}.invitation.json"
    options = ("-o", str(path), "--url", member.url, "--token", member.tokens["operator"])
    run(build_command("concordat", "consortium", "invite", *options))
    return path


def init_new_department(cluster: Cluster, name: str) -> Department:
    """Initialize the node of a department that is not a founder. The node is not started."""
    http_port, rpc_port = cluster.spare_ports
    department = Department(name, cluster.folder / name, http_port, rpc_port)
    run(
        build_command(
            "concordat-node",
            *("init", str(department.folder), "--join", str(cluster.genesis)),
            *("--department", name, "--title", name.title()),
            *("--rpc-address", f"{department.host}:{rpc_port}"),
            *("--rpc-listen", f"{department.host}:{rpc_port}"),
            *("--http-listen", f"{department.host}:{http_port}"),
        )
    )
    for role in ROLES:
        arguments = ("token", "add", role, "--role", role)
        config = ("--config", str(department.folder / "node.toml"))
        department.tokens[role] = run(build_command("concordat-node", *arguments, *config)).strip()
    return department


def admit_department(cluster: Cluster, department: Department, *, by: Iterable[str]) -> None:
    """Admit a new department by a vote of the departments `by`, and add it to the cluster."""
    cluster.departments[department.name] = department
    enrolment = json.loads((department.folder / f"{department.name}.enrolment.json").read_text())
    pass_proposal(cluster, by=by, action="admit-department", enrolment=enrolment)


def pass_proposal(cluster: Cluster, *, by: Iterable[str], **action: Any) -> None:
    """Propose an action as the first department in `by`, and approve it until it passes."""
    first, *others = (cluster[name].client("delegate") for name in by)
    body = {"action": action, "reason": "as agreed"}
    path = f"/v1/proposals/{first.post('/v1/proposals', body)['record_id']}"
    ballots_needed = first.get(path)["needed"] - 1
    for other in others[:ballots_needed]:
        wait_for(partial(_exists, other, path), "the proposal to replicate")
        other.post(f"{path}/ballot", {"approves": True})
    wait_for(lambda: first.get(path)["status"] == "decided", "the proposal to pass")


def _exists(client: Client, path: str) -> bool:
    try:
        client.get(path)
    except CommandError:
        return False
    return True
