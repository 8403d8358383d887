"""The URLs of "My data" to which a sign-in returns, and the tags that bind them to a person.

A page puts its session's tag into its links and forms. A tag is a random number and a MAC of that
number and the person. The node can therefore tell whether a URL was made for whoever signs in next,
even after a restart. Nobody else can, and two tags of one person cannot be linked.
"""

import hmac
import re
import secrets
from urllib.parse import unquote

from starlette.datastructures import URL, QueryParams

from node.privacy.oidc.id_token import VerifiedSubject
from node.web.console.oidc import is_safe_redirect
from node.web.handlers.context import DepartmentContext

HOME = "/my-data"
HISTORY = f"{HOME}/history"

TAG = "session"
"""The query parameter that carries a tag."""

RESUME = "resume"
"""The query parameter that says that a sign-in has interrupted a download or its preparation."""

_NONCE_BYTES = 4
_MAC_BYTES = 8

_RETURN_PATHS = re.compile(
    rf"{HOME}(/list\.json|/history(\.json)?|/access-log/[^/]+|/contacts(/[^/]+/[^/]+)?"
    r"|/consents/(new|[^/]+/(withdraw|proof\.json)))?"
)
"""The pages to which a sign-in may lead. Opening one changes nothing."""


def derive_tag_key(department: DepartmentContext, person: VerifiedSubject) -> bytes:
    """Return the key of a person's tags. A representative has one for each person represented."""
    names = (person.principal.encode(), person.identifiers[0].encode())
    return department.signer.identity.derive("my-data-tag", *names)


def create_tag(key: bytes) -> str:
    """Return a new tag."""
    return _sign(key, secrets.token_hex(_NONCE_BYTES))


def is_own_tag(key: bytes, tag: str) -> bool:
    """Return whether a tag was created with this key."""
    return tag.isascii() and hmac.compare_digest(tag, _sign(key, tag[: 2 * _NONCE_BYTES]))


def _sign(key: bytes, nonce: str) -> str:
    return nonce + hmac.digest(key, nonce.encode(), "sha256")[:_MAC_BYTES].hex()


def parse_next_url(text: str, root_path: str) -> str:
    """Return a URL without the node's sub-path if a sign-in may lead to it, or else `HOME`."""
    for url in (text, text.removeprefix(root_path)):
        if is_safe_redirect(url) and _RETURN_PATHS.fullmatch(unquote(URL(url).path)):
            return url
    return HOME


def is_for_another_person(url: str, key: bytes) -> bool:
    """Return whether a URL has a tag that was not created with this key."""
    return not all(is_own_tag(key, tag) for tag in QueryParams(URL(url).query).getlist(TAG))


def resume_url(url: str, tag: str) -> str:
    """Return the URL at which the session with this tag continues what a sign-in interrupted."""
    target = URL(url)
    if target.path == HOME:
        return str(target.remove_query_params(TAG))
    if target.path == HISTORY or target.path.endswith(".json"):
        target = target.include_query_params(**{RESUME: 1})
    return str(target.include_query_params(**{TAG: tag}))
