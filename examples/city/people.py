"""The sign-in of the app. A real city puts its own here."""

import hmac
import os
import re
import secrets
from hashlib import sha256

from itsdangerous import BadSignature, Signer

SECRET = os.environ.get("SECRET") or secrets.token_hex()
"""Signs the cookies. Set it, so that people stay signed in when the app restarts."""

OFFICIAL = "official"
"""The person who signs in with the word of the desk."""

_NUMBER = re.compile(r"SYN-[0-9]{6}")
_SIGNER = Signer(SECRET, salt="sign-in", digest_method=sha256)


def cookie_for(typed: str) -> str | None:
    """Return a cookie for somebody who typed a card's number, or the word of the desk."""
    typed = typed.strip()
    desk = os.environ.get("DESK", "")
    if desk and hmac.compare_digest(typed.encode(), desk.encode()):
        return _SIGNER.sign(OFFICIAL).decode()
    person = typed.upper()
    return _SIGNER.sign(person).decode() if _NUMBER.fullmatch(person) else None


def person_of(cookie: str) -> str | None:
    """Return the person that a cookie names, or None if this app did not sign it."""
    try:
        return _SIGNER.unsign(cookie).decode()
    except BadSignature:
        return None
