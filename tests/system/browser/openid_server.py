"""An OpenID Connect provider with a single user, built on Authlib."""

import json
import os
import ssl
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from authlib.common.security import generate_token
from authlib.oauth2.rfc6749 import AuthorizationServer, ClientMixin, OAuth2Payload, OAuth2Request
from authlib.oauth2.rfc6749.grants import AuthorizationCodeGrant
from authlib.oauth2.rfc6750 import BearerTokenGenerator
from authlib.oauth2.rfc7636 import CodeChallenge
from authlib.oidc.core import UserInfo
from authlib.oidc.core.grants import OpenIDCode
from authlib.oidc.core.models import AuthorizationCodeMixin, AuthorizationSessionMixin
from joserfc import jwt
from joserfc.jwk import KeySet, RSAKey

CLIENT_ID = "concordat"
SECRET = "a secret of the node and the provider"


@dataclass
class ProviderUser:
    """The provider's user, with the provider's URL and public keys.

    Attributes:
        claims: Additional ID token claims.
    """

    subject: str = "u-17"
    name: str = "Lin Gao"
    groups: list[str] = field(default_factory=lambda: ["data-stewards", "node-operators"])
    signed_out: bool = False
    claims: dict[str, Any] = field(default_factory=dict)
    issuer: str = ""
    keys: dict[str, Any] = field(default_factory=dict)


class _Client(ClientMixin):
    def __init__(self, redirect_uri: str) -> None:
        self._redirect_uri = redirect_uri

    def get_client_id(self) -> str:
        return CLIENT_ID

    def get_default_redirect_uri(self) -> str:
        return self._redirect_uri

    def get_allowed_scope(self, scope: str) -> str:
        return scope

    def check_redirect_uri(self, redirect_uri: str) -> bool:
        return redirect_uri == self._redirect_uri

    def check_client_secret(self, client_secret: str) -> bool:
        return client_secret == SECRET

    def check_endpoint_auth_method(self, method: str, endpoint: str) -> bool:
        return method == "client_secret_basic"

    def check_response_type(self, response_type: str) -> bool:
        return response_type == "code"

    def check_grant_type(self, grant_type: str) -> bool:
        return grant_type == "authorization_code"


@dataclass
class _Code(AuthorizationCodeMixin):
    code: str
    redirect_uri: str
    scope: str
    nonce: str
    code_challenge: str
    code_challenge_method: str

    def get_redirect_uri(self) -> str:
        return self.redirect_uri

    def get_scope(self) -> str:
        return self.scope

    def get_nonce(self) -> str:
        return self.nonce

    def get_auth_time(self) -> int:
        return int(time.time())

    def get_acr(self) -> None:
        return None

    def get_amr(self) -> None:
        return None


class _Payload(OAuth2Payload):
    def __init__(self, data: Mapping[str, str]) -> None:
        self._data = data

    @property
    def data(self) -> Mapping[str, str]:
        return self._data

    @property
    def datalist(self) -> defaultdict[str, list[str]]:
        return defaultdict(list, {name: [value] for name, value in self._data.items()})


class _Request(OAuth2Request):
    def __init__(self, handler: _Handler, form: dict[str, str]) -> None:
        super().__init__(handler.command, handler.issuer + handler.path, headers=handler.headers)
        self._form = form
        self._query = dict(parse_qsl(urlsplit(handler.path).query))
        self.payload = _Payload(self._query | form)

    @property
    def args(self) -> dict[str, str]:
        return self._query

    @property
    def form(self) -> dict[str, str]:
        return self._form


@dataclass
class _Session(AuthorizationSessionMixin):
    """The user, who has always just signed in."""

    person: ProviderUser

    def get_user(self) -> ProviderUser:
        return self.person

    def get_request_time(self, request: Any) -> float:
        return time.time() - 1

    def get_interaction_time(self, request: Any, interaction: str) -> float:
        return time.time()


class _Server(AuthorizationServer):
    def __init__(self, issuer: str, redirect_uri: str, person: ProviderUser) -> None:
        super().__init__()
        self.issuer, self.person = issuer, person
        self.key = RSAKey.generate_key(2048, {"use": "sig", "kid": "1"}, auto_kid=True)
        self.codes: dict[str, _Code] = {}
        person.issuer, person.keys = issuer, KeySet([self.key]).as_dict(private=False)
        client = _Client(redirect_uri)
        self.query_client = lambda client_id: client if client_id == CLIENT_ID else None
        self.register_token_generator(
            "default", BearerTokenGenerator(lambda **_: generate_token(42))
        )
        self.register_grant(_grant(self), [CodeChallenge(), _openid(self)])

    def resolve_jwks(self) -> KeySet:
        return KeySet([self.key])

    def save_token(self, token: Any, request: Any) -> None:
        del token, request

    def send_signal(self, name: str, *args: Any, **kwargs: Any) -> None:
        del name, args, kwargs

    def create_oauth2_request(self, request: Any) -> Any:
        return request

    def handle_response(self, status: int, body: Any, headers: Any) -> tuple[int, Any, Any]:
        return status, body, headers


def _grant(server: _Server) -> type[AuthorizationCodeGrant]:
    class Grant(AuthorizationCodeGrant):
        TOKEN_ENDPOINT_AUTH_METHODS = ["client_secret_basic"]

        def save_authorization_code(self, code: str, request: Any) -> None:
            params = request.payload.data
            server.codes[code] = _Code(
                code,
                params["redirect_uri"],
                params["scope"],
                params["nonce"],
                params["code_challenge"],
                params["code_challenge_method"],
            )

        def query_authorization_code(self, code: str, client: Any) -> _Code | None:
            return server.codes.get(code)

        def delete_authorization_code(self, authorization_code: _Code) -> None:
            del server.codes[authorization_code.code]

        def authenticate_user(self, authorization_code: _Code) -> ProviderUser:
            return server.person

    return Grant


def _openid(server: _Server) -> OpenIDCode:
    class OpenId(OpenIDCode):
        def exists_nonce(self, nonce: str, request: Any) -> bool:
            return any(each.nonce == nonce for each in server.codes.values())

        def get_client_claims(self, client: Any) -> dict[str, Any]:
            return {"iss": server.issuer, "aud": [CLIENT_ID]}

        def get_client_algorithm(self, client: Any) -> str:
            return "RS256"

        def get_encode_header(self, client: Any) -> dict[str, str]:
            return {"alg": "RS256", "kid": server.key.kid}

        def generate_user_info(self, user: ProviderUser, scope: str, claims: Any) -> UserInfo:
            claims = {"sub": user.subject, "name": user.name, "groups": user.groups}
            return UserInfo(claims | user.claims)

    return OpenId(require_nonce=True)


class _Handler(BaseHTTPRequestHandler):
    server_: _Server

    @property
    def issuer(self) -> str:
        return self.server_.issuer

    def do_GET(self) -> None:
        issuer, path = self.issuer, urlsplit(self.path).path
        if path == "/.well-known/openid-configuration":
            metadata = {
                "issuer": issuer,
                "authorization_endpoint": f"{issuer}/authorize",
                "token_endpoint": f"{issuer}/token",
                "jwks_uri": f"{issuer}/keys",
                "end_session_endpoint": f"{issuer}/end",
                "token_endpoint_auth_methods_supported": ["client_secret_basic"],
            }
            self._respond(200, metadata)
        elif path == "/keys":
            self._respond(200, self.server_.person.keys)
        elif path == "/authorize":
            self.server_.get_consent_grant(
                _Request(self, {}), session=_Session(self.server_.person)
            )
            name = self.server_.person.name
            form = f"<form method=post><button>I am {name}</button></form>"
            self._respond(200, f"<!doctype html><title>Department</title>{form}")
        elif path == "/end":
            query = dict(parse_qsl(urlsplit(self.path).query))
            hint = jwt.decode(query["id_token_hint"], self.server_.key)
            self.server_.person.signed_out = hint.claims["aud"] == [query["client_id"]]
            self._respond(302, "", [("Location", query["post_logout_redirect_uri"])])
        else:
            self._respond(404, "")

    def do_POST(self) -> None:
        length = int(self.headers.get("Content-Length", 0))
        request = _Request(self, dict(parse_qsl(self.rfile.read(length).decode())))
        if urlsplit(self.path).path == "/token":
            self._respond(*self.server_.create_token_response(request))
        else:
            grant = self.server_.get_consent_grant(request, session=_Session(self.server_.person))
            response = self.server_.create_authorization_response(
                request, grant_user=self.server_.person, grant=grant
            )
            self._respond(*response)

    def _respond(self, status: int, body: Any, headers: Any = ()) -> None:
        content = (json.dumps(body) if isinstance(body, dict) else str(body or "")).encode()
        self.send_response(status)
        for name, value in headers:
            self.send_header(name, value)
        if not any(name.lower() == "content-type" for name, _ in headers):
            kind = "application/json" if isinstance(body, dict) else "text/html"
            self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_: Any) -> None:
        pass


@contextmanager
def openid_provider(
    port: int, redirect_uri: str, certificate: Path | None = None
) -> Iterator[ProviderUser]:
    """Run a provider on localhost and yield its user, which the test may modify.

    If `certificate` is given, it is a PEM file with a key and certificate, and HTTPS is used.
    """
    previous = os.environ.get("AUTHLIB_INSECURE_TRANSPORT")
    os.environ["AUTHLIB_INSECURE_TRANSPORT"] = "1"  # localhost only
    person = ProviderUser()
    scheme = "http" if certificate is None else "https"
    server = _Server(f"{scheme}://localhost:{port}", redirect_uri, person)
    handler = type("Handler", (_Handler,), {"server_": server})
    http = ThreadingHTTPServer(("127.0.0.1", port), handler)
    if certificate is not None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate)
        http.socket = context.wrap_socket(http.socket, server_side=True)
    thread = threading.Thread(target=http.serve_forever)
    thread.start()
    try:
        yield person
    finally:
        http.shutdown()
        thread.join()
        http.server_close()
        if previous is None:
            del os.environ["AUTHLIB_INSECURE_TRANSPORT"]
