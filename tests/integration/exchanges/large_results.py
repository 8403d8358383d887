"""Sets the limits for large or numerous exchanges, and reads their results and counters."""

from contextlib import closing
from pathlib import Path
from typing import Any

from support.node_pair import Pair

from contracts.grants import get_grant
from node.gateway.exchange.consumer.data_response import DataResponse

LONG_WINDOW_MS = 600_000
"""A release window long enough for a slow machine."""

ONE = {"id_number": "SYN-0001"}


def set_limits(folder: Path, **limits: int) -> None:
    """Add limits to the configuration of both nodes."""
    for name in ("registry", "service-desk"):
        with (folder / name / "node.toml").open("a", encoding="utf-8") as file:
            file.write("\n[limits]\n" + "".join(f"{k} = {v}\n" for k, v in limits.items()))


def first_column(received: DataResponse) -> list[Any]:
    """Return the first column of every row, and close the result."""
    with closing(received):
        return [
            row[0] for number in range(received.chunks) for row in received.read_chunk(number).rows
        ]


async def wait_for_counters(pair: Pair, exchanges: int, *, voided: int = 0) -> None:
    """Return the grant's counters once this many exchanges are acknowledged and the rest voided."""
    async for _ in pair.provider.node.events.heights(-1, certified=True):
        known = get_grant(pair.provider.node.view(), pair.grant_id)
        assert known is not None
        if known.acknowledged == exchanges:
            assert (known.exchanges, known.voided) == (exchanges + voided, voided)
            return
