"""What a clerk types reaches one person's record, and a read without a log entry is noticed."""

from dataclasses import replace as replace_fields
from pathlib import Path
from urllib.parse import quote

import pytest
from msgspec.structs import replace
from support import services
from support.service_application import NAMED, Application, run_application
from support.services import Reply

from node.gateway.exchange.errors import ExchangeRefused

pytestmark = pytest.mark.slow

TYPED = ("export", f"{NAMED}/diagnoses", f"{NAMED}#", "SYN 0007")


async def other_routes_and_spellings_do_not_reach_the_service(app: Application) -> None:
    for typed in TYPED:
        url = f"/v1/services/registry/persons/residents/{quote(typed, safe='')}"
        response = await app.http.get(url)
        assert (response.status_code, response.json()["code"]) == (400, "invalid-call")
        assert typed not in response.json()["detail"]
    assert not app.service.received


async def provider_refuses_what_an_older_consumer_passes(app: Application) -> None:
    valid = services.build_call(app.pair.consumer, app.grant_id, f"/residents/{NAMED}")
    for typed in TYPED:
        path, subjects = f"/residents/{quote(typed, safe='')}", (f"not-a-number:{typed}",)
        call = replace(valid.parsed.call, path=path, subjects=subjects)
        request = replace_fields(valid, parsed=replace_fields(valid.parsed, call=call))
        with pytest.raises(ExchangeRefused, match="invalid-call"):
            await app.pair.consumer.consumer.call(request)
    assert not app.service.received


async def response_passes_and_raises_an_alarm(app: Application) -> None:
    alarms = app.pair.provider.node.alarms
    for number, count in (("SYN-0002", 0), ("SYN 0002", 1), ("SYN 0003", 1)):
        app.set_reply(Reply({"existing": {"ssn": number}}))
        assert (await app.call("GET")).json() == {"existing": {"ssn": number}}
        assert len(alarms.get_details("unreadable-number")) == count
    [check] = [each for each in app.pair.provider.health_checks if each.name == "alarm"]
    assert "registry/persons" in check.text and "SYN" not in check.text


def test_typed_number_reaches_only_its_record(tmp_path: Path) -> None:
    run_application(
        tmp_path,
        other_routes_and_spellings_do_not_reach_the_service,
        provider_refuses_what_an_older_consumer_passes,
        response_passes_and_raises_an_alarm,
    )
