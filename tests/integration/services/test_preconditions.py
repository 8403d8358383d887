"""Preconditions reach a service although its description does not declare them."""

from pathlib import Path

import pytest
from support.service_application import Application, run_application
from support.services import Received, Reply

pytestmark = pytest.mark.slow

CURRENT, STALE = '"2"', '"1"'
DATE = "Sun, 06 Nov 1994 08:49:37 GMT"
PRECONDITIONS = {
    "if": f"([{CURRENT}])",
    "if-match": CURRENT,
    "if-modified-since": DATE,
    "if-none-match": STALE,
    "if-range": CURRENT,
    "if-unmodified-since": DATE,
}


def respond_conditionally(request: Received) -> Reply:
    if CURRENT not in request.headers.get("if-match", CURRENT):
        return Reply({"error": "changed meanwhile"}, 412)
    if request.headers.get("if-none-match") == CURRENT:
        return Reply(b"", 304, {"ETag": CURRENT})
    return Reply({"name": "Ada"})


async def writes_keep_their_preconditions(app: Application) -> None:
    app.service.respond = respond_conditionally
    assert (await app.call("PUT", ("If-Match", STALE))).status_code == 412
    assert (await app.call("PUT", *PRECONDITIONS.items())).status_code == 200
    assert PRECONDITIONS.items() <= app.service.received[-1].headers.items()


async def repeated_lines_are_joined_or_refused(app: Application) -> None:
    await app.call("PUT", ("If-Match", STALE), ("If-Match", CURRENT))
    refused = await app.call("PUT", ("If-Unmodified-Since", DATE), ("If-Unmodified-Since", DATE))
    assert refused.headers["concordat-error"] == "invalid-call"
    [received] = app.service.received
    assert received.headers["if-match"] == f"{STALE}, {CURRENT}"


async def reads_keep_their_preconditions(app: Application) -> None:
    app.service.respond = respond_conditionally
    response = await app.call("GET", ("If-None-Match", CURRENT))
    assert (response.status_code, response.headers["etag"]) == (304, CURRENT)
    assert (await app.call("GET", ("If-Match", STALE))).status_code == 412


def test_preconditions_are_forwarded(tmp_path: Path) -> None:
    run_application(
        tmp_path,
        writes_keep_their_preconditions,
        repeated_lines_are_joined_or_refused,
        reads_keep_their_preconditions,
    )


def test_write_is_refused_if_the_source_would_replace_its_precondition(tmp_path: Path) -> None:
    async def write(app: Application) -> None:
        response = await app.call("PUT", ("If-Match", STALE))
        assert response.headers["concordat-error"] == "invalid-call"
        assert not app.service.received

    run_application(tmp_path, write, settings='headers = { If-Match = "*" }')
