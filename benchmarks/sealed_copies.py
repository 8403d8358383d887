"""Workload `sealed-copies`: what a lookup costs under rules 2, compared with rules 1.

Both consortia run at the same time under the same load, so a machine's drift affects them alike.
The CPU time includes the background pass that follows the lookups.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from benchmarks.city_traffic import RUN_S, Traffic
from benchmarks.figures import Figures
from benchmarks.machine import process_cpu_s
from benchmarks.personal_data import CLIENTS, CONSUMER, share
from benchmarks.registers import run_database
from benchmarks.settings import Settings
from common.leveldb import DB
from ledger.genesis import Setting
from node.gateway.exchange.sealed_copies.depositor import INTERVAL_S


def sealed_copies(directory: Path, settings: Settings, *_: object) -> Iterator[Figures]:
    """CPU time and the consumer's vault per lookup, without and with sealed copies."""
    for clients in (1, CLIENTS):
        with run_database(directory / str(clients)) as database, ExitStack() as stack:
            runs = [
                stack.enter_context(
                    share(directory / f"{clients}-{n}", settings, database, Setting("rules", n))
                )
                for n in (1, 2)
            ]
            clusters = [nodes.cluster for nodes, _ in runs]
            before_s = [sum(map(process_cpu_s, each.pids())) for each in clusters]
            lookups = asyncio.run(_run_together([traffic for _, traffic in runs], clients))
            cpu_ms = [
                1e3 * (sum(map(process_cpu_s, cluster.pids())) - start_s) / count
                for cluster, start_s, count in zip(clusters, before_s, lookups, strict=True)
            ]
        vault_kb = [_measure_vault_kb(each[CONSUMER].folder) for each in clusters]
        yield {
            f"{clients} in flight: CPU ms per lookup, rules 1": cpu_ms[0],
            f"{clients} in flight: CPU per lookup, rules 2 ÷ rules 1": cpu_ms[1] / cpu_ms[0],
            f"{clients} in flight: further kB per lookup in the vault": vault_kb[1] - vault_kb[0],
        }


async def _run_together(loads: Sequence[Traffic], clients: int) -> list[int]:
    runs = await asyncio.gather(*(each.run_clients(clients, RUN_S) for each in loads))
    await asyncio.sleep(INTERVAL_S + 5)
    return [each.operations for each in runs]


def _measure_vault_kb(node_directory: Path) -> float:
    """Return the size of a stopped node's compacted vault per exchange."""
    path = node_directory / "spool" / "vault"
    with closing(DB(str(path))) as store:
        store.compact_range(start=b"\0", stop=b"\xff")
        exchanges = sum(1 for _ in store.iterator(prefix=b"x", include_value=False))
    return sum(each.stat().st_size for each in path.glob("*.ldb")) / exchanges / 1e3
