"""`node.http.edge`: a request leaves nothing that only the garbage collector frees."""

import gc
import weakref
from pathlib import Path
from typing import Any

import node_loop
import pytest
from founding import founded

from node.config import load_config
from node.http.app import make_app
from node.server import running


@pytest.mark.parametrize(("path", "status"), [("/healthz", 200), ("/v1/status", 401)])
def test_an_answered_request_lets_go_of_its_connection(
    tmp_path: Path, path: str, status: int
) -> None:
    sent: list[Any] = []

    async def receive() -> Any:
        return {"type": "http.request"}

    async def scene() -> None:
        async def send(message: Any) -> None:
            sent.append(message)

        async with running(load_config(founded(tmp_path) / "node.toml")) as service:
            app, held = make_app(service), weakref.ref(send)
            scope = {"type": "http", "method": "GET", "path": path, "headers": []}
            gc.disable()
            try:
                await app(scope | {"query_string": b""}, receive, send)
                del send
                assert held() is None
            finally:
                gc.enable()

    node_loop.run(scene())
    assert sent[0]["status"] == status
