"""The home page, sign-in and language."""

import asyncio
from urllib.parse import urlencode, urlsplit

from fastapi import APIRouter, HTTPException, Request
from fastapi.responses import Response

from city import bookings
from city.auth import (
    OFFICIAL,
    compute_form_tag,
    create_session_cookie,
    end_session,
    read_session_cookie,
)
from city.forms import redirect, reject, to_local_url
from city.i18n import LANGUAGES
from city.identity import issue_code
from city.web import (
    MY_DATA_URL,
    FormField,
    Person,
    Translate,
    render,
)

router = APIRouter()


@router.get("/")
async def home(request: Request) -> Response:
    """Show the available services, and the user's applications and journeys."""
    person, store = read_session_cookie(request.cookies.get("person", "")), request.app.state.store
    if person is None:
        return render(request, "sign-in.html")
    if person == OFFICIAL:
        return redirect("/desk")
    applications = store.find("applications", person=person)
    applications.sort(key=lambda each: each["status"] == "refused")  # current ones first
    journeys = [
        (journey, bookings.get_journey_status(store.find("bookings", journey=journey["journey"])))
        for journey in store.find("journeys", traveller=person)
    ]
    return render(request, "home.html", applications=applications, journeys=journeys)


@router.post("/sign-in")
async def sign_in(
    request: Request, _: Translate, card: FormField = "", page: FormField = ""
) -> Response:
    """Sign in with a citizen card number, and return to the page that asked for it."""
    cookie = create_session_cookie(card)
    if cookie is None:
        error = _("This is not a valid card number. Use the format SYN-000009.")
        return reject(request, {"card": error}, page=page)
    person = read_session_cookie(cookie) or ""
    if page.startswith(("desk", "statistics")) != (person == OFFICIAL):  # the other role's page
        page = ""
    response = await end_sessions(request, page)  # the previous user may not have signed out
    secure = request.url.scheme == "https"
    response.set_cookie("person", cookie, httponly=True, samesite="lax", secure=secure)
    tag = compute_form_tag(person)
    response.set_cookie("shown_to", tag, samesite="lax", secure=secure)  # for private-page.js
    return response


@router.post("/sign-out")
async def sign_out(request: Request) -> Response:
    """Sign out of the portal and of "My data"."""
    response = await end_sessions(request)
    response.delete_cookie("person")
    response.delete_cookie("shown_to")
    response.headers["Clear-Site-Data"] = '"cache"'  # or Back might show this user's pages
    return response


async def end_sessions(request: Request, page: str = "") -> Response:
    """End the browser's session here, and go to `page` by way of "My data", which ends its own.

    Every portal must do this at each sign-in and sign-out, because people share phones.
    """
    end_session(request.cookies.get("person", ""))
    if not await may_have_my_data_session(request):
        return redirect(to_local_url(page))
    return_to = str(request.base_url).rstrip("/") + to_local_url(page)
    return redirect(f"{MY_DATA_URL}/end-session?{urlencode({'return_to': return_to})}")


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


@router.get("/identity")
async def authorize(request: Request, person: Person) -> Response:
    """OpenID Connect authorization endpoint: redirect to "My data" with a code."""
    params = request.query_params
    redirect_uri = f"{MY_DATA_URL}/sign-in/callback"
    is_complete = {"state", "nonce", "code_challenge"} <= params.keys()
    if not MY_DATA_URL or params.get("redirect_uri") != redirect_uri or not is_complete:
        raise HTTPException(404)
    query = urlencode({"code": issue_code(person, params), "state": params["state"]})
    return redirect(f"{redirect_uri}?{query}")


@router.get("/identity/sign-out")
async def sign_out_for_my_data(request: Request, post_logout_redirect_uri: str) -> Response:
    """OpenID Connect end-session endpoint: signing out of "My data" also signs out here."""
    if not MY_DATA_URL or post_logout_redirect_uri != MY_DATA_URL:
        raise HTTPException(404)
    end_session(request.cookies.get("person", ""))
    response = redirect(MY_DATA_URL)
    response.delete_cookie("person")
    response.delete_cookie("shown_to")
    return response


@router.get("/language/{tag}")
async def set_language(tag: str, page: str = "") -> Response:
    """Change the language, and return to `page`, a path without its leading slash."""
    if tag not in LANGUAGES:
        raise HTTPException(404)
    response = redirect(to_local_url(page))
    response.set_cookie("language", tag, max_age=31_536_000, samesite="lax")
    return response
