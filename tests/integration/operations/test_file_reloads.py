"""A running node parses, examines and indexes each edition of a file once, before any request."""

import asyncio
from collections import Counter
from pathlib import Path
from typing import Any

import httpx2
import pytest
from support import event_loop
from support.file_registers import write_file
from support.in_process_cluster import bootstrap_single_node

from node.admin.server import source_monitor
from node.admin.server.app import make_app
from node.admin.server.reload import hot_reload
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.drafting.config_editor import format_source
from node.gateway.sources import csv_files, file_checks, file_indexes
from node.web.tls_certificate import HttpCertificate

pytestmark = pytest.mark.slow

OFFER = {
    "name": "cars",
    "title": "Cars",
    "classification": "public",
    "sharing": "open",
    "fields": [{"name": "plate", "type": "text", "meaning": ""}],
}


def test_reload_repeats_no_work_on_an_unchanged_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = load_config(bootstrap_single_node(tmp_path) / "node.toml")
    monkeypatch.setattr(source_monitor, "POLL_INTERVAL_S", 0.05)
    monkeypatch.setattr(file_indexes, "INDEXED_ROWS_MIN", 0)
    calls: Counter[str] = Counter()

    def count_calls(module: object, name: str) -> None:
        function = getattr(module, name)

        def call(*arguments: Any, **options: Any) -> Any:
            result = function(*arguments, **options)
            calls[name] += 1
            return result

        monkeypatch.setattr(module, name, call)

    count_calls(csv_files, "load_csv")
    count_calls(file_checks, "examine_column")
    count_calls(file_indexes, "build_index")
    count_calls(source_monitor, "classify_columns")

    def add_source(name: str) -> Path:
        path = write_file(config.base / f"{name}.csv", [{"plate": "B-1"}])
        with config.file.open("a") as file:
            settings = {"kind": "csv", "dataset": name, "path": path.name}
            file.write(f"\n{format_source(name, settings)}")
        return path

    async def wait_for_calls(**expected: int) -> None:
        async with asyncio.timeout(30):
            while any(calls[name] < count for name, count in expected.items()):
                await asyncio.sleep(0.02)

    async def scenario() -> None:
        sighup = asyncio.Event()
        async with (
            run_node(config) as department,
            hot_reload(department, HttpCertificate(config), sighup),
            httpx2.AsyncClient(transport=httpx2.ASGITransport(make_app(department))) as client,
        ):
            token = department.tokens.add(name="clerk", role="steward", expires_at_ms=2**50)
            client.base_url, client.headers["Authorization"] = "http://node/v1", f"Bearer {token}"
            cars = add_source("cars")
            (await client.post("/sources/reload")).raise_for_status()
            (await client.post("/datasets", json=OFFER)).raise_for_status()
            await wait_for_calls(build_index=1, classify_columns=1)
            calls.clear()

            add_source("boats")
            (await client.post("/sources/reload")).raise_for_status()
            await wait_for_calls(load_csv=1)
            add_source("trams")
            sighup.set()
            await wait_for_calls(load_csv=2)  # The monitor checks the sources by name.
            assert calls == {"load_csv": 2}

            calls.clear()
            write_file(cars, [{"plate": "B-2"}])
            await wait_for_calls(build_index=1, classify_columns=1)
            assert set(calls.values()) == {1}

    event_loop.run(scenario())
