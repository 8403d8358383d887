"""The citizen portal: apply for a public service, plan a journey or show a health code.

    URL=… TOKENS=… JOURNEYS_TOKEN=… DEPARTMENT=city-services DATABASE=app.db \\
        OPERATORS=http://… uvicorn city.app:app

`make city` sets these variables. URL refers to the department's own node, through which
`sharing.py` requests other departments' data. The node only returns data that a certified receipt
commits to. Each public service is an application with its own grants, and TOKENS is a JSON object
with the token of each.

Optional variables are MY_DATA, the URL of the page where residents see their access log; ENTRANCE,
the URL at which phones reach `/entrance`; DEFAULT_LANGUAGE; and SECRET and DESK, which `auth.py`
describes.
"""

import asyncio
import json
import os
import secrets
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import date, timedelta
from pathlib import Path
from typing import Annotated, Any, Literal
from urllib.parse import quote, urlencode, urlsplit

import httpx2
import segno
from concordat_client import AsyncClient, ConcordatError, ConsentRequired
from fastapi import Depends, FastAPI, Form, HTTPException, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import HTMLResponse, RedirectResponse, Response
from fastapi.staticfiles import StaticFiles
from fastapi.templating import Jinja2Templates

from city import bookings, health, journeys, services
from city.auth import (
    OFFICIAL,
    compute_form_tag,
    create_session_cookie,
    end_session,
    read_session_cookie,
)
from city.facts import Fact, count_certificates, get_values, has_changed, read_facts
from city.i18n import LANGUAGES, Translator, select_language
from city.identity import issue_code
from city.sharing import RETRY_PERIOD_S, NoGrant, Sharing, is_refusal
from city.store import Store

APP_DIR = Path(__file__).parent
DEPARTMENT = os.environ.get("DEPARTMENT", "city-services")
MY_DATA_URL = os.environ.get("MY_DATA", "")

PRINTABLE = r"^[^\x00-\x1f]*$"
"""Pattern for form fields that end up in a dataset: no control characters."""


@asynccontextmanager
async def _lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:

        async def connect(token: str) -> AsyncClient:
            client = AsyncClient(os.environ["URL"], token, retry_period_s=RETRY_PERIOD_S)
            return await stack.enter_async_context(client)

        tokens = json.loads(os.environ["TOKENS"])
        app.state.sharing = {name: Sharing(await connect(token)) for name, token in tokens.items()}
        # An application sees only the grants that name it. This token reads those on our dataset.
        app.state.journey_grants = await connect(os.environ["JOURNEYS_TOKEN"])
        http = httpx2.AsyncClient(trust_env=False, timeout=30)
        await stack.enter_async_context(http)
        app.state.store = Store(os.environ["DATABASE"])
        app.state.bookings = bookings.Bookings(
            app.state.store, app.state.sharing[journeys.APPLICATION], http, os.environ["OPERATORS"]
        )
        yield
        app.state.store.close()


app = FastAPI(lifespan=_lifespan, docs_url=None, redoc_url=None, openapi_url=None)
app.mount("/static", StaticFiles(directory=APP_DIR / "static"))
templates = Jinja2Templates(APP_DIR / "templates")
templates.env.trim_blocks = templates.env.lstrip_blocks = True


HEADERS = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
    "img-src 'self' data:; "
    f"form-action 'self' {MY_DATA_URL and MY_DATA_URL + '/'}; base-uri 'none'; "
    "frame-ancestors 'none'",
}
"""Security headers: no caching, and no resources from other origins.

Browsers also apply `form-action` to the redirect that follows a form, such as the one for consent.
"""


def get_translator(request: Request) -> Translator:
    """Return the translator for the visitor's language."""
    accept_language = request.headers.get("Accept-Language", "")
    return Translator(select_language(request.cookies.get("language"), accept_language))


def render(request: Request, template: str, status: int = 200, **context: Any) -> HTMLResponse:
    """Render a template in the visitor's language."""
    person = read_session_cookie(request.cookies.get("person", ""))
    common = {
        "_": get_translator(request),
        "languages": LANGUAGES,
        "person": person,
        "form_tag": person and compute_form_tag(person),
        "official": OFFICIAL,
        "departments": services.DEPARTMENTS | journeys.OPERATORS,
        "services": services.SERVICES,
        "fields": services.FIELDS,
        "money_fields": services.MONEY_FIELDS,
        "my_data": MY_DATA_URL,
    }
    return templates.TemplateResponse(request, template, common | context, status, HEADERS)


def redirect(path: str) -> Response:
    """Redirect with 303 See Other."""
    return RedirectResponse(path, status_code=303)


class SignInRequired(Exception):
    """The page requires the user to sign in."""


async def require_user(request: Request) -> str:
    """Return the signed-in user.

    Raises:
        SignInRequired: There is none.
        HTTPException: The submitted form was shown to somebody else, such as in an older tab.
    """
    person = read_session_cookie(request.cookies.get("person", ""))
    if person is None:
        raise SignInRequired
    if (await request.form()).get("shown_to") not in (None, compute_form_tag(person)):
        raise HTTPException(409)
    return person


def require_official(person: Annotated[str, Depends(require_user)]) -> None:
    """Raise `SignInRequired` unless the user is an official."""
    if person != OFFICIAL:
        raise SignInRequired


def require_resident(person: Annotated[str, Depends(require_user)]) -> str:
    """Return the user's card number, or raise `SignInRequired` for an official, who has none."""
    if person == OFFICIAL:
        raise SignInRequired
    return person


Person = Annotated[str, Depends(require_resident)]
FormField = Annotated[str, Form()]
Seen = Annotated[list[str], Form(default_factory=list)]


@app.exception_handler(SignInRequired)
async def _handle_sign_in_required(request: Request, _: Exception) -> Response:
    return render(request, "sign-in.html", 401)


@app.exception_handler(404)
@app.exception_handler(405)
async def _handle_not_found(request: Request, _: Exception) -> Response:
    return render(request, "problem.html", 404, problem="Page not found.")


@app.exception_handler(400)
@app.exception_handler(RequestValidationError)
async def _handle_invalid_form(request: Request, _: Exception) -> Response:
    problem = "The form is incomplete. Please go back, complete it and submit it again."
    return render(request, "problem.html", 400, problem=problem)


@app.exception_handler(409)
async def _handle_form_of_another_user(request: Request, _: Exception) -> Response:
    problem = "This form was opened by somebody else, so it was not submitted. Please start again."
    return render(request, "problem.html", 409, problem=problem)


@app.exception_handler(NoGrant)
async def _handle_no_grant(request: Request, _: Exception) -> Response:
    problem = "This service is unavailable because a department has not granted access to its data."
    return render(request, "problem.html", 503, problem=problem, code="no-grant")


@app.exception_handler(ConsentRequired)
async def _handle_consent_required(request: Request, error: ConsentRequired) -> Response:
    """Send the user to "My data" to agree or decline, and from there to the service's page.

    The form itself would ask a user who has declined again.
    """
    drafts = request.app.state.store.find("applications", number=request.path_params.get("number"))
    path = f"/services/{drafts[0]['service']}" if drafts else "/"
    try:
        url = error.consent_url(return_to=str(request.url.replace(path=path, query="")))
    except ConsentRequired:  # the members have voted to remove the sign-in for "My data"
        problem = "This service needs your consent, which cannot be given online at present."
        return render(request, "problem.html", 503, problem=problem, code=error.code)
    return redirect(f"{url}&lang={get_translator(request).tag}")


@app.exception_handler(ConcordatError)
async def _handle_upstream_error(request: Request, error: ConcordatError) -> Response:
    """Show an error page when a request to a department fails."""
    problem = "A department is not responding. Your data is safe. Please try again in a minute."
    if is_refusal(error):
        problem = "A department refused the request for your data. Please ask at the counter."
    elif request.url.path.startswith("/journeys/"):  # only the quote for a draft raises errors
        problem = "The offers cannot be checked now, so nothing was booked. Please try again later."
    return render(request, "problem.html", 503, problem=problem, code=error.code)


@app.exception_handler(Exception)
async def _handle_internal_error(request: Request, _: Exception) -> Response:
    problem = "Something went wrong on our side. Please try again."
    return render(request, "problem.html", 500, problem=problem)


# Home page, sign-in and language.


@app.get("/")
async def home(request: Request) -> Response:
    """Show the available services, and the user's recent applications and journeys."""
    person, store = read_session_cookie(request.cookies.get("person", "")), request.app.state.store
    if person is None:
        return render(request, "sign-in.html")
    if person == OFFICIAL:
        return redirect("/desk")
    applications = store.find("applications", person=person)[:5]
    recent_journeys = [
        (journey, bookings.get_journey_status(store.find("bookings", journey=journey["journey"])))
        for journey in store.find("journeys", traveller=person)  # any of them may need cancelling
    ]
    return render(request, "home.html", applications=applications, journeys=recent_journeys)


@app.post("/sign-in")
async def sign_in(request: Request, card: FormField = "") -> Response:
    """Sign in with a citizen card number."""
    cookie = create_session_cookie(card)
    if cookie is None:
        return render(request, "sign-in.html", 400, invalid_card=card)
    response = await end_sessions(request)  # the previous user may not have signed out
    secure = request.url.scheme == "https"
    response.set_cookie("person", cookie, httponly=True, samesite="lax", secure=secure)
    tag = compute_form_tag(read_session_cookie(cookie) or "")
    response.set_cookie("shown_to", tag, samesite="lax", secure=secure)  # for private-page.js
    return response


@app.post("/sign-out")
async def sign_out(request: Request) -> Response:
    """Sign out of the portal and of "My data"."""
    response = await end_sessions(request)
    response.delete_cookie("person")
    response.delete_cookie("shown_to")
    response.headers["Clear-Site-Data"] = '"cache"'  # or Back might show this user's pages
    return response


async def end_sessions(request: Request) -> Response:
    """End the browser's session here, and send it home by way of "My data", which ends its own.

    Every portal must do this at each sign-in and sign-out, because people share phones.
    """
    end_session(request.cookies.get("person", ""))
    if not await may_have_my_data_session(request):
        return redirect("/")
    return redirect(f"{MY_DATA_URL}/end-session?{urlencode({'return_to': request.base_url})}")


async def may_have_my_data_session(request: Request) -> bool:
    """Return False only if the browser is certain to have no session, and would get an error."""
    if not MY_DATA_URL:
        return False
    url = urlsplit(MY_DATA_URL)
    if url.hostname == "127.0.0.1" and request.client and request.client.host != "127.0.0.1":
        return False  # a phone cannot reach the nodes of `make city`
    try:
        async with asyncio.timeout(1):
            _, connection = await asyncio.open_connection(url.hostname, url.port or url.scheme)
        connection.close()
    except OSError as error:  # a node that has stopped has forgotten its sessions
        return not isinstance(error, ConnectionRefusedError)
    return True


@app.get("/identity")
async def authorize(request: Request, person: Person) -> Response:
    """OpenID Connect authorization endpoint: redirect to "My data" with a code."""
    params = request.query_params
    redirect_uri = f"{MY_DATA_URL}/sign-in/callback"
    is_complete = {"state", "nonce", "code_challenge"} <= params.keys()
    if not MY_DATA_URL or params.get("redirect_uri") != redirect_uri or not is_complete:
        raise HTTPException(404)
    query = urlencode({"code": issue_code(person, params), "state": params["state"]})
    return redirect(f"{redirect_uri}?{query}")


@app.get("/identity/sign-out")
async def sign_out_for_my_data(request: Request, post_logout_redirect_uri: str) -> Response:
    """OpenID Connect end-session endpoint: signing out of "My data" also signs out here."""
    if not MY_DATA_URL or post_logout_redirect_uri != MY_DATA_URL:
        raise HTTPException(404)
    end_session(request.cookies.get("person", ""))
    response = redirect(MY_DATA_URL)
    response.delete_cookie("person")
    response.delete_cookie("shown_to")
    return response


@app.get("/language/{tag}")
async def set_language(tag: str, page: str = "") -> Response:
    """Change the language, and return to `page`, a path without its leading slash."""
    if tag not in LANGUAGES:
        raise HTTPException(404)
    response = redirect("/" + quote(page.lstrip("/"), safe="/?=&"))
    response.set_cookie("language", tag, max_age=31_536_000, samesite="lax")
    return response


# Public services: the applicant confirms a prefilled form, and published rules decide.
# `facts.py` explains why every step reads the registers.


def get_service(name: str) -> services.Service:
    """Return a public service by name, or respond with 404."""
    if name not in services.SERVICES:
        raise HTTPException(404)
    return services.SERVICES[name]


def get_application(request: Request, **where: str) -> dict[str, Any]:
    """Return the application that matches all conditions, or respond with 404."""
    for application in request.app.state.store.find("applications", **where):
        return dict(application)
    raise HTTPException(404)


async def read_current_facts(request: Request, application: dict[str, Any]) -> list[Fact]:
    """Read the applicant's data, with the application's number as the case number."""
    name = application["service"]
    sharing, service = request.app.state.sharing[name], services.SERVICES[name]
    return await read_facts(sharing, service, application["person"], application["number"])


def get_today() -> date:
    """Return the local date."""
    return date.today()  # noqa: DTZ011


@app.get("/services/{name}")
async def show_service(request: Request, person: Person, name: str) -> Response:
    """Show which fields each department will provide, before any data is requested."""
    service, sharing = get_service(name), request.app.state.sharing[name]
    path = f"/services/{name}"
    # Show the result from "My data" only once, because the user may decide again in another tab.
    if (result := request.query_params.get("consent")) in ("given", "declined", "unknown"):
        response = redirect(path)
        response.set_cookie("consent", result, max_age=60, path=path, httponly=True)
        return response
    for application in request.app.state.store.find("applications", person=person, service=name):
        if application["status"] in ("pending", "granted") and "consent" not in request.cookies:
            return redirect(f"/applications/{application['number']}?existing=true")
    grants = [await sharing.get_grant(dataset) for dataset in service.datasets]
    response = render(request, "service.html", name=name, service=service, grants=grants)
    response.delete_cookie("consent", path=path)
    return response


@app.post("/services/{name}")
async def apply(request: Request, person: Person, name: str) -> Response:
    """Start an application, or return to the one that the person already has."""
    get_service(name)
    new_number = f"A-{secrets.token_hex(4).upper()}"
    number = request.app.state.store.open_application(new_number, person, name)
    query = "" if number == new_number else "?existing=true"
    return redirect(f"/applications/{number}{query}")


@app.get("/applications/{number}")
async def show_application(request: Request, person: Person, number: str) -> Response:
    """Show the prefilled form, or the decision once it has been submitted."""
    application = get_application(request, number=number, person=person)
    if application["status"] != "draft":
        return render(request, "decision.html", application=application)
    facts = await read_current_facts(request, application)
    return render(request, "form.html", application=application, facts=facts)


@app.get("/applications/{number}/wrong")
async def show_contact(request: Request, person: Person, number: str, dataset: str) -> Response:
    """Redirect to the page in "My data" that says whom to contact about a register."""
    service = get_service(get_application(request, number=number, person=person)["service"])
    if not MY_DATA_URL or dataset not in service.datasets:
        raise HTTPException(404)
    query = {
        "return_to": request.url_for("show_application", number=number),
        "lang": get_translator(request).tag,
    }
    return redirect(f"{MY_DATA_URL}/contacts/{dataset}?{urlencode(query)}")


@app.post("/applications/{number}")
async def submit_application(
    request: Request, person: Person, number: str, seen: Seen, correction: FormField = ""
) -> Response:
    """Submit a draft. The rules decide it, unless a `correction` requires manual review."""
    application = get_application(request, number=number, person=person)
    if application["status"] != "draft":
        return redirect(f"/applications/{number}")
    facts = await read_current_facts(request, application)
    if has_changed(facts, seen):
        context = {"facts": facts, "seen": seen, "correction": correction}
        return render(request, "form.html", 409, application=application, **context)
    status, rules = get_service(application["service"]).decide(get_values(facts))
    request.app.state.store.update(
        "applications",
        number,
        if_status="draft",
        status="pending" if correction else status,
        outcome=describe_decision(facts, rules) | {"correction": correction[:500]},
        # An applicant who disputes the data may have to bring documents after all.
        certificates=0 if correction else count_certificates(facts),
    )
    return redirect(f"/applications/{number}")


def describe_decision(facts: list[Fact], rules: list[bool | None]) -> dict[str, Any]:
    """Return what is kept of a decision: its grounds and its sources, but none of the values."""
    return {
        "day": str(get_today()),
        "rules": rules,
        "departments": sorted({fact.department for fact in facts}),
    }


# The review desk: officials decide what the rules cannot, also on current data.


async def read_facts_for_review(request: Request, application: dict[str, Any]) -> list[Fact]:
    """Read the applicant's data, or return no facts if a consent or a grant has ended."""
    try:
        return await read_current_facts(request, application)
    except ConsentRequired, NoGrant:
        return []


@app.get("/desk", dependencies=[Depends(require_official)])
async def show_desk(request: Request) -> Response:
    """List the applications that need manual review. This reads no register."""
    pending = request.app.state.store.find("applications", status="pending")
    return render(request, "desk.html", pending=pending)


@app.get("/desk/{number}", dependencies=[Depends(require_official)])
async def review_application(request: Request, number: str) -> Response:
    """Show a pending application with the applicant's current data."""
    application = get_application(request, number=number)
    if application["status"] != "pending":
        return render_not_pending(request)
    facts = await read_facts_for_review(request, application)
    return render(request, "review.html", application=application, facts=facts)


@app.post("/desk/{number}", dependencies=[Depends(require_official)])
async def decide_application(
    request: Request,
    number: str,
    seen: Seen,
    status: Annotated[Literal["granted", "refused"], Form()],
    reason: FormField = "",
) -> Response:
    """Record an official's decision, with a reason that is shown to the applicant."""
    application = get_application(request, number=number)
    if application["status"] != "pending":
        return render_not_pending(request)
    facts = await read_facts_for_review(request, application)
    if has_changed(facts, seen) or (status == "granted" and not facts):
        context = {"facts": facts, "seen": seen, "reason": reason}
        return render(request, "review.html", 409, application=application, **context)
    outcome = application["outcome"] | {"reason": reason[:500]}
    if facts:
        _, rules = get_service(application["service"]).decide(get_values(facts))
        outcome |= describe_decision(facts, rules)
    store = request.app.state.store
    store.update("applications", number, if_status="pending", status=status, outcome=outcome)
    if get_application(request, number=number)["status"] != status:  # a colleague was faster
        return render_not_pending(request)
    return redirect("/desk")


def render_not_pending(request: Request) -> Response:
    """Tell an official that there is nothing left to decide."""
    problem = "This application is not waiting for a decision. It may have been decided already."
    return render(request, "problem.html", 409, problem=problem)


@app.get("/statistics", dependencies=[Depends(require_official)])
async def show_statistics(request: Request) -> Response:
    """Show the applications, people and certificates saved, which the ledger cannot count."""
    statistics = request.app.state.store.compute_statistics()
    return render(request, "statistics.html", statistics=statistics)


# Journeys: all operators share one booking number, but each sees only its own rows and fields.


def get_journey(request: Request, number: str, person: str) -> dict[str, Any]:
    """Return one of the user's journeys, or respond with 404."""
    for journey in request.app.state.store.find("journeys", journey=number, traveller=person):
        return dict(journey)
    raise HTTPException(404)


@app.get("/journeys")
async def show_journey_form(request: Request, person: Person) -> Response:
    """Show the form for planning a journey."""
    tomorrow = get_today() + timedelta(days=1)
    return render(
        request,
        "journey-form.html",
        tomorrow=tomorrow,
        parts=journeys.PARTS,
        travel=journeys.TRAVEL,
    )


@app.post("/journeys")
async def plan_journey(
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
    """Create a draft journey, which holds only what the traveller has entered."""
    number = f"J-{secrets.token_hex(4).upper()}"
    request.app.state.store.insert(
        "journeys",
        journey=number,
        status="draft",
        traveller=person,
        phone=phone,
        day=str(day),
        nights=nights,
        people=adults + children,
        children=children,
        plate=plate or None,
        parts=[name for name in journeys.PARTS if name in parts],
        idempotency_key=secrets.token_hex(16),
    )
    return redirect(f"/journeys/{number}")


async def render_journey(request: Request, journey: dict[str, Any], status: int = 200) -> Response:
    """Render the itinerary with each operator's result, and the fields that each can see."""
    state = request.app.state
    try:
        async with asyncio.timeout(2 * RETRY_PERIOD_S):
            visible_fields = await journeys.get_visible_fields(state.journey_grants, DEPARTMENT)
    except ConcordatError, TimeoutError:  # she needs her results most when the node is down
        visible_fields = {}
    results = state.store.find("bookings", journey=journey["journey"])
    return render(
        request,
        "journey.html",
        status,
        journey=journey,
        bookings={each["operator"]: each for each in results},
        summary=bookings.get_journey_status(results),
        telephones=journeys.TELEPHONES,
        has_changed=status == 409,
        form_value=journeys.to_form_value(journey),
        prices=[journeys.total_price(journey, offer) for offer in journey["plan"]],
        visible_fields=visible_fields,
        fields=journeys.FIELDS,
        parts=journeys.PARTS,
    )


@app.get("/journeys/{number}")
async def show_journey(request: Request, person: Person, number: str) -> Response:
    """Show a journey. A draft is shown with the current name and offers."""
    journey = get_journey(request, number, person)
    if journey["status"] == "draft":
        sharing = request.app.state.sharing[journeys.APPLICATION]
        journey = await journeys.fetch_quote(sharing, journey)
    return await render_journey(request, journey)


@app.post("/journeys/{number}")
async def book_journey(
    request: Request, person: Person, number: str, seen: FormField = ""
) -> Response:
    """Order a draft if its name and prices are unchanged, and send its unconfirmed bookings."""
    state = request.app.state
    store, sharing = state.store, state.sharing[journeys.APPLICATION]
    journey = get_journey(request, number, person)
    if journey["status"] == "draft":
        quote = await journeys.fetch_quote(sharing, journey)
        if journeys.to_form_value(quote) != seen or not quote["plan"]:
            return await render_journey(request, quote, 409)
        # The order is fixed first, so that every attempt to book sends the same details.
        store.place_order(number, quote["name"], quote["plan"])
    await state.bookings.book(get_journey(request, number, person))
    return redirect(f"/journeys/{number}")


@app.post("/journeys/{number}/cancel")
async def cancel_journey(request: Request, person: Person, number: str) -> Response:
    """Cancel a journey with all of its operators."""
    await request.app.state.bookings.cancel(get_journey(request, number, person))
    return redirect(f"/journeys/{number}")


# The health code.


@app.get("/health-code")
async def show_emergencies(request: Request, person: Person) -> Response:
    """Show whether an emergency is active, and what was shared in recent ones."""
    grants = await health.list_emergencies(request.app.state.sharing[health.APPLICATION])
    shared = {grant["dataset"] for grant in grants if grant["allows_exchange"]}
    is_available = len(shared) == len(health.FIELDS)
    return render(request, "health.html", grants=grants, is_available=is_available)


@app.post("/health-code")
async def show_health_code(request: Request, person: Person) -> Response:
    """Compute and show the user's health code."""
    number = f"H-{secrets.token_hex(4).upper()}"
    try:
        code = await health.compute_code(
            request.app.state.sharing[health.APPLICATION], person, number
        )
    except NoGrant:
        return redirect("/health-code")
    statement = code.to_statement(person, time.time())
    entrance = os.environ.get("ENTRANCE") or request.url_for("verify_health_code")
    url = f"{entrance}?code={statement.sign()}"
    # Encoding takes some milliseconds, so the mask is fixed instead of chosen from eight trials.
    image = segno.make_qr(url, mask=2).png_data_uri(scale=8)
    return render(request, "code.html", code=code, statement=statement, url=url, image=image)


@app.get("/entrance")
async def verify_health_code(request: Request, code: str = "") -> Response:
    """Verify a scanned or pasted health code. This needs no sign-in and reads no register."""
    if not code:
        return render(request, "entrance.html")
    try:
        statement = health.verify_statement(code.strip().rpartition("code=")[2], time.time())
    except health.InvalidStatement as error:
        is_expired = isinstance(error, health.ExpiredStatement)
        return render(request, "entrance.html", 400, is_rejected=True, is_expired=is_expired)
    return render(request, "entrance.html", statement=statement)
