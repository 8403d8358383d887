"""Sends a single request to find out whether a server responds, and when its certificate ends."""

import time
from typing import NamedTuple

import httpx2
from cryptography import x509

from node.outbound.http import Outgoing

REQUEST_TIMEOUT_S = 10.0


class ProbeResult(NamedTuple):
    """A response without its body. `certificate_expires_ms` is Unix time, or None without TLS."""

    status: int
    headers: httpx2.Headers
    certificate_expires_ms: int | None


def probe(outgoing: Outgoing, url: str, body: bytes | None = None) -> ProbeResult:
    """Send a GET request, or POST `body`. Blocks for up to `REQUEST_TIMEOUT_S`.

    Raises:
        httpx2.HTTPError, httpx2.InvalidURL, UnicodeError: There is no response.
    """
    with outgoing.create_client(headers={}) as client:
        client.set_deadline(time.monotonic() + REQUEST_TIMEOUT_S)
        with client.stream("GET" if body is None else "POST", url, content=body) as response:
            expires_ms = None
            if response.url.scheme == "https":
                tls = response.extensions["network_stream"].get_extra_info("ssl_object")
                certificate = x509.load_der_x509_certificate(tls.getpeercert(True))
                expires_ms = int(certificate.not_valid_after_utc.timestamp() * 1000)
            return ProbeResult(response.status_code, response.headers, expires_ms)
