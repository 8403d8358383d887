"""`authorization`: which roles reach which routes.

The table lists every route, so a new route fails these tests until someone decides who may call it.
"""

import asyncio
import re
from typing import get_args

import httpx2
import pytest
from fastapi.routing import iter_route_contexts
from starlette.types import Receive, Scope, Send
from support.openapi import APP

from contracts.services import Method
from node.roles import ROLES, Role
from node.web.handlers.problems import ERROR_HEADER
from node.web.tokens import Token

STAFF = "steward delegate auditor dpo operator"

ROUTES_BY_ROLES = {
    " ".join(ROLES): """
        GET /healthz, GET /readyz, GET /catalogue, GET /v1/openapi.json, GET /docs,
        GET /docs/{name}""",
    f"{STAFF} app portal reporter": "GET /v1/whoami",
    f"{STAFF} app portal": "GET /v1/records/{record_id}/proof, GET /v1/ledger/voters",
    f"{STAFF} app": """
        GET /v1/status, GET /v1/events, GET /v1/checkpoint, GET /v1/ledger/consistency,
        GET /v1/records/{record_id}, GET /v1/records/{record_id}/inclusion,
        GET /v1/grants, GET /v1/grants/{grant_id}, GET /v1/grants/{grant_id}/proof,
        GET /v1/datasets, GET /v1/datasets/{publisher}/{name},
        GET /v1/datasets/{publisher}/{name}/description,
        GET /v1/datasets/{publisher}/{name}/description/file""",
    "steward app": """
        POST /v1/exchanges, GET /v1/exchanges/{exchange_id}/rows, POST /v1/exports,
        GET /v1/writes/{key}, GET /v1/filings/{key}, POST /v1/lookups/plan,
        GET /v1/exports/{export_id}, DELETE /v1/exports/{export_id},
        GET /v1/exports/{export_id}/content, POST /cgi-bin/consumer_proxy,
        """
    + ", ".join(
        f"{method} {prefix}/{{target}}"
        for method in get_args(Method)
        for prefix in ("/v1/services", "/r1")
    ),
    "steward auditor app": """
        GET /v1/exchanges/{exchange_id}, GET /v1/exchanges/{exchange_id}/bundle""",
    "reporter": "POST /v1/reports, POST /v1/reports/acknowledgements, "
    "POST /v1/reports/check, GET /v1/reports/check",
    f"{STAFF} reporter": "GET /v1/consortium",
    STAFF: """
        GET /v1/blocks/{height}, GET /checkpoint, GET /tile/entries/{index},
        GET /tile/{level}/{index}, GET /v1/grants/{grant_id}/receipts,
        GET /v1/grants/{grant_id}/history, GET /v1/emergencies, GET /v1/proposals,
        GET /v1/proposals/{proposal_id}, GET /v1/calendar, GET /v1/vocabulary,
        GET /v1/policies/schema, GET /v1/policies/{publisher}/{name}, GET /v1/usage/summary,
        GET /v1/usage/timeseries, GET /v1/alerts, GET /v1/records, GET /v1/ledger/search,
        GET /v1/ledger/decisions""",
    "steward auditor": """
        GET /v1/exchanges, GET /v1/ledger/entries, GET /v1/ledger/statements,
        GET /v1/openings, GET /v1/exchanges/{exchange_id}/proofs,
        GET /v1/grants/{grant_id}/receipts-proof""",
    "steward auditor dpo": "POST /v1/subject-accesses, GET /v1/processing-activities",
    "dpo": "POST /v1/consents/search, POST /v1/consents/withdraw",
    "steward delegate operator": "POST /v1/records",
    "steward": """
        POST /v1/grants, POST /v1/grants/{grant_id}/amend,
        POST /v1/grants/bulk/renew, POST /v1/grants/bulk/approve-renewals,
        POST /v1/grants/{grant_id}/accept, POST /v1/grants/{grant_id}/approve,
        POST /v1/grants/{grant_id}/defer, POST /v1/grants/{grant_id}/ask,
        POST /v1/grants/{grant_id}/answer, POST /v1/grants/{grant_id}/refuse,
        POST /v1/grants/{grant_id}/retract, POST /v1/grants/{grant_id}/suspend,
        POST /v1/grants/{grant_id}/hold, POST /v1/grants/{grant_id}/release-hold,
        POST /v1/grants/{grant_id}/resume, POST /v1/grants/{grant_id}/revoke,
        POST /v1/grants/{grant_id}/withdraw, POST /v1/documents/calendar,
        POST /v1/documents/vocabulary, GET /v1/sources/{name}, POST /v1/datasets,
        POST /v1/sources/reload,
        PUT /v1/datasets/{name}, POST /v1/datasets/{name}/withdraw, POST /v1/policies/{name},
        POST /v1/policies/{name}/simulate, POST /v1/policies/{name}/withdraw,
        POST /v1/emergencies, POST /v1/emergencies/{grant_id}/confirm,
        POST /v1/emergencies/{grant_id}/review""",
    "delegate": """
        POST /v1/proposals, POST /v1/proposals/{proposal_id}/ballot,
        POST /v1/proposals/{proposal_id}/withdraw, POST /v1/keys, POST /v1/keys/recover,
        POST /v1/keys/{key}/revoke""",
    "operator": "GET /v1/metrics",
    "portal": """
        POST /v1/my-data/consents, POST /v1/my-data/consents/terms, POST /v1/my-data/consents/list,
        POST /v1/my-data/consents/{consent_id}/withdraw,
        POST /v1/my-data/access-log, GET /v2/findUsage, GET /v2/usagePeriod, GET /v2/heartbeat""",
}

ROLES_BY_ROUTE = {
    route.strip(): roles.split()
    for roles, routes in ROUTES_BY_ROLES.items()
    for route in routes.split(",")
}


def test_every_route_is_assigned_to_roles() -> None:
    routes = {
        f"{method} {route.path_format}"
        for route in iter_route_contexts(APP.routes)
        for method in route.methods or ()
    }
    assert routes == set(ROLES_BY_ROUTE)


@pytest.mark.parametrize("role", ROLES)
def test_each_role_reaches_only_its_routes(role: Role) -> None:
    """The application has no node, so a request that passes the role check fails later."""

    async def with_token(scope: Scope, receive: Receive, send: Send) -> None:
        state = {"token": Token("tester", role, "", 0), "department": None}
        await APP({**scope, "state": state}, receive, send)

    async def list_forbidden() -> set[str]:
        transport = httpx2.ASGITransport(app=with_token, raise_app_exceptions=False)
        forbidden = set()
        async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
            for route in ROLES_BY_ROUTE:
                method, path = re.sub(r"\{\w+\}", "1" * 64, route).split()
                response = await client.request(method, path)
                if (response.headers.get(ERROR_HEADER), response.status_code) == (
                    "wrong-role",
                    403,
                ):
                    forbidden.add(route)
        return forbidden

    expected = {route for route, roles in ROLES_BY_ROUTE.items() if role not in roles}
    assert asyncio.run(list_forbidden()) == expected
