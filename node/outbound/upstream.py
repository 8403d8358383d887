"""The HTTP client with which a node calls its department's own systems, with their credentials.

A client is bound to one origin, so credentials cannot be sent anywhere else. It follows no
redirects and sends no cookies. `Outgoing` selects its proxy and certificate authorities.
"""

import base64
import json
import math
import re
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path
from typing import Any, Literal
from urllib.parse import quote_plus, unquote_plus, urlencode

import httpx2
from authlib.oauth2.rfc6749 import OAuth2Token

from common.bounded_files import format_size
from common.connection_faults import ConnectionFault, diagnose
from common.http_bodies import read_body
from node.config import OutgoingSection
from node.errors import RETRY_AFTER_S_MAX, ConfigInvalid
from node.outbound.client_assertions import ASSERTION_TYPE, SigningAlgorithm, sign_assertion
from node.outbound.client_authentication import authenticate_client
from node.outbound.deadline_client import CONNECTION_ERRORS, SEND_ONCE, DeadlineClient
from node.outbound.failures import FailureCause, UpstreamUnavailable
from node.outbound.http import Outgoing
from node.system import tracing
from node.system.files import get_file_version, read_secret

TOKEN_RESPONSE_BYTES_MAX = 64 * 1024

SECRET_LENGTH_MIN = 12
"""A shorter credential is not looked for in responses, because it could occur by chance."""

SECRET_TTL_S = 1.0
"""An unchanged secret is read again after this time, because NFS caches a file's metadata."""

TOKEN_LEEWAY_S = 10
"""An access token is renewed this long before it expires."""

_OAuthMethod = Literal["client_secret_basic", "client_secret_post", "private_key_jwt"]

_ASSERTION_SETTINGS = (
    "oauth_private_key_file",
    "oauth_key_id",
    "oauth_signing_algorithm",
    "oauth_assertion_audience",
)
_TOKEN_ERROR = re.compile("(invalid|unauthorized|unsupported)_[a-z_]{1,20}")
"""The error codes of RFC 6749 §5.2 and RFC 8707 §2. Other text could repeat a credential."""


class _Connected(Exception):
    """Aborts a request once its connection has been established."""


@dataclass(frozen=True, kw_only=True)
class UpstreamSettings:
    """Credentials and trust for one upstream. `docs/reference/sources.md` describes them."""

    token_file: str | None = None
    username: str | None = None
    password_file: str | None = None
    api_key_file: str | None = None
    api_key_header: str = "X-API-Key"
    api_key_parameter: str | None = None
    oauth_token_url: str | None = None
    oauth_client_id: str | None = None
    oauth_client_secret_file: str | None = None
    oauth_private_key_file: str | None = None
    oauth_key_id: str | None = None
    oauth_signing_algorithm: SigningAlgorithm | None = None
    oauth_assertion_audience: str | None = None
    oauth_scope: str | None = None
    oauth_resource: str | tuple[str, ...] | None = None
    oauth_audience: str | None = None
    oauth_auth_method: _OAuthMethod | None = None
    certificate_file: str | None = None
    key_file: str | None = None
    ca_file: str | None = None
    proxy: str | None = None
    proxy_user: str | None = None
    proxy_password_file: str | None = None

    def get_oauth_method(self) -> _OAuthMethod:
        """Return `oauth_auth_method`, or the default for the kind of credential."""
        default: _OAuthMethod = (
            "private_key_jwt" if self.oauth_private_key_file else "client_secret_basic"
        )
        return self.oauth_auth_method or default

    def check_credentials(self) -> None:
        """Raise ValueError if the settings are incomplete or contradict each other."""
        for group in (
            ("username", "password_file"),
            ("certificate_file", "key_file"),
            ("proxy_user", "proxy_password_file"),
        ):
            if len({getattr(self, name) is None for name in group}) > 1:
                raise ValueError(f"set all of {', '.join(group)}, or none")
        if sum(map(bool, (self.token_file, self.username, self.oauth_token_url))) > 1:
            raise ValueError("set only one of token_file, username and oauth_token_url")
        if "@" in (self.proxy or ""):
            raise ValueError("proxy has credentials; use proxy_user and proxy_password_file")
        if self.proxy_user and not self.proxy:
            raise ValueError("set proxy, or remove proxy_user")
        self._check_oauth()

    def _check_oauth(self) -> None:
        given = {
            name
            for name, value in vars(self).items()
            if name.startswith("oauth_") and value is not None
        }
        method = self.get_oauth_method()
        if method == "private_key_jwt":
            credential, unused = "oauth_private_key_file", {"oauth_client_secret_file"}
        else:
            credential, unused = "oauth_client_secret_file", set(_ASSERTION_SETTINGS)
        required = ("oauth_token_url", "oauth_client_id", credential)
        if given and not given.issuperset(required):
            raise ValueError(f"set all of {', '.join(required)}, or no oauth_ setting")
        if extra := sorted(given & unused):
            raise ValueError(f"remove {', '.join(extra)}, which the method {method} does not use")


class UpstreamClient:
    """A blocking, thread-safe client for one origin. Deadlines are `time.monotonic` values."""

    def __init__(
        self, name: str, url: httpx2.URL, settings: UpstreamSettings, base: Path, outgoing: Outgoing
    ) -> None:
        """Read the files that the settings name.

        Args:
            name: The settings' table, for error messages.
            url: Any URL of the origin.
            base: Directory against which relative paths are resolved.

        Raises:
            ValueError: The settings are inconsistent, or a certificate file is unusable.
            ConfigInvalid: A file with a secret is unusable.
        """
        settings.check_credentials()
        self.origin = httpx2.URL(scheme=url.scheme, host=url.host, port=url.port, path="/")
        self._settings = settings
        self._read_token = create_secret_reader(name, settings.token_file, base)
        self._read_password = create_secret_reader(name, settings.password_file, base)
        self._read_api_key = create_secret_reader(name, settings.api_key_file, base)
        self._http = _create_http_client(name, settings, base, outgoing)
        secret_file = settings.oauth_private_key_file or settings.oauth_client_secret_file
        read_client_secret = create_secret_reader(name, secret_file, base)
        self._oauth = None
        if read_client_secret is not None:
            self._oauth = _AccessTokenCache(self._http, settings, read_client_secret)

    def send(
        self,
        method: str,
        url: httpx2.URL,
        *,
        deadline_s: float,
        headers: Mapping[str, str] | None = None,
        content: bytes | None = None,
    ) -> AbstractContextManager[httpx2.Response]:
        """Send a request that is safe to repeat, and provide the response with its body unread.

        The only status after which it is repeated is 401, once and with a new access token.

        Raises:
            UpstreamUnavailable: Also while the caller reads the body.
            ValueError: The URL has another origin.
        """
        if (url.scheme, url.netloc) != (self.origin.scheme, self.origin.netloc):
            raise ValueError("the URL is outside the upstream's origin")
        build = partial(httpx2.Request, method, url, headers=headers, content=content)
        return self._open(build, deadline_s, may_repeat=True)

    def forward(
        self,
        method: str,
        target: bytes,
        *,
        headers: httpx2.Headers,
        content: bytes,
        deadline_s: float,
        may_repeat: bool,
    ) -> AbstractContextManager[httpx2.Response]:
        """Forward a consumer's request, and provide any response with its body unread.

        Args:
            target: The path and query, which are sent byte for byte.
            content: A request with a body gets a connection of its own, which is then closed. A
                server that does not read the body would otherwise take it for the next request.
            may_repeat: Whether the request is repeated with a new access token after a 401, and if
                a pooled connection ends without a response.

        Raises:
            UpstreamUnavailable: Also while the caller reads the body.
        """
        extensions: dict[str, object] = {"target": target}
        if content or not may_repeat:
            extensions[SEND_ONCE] = True
            headers = headers.copy()
            headers["Connection"] = "close"
        build = partial(
            httpx2.Request,
            method,
            self.origin,
            headers=headers,
            content=content,
            extensions=extensions,
        )
        return self._open(build, deadline_s, may_repeat=may_repeat)

    def check_connection(self, *, deadline_s: float) -> None:
        """Obtain an access token if one is needed, connect and complete TLS, but send no request.

        For plain HTTP through a forward proxy, only the proxy is reached.

        Raises:
            UpstreamUnavailable: One of these steps failed.
        """

        def stop_before_request(event: str, info: Mapping[str, Any]) -> None:
            is_sending = event.endswith("send_request_headers.started")
            if is_sending and info["request"].method != b"CONNECT":
                raise _Connected

        extensions = {"trace": stop_before_request, SEND_ONCE: True}
        build = partial(httpx2.Request, "OPTIONS", self.origin, extensions=extensions)
        with suppress(_Connected), self._open(build, deadline_s, may_repeat=False):
            pass

    def list_secrets(self, request: httpx2.Request) -> frozenset[bytes]:
        """Return the byte strings by which a response would reveal a sent request's credentials."""
        secrets = [request.headers.get("Authorization", "").rpartition(" ")[2]]
        secrets += [self._read_api_key()] if self._read_api_key else []
        forms = {form for each in secrets for form in (each, quote_plus(each))}
        # Letters and digits stay the same however a URL, JSON or HTML escapes the rest.
        runs = (re.findall("[A-Za-z0-9]{16,}", each) for each in secrets)
        forms.update(max(each, key=len) for each in runs if each)
        return frozenset(each.encode() for each in forms if len(each) >= SECRET_LENGTH_MIN)

    def set_deadline(self, deadline_s: float) -> None:
        """Move the deadline of the response that this thread is reading."""
        self._http.set_deadline(deadline_s)

    @contextmanager
    def _open(
        self, build: Callable[[], httpx2.Request], deadline_s: float, *, may_repeat: bool
    ) -> Iterator[httpx2.Response]:
        self._http.set_deadline(deadline_s)
        has_response = is_authenticating = False
        try:
            while True:
                request = build()
                is_authenticating = True
                self._authenticate(request, deadline_s)
                is_authenticating = False
                with closing(self._send_traced(request)) as response:
                    has_response = True
                    if response.status_code == 401 and self._oauth:
                        self._oauth.invalidate()
                        if may_repeat:
                            may_repeat = False
                            continue
                    yield response
                    return
        except httpx2.LocalProtocolError, UnicodeEncodeError:  # they quote the header
            failure = UpstreamUnavailable("a header or credential has invalid characters")
        except UpstreamUnavailable as error:
            failure = error
        except httpx2.HTTPError as error:
            failure = _translate_error(error, is_token_request=is_authenticating)
            failure.may_have_arrived = not (
                is_authenticating or isinstance(error, CONNECTION_ERRORS)
            )
        failure.may_have_arrived |= has_response  # even a 401 shows that the request was seen
        raise failure from None

    def _send_traced(self, request: httpx2.Request) -> httpx2.Response:
        """Send a request in a span that ends when the response's headers have arrived."""
        with tracing.span("HTTP", kind="CLIENT"):
            tracing.set_attributes({"http.request.method": request.method})
            if traceparent := tracing.get_traceparent():
                request.headers["traceparent"] = traceparent
            response = self._http.send_directly(request)
            tracing.set_attributes({"http.response.status_code": response.status_code})
            return response

    def close(self) -> None:
        """Close all connections."""
        self._http.close()

    def _authenticate(self, request: httpx2.Request, deadline_s: float) -> None:
        settings = self._settings
        if self._oauth:
            request.headers["Authorization"] = f"Bearer {self._oauth.get(deadline_s)}"
        elif self._read_token:
            request.headers["Authorization"] = f"Bearer {self._read_token()}"
        elif self._read_password:
            login = f"{settings.username}:{self._read_password()}".encode()
            request.headers["Authorization"] = f"Basic {base64.b64encode(login).decode()}"
        if self._read_api_key and settings.api_key_parameter:
            target = request.extensions.get("target", request.url.raw_path)
            request.extensions["target"] = _set_parameter(
                target, settings.api_key_parameter, self._read_api_key()
            )
        elif self._read_api_key:
            request.headers[settings.api_key_header] = self._read_api_key()


class _AccessTokenCache:
    """Fetches an access token with the client credentials grant (RFC 6749 §4.4), and reuses it."""

    def __init__(
        self, http: DeadlineClient, settings: UpstreamSettings, read_secret: Callable[[], str]
    ) -> None:
        self._http = http
        self._settings = settings
        self._url = parse_url("oauth_token_url", settings.oauth_token_url or "")
        self._read_secret = read_secret
        self._lock = threading.Lock()
        self._token: OAuth2Token | None = None
        self._build_request()  # an unusable key is reported when the configuration is loaded

    def get(self, deadline_s: float) -> str:
        if not self._lock.acquire(timeout=max(0.0, deadline_s - time.monotonic())):
            raise UpstreamUnavailable("the token endpoint timed out")
        try:
            token = self._token
            if token is None or token.is_expired(TOKEN_LEEWAY_S):
                token = self._token = self._fetch()
            return str(token["access_token"])
        finally:
            self._lock.release()

    def invalidate(self) -> None:
        self._token = None

    def _build_request(self) -> httpx2.Request:
        """Build a token request. Raises ValueError if the private key is unusable."""
        settings, method = self._settings, self._settings.get_oauth_method()
        client_id, secret = settings.oauth_client_id or "", self._read_secret()
        parameters = {
            "grant_type": "client_credentials",
            "scope": settings.oauth_scope,
            "resource": settings.oauth_resource,  # RFC 8707 §2
            "audience": settings.oauth_audience,
        }
        if method == "private_key_jwt":
            parameters["client_assertion_type"] = ASSERTION_TYPE
            parameters["client_assertion"] = sign_assertion(
                secret,
                client_id=client_id,
                audience=settings.oauth_assertion_audience or settings.oauth_token_url or "",
                key_id=settings.oauth_key_id,
                algorithm=settings.oauth_signing_algorithm,
            )
        headers, form = authenticate_client(
            urlencode({name: value for name, value in parameters.items() if value}, doseq=True),
            client_id=client_id,
            secret=secret,
            method="none" if method == "private_key_jwt" else method,
        )
        return httpx2.Request("POST", self._url, headers=headers, content=form)

    def _fetch(self) -> OAuth2Token:
        try:
            request = self._build_request()
        except ValueError as error:  # the key file has been replaced
            raise UpstreamUnavailable(str(error)) from None
        with closing(self._http.send(request, stream=True)) as response:
            body = read_body(response, TOKEN_RESPONSE_BYTES_MAX)
        if response.status_code == 429:
            raise UpstreamUnavailable(
                "the token endpoint sent status 429",
                cause="rate-limited",
                retry_after_s=get_retry_after_s(response),
            )
        reason = f" within {format_size(TOKEN_RESPONSE_BYTES_MAX)}" if body is None else ""
        with suppress(ValueError, TypeError, OverflowError, RecursionError):
            token = OAuth2Token(dict(json.loads(body or b"")))
            if response.status_code == 200 and token.get("access_token"):
                return token
            if _TOKEN_ERROR.fullmatch(token.get("error", "")):
                reason = f" ({token['error']})"
        failure = UpstreamUnavailable(
            f"the token endpoint sent status {response.status_code} and no access token{reason}"
        )
        if response.status_code < 500:
            failure.operator_remedy = "Check the source's oauth_ settings."
        raise failure


def parse_url(setting: str, value: str) -> httpx2.URL:
    """Parse a configured HTTP URL. Raises ValueError."""
    try:
        url = httpx2.URL(value)
    except httpx2.InvalidURL as error:
        raise ValueError(f"{setting} is invalid: {error}") from None
    if url.userinfo:
        raise ValueError(f"{setting} contains a login; use username and password_file")
    if url.scheme not in ("http", "https") or not url.host:
        raise ValueError(
            f"{setting} = {value!r} does not begin with https:// or http:// and a host"
        )
    return url


def create_secret_reader(name: str, file: str | None, base: Path) -> Callable[[], str] | None:
    """Return a function that provides a password or token, and re-reads its file after a change.

    If the file becomes unusable later, the function returns the last value that it read.

    Raises:
        ConfigInvalid: The file is unusable now.
    """
    if file is None:
        return None
    path = base / file
    cached = get_file_version(path), time.monotonic(), read_secret(name, file, base)

    def read_current() -> str:
        nonlocal cached
        cached_version, read_s, secret = cached
        version, now_s = get_file_version(path), time.monotonic()
        if version is None or version != cached_version or now_s - read_s > SECRET_TTL_S:
            with suppress(ConfigInvalid):
                secret = read_secret(name, file, base)
                cached = version, now_s, secret
        return secret

    return read_current


def _create_http_client(
    name: str, settings: UpstreamSettings, base: Path, outgoing: Outgoing
) -> DeadlineClient:
    ca_file = None if settings.ca_file is None else base / settings.ca_file
    certificate = None
    if settings.certificate_file and settings.key_file:
        certificate = base / settings.certificate_file, base / settings.key_file
    try:
        context = outgoing.create_ssl_context(ca_file=ca_file, certificate=certificate)
    except OSError as error:
        names = ("ca_file", "certificate_file", "key_file")
        configured = {name: getattr(settings, name) for name in names}
        files = [f"{name} = {file!r}" for name, file in configured.items() if file]
        raise ValueError(f"{' or '.join(files)} cannot be used: {error.strerror}") from None
    own = OutgoingSection(
        proxy=settings.proxy or "",
        proxy_user=settings.proxy_user or "",
        proxy_password_file=settings.proxy_password_file or "",
    )
    return outgoing.create_source_client(name, own, base, context)


def _translate_error(error: httpx2.HTTPError, *, is_token_request: bool) -> UpstreamUnavailable:
    message, fault = str(error) or type(error).__name__, diagnose(error)
    if is_token_request:
        failure = UpstreamUnavailable(f"the token endpoint failed: {message}")
    else:
        failure = UpstreamUnavailable(message, cause=_classify(error))
    failure.operator_remedy = fault.remedy
    if fault is not ConnectionFault.UNKNOWN and failure.cause != "timeout":
        server = "the source's token endpoint" if is_token_request else "the source"
        failure.public_detail = f"the provider's node cannot connect to {server}: {fault.reason}"
    return failure


def _classify(error: httpx2.HTTPError) -> FailureCause:
    if isinstance(error, CONNECTION_ERRORS):
        return "unreachable"
    if isinstance(error, httpx2.TimeoutException):
        return "timeout"
    if isinstance(error, httpx2.NetworkError | httpx2.RemoteProtocolError):
        return "interrupted"
    return "other"


def _set_parameter(target: bytes, name: str, value: str) -> bytes:
    """Set a query parameter, and leave the encoding of the others as it is."""
    path, _, query = target.decode().partition("?")
    pairs = [pair for pair in query.split("&") if unquote_plus(pair.split("=")[0]) != name]
    return f"{path}?{'&'.join([*filter(None, pairs), urlencode({name: value})])}".encode()


def get_retry_after_s(response: httpx2.Response) -> int:
    """Return `Retry-After` (RFC 9110 §10.2.3) as 1 to `RETRY_AFTER_S_MAX` seconds, by default 1."""
    value = response.headers.get("Retry-After", "")
    try:
        if value.isdecimal():
            delay_s = float(value)
        else:
            delay_s = parsedate_to_datetime(value).timestamp() - time.time()
    except ValueError, OverflowError:
        return 1
    return math.ceil(min(max(1, delay_s), RETRY_AFTER_S_MAX))
