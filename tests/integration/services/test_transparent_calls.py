"""What the nodes cannot read passes and is counted, and what they change is reported."""

from pathlib import Path

import pytest
from support.service_application import NAMED, Application, run_application
from support.services import PDF, Reply

from contracts.grants import get_grant

pytestmark = pytest.mark.slow

BASE = "/v1/services/registry/persons"
URL = f"{BASE}/residents/{NAMED}"
SETTINGS = """
headers = { Accept-Language = "nl" }
public_url = "https://registry.example/api"
api_key_parameter = "key"
"""


def count_calls(app: Application) -> int:
    grant = get_grant(app.pair.provider.node.view(), app.grant_id)
    assert grant is not None
    return grant.calls


async def undeclared_parameter_passes_and_keeps_its_person(app: Application) -> None:
    app.set_reply(Reply({"name": "Ada"}))
    assert (await app.http.get(f"{URL}?expand=parents")).json() == {"name": "Ada"}
    assert (count_calls(app), app.count_accesses(NAMED)) == (1, 1)
    app.service.respond = lambda _: None
    assert (await app.http.get(f"{URL}?expand=parents")).is_error
    assert app.count_accesses(NAMED) == 2


async def removed_headers_are_named(app: Application) -> None:
    app.set_reply(Reply(b"", 200, {"Set-Cookie": "a=1", "X-Version": "2"}))
    names = ("Accept-Language", "Idempotency-Key", "X-User")
    headers = (await app.call("GET", *((name, "1") for name in names))).headers
    dropped = "accept-language, idempotency-key, user-agent, x-user"
    assert headers["concordat-dropped-headers"] == dropped
    assert (headers["concordat-withheld"], headers["x-version"]) == ("set-cookie", "2")


async def write_is_not_repeated_under_another_base_url(app: Application) -> None:
    app.set_reply(Reply({}, 201, {"Location": "https://registry.example/api/residents/2"}))
    first = await app.call("PUT", ("Idempotency-Key", "one"), ("Host", "first.example"))
    second = await app.call("PUT", ("Idempotency-Key", "one"), ("Host", "second.example"))
    assert first.headers["location"] == f"http://first.example{BASE}/residents/2"
    assert (second.status_code, len(app.service.received)) == (201, 1)


async def link_can_be_resolved_or_appended_to_the_base_url(app: Application) -> None:
    app.set_reply(Reply({"next": "/api/residents/SYN-0002"}))
    link = (await app.http.get(URL)).json()["next"]
    for url in (link, BASE + link):
        await app.http.get(url)
    assert [each.target for each in app.service.received[1:]] == ["/api/residents/SYN-0002"] * 2


async def parameter_of_the_source_cannot_be_overridden(app: Application) -> None:
    assert "the parameter KEY" in (await app.http.get(f"{URL}?KEY=mine")).json()["detail"]
    assert not app.service.received


async def unreadable_response_passes_and_is_counted(app: Application) -> None:
    app.set_reply(Reply(PDF, headers={"Content-Type": "application/pdf"}))
    for method in ("GET", "PUT"):
        before = count_calls(app)
        assert (await app.call(method)).content == PDF
        assert count_calls(app) == before + 1


def test_calls_under_a_whole_grant(tmp_path: Path) -> None:
    run_application(
        tmp_path,
        undeclared_parameter_passes_and_keeps_its_person,
        removed_headers_are_named,
        write_is_not_repeated_under_another_base_url,
        link_can_be_resolved_or_appended_to_the_base_url,
        parameter_of_the_source_cannot_be_overridden,
        unreadable_response_passes_and_is_counted,
        settings=SETTINGS,
    )
