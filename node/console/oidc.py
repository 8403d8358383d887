"""Sign-in at an OpenID Connect provider: authorization code flow with PKCE.

`OpenIdProvider` is the department's own one. It names a person's groups in a claim, and `[roles]`
in `node.toml` gives them roles here. On the ledger a person has a pseudonym, which only this node
can compute. It keeps a list of them. `/my-data` has other providers, which the ledger names.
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
from node.privacy.id_token import claim
from node.sources.deadline_client import DeadlineClient

STATE_COOKIE = "concordat-sign-in"

STATE_S = 900
"""Seconds that a person may take at the provider."""

ADDRESS_MAX = 2_000
"""Longest address to which a person returns. Browsers refuse cookies of more than 4 KB."""

ANSWER_S = 10.0
"""Longest wait for one answer of the provider."""

LEEWAY_S = 60
"""How far the provider's clock may be off."""

ANSWER_BYTES_MAX = 1024 * 1024

CALLS_MAX = 4
"""Threads that wait for the provider at a time.

Strangers can begin a sign-in as often as they like, and exchanges need the node's other threads.
"""

ALGORITHMS = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"]
"""Signatures of identity tokens. Those with a shared secret are not taken."""

log = structlog.get_logger("concordat")


class _AuthState(msgspec.Struct, array_like=True, frozen=True):
    """Content of the cookie that the browser keeps while the person is at the provider."""

    issuer: str
    state: str
    nonce: str
    verifier: str
    to: str
    until_s: float


@dataclass(frozen=True, slots=True)
class ClientRegistration:
    """This program, as a provider knows it.

    issuer: the provider's URL. secret_file: None if it needs no secret. address: of these pages.
    home: the first page for those who sign in. The provider sends them back to one below it.
    max_age_s: how long ago a person may have signed in there at most, or None for any time.
    """

    issuer: str
    client_id: str
    secret_file: Path | None
    scope: str
    address: str
    home: str
    max_age_s: int | None = None

    @property
    def path(self) -> str:
        """The path of the pages of the sign-in."""
        return f"{self.home}/sign-in"


class TokenResponse(NamedTuple):
    """The answer of a provider. token: the identity token, which has the claims. to: the address to
    go on to. access_token: gets more claims from the provider."""

    claims: dict[str, Any]
    token: str
    to: str
    access_token: str = ""


class OpenIdPerson(NamedTuple):
    """A person whom the provider has confirmed.

    actor: pseudonym for the ledger. roles: here, in the order of `[roles]`. claimed: groups of the
    provider. to: the address to go on to.
    """

    actor: str
    name: str
    roles: tuple[str, ...]
    claimed: tuple[str, ...]
    to: str


class OpenIdClient:
    """This program at one provider."""

    def __init__(self, known: ClientRegistration, signer: CookieSigner) -> None:
        """Keep the settings. Nothing is asked yet."""
        self._known = known
        self._signer = signer
        self._http = DeadlineClient(headers={}, context=ssl.create_default_context())
        self._described: dict[str, Any] | None = None
        self._threads = CapacityLimiter(CALLS_MAX)
        self._confirming: set[str] = set()  # states of the sign-ins that the provider confirms now

    @property
    def is_secure(self) -> bool:
        """True if people reach the pages by HTTPS."""
        return self._known.address.startswith("https://")

    async def begin(self, to: str) -> tuple[str, str]:
        """Return the address of the provider's page, and the state for the browser.

        to: the page to show afterwards. Raises Problem.
        """
        described = await run_sync(self._describe, limiter=self._threads)
        kept = _AuthState(
            self._known.issuer,
            secrets.token_urlsafe(24),
            secrets.token_urlsafe(24),
            secrets.token_urlsafe(48),
            to if is_ours(to) else self._known.home,
            time.time() + STATE_S,
        )
        client = OAuth2Client(
            None,
            client_id=self._known.client_id,
            scope=self._known.scope,
            redirect_uri=self._return_address,
            code_challenge_method="S256",
        )
        address, _ = client.create_authorization_url(
            described["authorization_endpoint"],
            state=kept.state,
            code_verifier=kept.verifier,
            nonce=kept.nonce,
            **({} if self._known.max_age_s is None else {"max_age": self._known.max_age_s}),
        )
        return address, self._signer.dumps(kept)

    async def returned(self, request: Request) -> TokenResponse:
        """Return what the provider says of the person who comes back from it. Raises Problem."""
        given = request.query_params
        kept = _departure(request, self._signer)
        if kept is None or kept.issuer != self._known.issuer:
            raise Problem("sign-in-failed", "this sign-in did not begin in this browser")
        if kept.state != given.get("state") or kept.until_s < time.time():
            raise Problem("sign-in-failed", "this sign-in did not begin in this browser just now")
        if "code" not in given:
            said = given.get("error_description") or given.get("error") or "it gave no reason"
            raise Problem("sign-in-failed", f"the provider says: {said[:300]}")
        if kept.state in self._confirming:
            raise Problem("sign-in-failed", "the provider is confirming this sign-in already")
        self._confirming.add(kept.state)
        try:
            return await run_sync(self._exchange, given["code"], kept, limiter=self._threads)
        finally:
            self._confirming.remove(kept.state)

    def sign_out_address(self) -> str | None:
        """Return the provider's address for signing out, or None if it has none."""
        there = (self._described or {}).get("end_session_endpoint")
        if there is None:
            return None
        query = {
            "client_id": self._known.client_id,
            "post_logout_redirect_uri": f"{self._known.address}{self._known.home}",
        }
        return f"{there}?{urlencode(query)}"

    def state_cookie(self, state: str) -> tuple[str, str]:
        """Return the header that keeps the state in the browser, or deletes it if it is empty.

        The provider's site sends the browser back, so the cookie has to come from other sites, too.
        """
        more = "; Secure" if self.is_secure else ""
        age = STATE_S if state else 0
        path = self._known.path
        value = f"{STATE_COOKIE}={state}; Path={path}; HttpOnly; SameSite=Lax; Max-Age={age}"
        return "Set-Cookie", value + more

    @property
    def _return_address(self) -> str:
        return f"{self._known.address}{self._known.path}/return"

    def _describe(self) -> dict[str, Any]:
        """Return the provider's description of itself. Blocks. Raises Problem."""
        if self._described is None:
            issuer = self._known.issuer
            found = self._answer("GET", f"{issuer.rstrip('/')}/.well-known/openid-configuration")
            if found.get("issuer") != issuer:
                raise _failed(f"it calls itself {found.get('issuer')!r}, and not {issuer}")
            for name in ("authorization_endpoint", "token_endpoint", "jwks_uri"):
                if not isinstance(found.get(name), str):
                    raise _failed(f"its description has no {name}")
            self._described = found
        return self._described

    def _exchange(self, code: str, kept: _AuthState) -> TokenResponse:
        """Exchange a code for an identity token, and check that. Blocks. Raises Problem."""
        described = self._describe()
        body = urlencode(
            {
                "grant_type": "authorization_code",
                "code": code,
                "redirect_uri": self._return_address,
                "code_verifier": kept.verifier,
            }
        )
        methods = described.get("token_endpoint_auth_methods_supported", ["client_secret_basic"])
        basic = "client_secret_basic" if "client_secret_basic" in methods else "client_secret_post"
        secret = self._secret()
        authority = ClientAuth(self._known.client_id, secret, basic if secret else "none")
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        address, headers, body = authority.prepare(
            "POST", described["token_endpoint"], headers, body
        )
        answer = self._answer("POST", address, headers=headers, content=body)
        keys = KeySet.import_key_set(self._answer("GET", described["jwks_uri"]))  # type: ignore[arg-type]
        try:
            token = jwt.decode(str(answer.get("id_token")), keys, algorithms=ALGORITHMS)
            claims = CodeIDToken(
                token.claims,
                token.header,
                {"iss": {"essential": True, "value": self._known.issuer}},
                {"nonce": kept.nonce, "client_id": self._known.client_id}
                | {"access_token": answer.get("access_token")},
            )
            claims.validate(leeway=LEEWAY_S)
        except (JoseError, ValueError) as error:
            raise _failed(f"its identity token does not hold: {error}") from None
        audience = claims["aud"] if isinstance(claims["aud"], list) else [claims["aud"]]
        if self._known.client_id not in audience:
            raise _failed("its identity token is for another program")
        access_token = str(answer.get("access_token"))
        return TokenResponse(dict(claims), str(answer["id_token"]), kept.to, access_token)

    def _secret(self) -> str:
        """Read this program's secret at the provider, "" if it needs none. Raises Problem."""
        if self._known.secret_file is None:
            return ""
        try:
            return self._known.secret_file.read_text(encoding="utf-8").strip()
        except (OSError, UnicodeDecodeError) as error:
            why = error.strerror if isinstance(error, OSError) else "it is not UTF-8"
            path = str(self._known.secret_file)
            raise _failed(f"the file of the secret is unreadable: {why}", path=path) from None

    def _answer(
        self, method: str, address: str, *, headers: Any = None, content: str | None = None
    ) -> dict[str, Any]:
        """Return the provider's answer, an object. Blocks. Raises Problem."""
        self._http.end_at(time.monotonic() + ANSWER_S)
        try:
            with self._http.stream(method, address, headers=headers, content=content) as answer:
                body = bytearray()
                for part in answer.iter_bytes():
                    body += part
                    if len(body) > ANSWER_BYTES_MAX:
                        raise _failed(f"its answer at {address} is too long")
            found = msgspec.json.decode(body)
        except (httpx2.HTTPError, httpx2.InvalidURL) as error:
            raise _failed(f"{address} does not answer: {error}") from None
        except (msgspec.DecodeError, UnicodeDecodeError):
            raise _failed(f"{address} answers {answer.status_code}, and no JSON") from None
        if answer.is_error or not isinstance(found, dict):
            said = found.get("error_description") or found.get("error") if found else ""
            raise _failed(f"{address} answers {answer.status_code}: {said}"[:500])
        return found


class OpenIdProvider(OpenIdClient):
    """The provider of one department, which says who its people are and what they may do."""

    def __init__(self, config: Config, people: Pseudonyms, signer: CookieSigner) -> None:
        """Read the settings. Nothing is asked yet."""
        console = config.console
        secret = config.base / console.client_secret_file if console.client_secret_file else None
        known = ClientRegistration(
            console.issuer, console.client_id, secret, console.scope, console.address, "/console"
        )
        super().__init__(known, signer)
        self._role_claim = console.role_claim
        self._roles = config.roles
        self._people = people

    async def finish(self, request: Request) -> OpenIdPerson:
        """Return the person who comes back from the provider. Raises Problem."""
        found = await self.returned(request)
        claims = await run_sync(
            self._completed, found.claims, found.access_token, limiter=self._threads
        )
        return await run_sync(self._person, claims, found.to)

    def _completed(self, claims: dict[str, Any], access_token: str) -> dict[str, Any]:
        """Add the claim with the groups if the token lacks it. Blocks. Raises Problem."""
        described = self._describe()
        if claim(claims, self._role_claim) is None and "userinfo_endpoint" in described:
            bearer = {"Authorization": f"Bearer {access_token}"}
            more = self._answer("GET", described["userinfo_endpoint"], headers=bearer)
            if more.get("sub") == claims["sub"]:
                return more | claims
        return claims

    def _person(self, claims: dict[str, Any], to: str) -> OpenIdPerson:
        said = claim(claims, self._role_claim)
        claimed = tuple(map(str, said if isinstance(said, list) else [said] if said else []))
        roles = tuple(
            dict.fromkeys(role for group, role in self._roles.items() if group in claimed)
        )
        name = str(claims.get("name") or claims.get("preferred_username") or claims["sub"])
        actor = self._people.remember(f"{claims['iss']} {claims['sub']}", name) if roles else ""
        return OpenIdPerson(actor, name, roles, claimed, to)


def _departure(request: Request, signer: CookieSigner) -> _AuthState | None:
    return signer.loads(request.cookies.get(STATE_COOKIE, ""), _AuthState)


def issuer_of(request: Request, signer: CookieSigner) -> str:
    """Return the provider from which somebody comes back, or "" if she did not leave here."""
    kept = _departure(request, signer)
    return "" if kept is None else kept.issuer


def is_ours(address: str) -> bool:
    """Return True if an address is of these pages, not of another site, and fits a cookie.

    Browsers read a backslash as a slash, and leave out tabs and ends of lines.
    """
    is_path = re.fullmatch(r"/(?!/)[^\\\x00-\x1f]*", address) is not None
    return is_path and len(address) <= ADDRESS_MAX


def _failed(why: str, **known: str) -> Problem:
    """Return the problem that people see. known: more for the log alone."""
    log.warning("the department's provider did not sign a person in", why=why, **known)
    return Problem("provider-failed", why)
