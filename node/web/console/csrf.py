"""CSRF (cross-site request forgery) protection for the console and the "My data" pages.

A form submission must pass two checks (OWASP CSRF Prevention Cheat Sheet): the browser's
`Sec-Fetch-Site` or `Origin` header shows that it comes from this site, and it carries the CSRF
token of the current session. Only the first applies to signing in, which has no session yet, and to
signing out, which must also work in a tab of an earlier session.
"""

import hmac
from urllib.parse import urlsplit

from markupsafe import Markup
from starlette.datastructures import FormData
from starlette.requests import Request

from node.errors import LocalizedText
from node.web.handlers.problems import Problem

FIELD = "csrf_token"
"""Name of the hidden form field that carries the CSRF token."""


def check_origin(request: Request, public_url: str) -> None:
    """Reject a cross-origin form submission.

    Raises:
        Problem: `Sec-Fetch-Site` is not "same-origin", or is absent and `Origin` has neither the
            request's host nor that of `public_url`.
    """
    site = request.headers.get("sec-fetch-site")
    origin_host = request.headers.get("origin", "").partition("://")[2]
    own_hosts = {request.headers.get("host"), urlsplit(public_url).netloc} - {""}
    if site != "same-origin" and (site is not None or origin_host not in own_hosts):
        raise Problem("invalid-request", LocalizedText("this form was submitted from another site"))


def has_valid_token(form: FormData, expected: str) -> bool:
    """Return whether a form carries the expected CSRF token. An empty token is never valid."""
    submitted = str(form.get(FIELD, ""))
    return bool(expected) and hmac.compare_digest(submitted.encode(), expected.encode())


def hidden_field(token: str) -> Markup:
    """Return the hidden input that submits a CSRF token with a form."""
    return Markup('<input type="hidden" name="{}" value="{}">').format(FIELD, token)
