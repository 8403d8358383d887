"""An API that wants punctuation in resident numbers can be called, and logs the person."""

from html import unescape
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from msgspec.structs import replace
from support import id_tokens, services
from support.api_caller import Caller
from support.bulk_pair import BulkPair
from support.console_client import console_session
from support.ledger_checks import recount_all
from support.node_pair import Pair, catch_up
from support.pair_servers import add_token, serve
from support.service_pair import run_with_service
from support.services import RegistryService, Reply
from support.subject_portal import enable_portal, fetch_access_log, pass_proposal

from contracts.membership import ChangeSetting, UpgradeRules
from ledger.genesis import ResidentNumber, Setting
from node.gateway.exchange.openings import export_openings

pytestmark = pytest.mark.slow

# The pair's own dataset has the tests' usual numbers.
NUMBER = ResidentNumber("CPF", ("[0-9]{11}", "SYN-[0-9]{4}"))
SPELLING, NEW_SPELLING = "###.###.###-##", "#########/##"
ADA, ADA_SPELLED, ADA_RESPELLED = "01234567890", "012.345.678-90", "012345678/90"
BEN, BEN_SPELLED = "98765432100", "987.654.321-00"
PERSONS = "/v1/services/registry/persons/persons"


async def publish(pair: Pair, spelling: str, name: str = "persons", **terms: Any) -> Any:
    """Change the service `persons`, or publish a copy of it. Return the response."""
    steward = Caller(pair.provider, "steward")
    offer = await steward.get("/v1/datasets/registry/persons/description")
    offer |= {"name": name, "classification": "personal", "sharing": "conditional", **terms}
    offer["service"]["spelling"] = spelling
    route = ("PUT", "/v1/datasets/persons") if name == "persons" else ("POST", "/v1/datasets")
    response = await steward.send(*route, json=offer)
    await catch_up(pair)
    return response


async def count_accesses(pair: Pair, grant_id: bytes, person: str) -> int:
    await catch_up(pair)
    log = await fetch_access_log(pair, id_tokens.token(person))
    return sum(
        len(each.receipts)
        for each in (*log.recent.entries, *log.entries)
        if each.grant_id == grant_id.hex()
    )


def assert_audit_finds(pair: Pair, grant_id: bytes, *, queries: int, subjects: int) -> None:
    node, vault = pair.provider.node, pair.provider.vault
    openings = export_openings(
        vault, node.view(), provider="registry", grant_id=grant_id, queries=True
    )
    result = recount_all(node.store, filter(None, openings))
    [counts] = [each for each in result.grants if each.grant_id == grant_id]
    assert (counts.queries, counts.subjects) == (queries, subjects)
    assert [each for each in result.violations if each.location.grant_id == grant_id] == []


async def calls_are_logged_across_a_change(pair: Pair, service: RegistryService) -> None:
    service.respond = lambda _: Reply({"children": [{"id": BEN_SPELLED}]})
    grant_id = await services.grant_service(pair.provider, pair.consumer)
    async with serve(pair, add_token(pair)) as http:
        assert (await http.get(f"{PERSONS}/{ADA_SPELLED}")).is_success
        written = await http.post(f"{PERSONS}/{ADA_SPELLED}/notices", json={})
        assert written.is_success, written.text
        assert [each.target for each in service.received] == [
            f"/api/persons/{ADA_SPELLED}",
            f"/api/persons/{ADA_SPELLED}/notices",
        ]

        assert (await publish(pair, NEW_SPELLING)).is_success
        service.respond = lambda _: Reply({})
        refused = await http.get(f"{PERSONS}/{ADA_SPELLED}")
        assert refused.status_code == 400 and NEW_SPELLING in refused.json()["detail"]
        assert (await http.get(f"{PERSONS}/{quote(ADA_RESPELLED, safe='')}")).is_success
    assert [await count_accesses(pair, grant_id, each) for each in (ADA, BEN)] == [3, 1]
    assert_audit_finds(pair, grant_id, queries=3, subjects=2)


async def reports_are_logged(pair: Pair) -> None:
    assert (await publish(pair, SPELLING, "reported", delivery="external")).is_success
    grant_id = await services.grant_service(pair.provider, pair.consumer, dataset="reported")
    report = {"grant_id": grant_id.hex(), "application": services.APPLICATION}
    report |= {"fields": ["get_person"], "subjects": [ADA_SPELLED, ADA]}
    async with BulkPair._client(pair.provider) as gateway:
        for route in ("/v1/reports", "/v1/reports/check"):
            response = await gateway.post(route, json=report | {"id": route})
            assert response.is_success, response.text
        refused = await gateway.post("/v1/reports/check", json=report | {"subjects": ["012 345"]})
        assert refused.status_code == 403 and SPELLING in refused.json()["detail"]
    assert await count_accesses(pair, grant_id, ADA) == 2
    assert_audit_finds(pair, grant_id, queries=2, subjects=1)


def test_calls_and_reports_are_in_the_log_of_the_official_number(tmp_path: Path) -> None:
    async def scenario(pair: Pair, service: RegistryService) -> None:
        await enable_portal(pair)
        await calls_are_logged_across_a_change(pair, service)
        await reports_are_logged(pair)
        assert not pair.provider.node.alarms.get_details("unreadable-number")

    description = services.describe_service(replace(services.SERVICE, spelling=SPELLING))
    run_with_service(tmp_path, scenario, description=description, resident_number=NUMBER)


def test_spelling_is_declared_once_the_rules_allow_it(tmp_path: Path) -> None:
    async def scenario(pair: Pair, _: RegistryService) -> None:
        refused = await publish(pair, SPELLING)
        assert refused.is_error and "propose upgrade-rules 2" in refused.json()["detail"]
        assert "spelling needs rules 2" in refused.json()["detail"]
        assert (await publish(pair, "")).is_success

        await pass_proposal(pair, ChangeSetting("rules-notice-ms", 0))
        await pass_proposal(pair, UpgradeRules(2))
        while pair.provider.node.rules < 2:
            await publish(pair, "")  # another block
        assert "one # for each character" in (await publish(pair, "###.###")).json()["detail"]
        assert (await publish(pair, SPELLING)).is_success

        seen = await Caller(pair.consumer, "app").get("/v1/datasets/registry/persons")
        assert seen["service"]["spelling"] == SPELLING
        async with console_session(pair.consumer, "steward") as visit:
            assert SPELLING in unescape((await visit("/console/catalogue/registry/persons")).text)

    run_with_service(tmp_path, scenario, resident_number=NUMBER, settings=(Setting("rules", 1),))
