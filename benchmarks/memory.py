"""Workload `memory`: whether each node's memory levels off under half an hour of mixed load.

Each activity repeats at its own interval, and any failure ends the run. Each lookup is about
another resident, so that caches keep getting new entries. Memory is the resident set without mapped
files, which the kernel can evict.
"""

import itertools
import json
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import closing
from pathlib import Path

import click
import httpx2
from concordat_client import Client
from support.cluster import Cluster

from benchmarks.cluster import run_cluster
from benchmarks.features.consortium import CONSUMER, PROVIDER, Consortium
from benchmarks.features.tables import SUBJECT, Register
from benchmarks.figures import Figures
from benchmarks.machine import usage
from benchmarks.meter import get_pid
from benchmarks.registers import DATASET, FIELDS, RESIDENTS, build_row, run_api, run_database
from benchmarks.settings import Settings

PERIODS = 6
SAMPLE_S = 2.0
FILE = Register(20_000)
PAGES = ("overview", "inbox", "catalogue", "grants", "alerts", "exchanges", "ledger")


def memory(directory: Path, settings: Settings, *_: object) -> Iterator[Figures]:
    """Each node's memory in six periods of lookups, calls, exports, grants, pages and editions."""
    with run_database(directory) as database, run_api(directory) as api:

        def add_source(cluster: Cluster) -> None:
            cluster.add_source(PROVIDER, database.source)

        with run_cluster(directory / "nodes", settings, before_start=add_source) as nodes:
            service_url = api.source["url"].removesuffix("/{id_number}")
            with closing(
                _Load(Consortium(nodes.cluster, directory, settings), service_url)
            ) as load:
                yield from _measure(nodes.cluster, load, settings.mixed_load_s / PERIODS)


class _Load:
    """The activities, each with its interval in seconds."""

    def __init__(self, consortium: Consortium, service_url: str) -> None:
        self._consortium, self._numbers = consortium, itertools.count()
        self._provider, self._consumer = (consortium.cluster[n] for n in (PROVIDER, CONSUMER))
        self._file = FILE.write(consortium.directory / "permits.csv")
        self._share(service_url)
        url, token = self._consumer.url, self._consumer.tokens["app"]
        self._app = Client(url, token, genesis=consortium.cluster.genesis)
        self._browser = httpx2.Client(headers={"Sec-Fetch-Site": "same-origin"}, trust_env=False)
        self._browser.timeout = httpx2.Timeout(60)
        self._browser.post(f"{url}/console", data={"secret": self._consumer.tokens["steward"]})
        self.activities: list[tuple[Callable[[], None], float]] = [
            *[(self._look_up, 0.2)] * 16,  # fills every cache of exchanges within the run
            (self._look_up_in_file, 0.5),
            (self._call, 0.5),
            (self._open_page, 3),
            (self._search, 10),
            (self._grant_and_revoke, 10),
            (self._export, 60),
            (self._replace_file, 120),
        ]

    def close(self) -> None:
        """Close the connections."""
        self._app.close()
        self._browser.close()

    def _share(self, service_url: str) -> None:
        consortium = self._consortium
        self._provider.client("steward").post("/v1/datasets", DATASET)
        consortium.grant("residents", FIELDS, "lookup")
        consortium.add_dataset(self._file, subject=SUBJECT)
        consortium.grant("permits", FILE.fields, "lookup", "search", "export")
        operation = {"operationId": "get", "responses": {"200": {"description": "A person"}}}
        description = {"openapi": "3.0.3", "info": {"title": "Notices", "version": "1"}}
        description["paths"] = {"/{notice}": {"get": operation}}
        path = consortium.directory / "notices.json"
        path.write_text(json.dumps(description), encoding="utf-8")
        options = ["--yes", "--classification=public", "--sharing=open", "--service-url"]
        options += [service_url, "--config", self._provider.folder / "node.toml"]
        consortium.run(PROVIDER, "steward", "dataset", "add-service", path, *options)
        consortium.grant("notices", ["get"], "call")

    def _look_up(self) -> None:
        query = {"where": {SUBJECT: build_row(next(self._numbers) % RESIDENTS)[1]}}
        (_,) = self._app.exchange(f"{PROVIDER}/residents", case="A-17", query=query)

    def _look_up_in_file(self) -> None:
        number = FILE.format_number(next(self._numbers) % FILE.rows)
        (_,) = self._consortium.exchange("permits", {"where": {SUBJECT: number}})["rows"]

    def _call(self) -> None:
        notice = build_row(next(self._numbers) % RESIDENTS)[1].removesuffix("X")
        self._consumer.client("app").get(f"/v1/services/{PROVIDER}/notices/{notice}")

    def _open_page(self) -> None:
        page = PAGES[next(self._numbers) % len(PAGES)]
        self._browser.get(f"{self._consumer.url}/console/{page}").raise_for_status()

    def _search(self) -> None:
        found = self._consortium.exchange("permits", {"where": {"household": 7}})
        self._consumer.client("app").get(f"/v1/exchanges/{found['exchange_id']}/bundle")

    def _grant_and_revoke(self) -> None:
        terms = {"description": f"service {next(self._numbers)}", "applications": ["other-app"]}
        grant_id = self._consortium.grant("residents", FIELDS, "lookup", **terms)
        self._provider.client("steward").post(f"/v1/grants/{grant_id}/revoke", {"reason": "Ended"})

    def _export(self) -> None:
        path = self._consortium.directory / f"{next(self._numbers)}.parquet"
        self._app.export(f"{PROVIDER}/permits", path, case="A-17")
        path.unlink()

    def _replace_file(self) -> None:
        FILE.write(self._file.with_name("edition.csv")).rename(self._file)


def _measure(cluster: Cluster, load: _Load, period_s: float) -> Iterator[Figures]:
    stopped, done = threading.Event(), itertools.count()

    def repeat(activity: Callable[[], None], interval_s: float) -> None:
        due_s = time.monotonic()
        while not stopped.wait(due_s - time.monotonic()):
            due_s = time.monotonic() + interval_s
            activity()
            next(done)

    with ThreadPoolExecutor(len(load.activities)) as pool:
        running = [pool.submit(repeat, *each) for each in load.activities]
        try:
            for period in range(1, PERIODS + 1):
                samples: dict[str, list[float]] = {name: [] for name in cluster.departments}
                for _ in range(round(period_s / SAMPLE_S)):
                    for failed in wait(running, SAMPLE_S, FIRST_EXCEPTION).done:
                        failed.result()
                    for name, node in cluster.departments.items():
                        samples[name].append(usage([get_pid(node)]).own_max_bytes / 1e6)
                label = f"until {period * period_s / 60:g} minutes"
                figures: Figures = {f"{label}: operations so far": next(done)}
                for role, name in zip(("provider", "consumer", "third node"), samples, strict=True):
                    figures[f"{label}: {role}, median MB"] = statistics.median(samples[name])
                click.echo(f"  {label}: " + ", ".join(f"{n:,.0f}" for n in figures.values()))
                yield figures
        finally:
            stopped.set()
