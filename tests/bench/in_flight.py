"""Test of a thousand exchanges in flight and more: the limit holds, and nothing is lost.

There are three node processes. That many apps ask at the same moment, each for its own row. An app
that is refused because of the limit waits as long as `Retry-After` says, and asks again. In the end
each has its row. The ledger has as many receipts as rows were sent, each acknowledged.

    PYTHONPATH=tests:examples .venv/bin/python -m bench.in_flight --exchanges 1000 --more 100
"""

import asyncio
import json
import tempfile
import time
from collections import Counter
from pathlib import Path

import click
from demo.cluster import Cluster
from founding import found_here

from bench.cluster import NAMES
from bench.exchanges import CONSUMER, PROVIDER, PURPOSE, add_source, ask, offer, until_approved
from bench.wire import Connection

TIMEOUT_MS = 120_000
SETTLED_S_MAX = 120.0


async def one(app: Connection, grant_id: str, number: int, turned_away: Counter[str]) -> float:
    """Get an app's row. Returns the seconds it took, and counts refusals in `turned_away`."""
    body = {
        "grant_id": grant_id,
        "purpose": PURPOSE,
        "case": f"case {number}",
        "query": {"where": {"number": f"F-{number % 1_000}"}},
    }
    began = time.perf_counter()
    while True:
        path = f"/v1/exchanges?timeout_ms={TIMEOUT_MS}"
        answer = await app.request("POST", path, json.dumps(body).encode())
        if answer.status == 200:
            [row] = answer.json()["rows"]
            assert row[0] == f"F-{number % 1_000}", "an app got another's row"
            return time.perf_counter() - began
        if answer.status != 503 or "retry-after" not in answer.headers:
            raise RuntimeError(f"{answer.status}: {answer.body[:300]!r}")
        turned_away[answer.json()["title"]] += 1
        await asyncio.sleep(int(answer.headers["retry-after"]))


async def measure(cluster: Cluster, count: int) -> None:
    """Let `count` apps ask at once, and print the results."""
    department = cluster[CONSUMER]
    steward = Connection(department.host, department.http_port, department.tokens["steward"])
    grant_id = await ask(steward, "in flight")
    await until_approved(steward, grant_id, poll_s=0.01)
    apps = [
        Connection(department.host, department.http_port, department.tokens["app"])
        for _ in range(count)
    ]
    turned_away: Counter[str] = Counter()
    began = time.perf_counter()
    asking = [one(app, grant_id, number, turned_away) for number, app in enumerate(apps)]
    times = sorted(await asyncio.gather(*asking))
    lasted = time.perf_counter() - began
    steward.close()  # idle for longer than the node keeps a connection
    async with asyncio.timeout(SETTLED_S_MAX):
        while True:
            shown = (await steward.request("GET", f"/v1/grants/{grant_id}")).json()
            if shown["acknowledged"] == shown["exchanges"] == count:
                break
            await asyncio.sleep(0.1)
    middle, last = times[count // 2], times[-1]
    print(f"{count} rows in {lasted:.1f} s; median {middle:.1f} s, last {last:.1f} s")
    print(f"turned away {dict(turned_away)}")
    print(f"{shown['exchanges']} receipts, {shown['voided']} voided, {shown['denied']} denied")
    for connection in (steward, *apps):
        connection.close()


@click.command()
@click.option("--exchanges", default=1_000, help="Exchanges in flight, the share of one app.")
@click.option("--more", default=100, help="How many ask beyond that.")
def main(exchanges: int, more: int) -> None:
    """Run the test on a new cluster."""
    with tempfile.TemporaryDirectory(prefix="concordat-bench-") as folder:
        cluster = Cluster(Path(folder), {name: f"Bureau of {name.title()}" for name in NAMES[:3]})
        try:
            found_here(cluster)
            add_source(cluster)
            for name in (PROVIDER, CONSUMER):
                path = cluster[name].folder / "node.toml"
                requests = 2 * (exchanges + more)  # one token gets half of them
                text = path.read_text().replace("[http]", f"[http]\nrequests_max = {requests}", 1)
                path.write_text(f"{text}\n[limits]\nexchanges_in_flight_max = {2 * exchanges}\n")
            cluster.start()
            offer(cluster)
            asyncio.run(measure(cluster, exchanges + more))
        finally:
            cluster.close()


if __name__ == "__main__":
    main()
