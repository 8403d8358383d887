"""`node.http.edge.DirectRoute` answers as FastAPI does for the same declaration."""

import asyncio
import json
from typing import Any

import httpx2
import pytest
from fastapi import FastAPI
from fastapi.exceptions import RequestValidationError
from starlette.types import Receive, Scope, Send

from node.errors import Unavailable
from node.http.access import App
from node.http.exchanges import ExchangeKey, TimeoutQuery
from node.http.models import ExchangeWanted, Verdict
from node.http.problems import Problem, answer_problem, answer_unavailable, answer_validation
from node.http.routing import RouteGroup
from node.http.tokens import Token
from node.http.writing import DryRunQuery


async def echo(
    token: App,
    wanted: ExchangeWanted,
    dry_run: DryRunQuery = False,
    timeout_ms: TimeoutQuery = None,
    idempotency_key: ExchangeKey = None,
) -> Verdict:
    if wanted.case == "disk":
        raise Unavailable("the disk is full", remedy="Make room.")
    return Verdict(allowed=dry_run, detail=repr((token.name, wanted, timeout_ms, idempotency_key)))


ROUTER = RouteGroup(tags=["test"])
ROUTER.post("/usual")(echo)
ROUTER.post_directly("/direct")(echo)
BOTH = FastAPI(
    exception_handlers={
        Problem: answer_problem,
        RequestValidationError: answer_validation,
        Unavailable: answer_unavailable,
    }
)
BOTH.include_router(ROUTER)

WANTED = {"grant_id": "0" * 64, "purpose": "dpv:Marketing", "case": "甲"}


def answer(
    path: str, *, query: str = "", role: str = "app", body: Any = WANTED, **headers: str
) -> tuple[int, str, Any]:
    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        token = Token("desk", role, "", expires_at_ms=0)
        await BOTH({**scope, "state": {"token": token}}, receive, send)

    async def ask() -> httpx2.Response:
        named = {"content_type": "application/json"} | headers
        sent = {name.replace("_", "-"): value for name, value in named.items()}
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        async with httpx2.AsyncClient(transport=httpx2.ASGITransport(app=app)) as client:
            return await client.post(f"http://node{path}?{query}", content=content, headers=sent)

    found = asyncio.run(ask())
    return found.status_code, found.headers["content-type"], found.json()


@pytest.mark.parametrize(
    ("status", "asked"),
    [
        (200, {}),
        (200, {"query": "dry_run=true&timeout_ms=100", "idempotency_key": "a key"}),
        (200, {"content_type": "Application/JSON\t; charset=utf-8"}),
        (200, {"content_type": "application/merge-patch+json"}),
        (403, {"role": "auditor"}),
        (422, {"query": "timeout_ms=99"}),
        (422, {"query": "dry_run=perhaps", "idempotency_key": "", "body": {"case": 1}}),
        (422, {"query": "dryrun=true"}),
        (422, {"query": "dry_run=true&dry_run=false"}),
        (422, {"idempotency_key": "k" * 65}),
        (422, {"body": WANTED | {"more": 1}}),
        (422, {"body": b""}),
        (422, {"body": b'{"case": '}),
        (422, {"body": [WANTED]}),
        (422, {"content_type": "text/plain"}),
        (422, {"content_type": "application/jsonl"}),
        (503, {"body": WANTED | {"case": "disk"}}),
    ],
)
def test_a_direct_route_answers_as_a_usual_one(status: int, asked: dict[str, Any]) -> None:
    direct = answer("/direct", **asked)
    assert direct == answer("/usual", **asked)
    assert direct[0] == status


@pytest.mark.parametrize(
    ("body", "said"),
    [
        (b'{"case": ', "body.9: the JSON is malformed after this many characters"),
        (WANTED | {"dry_run": True}, "body.dry_run: it belongs in the address, as ?dry_run="),
    ],
)
def test_a_usual_mistake_in_a_body_is_explained(body: Any, said: str) -> None:
    assert said in answer("/direct", body=body)[2]["detail"]
