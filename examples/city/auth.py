"""A stand-in sign-in based on signed cookies. A real city replaces this module."""

import hmac
import os
import re
import secrets
from hashlib import sha256

from itsdangerous import BadSignature, Signer

SECRET = os.environ.get("SECRET") or secrets.token_hex()
"""The key that signs session cookies. Set it to keep sessions valid across restarts."""

OFFICIAL = "official"
"""The user name of anyone who signs in with the officials' password, the DESK variable."""

_CARD_NUMBER = re.compile(r"SYN-[0-9]{6}")
_SIGNER = Signer(SECRET, salt="sign-in", digest_method=sha256)


def create_session_cookie(credential: str) -> str | None:
    """Return a session cookie for a card number or the officials' password, or None if invalid."""
    credential = credential.strip()
    desk_password = os.environ.get("DESK", "")
    if desk_password and hmac.compare_digest(credential.encode(), desk_password.encode()):
        return _SIGNER.sign(OFFICIAL).decode()
    person = credential.upper()
    return _SIGNER.sign(person).decode() if _CARD_NUMBER.fullmatch(person) else None


def read_session_cookie(cookie: str) -> str | None:
    """Return the user in a session cookie, or None if its signature is invalid."""
    try:
        return _SIGNER.unsign(cookie).decode()
    except BadSignature:
        return None
