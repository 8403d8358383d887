"""`concordat node`: show the status of a node."""

import click

from cli.client import connect, node_options
from cli.output import JsonOption, console, emit_json, fields, table


@click.group()
def node() -> None:
    """State of a node."""


@node.command("status")
@node_options
@JsonOption
def node_status(url: str, token: str | None, as_json: bool) -> None:
    """Show whether a node is healthy, its checks, role, heights and peers.

    The checks are those of `concordat-node doctor`.
    """
    value = connect(url, token).get("/v1/status")
    if as_json:
        emit_json(value)
        return
    peers, checks = value.pop("peers"), value.pop("checks")
    names = {peer["node_id"]: peer["department"] for peer in peers}
    names[value["node_id"]] = value["department"]
    value["leader"] = names.get(value["leader"], value["leader"])
    fields(f"{value['department']} at {url}", value)
    table(
        "peers",
        ("department", "node", "connected", "match index"),
        [
            (peer["department"], peer["node_id"][:16], peer["connected"], peer["match_index"])
            for peer in peers
        ],
    )
    for check in checks:
        console.print(f"{check['state']:8} {check['name']:12} {check['text']}", markup=False)
        if check["remedy"]:
            console.print(f"{'':8} {'what to do:':12} {check['remedy']}", markup=False)
