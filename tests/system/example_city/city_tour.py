"""Sends a crawler through the example city's portal, My data and consoles, in every role."""

import asyncio
import inspect
import json
import re
from datetime import UTC, datetime, timedelta

import httpx2
from city.app import ROUTERS
from city.town import hotel
from city.town.bootstrap import DESK_PASSWORD, VISITOR, Town
from city.town.members import NODES, PORTAL
from city.town.registers import generate_people
from city.town.simulation import SimulatedDay
from concordat_client import Client, GrantRequest
from fastapi.routing import APIRoute
from starlette.routing import compile_path
from support.crawler import TEXT, Crawler, User

from node.web.console.views import PAGES

PROVIDER, CONSUMER = "civil-affairs", "health"

SERVICE = "appointments"
"""The name of the service that a steward publishes."""

OFFICIALS = (
    (PROVIDER, "steward"),
    (CONSUMER, "steward"),
    (PROVIDER, "dpo"),
    (PROVIDER, "delegate"),
    (PROVIDER, "operator"),
    (CONSUMER, "auditor"),
)
"""Who visits a console. Whoever creates work for others comes first."""

WITHDRAWAL = "/console/catalogue/{publisher}/{name}/withdraw"

UNREACHABLE = {
    WITHDRAWAL: "would end the grants that the later officials work on",
    "/console/role": "needs an identity provider for officials",
    "/console/signed-in": "needs an identity provider for officials",
    "/console/sign-in/department": "needs an identity provider for officials",
    "/console/sign-in/callback": "needs an identity provider for officials",
    "/console/sign-in": "an alias that no page links to",
    "/ui": "an alias that no page links to",
    "/redoc": "an alias that no page links to",
    "/verify/genesis.json": "fetched by a script",
    "/verify/labels.json": "fetched by a script",
    "/verify/voters.json": "fetched by a script",
    "/my-data/session": "fetched by a script",
    "/my-data/history": "needs a usage index too",
    "/my-data/history.json": "needs a usage index too",
    "/my-data/access-log/{number}": "needs a usage index, which appears every five minutes",
}
"""Routes that the tour need not reach. The console's and the browser's tests cover them."""

_REQUEST: GrantRequest = {
    "provider": PROVIDER,
    "dataset": "residents",
    "fields": ["name"],
    "purpose": "dpv:PublicBenefit",
    "description": TEXT,
    "legal_basis": "dpv:VitalInterest",
    "legal_reference": "Infection Control Act §3",
}

_PORTAL_ROUTES = [
    each for router in ROUTERS for each in router.routes if isinstance(each, APIRoute)
]


def list_routes() -> set[tuple[str, str]]:
    """Return the method and path of each route that the tour must reach.

    Every page of the console accepts both methods, so its view's code shows whether it has a form.
    """
    routes = {(method, f"portal:{each.path}") for each in _PORTAL_ROUTES for method in each.methods}
    for page in PAGES:
        has_form = re.search(r"ctx\.(submitted|form)|csrf", inspect.getsource(page.handler))
        routes.add(("POST" if has_form else "GET", page.path))
    return {(method, path) for method, path in routes if path not in UNREACHABLE}


def create_crawler(town: Town) -> Crawler:
    """Create a crawler that names routes as `list_routes` does."""
    portal = {f"portal:{route.path}": route.path_regex for route in _PORTAL_ROUTES}
    console = {page.path: compile_path(page.path)[0] for page in PAGES}

    def get_route(url: httpx2.URL) -> str:
        routes = portal if url.port == httpx2.URL(town.app).port else console
        return next((name for name, regex in routes.items() if regex.match(url.path)), url.path)

    # The tour publishes this service, but no operator connects it, so its file cannot be read.
    unconnected = f"/console/catalogue/{PROVIDER}/{SERVICE}/description"
    return Crawler(
        get_route,
        names=town.departments.keys(),
        excluded_paths={unconnected, WITHDRAWAL},
        sampled_routes={path for path in console if path.startswith("/console/ledger/")},
    )


def tour_portal(town: Town, crawler: Crawler) -> None:
    """Use the portal and My data during an epidemic as a resident, and then work at the desk."""
    day = SimulatedDay(town.app, DESK_PASSWORD, generate_people(100), town.steward)
    asyncio.run(day.declare_emergency(600))
    urls = (f"{town.app}/", f"{town[PORTAL].url}/my-data")
    inputs = {"phone": "555 0100", "correction": "I have moved."}
    crawler.visit(User("resident", urls, inputs | {"card": VISITOR}))
    # She has agreed and then declined, so she must agree again to have a consent to withdraw.
    crawler.accepted -= {kind for kind in crawler.accepted if kind.endswith("decision=agree")}
    grants = town[PORTAL].client("steward").pages("/v1/grants", consumer=PORTAL)
    [grant_id] = (each["grant_id"] for each in grants if each["legal_basis"] == "dpv:Consent")
    consent_url = f"{urls[1]}/consents/new?grant={grant_id}"
    crawler.visit(User("resident", (urls[0], consent_url), inputs | {"card": VISITOR}))
    crawler.visit(User("desk", urls[:1], {"card": DESK_PASSWORD}))


def tour_consoles(town: Town, crawler: Crawler) -> None:
    """Give the officials work, and let each of them do it."""
    _create_requests(town)
    _create_other_work(town)
    inputs: dict[str, str | bytes] = {
        **dict.fromkeys(("field", "subject"), "any"),
        "classification": "personal",
        "sharing": "conditional",
        "identifier": "traveller",
        "q": "1",  # also a block's number
        "search": "H-1",
        "identifiers": VISITOR,
        "reference": "Registration Act §17",
        "until": str((datetime.now(UTC) + timedelta(days=500)).date()),
        "deferred_until": str((datetime.now(UTC) + timedelta(days=10)).date()),
        "exchanges_max": "10",
        "name": SERVICE,
        "upload": json.dumps(hotel.app.openapi()).encode(),
    }
    for name, role in OFFICIALS:
        member = town[name]
        urls = [f"{member.url}/"]
        if (name, role) == (PROVIDER, "steward"):  # no page links to it until a renewal waits
            urls.append(f"{member.url}/console/grants/approve-renewals")
        if (name, role) == (CONSUMER, "steward"):  # after renewing all grants, she can amend none
            urls.append(f"{member.url}/console/requests/{_create_grant(town)}/amend")
        member.client("auditor").get("/v1/datasets", consistent="true")  # a read barrier
        crawler.visit(User(role, tuple(urls), inputs | {"secret": member.tokens[role]}))


def _create_requests(town: Town) -> None:
    """Create a grant request or an emergency for each possible decision."""
    with (
        Client(town[CONSUMER].url, town[CONSUMER].tokens["steward"]) as consumer,
        Client(town[PROVIDER].url, town[PROVIDER].tokens["steward"]) as provider,
    ):
        for _ in range(2):
            consumer.declare_emergency(
                {**_REQUEST, "valid_for_ms": 600_000, "limits": {"exchanges_max": 10}}, TEXT
            )
        grant_ids = [consumer.request_grant(_REQUEST).record_id for _ in range(10)]
        for grant_id in grant_ids[:4]:
            provider.decide(grant_id, "ask", TEXT, version=1)


def _create_grant(town: Town) -> str:
    """Create an approved grant, and return its ID."""
    grant_id = town[CONSUMER].client("steward").post("/v1/grants", _REQUEST)["record_id"]
    provider = town[PROVIDER].client("steward")
    provider.get(f"/v1/grants/{grant_id}", consistent="true")
    provider.post(f"/v1/grants/{grant_id}/approve", None, version=1)
    return grant_id


def _create_other_work(town: Town) -> None:
    """Create a proposal."""
    setting = {"action": "change-setting", "name": "decide-days-conditional", "value": 5}
    town[CONSUMER].client("delegate").post("/v1/proposals", {"action": setting, "reason": TEXT})


def find_logged_errors(town: Town) -> list[str]:
    """Return the start of each traceback in the logs of the nodes and the city's own servers."""
    paths = [*town.folder.glob("*.log"), *(town[name].folder / "node.log" for name in NODES)]
    logs = (path.read_text(encoding="utf-8", errors="replace") for path in paths)
    return [found for log in logs for found in re.findall(r"(?s)Traceback \(most.{,3000}", log)]
