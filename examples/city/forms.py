"""Post/Redirect/Get: the response to a form is always a redirect, also if the form is rejected.

A browser cannot return to a page that a POST has rendered without sending the form again. So
`reject` keeps the errors and the input in memory, and redirects to the form's page, which shows
them once.
"""

import secrets
from collections.abc import Mapping
from dataclasses import dataclass
from urllib.parse import quote

from cachetools import TTLCache
from fastapi import Request
from fastapi.datastructures import FormData
from fastapi.responses import RedirectResponse, Response

from city.auth import compute_form_tag, read_session_cookie

TEXT_CHARS_MAX = 500
"""The length of a correction or a reason."""

# Beyond these limits, the oldest rejection is forgotten, and a form's input is cut off.
REJECTIONS_MAX = 1_000
REJECTION_LIFETIME_S = 600
KEPT_FIELDS_MAX = 30
KEPT_CHARS_MAX = 4 * TEXT_CHARS_MAX


@dataclass(frozen=True)
class Rejection:
    """A form that was not accepted.

    Attributes:
        errors: Translated messages by field. The key of one about the whole form is empty.
        typed: The submitted values.
        status: The HTTP status of the page that shows the errors.
        code: An error code for the help desk, if there is one.
        path: The page that shows the errors.
        shown_to: The form tag of the user who filled it in. Nobody else sees the input.
    """

    errors: Mapping[str, str]
    typed: FormData
    status: int
    code: str
    path: str
    shown_to: str


_rejections: TTLCache[str, Rejection] = TTLCache(REJECTIONS_MAX, REJECTION_LIFETIME_S)  # by cookie


async def read_form(request: Request) -> None:
    """Put the submitted values into `request.state.form`, where error handlers find them too."""
    items = (await request.form()).multi_items()[:KEPT_FIELDS_MAX]
    request.state.form = FormData(
        [(name[:KEPT_CHARS_MAX], str(value)[:KEPT_CHARS_MAX]) for name, value in items]
    )


def clean_text(text: str) -> str:
    """Strip a text area's value, and count a line break as one character, as browsers do."""
    return text.replace("\r\n", "\n").strip()


def to_local_url(page: str) -> str:
    """Return the URL of a page of this site, given its path and query as a form has sent them."""
    return "/" + quote(page.lstrip("/"), safe="/?=&%+")


def redirect(url: str) -> Response:
    """Redirect with 303 See Other."""
    return RedirectResponse(url, status_code=303)


def reject(
    request: Request,
    errors: Mapping[str, str],
    status: int = 400,
    *,
    code: str = "",
    page: str | None = None,
) -> Response:
    """Send the user back to a form, which is on `page` or else at the URL that it posts to."""
    url = to_local_url(request.url.path if page is None else page)
    typed, key = getattr(request.state, "form", FormData()), secrets.token_urlsafe()
    shown_to = str(typed.get("shown_to") or _get_user_tag(request))
    _rejections[key] = Rejection(errors, typed, status, code, url.partition("?")[0], shown_to)
    response = redirect(url)
    response.set_cookie("rejection", key, max_age=REJECTION_LIFETIME_S, httponly=True)
    return response


def take_rejection(request: Request) -> Rejection | None:
    """Return and forget the rejection that waits for this page and this user, if any."""
    key = request.cookies.get("rejection", "")
    found = _rejections.get(key)
    if found is None or (found.path, found.shown_to) != (request.url.path, _get_user_tag(request)):
        return None
    _rejections.pop(key, None)
    return found


def _get_user_tag(request: Request) -> str:
    return compute_form_tag(read_session_cookie(request.cookies.get("person", "")) or "")
