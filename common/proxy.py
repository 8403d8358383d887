"""Selects the forward proxy for a URL from HTTPS_PROXY and NO_PROXY."""

import ipaddress
import os
from collections.abc import Mapping

import httpx2

from common.connection_faults import ConnectionFault, diagnose

NO_PROXY_DEFAULT = "localhost, 127.0.0.0/8, ::1"
"""Hosts that are reached directly if NO_PROXY is not set."""


PROXY_REMEDY = (
    "Check the proxy and its log. It is set in https_proxy. To connect directly, "
    "list the host in no_proxy. Upper-case names, such as NO_PROXY, apply if these are not set."
)

_FIRST_HOP_FAULTS = (
    ConnectionFault.REFUSED,
    ConnectionFault.NO_ROUTE,
    ConnectionFault.UNKNOWN_HOST,
    ConnectionFault.DNS_FAILURE,
)


class InvalidProxy(ValueError):
    """A proxy's URL is invalid. The message omits the URL, which may contain a password."""

    remedy = "Set it to a URL such as http://proxy:3128, or list the node in NO_PROXY."


def select_proxy(url: str) -> httpx2.URL | None:
    """Return the environment's proxy for a URL, or None for a direct connection.

    Plain HTTP is always direct, because a proxy could read its tokens and records. Lower-case
    variables take precedence, as in curl.

    Raises:
        InvalidProxy: The variable does not name an HTTP proxy.
        httpx2.InvalidURL: `url` is invalid.
    """
    target = httpx2.URL(url)
    if target.scheme == "https" and not is_exempt(target, get_no_proxy(os.environ)):
        for name in ("https_proxy", "HTTPS_PROXY"):
            if value := os.environ.get(name):
                return parse_proxy_url(name, value)
    return None


def describe_proxy_failure(url: str, error: httpx2.HTTPError | None = None) -> str | None:
    """Describe a request that got no response through a proxy, or return None if it used none.

    The text omits the proxy's password. Its remedy is `PROXY_REMEDY`.
    """
    proxy = select_proxy(url)
    if proxy is None:
        return None
    name, fault = f"the proxy {proxy.netloc.decode()}", diagnose(error)
    if fault in _FIRST_HOP_FAULTS:
        return f"{name} cannot be reached: {fault.reason}"
    detail = "" if error is None else f": {str(error) or type(error).__name__}"
    return f"no response arrived through {name}{detail}"


def get_no_proxy(environment: Mapping[str, str]) -> str:
    """Return the list of hosts that an environment exempts from its proxies."""
    return environment.get("no_proxy", environment.get("NO_PROXY", NO_PROXY_DEFAULT))


def parse_proxy_url(name: str, value: str) -> httpx2.URL:
    """Parse the value of the setting `name`, whose scheme is optional. Raises InvalidProxy."""
    try:
        url = httpx2.URL(value if "://" in value else f"http://{value}")
    except httpx2.InvalidURL:
        url = httpx2.URL()
    if url.scheme not in ("http", "https") or not url.host or (url.port or 0) > 65_535:
        raise InvalidProxy(f"{name} is not the URL of an HTTP proxy")
    return url


def is_exempt(url: httpx2.URL, no_proxy: str) -> bool:
    """Return whether a list in the format of NO_PROXY contains the URL's host."""
    return any(_matches(entry, url) for entry in no_proxy.lower().replace(",", " ").split())


def _matches(entry: str, url: httpx2.URL) -> bool:
    """Match `*`, an address or network, or a domain with its subdomains and an optional port."""
    try:
        return ipaddress.ip_address(url.host) in ipaddress.ip_network(entry.strip("[]"), False)
    except ValueError:
        port = url.port or (443 if url.scheme == "https" else 80)
        domain = entry.removesuffix(f":{port}").lstrip("*.").strip("[]")
        return entry == "*" or f".{url.host.rstrip('.')}".endswith(f".{domain}")
