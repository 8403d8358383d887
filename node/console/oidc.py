"""OpenID Connect sign-in: the authorization code flow with PKCE.

`OpenIdProvider` is the client for the department's own identity provider. That provider lists a
user's groups in a claim, and `[roles]` in `node.toml` maps groups to roles. On the ledger, a user
appears under a pseudonym that only this node can compute (`node.console.pseudonyms`). `/my-data`
uses `OpenIdClient` with the issuers that the ledger lists.
"""

import re
import secrets
import ssl
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode

import httpx2
import msgspec
import structlog
from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from authlib.oauth2.auth import ClientAuth
from authlib.oauth2.client import OAuth2Client
from authlib.oidc.core import CodeIDToken
from joserfc import jwt
from joserfc.errors import JoseError
from joserfc.jwk import KeySet
from starlette.requests import Request

from node.config import Config
from node.console.pseudonyms import Pseudonyms
from node.console.sessions import CookieSigner
from node.http.problems import Problem
from node.privacy.id_token import get_claim
from node.sources.deadline_client import DeadlineClient

STATE_COOKIE = "concordat-sign-in"

STATE_LIFETIME_S = 900
"""Time that a user has to complete the sign-in at the provider."""

NEXT_URL_LENGTH_MAX = 2_000
"""Maximum length of the return URL. It is stored in a cookie, which browsers limit to 4 KB."""

REQUEST_TIMEOUT_S = 10.0
"""Timeout of one request to the provider."""

LEEWAY_S = 60
"""Tolerated clock skew of the provider."""

RESPONSE_BYTES_MAX = 1024 * 1024

THREADS_MAX = 4
"""Maximum number of threads that wait for the provider at a time.

Anonymous clients can start any number of sign-ins, and exchanges need the node's other threads.
"""

ALGORITHMS = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"]
"""Accepted signature algorithms of ID tokens. Symmetric algorithms are excluded."""

log = structlog.get_logger("concordat")


class _AuthState(msgspec.Struct, array_like=True, frozen=True):
    """Content of the signed cookie that holds the state of a sign-in in progress."""

    issuer: str
    state: str
    nonce: str
    verifier: str
    next_url: str
    expires_at_s: float


@dataclass(frozen=True, slots=True)
class ClientRegistration:
    """This node's registration as a client of an identity provider.

    Attributes:
        issuer: The provider's URL.
        secret_file: File with the client secret, or None for a public client.
        base_url: Public URL of the console.
        home: Path of the landing page. The redirect URI is below it.
        max_age_s: Maximum age of the user's authentication at the provider, or None for any.
    """

    issuer: str
    client_id: str
    secret_file: Path | None
    scope: str
    base_url: str
    home: str
    max_age_s: int | None = None

    @property
    def path(self) -> str:
        """Path prefix of the sign-in pages."""
        return f"{self.home}/sign-in"


class TokenResponse(NamedTuple):
    """The validated result of a code exchange.

    Attributes:
        claims: Claims of the ID token.
        next_url: Where to redirect the user.
        access_token: Authorizes requests to the UserInfo endpoint.
    """

    claims: dict[str, Any]
    id_token: str
    next_url: str
    access_token: str = ""


class OpenIdUser(NamedTuple):
    """A user whom the provider has authenticated.

    Attributes:
        actor: Pseudonym for the ledger.
        roles: Roles at this node, in the order of `[roles]`.
        groups: Groups at the provider.
        next_url: Where to redirect the user.
    """

    actor: str
    name: str
    roles: tuple[str, ...]
    groups: tuple[str, ...]
    next_url: str


class OpenIdClient:
    """An OpenID Connect client (relying party) for one provider."""

    def __init__(self, registration: ClientRegistration, signer: CookieSigner) -> None:
        """Store the settings. The provider is not contacted until the first sign-in."""
        self._registration = registration
        self._signer = signer
        self._http = DeadlineClient(headers={}, context=ssl.create_default_context())
        self._metadata: dict[str, Any] | None = None
        self._threads = CapacityLimiter(THREADS_MAX)
        self._in_progress: set[str] = set()  # `state` values whose code is being exchanged

    @property
    def is_secure(self) -> bool:
        """Whether the console is served over HTTPS."""
        return self._registration.base_url.startswith("https://")

    async def start_sign_in(self, next_url: str) -> tuple[str, str]:
        """Start a sign-in.

        Args:
            next_url: The page to show afterwards.

        Returns:
            The authorization URL and the value of the state cookie.

        Raises:
            Problem: Provider discovery failed.
        """
        metadata = await run_sync(self._discover, limiter=self._threads)
        auth_state = _AuthState(
            self._registration.issuer,
            secrets.token_urlsafe(24),
            secrets.token_urlsafe(24),
            secrets.token_urlsafe(48),
            next_url if is_safe_redirect(next_url) else self._registration.home,
            time.time() + STATE_LIFETIME_S,
        )
        client = OAuth2Client(
            None,
            client_id=self._registration.client_id,
            scope=self._registration.scope,
            redirect_uri=self._redirect_uri,
            code_challenge_method="S256",
        )
        url, _ = client.create_authorization_url(
            metadata["authorization_endpoint"],
            state=auth_state.state,
            code_verifier=auth_state.verifier,
            nonce=auth_state.nonce,
            **(
                {}
                if self._registration.max_age_s is None
                else {"max_age": self._registration.max_age_s}
            ),
        )
        return url, self._signer.dumps(auth_state)

    async def handle_callback(self, request: Request) -> TokenResponse:
        """Validate a callback request and exchange its code. Raises Problem on failure."""
        params = request.query_params
        auth_state = _read_auth_state(request, self._signer)
        if auth_state is None or auth_state.issuer != self._registration.issuer:
            raise Problem("sign-in-failed", "this sign-in was not started in this browser")
        if auth_state.state != params.get("state") or auth_state.expires_at_s < time.time():
            raise Problem(
                "sign-in-failed", "this sign-in has expired or was not started in this browser"
            )
        if "code" not in params:
            error_text = params.get("error_description") or params.get("error") or "no reason given"
            raise Problem("sign-in-failed", f"the identity provider reported: {error_text[:300]}")
        if auth_state.state in self._in_progress:
            raise Problem("sign-in-failed", "this sign-in is already being completed")
        self._in_progress.add(auth_state.state)
        try:
            return await run_sync(
                self._exchange_code, params["code"], auth_state, limiter=self._threads
            )
        finally:
            self._in_progress.remove(auth_state.state)

    def sign_out_url(self) -> str | None:
        """Return the provider's logout URL, or None if it has none."""
        endpoint = (self._metadata or {}).get("end_session_endpoint")
        if endpoint is None:
            return None
        query = {
            "client_id": self._registration.client_id,
            "post_logout_redirect_uri": f"{self._registration.base_url}{self._registration.home}",
        }
        return f"{endpoint}?{urlencode(query)}"

    def state_cookie_header(self, state: str) -> tuple[str, str]:
        """Return the Set-Cookie header that stores the state, or deletes it if it is empty.

        The cookie is SameSite=Lax because the callback is a cross-site navigation.
        """
        secure_flag = "; Secure" if self.is_secure else ""
        age = STATE_LIFETIME_S if state else 0
        path = self._registration.path
        value = f"{STATE_COOKIE}={state}; Path={path}; HttpOnly; SameSite=Lax; Max-Age={age}"
        return "Set-Cookie", value + secure_flag

    @property
    def _redirect_uri(self) -> str:
        return f"{self._registration.base_url}{self._registration.path}/callback"

    def _discover(self) -> dict[str, Any]:
        """Return the provider's cached discovery document. Blocks. Raises Problem."""
        if self._metadata is None:
            issuer = self._registration.issuer
            document = self._request_json(
                "GET", f"{issuer.rstrip('/')}/.well-known/openid-configuration"
            )
            if document.get("issuer") != issuer:
                raise _provider_error(
                    f"it reports the issuer {document.get('issuer')!r} instead of {issuer}"
                )
            for name in ("authorization_endpoint", "token_endpoint", "jwks_uri"):
                if not isinstance(document.get(name), str):
                    raise _provider_error(f"its discovery document has no {name}")
            self._metadata = document
        return self._metadata

    def _exchange_code(self, code: str, auth_state: _AuthState) -> TokenResponse:
        """Exchange an authorization code for a validated ID token. Blocks. Raises Problem."""
        metadata = self._discover()
        body = urlencode(
            {
                "grant_type": "authorization_code",
                "code": code,
                "redirect_uri": self._redirect_uri,
                "code_verifier": auth_state.verifier,
            }
        )
        methods = metadata.get("token_endpoint_auth_methods_supported", ["client_secret_basic"])
        auth_method = (
            "client_secret_basic" if "client_secret_basic" in methods else "client_secret_post"
        )
        secret = self._read_secret()
        client_auth = ClientAuth(
            self._registration.client_id, secret, auth_method if secret else "none"
        )
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        url, headers, body = client_auth.prepare("POST", metadata["token_endpoint"], headers, body)
        response = self._request_json("POST", url, headers=headers, content=body)
        keys = KeySet.import_key_set(self._request_json("GET", metadata["jwks_uri"]))  # type: ignore[arg-type]
        try:
            token = jwt.decode(str(response.get("id_token")), keys, algorithms=ALGORITHMS)
            claims = CodeIDToken(
                token.claims,
                token.header,
                {"iss": {"essential": True, "value": self._registration.issuer}},
                {"nonce": auth_state.nonce, "client_id": self._registration.client_id}
                | {"access_token": response.get("access_token")},
            )
            claims.validate(leeway=LEEWAY_S)
        except (JoseError, ValueError) as error:
            raise _provider_error(f"its ID token is invalid: {error}") from None
        audience = claims["aud"] if isinstance(claims["aud"], list) else [claims["aud"]]
        if self._registration.client_id not in audience:
            raise _provider_error("its ID token is for another client")
        access_token = str(response.get("access_token"))
        return TokenResponse(
            dict(claims), str(response["id_token"]), auth_state.next_url, access_token
        )

    def _read_secret(self) -> str:
        """Read the client secret, or return "" for a public client. Raises Problem."""
        if self._registration.secret_file is None:
            return ""
        try:
            return self._registration.secret_file.read_text(encoding="utf-8").strip()
        except (OSError, UnicodeDecodeError) as error:
            reason = error.strerror if isinstance(error, OSError) else "it is not UTF-8"
            path = str(self._registration.secret_file)
            raise _provider_error(
                f"the client secret file is unreadable: {reason}", path=path
            ) from None

    def _request_json(
        self, method: str, url: str, *, headers: Any = None, content: str | None = None
    ) -> dict[str, Any]:
        """Send a request to the provider and return its JSON object. Blocks. Raises Problem."""
        self._http.set_deadline(time.monotonic() + REQUEST_TIMEOUT_S)
        try:
            with self._http.stream(method, url, headers=headers, content=content) as response:
                body = bytearray()
                for chunk in response.iter_bytes():
                    body += chunk
                    if len(body) > RESPONSE_BYTES_MAX:
                        raise _provider_error(f"the response from {url} is too large")
            document = msgspec.json.decode(body)
        except (httpx2.HTTPError, httpx2.InvalidURL) as error:
            raise _provider_error(f"{url} did not respond: {error}") from None
        except (msgspec.DecodeError, UnicodeDecodeError):
            raise _provider_error(
                f"{url} returned status {response.status_code} without JSON"
            ) from None
        if response.is_error or not isinstance(document, dict):
            error_text = (
                document.get("error_description") or document.get("error") if document else ""
            )
            raise _provider_error(
                f"{url} returned status {response.status_code}: {error_text}"[:500]
            )
        return document


class OpenIdProvider(OpenIdClient):
    """The client for a department's own identity provider, which also determines roles."""

    def __init__(self, config: Config, pseudonyms: Pseudonyms, signer: CookieSigner) -> None:
        """Read the settings. The provider is not contacted until the first sign-in."""
        console = config.console
        secret = config.base / console.client_secret_file if console.client_secret_file else None
        registration = ClientRegistration(
            console.issuer, console.client_id, secret, console.scope, console.public_url, "/console"
        )
        super().__init__(registration, signer)
        self._role_claim = console.role_claim
        self._roles = config.roles
        self._pseudonyms = pseudonyms

    async def finish_sign_in(self, request: Request) -> OpenIdUser:
        """Complete a sign-in and return the user. Raises Problem on failure."""
        tokens = await self.handle_callback(request)
        claims = await run_sync(
            self._add_userinfo, tokens.claims, tokens.access_token, limiter=self._threads
        )
        return await run_sync(self._build_user, claims, tokens.next_url)

    def _add_userinfo(self, claims: dict[str, Any], access_token: str) -> dict[str, Any]:
        """Fetch UserInfo claims if the ID token has no role claim. Blocks. Raises Problem."""
        metadata = self._discover()
        if get_claim(claims, self._role_claim) is None and "userinfo_endpoint" in metadata:
            bearer = {"Authorization": f"Bearer {access_token}"}
            userinfo = self._request_json("GET", metadata["userinfo_endpoint"], headers=bearer)
            if userinfo.get("sub") == claims["sub"]:
                return userinfo | claims
        return claims

    def _build_user(self, claims: dict[str, Any], next_url: str) -> OpenIdUser:
        role_claim = get_claim(claims, self._role_claim)
        if not isinstance(role_claim, list):
            role_claim = [role_claim] if role_claim else []
        groups = tuple(map(str, role_claim))
        roles = tuple(dict.fromkeys(role for group, role in self._roles.items() if group in groups))
        name = str(claims.get("name") or claims.get("preferred_username") or claims["sub"])
        actor = self._pseudonyms.remember(f"{claims['iss']} {claims['sub']}", name) if roles else ""
        return OpenIdUser(actor, name, roles, groups, next_url)


def _read_auth_state(request: Request, signer: CookieSigner) -> _AuthState | None:
    return signer.loads(request.cookies.get(STATE_COOKIE, ""), _AuthState)


def pending_issuer(request: Request, signer: CookieSigner) -> str:
    """Return the issuer of the sign-in in progress in this browser, or "" if there is none."""
    auth_state = _read_auth_state(request, signer)
    return "" if auth_state is None else auth_state.issuer


def is_safe_redirect(url: str) -> bool:
    """Return whether a URL is a local path that fits in a cookie (prevents open redirects).

    Browsers treat a backslash as a slash, and ignore tabs and line breaks.
    """
    is_path = re.fullmatch(r"/(?!/)[^\\\x00-\x1f]*", url) is not None
    return is_path and len(url) <= NEXT_URL_LENGTH_MAX


def _provider_error(reason: str, **log_fields: str) -> Problem:
    """Log a provider failure and return the problem to show. `log_fields` are only logged."""
    log.warning("identity provider sign-in failed", reason=reason, **log_fields)
    return Problem("identity-provider-failed", reason)
