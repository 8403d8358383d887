"""A service promises only what the node can enforce: its operations, and a count for everybody."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support import id_tokens, services
from support.api_caller import Caller
from support.node_pair import Pair
from support.pair_servers import add_token, serve
from support.residents import ADA, BEN
from support.service_pair import ServicePair, run_service_pair, run_with_service
from support.services import RegistryService, Reply
from support.subject_portal import Browsers, enable_portal, fetch_access_log
from support.usage_indexes import EVERY_SECOND, publish_index, wait_for_recount

from audit.proofs.verify import check_proof
from contracts.services import Operation, Parameter, Service, SubjectLocator
from node.web.handlers.serializers import to_jsonable

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling")]

BASE = "/v1/services/registry/persons"
GET = Operation(
    "get",
    "read",
    "GET",
    "/residents/{ssn}",
    parameters=(Parameter("fields"), Parameter("lang")),
    request_subjects=(SubjectLocator("path", "ssn"),),
    response_subjects=(SubjectLocator("json", "$.spouse.ssn"),),
)
FIND = Operation(
    "find",
    "read",
    "GET",
    "/residents",
    parameters=(Parameter("ssn"),),
    request_subjects=(SubjectLocator("query", "ssn"),),
)
REQUEST = {
    "provider": "registry",
    "dataset": "persons",
    "fields": ["get"],
    "purpose": services.PURPOSE,
    "legal_basis": "dpv:PublicInterest",
}


def describe(*operations: Operation) -> Any:
    service = Service("rest", services.SERVICE.description_digest, operations)
    return services.describe_service(service)


async def parts_of_a_response_cannot_be_granted(harness: ServicePair) -> None:
    """An alias in `select` would return a withheld field, and GET and PUT would erase it."""
    steward = Caller(harness.pair.consumer, "steward")
    response = await steward.send("POST", "/v1/grants", json=REQUEST | {"fields": ["get.name"]})
    assert response.status_code == 422 and "granted whole" in response.text


async def terms_that_need_a_table_are_refused(harness: ServicePair) -> None:
    steward = Caller(harness.pair.consumer, "steward")
    refusals: list[tuple[dict[str, Any], str, str]] = [
        ({"limits": {"subjects_max": 5}}, "invalid-limits", "HTTP table"),
        ({"modes": ["lookup"]}, "invalid-modes", "granted whole"),
    ]
    by_consent = REQUEST | {"legal_basis": "dpv:Consent"}
    problem = (await steward.send("POST", "/v1/grants", json=by_consent)).json()
    assert problem["code"] == "consent-not-applicable" and "HTTP table" in problem["detail"]
    for path in ("/v1/grants", f"/v1/grants/{harness.grant_id.hex()}/amend"):
        for terms, code, remedy in refusals:
            problem = (await steward.send("POST", path, json=REQUEST | terms)).json()
            assert problem["code"] == code and remedy in problem["detail"]


async def locators_can_only_be_added(harness: ServicePair) -> None:
    async def change(**locators: tuple[SubjectLocator, ...]) -> Any:
        offer = {"name": "persons", "classification": "personal", "sharing": "conditional"}
        offer |= to_jsonable(describe(replace(GET, **locators), FIND))
        steward = Caller(harness.pair.provider, "steward")
        return await steward.send("PUT", "/v1/datasets/persons", json=offer)

    language, nothing = SubjectLocator("query", "lang"), SubjectLocator("json", "$.nothing")
    assert "no longer find persons at ssn" in (await change(request_subjects=(language,))).text
    assert "no longer find persons at $.spouse" in (await change(response_subjects=(nothing,))).text
    assert (await change(request_subjects=(*GET.request_subjects, language))).is_success


def test_what_the_node_cannot_enforce_is_refused(tmp_path: Path) -> None:
    run_service_pair(
        tmp_path,
        parts_of_a_response_cannot_be_granted,
        terms_that_need_a_table_are_refused,
        locators_can_only_be_added,
        fields=["get"],
        description=describe(GET, FIND),
    )


@pytest.mark.parametrize("has_locators", [True, False], ids=["locators", "no locators"])
def test_calls_that_avoid_an_entry_are_counted_and_the_log_is_not_called_complete(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_locators: bool
) -> None:
    record_of_ben = {"ssn": BEN, "diagnosis": "asthma"}
    calls: dict[str, Any] = {
        f"/residents/{ADA}?fields=diagnosis": {"spouse": {"diagnosis": "asthma"}},
        f"/residents/{ADA}?$expand=household": {"household": [record_of_ben]},
        "/residents": [record_of_ben],
        "/residents?name=neq.0": [record_of_ben],
    }

    async def scenario(pair: Pair, service: RegistryService) -> None:
        await enable_portal(pair)
        grant_id = await services.grant_service(pair.provider, pair.consumer, ["find", "get"])
        service.respond = lambda request: Reply(calls[request.target.removeprefix("/api")])
        async with serve(pair, add_token(pair)) as http:
            for target, content in calls.items():
                assert (await http.get(BASE + target)).content == json.dumps(content).encode()
        await publish_index(pair)
        await wait_for_recount(pair)

        log = await fetch_access_log(pair, id_tokens.token(BEN))
        assert log.entries == [] and log.proof is not None
        [notice] = log.notices
        assert (notice.grant_id, notice.calls, notice.searches) == (grant_id.hex(), 4, 0)
        verified = check_proof(log.proof.encode(), pair.consumer.node.genesis)
        assert verified.facts["is_whole"] and not verified.facts["is_complete"]
        assert [each["calls"] for each in verified.facts["notices"]] == [4]

        entries = (await fetch_access_log(pair, id_tokens.token(ADA))).entries
        modes = [each.mode for each in entries if each.kind == "exchange"]
        assert modes == (["read", "read"] if has_locators else [])

        async with Browsers(pair, monkeypatch).sign_in(BEN) as browser:
            page = (await browser.get("/my-data")).text
        assert re.search("called the service <em>Persons</em> of .* <b>4 times", page)
        assert 'data-state="limited valid complete"' in page and "report <b>no" not in page

    operations = [GET, FIND]
    if not has_locators:
        operations = [replace(op, request_subjects=(), response_subjects=()) for op in operations]
    run_with_service(tmp_path, scenario, description=describe(*operations), settings=EVERY_SECOND)
