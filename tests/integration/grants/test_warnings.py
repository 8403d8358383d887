"""Requesters and approvers are warned of absent values and of nested data, on every route."""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from support import id_tokens
from support.api_caller import Caller
from support.consents import BY_CONSENT, give
from support.console_client import console_session
from support.node_pair import PURPOSE, Pair, catch_up, create_grant, exchange_for_case, run
from support.residents import ADA, BEN
from support.subject_portal import enable_portal, fetch_access_log

from common.cedar import ENGINE
from contracts.catalogue import get_dataset
from contracts.policies import GrantPermit, PolicyPublish, PolicyReference, get_policy
from integration.grants.helpers import read_everywhere, wait_for_decision
from node.admin.dev import _submit
from node.gateway.exchange.errors import ExchangeRefused
from node.web.handlers.grant_actions import find_dry_run_refusal
from node.web.handlers.serializers import to_jsonable

pytestmark = pytest.mark.slow

REQUEST = {
    "provider": "registry",
    "dataset": "residents",
    "fields": ["id_number", "name"],
    "purpose": PURPOSE,
    "legal_basis": "dpv:Consent",
    "modes": ["lookup"],
}
FALSE = {"row_filter": [{"field": "registered", "operator": "=", "values": ["false"]}]}
ABSENT, NESTED = "registered in (false, null)", "Lists or objects in “name”"


async def post(caller: Caller, path: str, body: Any, warning: str | None, **query: Any) -> str:
    """Send a dry run and a write, check the warning of both, and return the record's ID."""
    for dry_run in (True, False):
        response = await caller.send("POST", path, json=body, params=query | {"dry_run": dry_run})
        assert response.is_success, response.text
        warnings = response.json().get("warnings", [])
        assert warning in " ".join(warnings) if warning else not warnings
    return str(response.json()["record_id"])


async def assert_approver_is_warned(pair: Pair, grant_id: str, warning: str) -> None:
    async with console_session(pair.provider, "steward", f"reader-{grant_id[:8]}") as visit:
        for text in await read_everywhere(pair.provider, visit, bytes.fromhex(grant_id)):
            assert warning in text
    grant = await Caller(pair.provider, "steward").get(f"/v1/grants/{grant_id}")
    assert warning in grant["pending"]["warnings"][0]


def store_list_in_name(pair: Pair) -> None:
    with closing(sqlite3.connect(pair.provider.config.base / "residents.db")) as database, database:
        values = (f'[{{"child": "{BEN}"}}]', ADA)
        database.execute("UPDATE residents SET name = ? WHERE id_number = ?", values)


async def publish_again(pair: Pair) -> None:
    """Change the dataset without declaring any nested field."""
    view = pair.provider.node.view()
    dataset = get_dataset(view, "registry", "residents")
    assert dataset is not None
    body = to_jsonable(dataset.offer) | to_jsonable(view.read_description(dataset))
    body |= {"nested_fields": [], "subject_kinds": dict(dataset.subject_kinds)}
    steward = Caller(pair.provider, "steward")
    response = await steward.send("PUT", "/v1/datasets/residents", json=body)
    assert response.is_success, response.text
    await catch_up(pair)


def test_false_without_null_in_request_amendment_and_partial_approval(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        (pair.provider.config.base / "residents.db").unlink()  # no warning needs the source
        consumer, provider = Caller(pair.consumer, "steward"), Caller(pair.provider, "steward")
        requested = await post(consumer, "/v1/grants", REQUEST | FALSE, ABSENT)
        narrowed = await post(consumer, "/v1/grants", REQUEST, None)
        amended = (await create_grant(pair, **BY_CONSENT)).hex()
        await catch_up(pair)
        await post(consumer, f"/v1/grants/{amended}/amend", REQUEST | FALSE, ABSENT)
        for version, grant_id in enumerate((requested, amended), start=1):
            await assert_approver_is_warned(pair, grant_id, ABSENT)
            await post(provider, f"/v1/grants/{grant_id}/approve", None, ABSENT, version=version)

        url = f"/console/requests/{narrowed}"
        async with console_session(pair.provider, "steward") as visit:
            form: Any = {"version": "1", "field": REQUEST["fields"], "where": "registered=false"}
            page = await visit(url, stop_at_confirmation=True, decision="approve", **form)
            assert ABSENT in page.text
        await post(provider, f"/v1/grants/{narrowed}/approve", FALSE, ABSENT, version=1)
        await catch_up(pair)
        assert ABSENT in (await consumer.get(f"/v1/grants/{narrowed}"))["warnings"][0]
        async with console_session(pair.consumer, "steward") as visit:
            assert ABSENT in (await visit(url)).text

    run(tmp_path, scenario, timeout_s=180)


def test_consent_releases_no_list_of_which_approvers_were_not_told(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        grant_id = await create_grant(pair, **BY_CONSENT)
        await give(pair.consumer, grant_id, ADA)
        await exchange_for_case(pair, ADA, case="plain", by=grant_id)
        store_list_in_name(pair)
        for is_declared in (False, True):
            if is_declared:
                await publish_again(pair)
            with pytest.raises(ExchangeRefused, match="name contains a list") as raised:
                await exchange_for_case(pair, ADA, case="list", by=grant_id)
            assert BEN not in str(raised.value)
        assert len((await fetch_access_log(pair, id_tokens.token(ADA))).recent.entries) == 3
        await exchange_for_case(pair, ADA, case="under another legal basis")

    run(tmp_path, scenario, timeout_s=180)


def test_only_a_warned_steward_approves_a_list_under_consent(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        consumer, provider = Caller(pair.consumer, "steward"), Caller(pair.provider, "steward")
        await enable_portal(pair)
        store_list_in_name(pair)
        await publish_again(pair)
        text = b'@id("all") permit(principal, action, resource);'
        body = PolicyPublish("residents")
        await _submit(pair.provider, "policy.publish", body, None, document=text)
        nested = await post(consumer, "/v1/grants", REQUEST, NESTED)
        plain = await post(consumer, "/v1/grants", REQUEST | {"fields": ["id_number"]}, None)
        assert (await wait_for_decision(pair.provider, bytes.fromhex(plain))).status == "approved"

        node, grant_id = pair.provider.node, bytes.fromhex(nested)
        policy = get_policy(node.view(), "registry", "residents")
        assert policy is not None and policy.document is not None
        permit = GrantPermit(grant_id, 1, PolicyReference(policy.document, ENGINE, ("all",)))
        refusal = find_dry_run_refusal(
            pair.provider, node.view(), "grant.permit", permit, now_ms=node.ledger_clock.now_ms()
        )
        assert refusal is not None and refusal.code == "steward-required"

        await assert_approver_is_warned(pair, nested, NESTED)
        await post(provider, f"/v1/grants/{nested}/approve", None, NESTED, version=1)
        await publish_again(pair)  # the declaration keeps its height
        await give(pair.consumer, grant_id, ADA)
        await exchange_for_case(pair, ADA, case="list", by=grant_id)

    run(tmp_path, scenario, timeout_s=180)
