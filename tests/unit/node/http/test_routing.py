"""`node.http.routing`: a function that blocks runs in a thread, and seldom needs a second one."""

import threading
from collections.abc import Callable
from typing import Any

import anyio.to_thread
import pytest
from fastapi import FastAPI, HTTPException
from fastapi.testclient import TestClient
from pydantic import BaseModel

from node.http.routing import RouteGroup


class Place(BaseModel):
    number: int
    on_the_loop: bool


def client() -> TestClient:
    """Return a client of two routes that block. One returns a model, the other a list."""
    router = RouteGroup(tags=["places"])

    @router.get("/place/{number}")
    def place(number: int) -> Place:
        if number == 0:
            raise HTTPException(404)
        is_worker = threading.current_thread().name == "AnyIO worker thread"
        return Place(number=number, on_the_loop=not is_worker)

    @router.get("/places")
    def places() -> list[Place]:
        return [place(1)]

    app = FastAPI()
    app.include_router(router)
    return TestClient(app)


def test_a_function_that_returns_a_model_keeps_its_thread_its_arguments_and_its_errors() -> None:
    assert client().get("/place/7").json() == {"number": 7, "on_the_loop": False}
    assert client().get("/place/0").status_code == 404
    assert client().get("/place/seven").status_code == 422


@pytest.mark.parametrize(("path", "count"), [("/place/7", 1), ("/places", 2)])
def test_only_a_result_that_is_no_model_is_checked_in_a_thread_again(
    path: str, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = []
    run_sync = anyio.to_thread.run_sync

    async def counted(work: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        calls.append(work)
        return await run_sync(work, *arguments, **options)

    monkeypatch.setattr(anyio.to_thread, "run_sync", counted)
    assert client().get(path).status_code == 200
    assert len(calls) == count
