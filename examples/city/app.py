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

import json
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import httpx2
from concordat_client import AsyncClient, ConcordatError, ConsentRequired
from fastapi import Depends, FastAPI, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import Response
from fastapi.staticfiles import StaticFiles

from city import bookings, journeys
from city.auth import OFFICIAL, read_session_cookie
from city.forms import read_form, redirect, reject
from city.routes import applications, desk, health_code, home, travel
from city.sharing import RETRY_PERIOD_S, NoGrant, Sharing, is_refusal
from city.store import Store
from city.web import (
    APP_DIR,
    SignInRequired,
    get_translator,
    render,
    show_problem,
)

ROUTERS = (home.router, applications.router, desk.router, travel.router, health_code.router)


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


app = FastAPI(lifespan=_lifespan, dependencies=[Depends(read_form)], openapi_url=None)
app.mount("/static", StaticFiles(directory=APP_DIR / "static"))
for router in ROUTERS:
    app.include_router(router)


@app.exception_handler(SignInRequired)
async def _handle_sign_in_required(request: Request, error: Exception) -> Response:
    if request.method != "POST":
        return render(request, "sign-in.html", 401)
    _ = get_translator(request)
    return show_problem(request, _("You were not signed in, so the form was not submitted."), 401)


@app.exception_handler(404)
@app.exception_handler(405)
async def _handle_not_found(request: Request, error: Exception) -> Response:
    _ = get_translator(request)
    return show_problem(request, _("Page not found."), 404)


@app.exception_handler(400)
@app.exception_handler(RequestValidationError)
async def _handle_invalid_form(request: Request, error: Exception) -> Response:
    _ = get_translator(request)
    return show_problem(request, _("The form is incomplete. Complete it and submit it again."), 400)


@app.exception_handler(409)
async def _handle_form_of_another_user(request: Request, error: Exception) -> Response:
    _ = get_translator(request)
    problem = _(
        "This form was opened by somebody else, so it was not submitted. Please start again."
    )
    del request.state.form  # this user must not see the other's input
    is_official = read_session_cookie(request.cookies.get("person", "")) == OFFICIAL
    return reject(request, {"": problem}, 409, page="/desk" if is_official else "/")


@app.exception_handler(NoGrant)
async def _handle_no_grant(request: Request, error: Exception) -> Response:
    _ = get_translator(request)
    problem = _(
        "This service is unavailable because a department has not granted access to its data."
    )
    return show_problem(request, problem, 503, "no-grant")


@app.exception_handler(ConsentRequired)
async def _handle_consent_required(request: Request, error: ConsentRequired) -> Response:
    """Send the user to "My data" to agree or decline, and from there to the service's page.

    The form itself would ask a user who has declined again.
    """
    _ = get_translator(request)
    drafts = request.app.state.store.find("applications", number=request.path_params.get("number"))
    path = f"/services/{drafts[0]['service']}" if drafts else "/"
    try:
        url = error.consent_url(return_to=str(request.url.replace(path=path, query="")))
    except ConsentRequired:  # the members have voted to remove the sign-in for "My data"
        problem = _("This service needs your consent, which cannot be given online at present.")
        return show_problem(request, problem, 503, error.code)
    return redirect(f"{url}&lang={_.tag}")


@app.exception_handler(ConcordatError)
async def _handle_upstream_error(request: Request, error: ConcordatError) -> Response:
    """Show an error page when a request to a department fails."""
    _ = get_translator(request)
    problem = _("A department is not responding. Your data is safe. Please try again in a minute.")
    if is_refusal(error):
        problem = _("A department refused the request for your data. Please ask at the counter.")
    elif request.url.path.startswith("/journeys/"):  # only the quote for a draft raises errors
        problem = _(
            "The offers cannot be checked now, so nothing was booked. Please try again later."
        )
    return show_problem(request, problem, 503, error.code)


@app.exception_handler(Exception)
async def _handle_internal_error(request: Request, error: Exception) -> Response:
    _ = get_translator(request)
    problem = _("Something went wrong on our side. Please try again.")
    return show_problem(request, problem, 500)
