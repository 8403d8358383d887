"""OAuth client credentials with `private_key_jwt`, `resource` and `audience`."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

import pytest
from joserfc import jwt
from joserfc.jwk import ECKey, RSAKey
from support.json_api import JsonApi, Reply, json_api, read

from node.errors import ConfigInvalid
from node.gateway.sources.base import Source, SourceUnavailable

RSA, EC_256, EC_384 = (
    RSAKey.generate_key(2048),
    ECKey.generate_key("P-256"),
    ECKey.generate_key("P-384"),
)


def write_secret(folder: Path, text: str) -> None:
    (folder / "secret").touch(0o600)
    (folder / "secret").write_text(text)


@pytest.fixture
def api(tmp_path: Path) -> Iterator[JsonApi]:
    write_secret(tmp_path, RSA.as_pem(private=True).decode())
    with json_api() as server:
        token = {"access_token": "1", "expires_in": 1}
        server.respond = lambda call: token if call.path == "/token" else []
        yield server


def create_source(api: JsonApi, folder: Path, **changes: Any) -> Source:
    settings = {"token_url": f"{api.url}/token", "client_id": "node", "private_key_file": "secret"}
    return api.create_source(
        base=folder, **{f"oauth_{k}": v for k, v in (settings | changes).items() if v}
    )


def list_forms(api: JsonApi) -> list[dict[str, list[str]]]:
    return [parse_qs(call.body.decode()) for call in api.calls if call.path == "/token"]


@pytest.mark.parametrize(
    ("key", "configured", "algorithm"),
    [
        (RSA, None, "RS256"),
        (RSA, "PS256", "PS256"),
        (EC_256, None, "ES256"),
        (EC_384, None, "ES384"),
    ],
)
def test_each_token_request_has_a_fresh_assertion(
    api: JsonApi, tmp_path: Path, key: Any, configured: str | None, algorithm: str
) -> None:
    write_secret(tmp_path, key.as_pem(private=True).decode())
    source = create_source(api, tmp_path, signing_algorithm=configured, key_id="k1")
    assert read(source) == read(source) == []
    first, second = (
        jwt.decode(form["client_assertion"][0], key, [algorithm]) for form in list_forms(api)
    )
    assert first.header["kid"] == "k1"
    assert first.claims.items() >= {"iss": "node", "sub": "node", "aud": f"{api.url}/token"}.items()
    assert first.claims["exp"] - first.claims["iat"] == 60
    assert first.claims["jti"] != second.claims["jti"]
    assert "Authorization" not in api.calls[0].headers


def test_key_is_rotated_with_its_id(api: JsonApi, tmp_path: Path) -> None:
    source = create_source(api, tmp_path, assertion_audience="https://issuer.example")
    write_secret(tmp_path, json.dumps(EC_256.as_dict(private=True, kid="k2")))
    read(source)
    token = jwt.decode(list_forms(api)[0]["client_assertion"][0], EC_256)
    assert (token.header["kid"], token.claims["aud"]) == ("k2", "https://issuer.example")
    write_secret(tmp_path, "-----BEGIN")
    with pytest.raises(SourceUnavailable, match="oauth_private_key_file"):
        read(source)


@pytest.mark.parametrize("resource", ["https://a.example/?b=c", ["urn:a", "urn:b"]])
@pytest.mark.parametrize("login", [{}, {"private_key_file": None, "client_secret_file": "secret"}])
def test_resource_and_audience_are_sent(
    api: JsonApi, tmp_path: Path, resource: Any, login: dict[str, Any]
) -> None:
    read(create_source(api, tmp_path, resource=resource, audience="people", **login))
    [form] = list_forms(api)
    assert form["resource"] in (resource, [resource])
    assert form["audience"] == ["people"]


def test_error_code_of_the_token_endpoint_is_reported(api: JsonApi, tmp_path: Path) -> None:
    api.reply_with(Reply({"error": "invalid_target"}, 400))
    with pytest.raises(SourceUnavailable, match="invalid_target"):
        read(create_source(api, tmp_path))


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"client_secret_file": "secret"}, "remove oauth_"),
        ({"auth_method": "client_secret_post"}, "set all of"),
        ({"auth_method": "private_key_jwt", "private_key_file": None}, "oauth_private_key_file"),
        ({"private_key_file": None, "client_secret_file": "secret", "key_id": "k"}, "oauth_key_id"),
        ({"token_url": None}, "oauth_token_url"),
        ({"signing_algorithm": "ES256"}, "does not fit"),
        ({"signing_algorithm": "HS256"}, "oauth_signing_algorithm"),
    ],
)
def test_inconsistent_settings_are_refused(
    api: JsonApi, tmp_path: Path, changes: dict[str, Any], message: str
) -> None:
    with pytest.raises(ConfigInvalid, match=message):
        create_source(api, tmp_path, **changes)


@pytest.mark.parametrize(
    "content",
    [
        b"secret",
        b"{}",
        b'{"kty": "oct", "k": "' + b"A" * 44 + b'"}',
        RSA.as_pem(private=False),
        json.dumps(RSA.as_dict(private=False)).encode(),
        RSA.as_pem(private=True, password="p"),
    ],
    ids=["text", "empty JWK", "symmetric", "public", "public JWK", "encrypted"],
)
def test_unusable_key_is_refused(api: JsonApi, tmp_path: Path, content: bytes) -> None:
    write_secret(tmp_path, content.decode())
    with pytest.raises(ConfigInvalid, match="unencrypted RSA or EC private key"):
        create_source(api, tmp_path)


def test_key_file_must_be_private(api: JsonApi, tmp_path: Path) -> None:
    (tmp_path / "secret").chmod(0o644)
    with pytest.raises(ConfigInvalid, match="read by others"):
        create_source(api, tmp_path)
