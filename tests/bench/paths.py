"""The files and functions that one record, one exchange and one proof pass through on three nodes.

    PYTHONPATH=tests python -m bench.paths [LIST]

`concordat-node dev` runs three departments in one process. A profiler notes each of our functions
that runs between a request and its answer, on all three nodes and in their threads. Files are left
out if only functions ran that idle nodes run too. A function counts if it ran in most of several
tries, so that a health check at the same time changes nothing. `LIST` is a file for the lists.
"""

import asyncio
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from types import FrameType
from typing import Any

import httpx2

from bench.cluster import DAY_MS, Authors
from cli.demo.cluster import free_ports
from contracts.grants import GrantRequest
from contracts.limits import Limits
from node.operator.dev import run_dev

ROOT = Path(__file__).resolve().parents[2]
OURS = tuple(f"{ROOT / name}/" for name in ("ledger", "consensus", "contracts", "audit", "node"))
DESK = "service-desk"
PURPOSE = "dpv:ResearchAndDevelopment"

Seen = dict[str, set[str]]
"""Names of functions by file."""

TRIES = 3
"""Requests of each kind, and looks at idle nodes, that are compared."""


class Tracer:
    """Recorder of our functions, in every thread that starts after it."""

    def __init__(self) -> None:
        self._seen: Seen | None = None
        sys.setprofile(self._hear)
        threading.setprofile(self._hear)

    def during(self, act: Callable[[], object]) -> Seen:
        """Return the functions that start while `act` runs in this thread."""
        seen = self._seen = defaultdict(set)
        act()
        self._seen = None
        return seen

    def _hear(self, frame: FrameType, event: str, _: object) -> None:
        path = frame.f_code.co_filename
        if event == "call" and self._seen is not None and path.startswith(OURS):
            self._seen[path[len(str(ROOT)) + 1 :]].add(frame.f_code.co_qualname)


def traced(tracer: Tracer, url: str, folder: Path) -> dict[str, Seen]:
    """Return the functions for a record, an exchange and a proof, after a first one of each."""
    with httpx2.Client(base_url=url, trust_env=False, timeout=60) as client:

        def ask(method: str, path: str, role: str = "app", **more: Any) -> Any:
            headers = {"Authorization": f"Bearer cct_dev-{DESK}-{role}"}
            return client.request(method, path, headers=headers, **more).raise_for_status().json()

        authors = Authors(
            bytes.fromhex(ask("GET", "/v1/status")["ledger_id"]), {DESK: folder / DESK}
        )
        [grant] = ask("GET", "/v1/grants")["items"]
        now_ms = time.time_ns() // 1_000_000

        def record() -> None:
            wanted = GrantRequest(
                provider="registry",
                dataset="residents",
                fields=("name",),
                purpose=PURPOSE,
                description="a trace",
                legal_basis="dpv:Consent",
                legal_reference="none",
                valid_from_ms=now_ms,
                valid_until_ms=now_ms + DAY_MS,
                limits=Limits(),
                onward=False,
            )
            raw = authors.record(DESK, "grant.request", wanted)
            ask("POST", "/v1/records", "steward", content=raw)

        def exchange() -> None:
            query = {"where": {"id_number": "SYN-0001"}}
            asked = {"grant_id": grant["grant_id"], "purpose": PURPOSE, "case": "1", "query": query}
            ask("POST", "/v1/exchanges", json=asked)

        def proof() -> None:
            ask("GET", f"/v1/records/{grant['grant_id']}/proof")

        found = {}
        for act in (record, exchange, proof):
            act()
            looks, tries = [], []
            for _ in range(TRIES):
                time.sleep(1)  # the nodes finish what the request before left to do
                looks.append(tracer.during(lambda: time.sleep(2)))
                tries.append(tracer.during(act))
            idle, seen = usual(looks), usual(tries)
            found[act.__name__] = {
                path: names for path, names in seen.items() if names - idle.get(path, set())
            }
    return found


def usual(several: list[Seen]) -> Seen:
    """Return the functions that ran in more than half of these times."""
    times = Counter((path, name) for seen in several for path in seen for name in seen[path])
    found: Seen = defaultdict(set)
    for (path, name), count in times.items():
        if 2 * count > len(several):
            found[path].add(name)
    return found


async def _listens(address: str) -> bool:
    host, _, port = address.partition(":")
    try:
        _, writer = await asyncio.open_connection(host, int(port))
    except ConnectionRefusedError:
        return False
    writer.close()
    return True


async def main() -> None:
    """Print the counts."""
    tracer = Tracer()
    address = f"127.0.0.1:{free_ports(6)[0]}"
    with TemporaryDirectory() as folder:
        base = Path(folder) / "dev"
        dev = asyncio.create_task(run_dev(base, http_listen=address))
        try:
            while not dev.done() and not await _listens(address):
                await asyncio.sleep(0.1)
            found = await asyncio.to_thread(traced, tracer, f"http://{address}", base)
        finally:
            dev.cancel()
            await asyncio.wait([dev])
    for name, seen in found.items():
        functions = sum(map(len, seen.values()))
        sys.stderr.write(f"{name}: {len(seen)} files, {functions} functions\n")
    if len(sys.argv) > 1:
        with Path(sys.argv[1]).open("w", encoding="utf-8") as file:
            for name, seen in found.items():
                for path, names in sorted(seen.items()):
                    file.write(f"{name} {path}: {', '.join(sorted(names))}\n")


if __name__ == "__main__":
    asyncio.run(main())
