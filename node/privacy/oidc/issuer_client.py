"""HTTP requests to OpenID Connect providers: discovery, the token endpoint and JSON documents."""

import asyncio
from collections.abc import Mapping
from typing import Any

import httpx2
import msgspec

from common.bounded_files import format_size
from common.connection_faults import diagnose
from node.errors import Unavailable
from node.outbound.client_authentication import AuthMethod, authenticate_client
from node.outbound.http import Outgoing

REQUEST_TIMEOUT_S = 10.0
RESPONSE_BYTES_MAX = 256 * 1024

_ENDPOINTS_REQUIRED = ("authorization_endpoint", "token_endpoint", "jwks_uri")
_ENDPOINTS_OPTIONAL = ("userinfo_endpoint", "end_session_endpoint")
_ENDPOINTS_OF_BROWSER = ("authorization_endpoint", "end_session_endpoint")
"""Endpoints that the node never calls itself. On the loopback interface they need no TLS."""


class IssuerUnavailable(Unavailable):
    """An identity provider did not respond, or its response is unusable."""

    remedy = ""


class IssuerRefusal(IssuerUnavailable):
    """An identity provider returned an error. `code` is its `error` field (RFC 6749 §5.2)."""

    def __init__(self, message: str, *, status: int, code: object) -> None:
        super().__init__(message)
        self.status = status
        self.code = code


async def discover(outgoing: Outgoing, issuer: str) -> dict[str, Any]:
    """Fetch and validate a provider's metadata (OpenID Connect Discovery 1.0 §4).

    Raises:
        IssuerUnavailable: The request failed, the document names another issuer, or an endpoint is
            missing or lacks TLS although the issuer has it.
    """
    url = f"{issuer.rstrip('/')}/.well-known/openid-configuration"
    metadata = await request_json(outgoing, url)
    if metadata.get("issuer") != issuer:
        reported = repr(metadata.get("issuer"))[:200]
        raise IssuerUnavailable(
            f"it reports the issuer {reported} instead of {issuer}; "
            "the configured URL must match exactly, including a trailing slash"
        )
    schemes = ("https://", "http://") if issuer.startswith("http://") else ("https://",)
    for name in (*_ENDPOINTS_REQUIRED, *filter(metadata.get, _ENDPOINTS_OPTIONAL)):
        local = ("http://127.0.0.1:", "http://localhost:") if name in _ENDPOINTS_OF_BROWSER else ()
        if not str(metadata.get(name)).startswith((*schemes, *local)):
            raise IssuerUnavailable(f"its discovery document has no {name} with an HTTPS URL")
    return metadata


def get_advertised(metadata: Mapping[str, Any], name: str) -> list[Any]:
    """Return a provider's list `<name>_supported`, which is empty if it has none."""
    values = metadata.get(f"{name}_supported")
    return values if isinstance(values, list) else []


async def request_token(
    outgoing: Outgoing, metadata: Mapping[str, Any], client_id: str, secret: str, *, form: str
) -> dict[str, Any]:
    """Post a URL-encoded form to a provider's token endpoint. Raises IssuerUnavailable.

    Args:
        metadata: The result of `discover`.
        secret: The client secret, or "" for a public client.
    """
    methods = get_advertised(metadata, "token_endpoint_auth_methods")
    method: AuthMethod = "client_secret_basic"  # the default (OpenID Connect Discovery 1.0 §3)
    if not secret:
        method = "none"
    elif methods and method not in methods:
        method = "client_secret_post"
    headers, form = authenticate_client(form, client_id=client_id, secret=secret, method=method)
    return await request_json(outgoing, metadata["token_endpoint"], headers=headers, form=form)


async def request_json(
    outgoing: Outgoing,
    url: str,
    *,
    headers: Mapping[str, str] | None = None,
    form: str | None = None,
) -> dict[str, Any]:
    """Get a JSON object from a provider, or post the URL-encoded `form` for one.

    Raises:
        IssuerUnavailable: No successful response of at most `RESPONSE_BYTES_MAX` arrived within
            `REQUEST_TIMEOUT_S`.
    """
    method, body = "GET" if form is None else "POST", bytearray()
    headers = {"Accept": "application/json", "Accept-Encoding": "identity", **(headers or {})}
    try:
        async with (
            asyncio.timeout(REQUEST_TIMEOUT_S),
            outgoing.create_async_client() as http,
            http.stream(method, url, headers=headers, content=form) as response,
        ):
            async for chunk in response.aiter_raw():
                body += chunk
                if len(body) > RESPONSE_BYTES_MAX:
                    raise IssuerUnavailable(
                        f"the response from {url} is too large: more than "
                        f"{format_size(RESPONSE_BYTES_MAX)}"
                    )
    except TimeoutError:  # in DNS, the network or the provider
        raise IssuerUnavailable(f"{url} did not respond: timed out") from None
    except (httpx2.HTTPError, httpx2.InvalidURL, OSError, UnicodeError) as error:
        fault = diagnose(error)
        raise IssuerUnavailable(f"{url}: {fault.reason} ({error})", remedy=fault.remedy) from None
    status = f"{url} returned status {response.status_code}"
    try:
        document = msgspec.json.decode(body, type=dict[str, Any])
    except msgspec.DecodeError, RecursionError, UnicodeDecodeError:
        raise IssuerUnavailable(f"{status} without a JSON object") from None
    if not response.is_success:
        reason = document.get("error_description") or document.get("error") or "no reason given"
        raise IssuerRefusal(
            f"{status}: {reason}"[:500], status=response.status_code, code=document.get("error")
        )
    return document
