"""What all routes share: rendering and the signed-in user."""

import os
from pathlib import Path
from typing import Annotated, Any

from fastapi import Depends, Form, HTTPException, Request
from fastapi.datastructures import FormData
from fastapi.responses import HTMLResponse, Response
from fastapi.templating import Jinja2Templates

from city import journeys, services
from city.auth import (
    OFFICIAL,
    compute_form_tag,
    read_session_cookie,
)
from city.forms import TEXT_CHARS_MAX, Rejection, reject, take_rejection
from city.i18n import LANGUAGES, Translator, select_language

APP_DIR = Path(__file__).parent
DEPARTMENT = os.environ.get("DEPARTMENT", "city-services")
MY_DATA_URL = os.environ.get("MY_DATA", "")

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
    """Render a page in the visitor's language, with the errors of a form that it has sent."""
    rejection = take_rejection(request)
    return _render(request, template, rejection.status if rejection else status, rejection, context)


def show_problem(request: Request, problem: str, status: int, code: str = "") -> Response:
    """Show a translated message: above the form that was sent, or else on a page of its own.

    That page takes no rejection, so the input is still there when the form can be shown again.
    """
    if request.method == "POST":
        return reject(request, {"": problem}, status, code=code)
    return _render(request, "problem.html", status, None, {"problem": problem, "code": code})


def _render(
    request: Request,
    template: str,
    status: int,
    rejection: Rejection | None,
    context: dict[str, Any],
) -> HTMLResponse:
    person = read_session_cookie(request.cookies.get("person", ""))
    common = {
        "_": get_translator(request),
        "languages": LANGUAGES,
        "page": request.url.path[1:] + (request.url.query and f"?{request.url.query}"),
        "person": person,
        "form_tag": person and compute_form_tag(person),
        "errors": rejection.errors if rejection else {},
        "error_code": rejection and rejection.code,
        "typed": rejection.typed if rejection else FormData(),
        "text_chars_max": TEXT_CHARS_MAX,
        "official": OFFICIAL,
        "departments": services.DEPARTMENTS | journeys.OPERATORS,
        "services": services.SERVICES,
        "fields": services.FIELDS,
        "money_fields": services.MONEY_FIELDS,
        "my_data": MY_DATA_URL,
    }
    return templates.TemplateResponse(request, template, common | context, status, HEADERS)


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
    if request.state.form.get("shown_to") not in (None, compute_form_tag(person)):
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
Translate = Annotated[Translator, Depends(get_translator)]
FormField = Annotated[str, Form()]
Seen = Annotated[list[str], Form(default_factory=list)]
