"""A service's error releases no withheld field, and no person without an access log entry."""

import json
from pathlib import Path

import pytest
from support.service_application import Application, GrantKind, run_application
from support.services import JSON, Reply

pytestmark = pytest.mark.slow

XML = "application/xml"


def quote_record(ssn: str, media_type: str, status: int = 409) -> Reply:
    if media_type == JSON:
        text = json.dumps({"errors": [{"existing": {"ssn": ssn, "diagnosis": "secret"}}]})
    else:
        text = f"<error><existing><ssn>{ssn}</ssn><diagnosis>secret</diagnosis></existing></error>"
    headers = {
        "Content-Type": media_type,
        "Content-Disposition": "attachment; filename=secret",
        "Retry-After": "7",
    }
    return Reply(text.encode(), status, headers)


async def errors_become_problem_documents(app: Application) -> None:
    for method in ("GET", "PUT"):
        for status, media_type in ((409, JSON), (500, XML), (302, "text/html")):
            app.set_reply(quote_record("SYN-0200", media_type, status))
            response = await app.call(method)
            assert (response.status_code, response.json()["status"]) == (status, status)
            assert response.headers["content-type"] == "application/problem+json"
            assert response.headers["retry-after"] == "7"
            assert "secret" not in f"{response.headers}{response.text}"
    assert app.count_accesses("SYN-0200") == 0


async def replayed_write_has_the_same_response(app: Application) -> None:
    app.set_reply(quote_record("SYN-0300", JSON))
    first = await app.call("PUT", ("Idempotency-Key", "once"))
    replayed = await app.call("PUT", ("Idempotency-Key", "once"))
    assert (replayed.status_code, replayed.content) == (409, first.content)
    assert len(app.service.received) == 1


async def quoted_persons_are_tagged(app: Application) -> None:
    for method in ("GET", "PUT"):
        for status, media_type in ((409, JSON), (500, XML), (300, JSON)):
            ssn = f"SYN-{method}-{status}"
            reply = quote_record(ssn, media_type, status)
            app.set_reply(reply)
            response = await app.call(method)
            assert (response.status_code, response.content) == (status, reply.content)
            assert app.count_accesses(ssn) == 1


async def bodies_that_cannot_be_inspected_are_dropped(app: Application) -> None:
    for reply in (
        quote_record("SYN-0400", "text/html", 302),
        Reply(b'{"ssn": "SYN-0400"', 409),
        Reply(b"SYN-0400", 503, {"Content-Type": JSON, "Content-Encoding": "br"}),
    ):
        app.set_reply(reply)
        response = await app.call("GET")
        assert (response.status_code, response.content) == (reply.status, b"")
        assert not {"content-type", "content-disposition"} & response.headers.keys()


@pytest.mark.parametrize("kind", ["partial", "consent"])
def test_error_body_is_replaced_under_a_restricted_grant(tmp_path: Path, kind: GrantKind) -> None:
    run_application(
        tmp_path, kind, errors_become_problem_documents, replayed_write_has_the_same_response
    )


def test_error_body_is_searched_under_a_whole_grant(tmp_path: Path) -> None:
    run_application(
        tmp_path,
        "whole",
        quoted_persons_are_tagged,
        bodies_that_cannot_be_inspected_are_dropped,
        replayed_write_has_the_same_response,
    )
