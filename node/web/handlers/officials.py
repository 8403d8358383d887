"""Decides who may state the official on whose behalf a request is made.

An application or a gateway serves many officials with one token, so it may name them. Everybody
else acts under the name of their own token. A name can arrive in a header, which admission checks
for all routes, or in a body, which its handler checks.
"""

from starlette.datastructures import Headers

from node.web.handlers.problems import Problem
from node.web.tokens import Token


def check_may_state_official(token: Token, *, is_stated: bool, carrier: str) -> None:
    """Raise Problem if a request states an official, and its token may not.

    Args:
        carrier: The part of the request that has the name, for the error message.
    """
    if is_stated and token.role not in ("app", "reporter"):
        detail = f"{carrier} states an official, but token {token.name} has the role {token.role}"
        raise Problem("official-not-allowed", detail, code="official-not-allowed")


def check_official_headers(token: Token, headers: Headers) -> None:
    """Apply `check_may_state_official` to a request's headers."""
    names = ["Concordat-Official"]
    if token.role != "portal":  # The Data Tracker protocol requires it, and it names the resident.
        names.append("X-Road-UserId")
    for name in names:
        check_may_state_official(token, is_stated=any(headers.getlist(name)), carrier=name)
