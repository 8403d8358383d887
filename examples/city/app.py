"""The city's app: apply for a service, plan a journey, show the health code.

    URL=… TOKEN=… DEPARTMENT=city-services DATABASE=app.db OPERATORS=http://… \\
        uvicorn city.app:app

`make city` sets all of that. URL and TOKEN are those of the department's own node. Other
departments' data comes through it: `sharing.py` has the one call for that. The node gives the app
only data that a certified receipt commits to.

These may be left out. MY_DATA: address of the page on which people see who used their data. SECRET,
DESK: see `people.py`.
"""

import asyncio
import os
import secrets
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import date, timedelta
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import urlencode

import httpx2
from concordat_client import AsyncClient, ConcordatError
from fastapi import Depends, FastAPI, Form, HTTPException, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import HTMLResponse, RedirectResponse, Response
from fastapi.staticfiles import StaticFiles
from fastapi.templating import Jinja2Templates

from city import health, journeys, services
from city.identity import code_for
from city.people import OFFICIAL, cookie_for, person_of
from city.sharing import NoGrant, Sharing, row_of
from city.store import Store
from city.words import LANGUAGES, Words, chosen

FOLDER = Path(__file__).parent
DEPARTMENT = os.environ.get("DEPARTMENT", "city-services")
MY_DATA = os.environ.get("MY_DATA", "")

PRINTABLE = r"^[^\x00-\x1f]*$"
"""Pattern for form fields that end up in a dataset: no control characters."""


@asynccontextmanager
async def _connected(app: FastAPI) -> AsyncIterator[None]:
    node = AsyncClient(os.environ["URL"], os.environ["TOKEN"])
    async with node, httpx2.AsyncClient(trust_env=False, timeout=30) as http:
        app.state.sharing, app.state.http = Sharing(node, DEPARTMENT), http
        app.state.store = Store(os.environ["DATABASE"])
        yield
        app.state.store.close()


app = FastAPI(lifespan=_connected, docs_url=None, redoc_url=None, openapi_url=None)
app.mount("/static", StaticFiles(directory=FOLDER / "static"))
pages = Jinja2Templates(FOLDER / "templates")
pages.env.trim_blocks = pages.env.lstrip_blocks = True


HEADERS = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; style-src 'self'; img-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
}
"""Browsers keep no page, and load nothing from elsewhere."""


def show(request: Request, page: str, status: int = 200, **values: Any) -> HTMLResponse:
    """Write a page in the visitor's language."""
    accepted = request.headers.get("Accept-Language", "")
    words = Words(chosen(request.cookies.get("language"), accepted))
    common = {
        "_": words,
        "languages": LANGUAGES,
        "person": person_of(request.cookies.get("person", "")),
        "official": OFFICIAL,
        "offices": services.OFFICES | journeys.OPERATORS,
        "services": services.SERVICES,
        "my_data": MY_DATA,
    }
    return pages.TemplateResponse(request, page, common | values, status, HEADERS)


def go(path: str) -> Response:
    """Send the browser to another page."""
    return RedirectResponse(path, status_code=303)


class SignedOut(Exception):
    """The page is for people who have signed in."""


def signed_in(request: Request) -> str:
    """Return who uses the app."""
    person = person_of(request.cookies.get("person", ""))
    if person is None:
        raise SignedOut
    return person


def signed_in_official(person: Annotated[str, Depends(signed_in)]) -> None:
    """Let only officials pass."""
    if person != OFFICIAL:
        raise SignedOut


Person = Annotated[str, Depends(signed_in)]
Text = Annotated[str, Form()]


@app.exception_handler(SignedOut)
async def _signed_out(request: Request, _: Exception) -> Response:
    return show(request, "sign-in.html", 401)


@app.exception_handler(404)
async def _no_page(request: Request, _: Exception) -> Response:
    return show(request, "problem.html", 404, problem="There is no such page.")


@app.exception_handler(RequestValidationError)
async def _no_sense(request: Request, _: Exception) -> Response:
    problem = "Something is missing in the form. Go back, and send it again."
    return show(request, "problem.html", 400, problem=problem)


@app.exception_handler(NoGrant)
async def _not_allowed(request: Request, _: Exception) -> Response:
    problem = "This service is closed now: the offices have not allowed it."
    return show(request, "problem.html", 503, problem=problem)


@app.exception_handler(ConcordatError)
@app.exception_handler(httpx2.HTTPError)
async def _no_answer(request: Request, error: Exception) -> Response:
    """Say that a department or an operator did not answer, and what to do."""
    problem = "An office does not answer now. Nothing is lost: try again in a minute."
    code = getattr(error, "code", "unreachable")
    return show(request, "problem.html", 503, problem=problem, code=code)


# People.


@app.get("/")
async def home(request: Request) -> Response:
    """Show what the app can do, and what became of earlier wishes."""
    person, store = person_of(request.cookies.get("person", "")), request.app.state.store
    if person is None:
        return show(request, "sign-in.html")
    if person == OFFICIAL:
        return go("/desk")
    found = store.find("applications", person=person), store.find("journeys", traveller=person)
    return show(request, "home.html", applications=found[0][:5], journeys=found[1][:5])


@app.post("/sign-in")
async def sign_in(request: Request, card: Text = "") -> Response:
    """Let somebody in by the number on the citizen card."""
    cookie = cookie_for(card)
    if cookie is None:
        return show(request, "sign-in.html", 400, wrong=card)
    answer = go("/")
    secure = request.url.scheme == "https"
    answer.set_cookie("person", cookie, httponly=True, samesite="lax", secure=secure)
    return answer


@app.post("/sign-out")
async def sign_out() -> Response:
    """Forget who used this browser."""
    answer = go("/")
    answer.delete_cookie("person")
    return answer


@app.get("/identity")
async def identify(request: Request, person: Person) -> Response:
    """Tell the page "My data" who somebody is, by a code in its address."""
    asked = request.query_params
    back = f"{MY_DATA}/sign-in/callback"
    is_complete = {"state", "nonce", "code_challenge"} <= asked.keys()
    if not MY_DATA or asked.get("redirect_uri") != back or not is_complete:
        raise HTTPException(404)
    return go(f"{back}?{urlencode({'code': code_for(person, asked), 'state': asked['state']})}")


@app.get("/language/{tag}")
async def language(tag: str) -> Response:
    """Change the language."""
    if tag not in LANGUAGES:
        raise HTTPException(404)
    answer = go("/")
    answer.set_cookie("language", tag, max_age=31_536_000, samesite="lax")
    return answer


# Services: the form fills itself, the person confirms, published rules decide.


def service_of(name: str) -> services.Service:
    """Return a service by its name in the address."""
    if name not in services.SERVICES:
        raise HTTPException(404)
    return services.SERVICES[name]


def application_of(request: Request, number: str, person: str) -> dict[str, Any]:
    """Return a person's own application."""
    for found in request.app.state.store.find("applications", number=number):
        if person in (found["person"], OFFICIAL):
            return dict(found)
    raise HTTPException(404)


@app.get("/services/{name}")
async def service(request: Request, person: Person, name: str) -> Response:
    """Say who will be asked for what, before anybody is asked."""
    wanted, sharing = service_of(name), request.app.state.sharing
    grants = [await sharing.grant(dataset, wanted.why) for dataset in wanted.asks]
    return show(
        request, "service.html", name=name, service=wanted, grants=grants, fields=services.FIELDS
    )


@app.post("/services/{name}")
async def apply(request: Request, person: Person, name: str) -> Response:
    """Fill the form from what the departments know."""
    wanted, sharing = service_of(name), request.app.state.sharing
    number = f"A-{secrets.token_hex(4).upper()}"
    where, began = {"id_number": person}, time.monotonic()
    answers = await asyncio.gather(
        *(sharing.ask(each, wanted.why, case=number, where=where) for each in wanted.asks)
    )
    facts = [
        {
            "field": field,
            "value": row_of(answer).get(field),
            "office": dataset.partition("/")[0],
            "height": answer.height,
        }
        for dataset, answer in zip(wanted.asks, answers, strict=True)
        for field in services.FIELDS
        if field in answer.fields
    ]
    if not facts:
        raise NoGrant(f"no field of the form for {wanted.why}")
    request.app.state.store.add(
        "applications",
        number=number,
        person=person,
        service=name,
        status="draft",
        asked_ms=time.time_ns() // 1_000_000,
        facts=facts,
        outcome={"seconds": round(time.monotonic() - began, 2)},
    )
    return go(f"/applications/{number}")


@app.get("/applications/{number}")
async def application(request: Request, person: Person, number: str) -> Response:
    """Show the filled form, or what was decided."""
    found = application_of(request, number, person)
    wanted = services.SERVICES[found["service"]]
    page = "form.html" if found["status"] == "draft" else "decision.html"
    return show(request, page, found=found, service=wanted, fields=services.FIELDS)


@app.post("/applications/{number}")
async def confirm(request: Request, person: Person, number: str, wrong: Text = "") -> Response:
    """Decide by the rules, or let an official look. wrong: a fact that the person corrects."""
    found = application_of(request, number, person)
    if found["status"] == "draft":
        wanted = services.SERVICES[found["service"]]
        facts = {each["field"]: each["value"] for each in found["facts"]}
        status, rules = wanted.decide(facts)
        if wrong:
            status = "waits"
        outcome = found["outcome"] | {
            "rules": rules,
            "wrong": wrong[:500],
            "offices": sorted({each["office"] for each in found["facts"]}),
            "height": max(each["height"] for each in found["facts"]),
        }
        kept = found["facts"] if status == "waits" else []  # the app needs the others no more
        store = request.app.state.store
        store.change("applications", number, status=status, outcome=outcome, facts=kept)
    return go(f"/applications/{number}")


@app.get("/desk", dependencies=[Depends(signed_in_official)])
async def desk(request: Request) -> Response:
    """Show officials the applications that no rule decides."""
    waiting = request.app.state.store.find("applications", status="waits")
    return show(request, "desk.html", waiting=waiting, fields=services.FIELDS)


@app.post("/desk/{number}", dependencies=[Depends(signed_in_official)])
async def decide(request: Request, number: str, status: Text, reason: Text = "") -> Response:
    """Decide as an official, with a reason that the person reads."""
    found = application_of(request, number, OFFICIAL)
    if found["status"] == "waits" and status in ("granted", "refused"):
        outcome = found["outcome"] | {"reason": reason[:500]}
        store = request.app.state.store
        store.change("applications", number, status=status, outcome=outcome, facts=[])
    return go("/desk")


# Journeys: one number over all operators, and each sees only its part.


def journey_of(request: Request, number: str, person: str) -> dict[str, Any]:
    """Return a person's own journey."""
    for found in request.app.state.store.find("journeys", journey=number, traveller=person):
        return dict(found)
    raise HTTPException(404)


@app.get("/journeys")
async def wish(request: Request, person: Person) -> Response:
    """Ask when the journey begins, and what belongs to it."""
    tomorrow = date.today() + timedelta(days=1)  # noqa: DTZ011 - a local day
    return show(
        request, "wish.html", tomorrow=tomorrow, parts=journeys.PARTS, travel=journeys.TRAVEL
    )


@app.post("/journeys")
async def plan(
    request: Request,
    person: Person,
    day: Annotated[date, Form()],
    nights: Annotated[int, Form(ge=1, le=14)],
    adults: Annotated[int, Form(ge=1, le=9)],
    parts: Annotated[list[str], Form()],
    children: Annotated[int, Form(ge=0, le=9)] = 0,
    phone: Annotated[str, Form(max_length=30, pattern=PRINTABLE)] = "",
    plate: Annotated[str, Form(max_length=12, pattern=PRINTABLE)] = "",
) -> Response:
    """Ask the operators what they have, under the journey's number."""
    sharing, number = request.app.state.sharing, f"J-{secrets.token_hex(4).upper()}"
    where = {"id_number": person}
    known = await sharing.ask("civil-affairs/residents", journeys.WHY, case=number, where=where)
    journey = {
        "journey": number,
        "traveller": person,
        "name": row_of(known).get("name"),
        "phone": phone,
        "day": str(day),
        "nights": nights,
        "people": adults + children,
        "children": children,
        "plate": plate or None,
    }
    offers = await journeys.offers(sharing, journey, journeys.PARTS.keys() & set(parts))
    request.app.state.store.add("journeys", **journey, plan=offers)
    return go(f"/journeys/{number}")


@app.get("/journeys/{number}")
async def journey(request: Request, person: Person, number: str) -> Response:
    """Show the plan, and which operator sees which data."""
    found = journey_of(request, number, person)
    seen = await journeys.seen_by(request.app.state.sharing, DEPARTMENT)
    prices = [journeys.price(found, each) for each in found["plan"]]
    return show(
        request,
        "journey.html",
        found=found,
        prices=prices,
        seen=seen,
        fields=journeys.FIELDS,
        parts=journeys.PARTS,
    )


@app.post("/journeys/{number}")
async def book(request: Request, person: Person, number: str) -> Response:
    """Book with all operators."""
    found = journey_of(request, number, person)
    if not any("booked" in each for each in found["plan"]):
        booked = await journeys.book(request.app.state.http, os.environ["OPERATORS"], found)
        request.app.state.store.change("journeys", number, plan=booked)
    return go(f"/journeys/{number}")


# The health code.


@app.get("/health-code")
async def health_code(request: Request, person: Person) -> Response:
    """Say whether there is an emergency, and what was shared in earlier ones."""
    past = await health.emergencies(request.app.state.sharing, DEPARTMENT)
    return show(
        request, "health.html", past=past, now=any(each["allows_exchange"] for each in past)
    )


@app.post("/health-code")
async def show_code(request: Request, person: Person) -> Response:
    """Show the code."""
    number = f"H-{secrets.token_hex(4).upper()}"
    try:
        code = await health.code_of(request.app.state.sharing, person, number)
    except NoGrant:
        return go("/health-code")
    return show(request, "code.html", code=code, now_ms=time.time_ns() // 1_000_000)
