"""A stand-in sign-in. A real city replaces this module.

Sessions are kept on the server, so that signing out also invalidates any copy of the cookie.
"""

import hmac
import os
import re
import secrets

from cachetools import TTLCache

SECRET = os.environ.get("SECRET") or secrets.token_hex()
"""The key that signs authorization codes and health codes, and ties forms to their users."""

OFFICIAL = "official"
"""The user name of anyone who signs in with the officials' password, the DESK variable."""

SESSIONS_MAX = 100_000
SESSION_LIFETIME_S = 10 * 3_600

_CARD_NUMBER = re.compile(r"SYN-[0-9]{6}")
_users: TTLCache[str, str] = TTLCache(SESSIONS_MAX, SESSION_LIFETIME_S)  # by cookie


def create_session_cookie(credential: str) -> str | None:
    """Start a session for a card number or the officials' password. Return None if invalid."""
    credential = credential.strip()
    desk_password = os.environ.get("DESK", "")
    if desk_password and hmac.compare_digest(credential.encode(), desk_password.encode()):
        user = OFFICIAL
    elif not _CARD_NUMBER.fullmatch(user := credential.upper()):
        return None
    cookie = secrets.token_urlsafe()
    _users[cookie] = user
    return cookie


def read_session_cookie(cookie: str) -> str | None:
    """Return the user of a session, or None if it has ended."""
    return _users.get(cookie)


def end_session(cookie: str) -> None:
    """End a session, if it exists."""
    _users.pop(cookie, None)


def compute_form_tag(user: str) -> str:
    """Return the value by which a form tells to whom it was shown, without naming them."""
    return hmac.new(SECRET.encode(), f"form {user}".encode(), "sha256").hexdigest()
