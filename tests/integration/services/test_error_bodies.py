"""A service's error passes unchanged, and the persons whom a locator finds in it are tagged."""

import json
from pathlib import Path

import pytest
from support.service_application import Application, run_application
from support.services import JSON, Reply

from node.gateway.exchange.vault.entries import ProviderEntry

pytestmark = pytest.mark.slow

XML = "application/xml"


def quote_record(ssn: str, media_type: str, status: int = 409) -> Reply:
    if media_type == JSON:
        text = json.dumps({"existing": {"ssn": ssn, "diagnosis": "secret"}})
    else:
        text = f"<error><existing><ssn>{ssn}</ssn><diagnosis>secret</diagnosis></existing></error>"
    return Reply(text.encode(), status, {"Content-Type": media_type})


async def replayed_write_has_the_same_response(app: Application) -> None:
    app.set_reply(quote_record("SYN-0300", JSON))
    first = await app.call("PUT", ("Idempotency-Key", "once"))
    replayed = await app.call("PUT", ("Idempotency-Key", "once"))
    assert (replayed.status_code, replayed.content) == (409, first.content)
    assert len(app.service.received) == 1


async def quoted_persons_are_tagged(app: Application) -> None:
    for index, method in enumerate(("GET", "PUT"), start=1):
        for status, media_type in ((409, JSON), (500, XML), (300, JSON)):
            ssn = f"SYN-{index}{status}"
            reply = quote_record(ssn, media_type, status)
            app.set_reply(reply)
            response = await app.call(method)
            assert (response.status_code, response.content) == (status, reply.content)
            assert app.count_accesses(ssn) == (1 if method == "GET" else 0)


async def bodies_that_no_locator_can_read_pass(app: Application) -> None:
    for reply in (
        quote_record("SYN-0400", "text/csv", 302),
        Reply(b'{"ssn": "SYN-0400"', 409),
    ):
        app.set_reply(reply)
        response = await app.call("GET")
        assert (response.status_code, response.content) == (reply.status, reply.content)
    assert app.count_accesses("SYN-0400") == 0


async def validation_message_is_no_person(app: Application) -> None:
    app.set_reply(Reply({"existing": {"ssn": ["This number is taken."]}}, 400))
    response = await app.call("GET")
    entry = app.pair.provider.vault.entries.get(
        bytes.fromhex(response.headers["Concordat-Exchange"])
    )
    assert response.status_code == 400 and isinstance(entry, ProviderEntry)
    assert [len(group.tags) for group in entry.subjects] == [1]


def test_error_body_passes_unchanged(tmp_path: Path) -> None:
    run_application(
        tmp_path,
        quoted_persons_are_tagged,
        validation_message_is_no_person,
        bodies_that_no_locator_can_read_pass,
        replayed_write_has_the_same_response,
    )
