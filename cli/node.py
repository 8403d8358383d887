"""`concordat node`: show the status of a node."""

from typing import Any

import click

from cli.client import connect, node_options
from cli.output import Output, console, output_options, print_fields, print_labelled, print_table
from common.click_help import SectionedGroup


@click.group(cls=SectionedGroup)
def node() -> None:
    """Inspect a node."""


@node.command("status")
@node_options
@output_options
def node_status(url: str, token: str | None, output: Output) -> None:
    """Show a node's health checks, role, heights and peers.

    The checks are the same as those of `concordat-node doctor`.
    """
    status = connect(url, token).get("/v1/status")
    output.result(status, lambda: _print_status(url, status))


def _print_status(url: str, status: dict[str, Any]) -> None:
    peers, checks = status.pop("peers"), status.pop("checks")
    names = {peer["node_id"]: peer["department"] for peer in peers}
    names[status["node_id"]] = status["department"]
    status["leader"] = names.get(status["leader"], status["leader"])
    print_fields(f"{status['department']} at {url}", status)
    print_table(
        "peers",
        ("department", "node", "connected", "match index"),
        [
            (peer["department"], peer["node_id"][:16], peer["connected"], peer["match_index"])
            for peer in peers
        ],
    )
    for check in checks:
        print_labelled(f"{check['state']:8} {check['name']:12} ", check["text"])
        label = f"{'':8} {'what to do:':12} "
        if check["remedy"].endswith(";"):  # a line break could change the SQL statement
            console.print(label + check["remedy"])
        elif check["remedy"]:
            print_labelled(label, check["remedy"])
