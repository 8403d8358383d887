"""Creates the directories of nodes that a test runs in its own process."""

from collections.abc import Sequence
from pathlib import Path

from ledger.genesis import ResidentNumber, Setting
from node.admin import dev


def create_nodes(
    base: Path,
    names: Sequence[str],
    http_listen: str,
    *,
    settings: Sequence[Setting] = (),
    resident_number: ResidentNumber = dev.RESIDENT_NUMBER,
) -> None:
    """Create nodes whose peer ports follow that of `http_listen`. The first has three residents."""
    port = int(http_listen.rpartition(":")[2])
    addresses = {
        name: dev.Addresses(http_listen, f"127.0.0.1:{port + number}")
        for number, name in enumerate(names, start=1)
    }
    dev.create_consortium(base, addresses, resident_number, settings)
    dev.add_residents(base / names[0])
