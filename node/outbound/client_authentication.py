"""Authenticates the node as an OAuth client in every request to a token endpoint."""

from typing import Literal

from authlib.oauth2.auth import ClientAuth

AuthMethod = Literal["client_secret_basic", "client_secret_post", "none"]


def authenticate_client(
    form: str, *, client_id: str, secret: str, method: AuthMethod
) -> tuple[dict[str, str], str]:
    """Return the headers and the body of a token request (RFC 6749 §2.3.1).

    With HTTP Basic, the ID and the secret are each form-encoded first. A server would otherwise
    misread a `+` or a `%`, or split the ID at a colon.

    Args:
        form: The other parameters, URL-encoded.
        method: `none` adds only the ID, for a public client or beside a client assertion.
    """
    login = ClientAuth(client_id, secret, method, encode_client_credentials=True)
    headers = {"Content-Type": "application/x-www-form-urlencoded", "Accept": "application/json"}
    _, with_login, body = login.prepare("POST", "", headers, form)
    return dict(with_login), body
