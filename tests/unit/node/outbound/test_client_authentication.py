"""`client_authentication`: a token endpoint reads the client's ID and secret as they were set."""

import base64
from urllib.parse import parse_qsl, unquote_plus

from node.outbound.client_authentication import authenticate_client

LOGIN = {"client_id": "urn:city:my data", "secret": "a+b %41:c&d=密"}


def test_basic_form_encodes_the_id_and_the_secret() -> None:
    headers, body = authenticate_client("code=1", method="client_secret_basic", **LOGIN)
    parts = base64.b64decode(headers["Authorization"].removeprefix("Basic ")).decode().split(":")
    assert (list(map(unquote_plus, parts)), body) == (list(LOGIN.values()), "code=1")


def test_post_sends_both_only_in_the_body() -> None:
    headers, body = authenticate_client("code=1", method="client_secret_post", **LOGIN)
    assert "Authorization" not in headers
    assert [value for _, value in parse_qsl(body)] == ["1", *LOGIN.values()]


def test_public_client_sends_only_its_id() -> None:
    headers, body = authenticate_client("code=1", method="none", **LOGIN)
    assert "Authorization" not in headers
    assert dict(parse_qsl(body)) == {"code": "1", "client_id": LOGIN["client_id"]}
