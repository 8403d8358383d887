"""OpenID Connect sign-in: the authorization code flow with PKCE.

`ConsoleOpenIdClient` is the client for the department's own identity provider, which lists a
user's groups in a claim, and `[roles]` in `node.toml` maps groups to roles. On the ledger, a user
appears under a pseudonym that only this node can compute (`node.web.console.pseudonyms`).
`/my-data` uses `OpenIdClient` with the issuers that the ledger lists.
"""

import asyncio
import math
import re
import secrets
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import urlencode, urlsplit

import msgspec
import structlog
from anyio.to_thread import run_sync
from authlib.oauth2.client import OAuth2Client
from starlette.requests import Request

from node.config import Config
from node.errors import ConfigInvalid
from node.gateway.exchange.errors import SignInRefused
from node.outbound.http import Outgoing
from node.privacy.oidc.id_token import TOO_WEAK, get_claim, validate_id_token
from node.privacy.oidc.issuer_client import (
    IssuerRefusal,
    IssuerUnavailable,
    discover,
    request_json,
    request_token,
)
from node.privacy.oidc.issuer_keys import REFRESH_INTERVAL_S, IssuerKeys
from node.web.console.pseudonyms import Pseudonyms
from node.web.console.sessions import CookieSigner
from node.web.handlers.problems import Problem

STATE_COOKIE = "concordat-sign-in"

STATE_LIFETIME_S = 900
"""Time that a user has to complete the sign-in at the provider."""

NEXT_URL_LENGTH_MAX = 2_000
"""Maximum length of the return URL. It is stored in a cookie, which browsers limit to 4 KB."""

REQUESTS_MAX = 16
"""Maximum number of concurrent requests to a provider. Anonymous clients can start sign-ins."""

log = structlog.get_logger("concordat")


class _AuthState(msgspec.Struct, array_like=True, frozen=True):
    """Content of the signed cookie that holds the state of a sign-in in progress."""

    issuer: str
    state: str
    nonce: str
    verifier: str
    next_url: str
    expires_at_s: float
    payload: bytes = b""


@dataclass(frozen=True, slots=True)
class ClientRegistration:
    """This node's registration as a client of an identity provider.

    Attributes:
        issuer: The provider's URL.
        read_secret: Returns the client secret, or "" for a public client. Raises ConfigInvalid.
        base_url: Public URL of the node, without a trailing slash.
        home: Path of the landing page. The redirect URI is below it.
        reauthenticate: Whether users must authenticate even if they have a session at the provider.
        secret_source: The file or variable that `read_secret` reads. Registrations are cache keys,
            and this is compared in place of the function.
        acr_values: The levels of assurance to request.
    """

    issuer: str
    client_id: str
    read_secret: Callable[[], str] = field(compare=False)
    scope: str
    base_url: str
    home: str
    reauthenticate: bool = False
    secret_source: str = ""
    acr_values: tuple[str, ...] = ()

    @property
    def path(self) -> str:
        """Path prefix of the sign-in pages."""
        return f"{self.home}/sign-in"


class TokenResponse(NamedTuple):
    """A validated response of the token endpoint.

    Attributes:
        claims: Claims of the ID token.
        next_url: Where to redirect the user.
        access_token: Authorizes requests to the UserInfo endpoint.
        payload: What was passed to `start_sign_in`.
        refresh_token: Empty if the provider issued none.
    """

    claims: dict[str, Any]
    id_token: str
    next_url: str
    access_token: str = ""
    payload: bytes = b""
    refresh_token: str = ""


class OpenIdUser(NamedTuple):
    """A user whom the provider has authenticated.

    Attributes:
        actor: Pseudonym for the ledger.
        roles: Roles at this node, in the order of `[roles]`.
        groups: Groups at the provider.
        has_group_overage: Whether the provider left the groups out because there are too many.
    """

    actor: str
    name: str
    roles: tuple[str, ...]
    groups: tuple[str, ...]
    has_group_overage: bool = False


class OpenIdClient:
    """An OpenID Connect client (relying party) for one provider."""

    def __init__(
        self,
        registration: ClientRegistration,
        signer: CookieSigner,
        outgoing: Outgoing,
        issuer_keys: IssuerKeys,
    ) -> None:
        """Store the settings. The provider is not contacted until the first sign-in."""
        self._registration = registration
        self._signer = signer
        self._outgoing = outgoing
        self._issuer_keys = issuer_keys
        self._metadata: dict[str, Any] = {}
        self._metadata_expires_s = -math.inf
        self._requests = asyncio.Semaphore(REQUESTS_MAX)
        self._in_progress: set[str] = set()  # `state` values whose code is being exchanged

    @property
    def is_secure(self) -> bool:
        """Whether the console is served over HTTPS."""
        return self._registration.base_url.startswith("https://")

    async def start_sign_in(
        self, next_url: str, *, nonce: str = "", payload: bytes = b""
    ) -> tuple[str, str]:
        """Start a sign-in.

        Args:
            next_url: The page to show afterwards.
            nonce: An unguessable, single-use value for the ID token. By default it is random.
            payload: At most 2,000 bytes that the callback gets back. The browser can read them, but
                cannot change them.

        Returns:
            The authorization URL and the value of the state cookie.

        Raises:
            Problem: Provider discovery failed.
        """
        metadata = await self._discover()
        auth_state = _AuthState(
            self._registration.issuer,
            secrets.token_urlsafe(24),
            nonce or secrets.token_urlsafe(24),
            secrets.token_urlsafe(48),
            next_url if is_safe_redirect(next_url) else self._registration.home,
            time.time() + STATE_LIFETIME_S,
            payload,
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
            acr_values=" ".join(self._registration.acr_values) or None,
            **({"prompt": "login", "max_age": 0} if self._registration.reauthenticate else {}),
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
            detail = f"the identity provider reported: {error_text[:300]}"
            is_too_weak = params.get("error") == "unmet_authentication_requirements"
            raise Problem("sign-in-failed", detail, code=TOO_WEAK if is_too_weak else None)
        if auth_state.state in self._in_progress:
            raise Problem("sign-in-failed", "this sign-in is already being completed")
        self._in_progress.add(auth_state.state)
        try:
            return await self._exchange_code(params["code"], auth_state)
        finally:
            self._in_progress.remove(auth_state.state)

    def sign_out_url(self, id_token: str | None) -> str | None:
        """Return the URL that ends the session at the provider, or None if it has none.

        See OpenID Connect RP-Initiated Logout 1.0 §2. Without `id_token`, the provider asks the
        user for confirmation.
        """
        endpoint = self._metadata.get("end_session_endpoint")
        if not endpoint:
            return None
        query = {
            "client_id": self._registration.client_id,
            "post_logout_redirect_uri": f"{self._registration.base_url}{self._registration.home}",
        } | ({"id_token_hint": id_token} if id_token else {})
        return f"{endpoint}{'&' if '?' in endpoint else '?'}{urlencode(query)}"

    def state_cookie_header(self, state: str) -> tuple[str, str]:
        """Return the Set-Cookie header that stores the state, or deletes it if it is empty.

        The cookie is SameSite=Lax because the callback is a cross-site navigation.
        """
        secure_flag = "; Secure" if self.is_secure else ""
        age = STATE_LIFETIME_S if state else 0
        path = urlsplit(self._registration.base_url).path + self._registration.path
        value = f"{STATE_COOKIE}={state}; Path={path}; HttpOnly; SameSite=Lax; Max-Age={age}"
        return "Set-Cookie", value + secure_flag

    @property
    def _redirect_uri(self) -> str:
        return f"{self._registration.base_url}{self._registration.path}/callback"

    async def _discover(self) -> dict[str, Any]:
        """Return the provider's cached discovery document. Raises Problem."""
        if time.monotonic() >= self._metadata_expires_s:
            async with self._call_provider():
                self._metadata = await discover(self._outgoing, self._registration.issuer)
            self._metadata_expires_s = time.monotonic() + REFRESH_INTERVAL_S
        return self._metadata

    @asynccontextmanager
    async def _call_provider(self) -> AsyncIterator[None]:
        """Limit concurrent requests, and convert their errors to Problem."""
        async with self._requests:
            try:
                yield
            except IssuerUnavailable as error:
                raise _provider_error(str(error)) from None

    async def _exchange_code(self, code: str, auth_state: _AuthState) -> TokenResponse:
        """Exchange an authorization code for a validated ID token. Raises Problem."""
        metadata = await self._discover()
        body = urlencode(
            {
                "grant_type": "authorization_code",
                "code": code,
                "redirect_uri": self._redirect_uri,
                "code_verifier": auth_state.verifier,
            }
        )
        client_id, secret = self._registration.client_id, await run_sync(self._read_secret)
        async with self._call_provider():
            response = await request_token(self._outgoing, metadata, client_id, secret, form=body)
        tokens = await self._validate_response(response)
        if tokens.claims.get("nonce") != auth_state.nonce:
            raise _provider_error("its ID token belongs to another sign-in")
        return tokens._replace(next_url=auth_state.next_url, payload=auth_state.payload)

    async def _validate_response(self, response: dict[str, Any]) -> TokenResponse:
        """Validate a response of the token endpoint, except for its nonce. Raises Problem."""
        id_token = str(response.get("id_token"))
        try:
            claims = await validate_id_token(
                id_token,
                self._issuer_keys,
                issuer=self._registration.issuer,
                client_id=self._registration.client_id,
                now_ms=time.time_ns() // 1_000_000,
            )
        except SignInRefused as error:
            raise _provider_error(f"its ID token is invalid: {error.detail}") from None
        return TokenResponse(
            claims,
            id_token,
            next_url="",
            access_token=str(response.get("access_token")),
            refresh_token=str(response.get("refresh_token") or ""),
        )

    def _read_secret(self) -> str:
        """Read the client secret, or return "" for a public client. Raises Problem."""
        try:
            return self._registration.read_secret()
        except ConfigInvalid as error:
            raise _provider_error("the client secret is unreadable", cause=str(error)) from None


class ConsoleOpenIdClient(OpenIdClient):
    """The client for a department's own identity provider, which also determines roles."""

    def __init__(
        self,
        config: Config,
        pseudonyms: Pseudonyms,
        signer: CookieSigner,
        outgoing: Outgoing,
        issuer_keys: IssuerKeys,
    ) -> None:
        """Read the settings. The provider is not contacted until the first sign-in."""
        console = config.console
        secret = partial(config.read_secret, "console.client_secret_file")
        registration = ClientRegistration(
            console.issuer, console.client_id, secret, console.scope, console.base_url, "/console"
        )
        super().__init__(registration, signer, outgoing, issuer_keys)
        self._role_claim = console.role_claim
        self._roles = config.roles
        self._pseudonyms = pseudonyms

    async def refresh(self, refresh_token: str) -> TokenResponse | None:
        """Redeem a refresh token (OpenID Connect Core §12).

        Returns:
            None if the provider refuses it, or omits the ID token, as §12.2 allows.

        Raises:
            Problem: The provider is unreachable, or its response is invalid.
        """
        metadata = await self._discover()
        body = urlencode({"grant_type": "refresh_token", "refresh_token": refresh_token})
        client_id, secret = self._registration.client_id, await run_sync(self._read_secret)
        async with self._call_provider():
            try:
                response = await request_token(
                    self._outgoing, metadata, client_id, secret, form=body
                )
            except IssuerRefusal as refusal:
                if refusal.status in (400, 401, 403):
                    return None
                raise
        return await self._validate_response(response) if "id_token" in response else None

    async def get_user(self, tokens: TokenResponse) -> OpenIdUser:
        """Return the user whom the tokens identify, with their current roles. Raises Problem."""
        claims = await self._add_userinfo(tokens.claims, tokens.access_token)
        return await run_sync(self._build_user, claims)

    async def _add_userinfo(self, claims: dict[str, Any], access_token: str) -> dict[str, Any]:
        """Fetch UserInfo claims if the ID token has no role claim. Raises Problem."""
        endpoint = (await self._discover()).get("userinfo_endpoint")
        if get_claim(claims, self._role_claim) is None and endpoint:
            bearer = {"Authorization": f"Bearer {access_token}"}
            async with self._call_provider():
                userinfo = await request_json(self._outgoing, endpoint, headers=bearer)
            if userinfo.get("sub") == claims["sub"]:
                return userinfo | claims
        return claims

    def _has_group_overage(self, claims: dict[str, Any]) -> bool:
        """Microsoft Entra ID replaces over 200 groups by a reference to its Graph API."""
        references = claims.get("_claim_names")
        return get_claim(claims, self._role_claim) is None and (
            (isinstance(references, dict) and self._role_claim in references)
            or (self._role_claim == "groups" and "hasgroups" in claims)
        )

    def _build_user(self, claims: dict[str, Any]) -> OpenIdUser:
        role_claim = get_claim(claims, self._role_claim)
        if not isinstance(role_claim, list):
            role_claim = [role_claim] if role_claim else []
        groups = tuple(map(str, role_claim))
        roles = tuple(dict.fromkeys(role for group, role in self._roles.items() if group in groups))
        name = str(claims.get("name") or claims.get("preferred_username") or claims["sub"])
        actor = self._pseudonyms.remember(f"{claims['iss']} {claims['sub']}", name) if roles else ""
        if has_overage := self._has_group_overage(claims):
            log.warning("the identity provider omitted a user's groups (group overage)")
        return OpenIdUser(actor, name, roles, groups, has_overage)


def _read_auth_state(request: Request, signer: CookieSigner) -> _AuthState | None:
    return signer.loads(request.cookies.get(STATE_COOKIE, ""), _AuthState)


def pending_issuer(request: Request, signer: CookieSigner) -> str:
    """Return the issuer of the sign-in in progress in this browser, or "" if there is none."""
    auth_state = _read_auth_state(request, signer)
    return "" if auth_state is None else auth_state.issuer


def pending_target(request: Request, signer: CookieSigner) -> tuple[str, bytes]:
    """Return the next URL and the payload of the sign-in in progress, or empty values."""
    auth_state = _read_auth_state(request, signer)
    return ("", b"") if auth_state is None else (auth_state.next_url, auth_state.payload)


def is_safe_redirect(url: str) -> bool:
    """Return whether a URL is a local path that fits in a cookie (prevents open redirects).

    Browsers treat a backslash as a slash, and ignore tabs and line breaks. A dot segment would
    lead out of the node's sub-path.
    """
    is_path = re.fullmatch(r"/(?!/)[^\\\x00-\x1f]*", url) is not None
    has_dot_segment = re.match(r"(?i)[^?#]*/(\.|%2e){2}", url) is not None
    return is_path and not has_dot_segment and len(url) <= NEXT_URL_LENGTH_MAX


def _provider_error(reason: str, **log_fields: str) -> Problem:
    """Log a provider failure and return the problem to show. `log_fields` are only logged."""
    log.warning("identity provider sign-in failed", reason=reason, **log_fields)
    return Problem("identity-provider-failed", reason)
