"""Choice of the authorities whose certificates a node may show."""

import os
import ssl

import httpx2

UNTRUSTED = "Name your authority's certificate, a PEM file: --ca FILE, or SSL_CERT_FILE."
"""The remedy if no known authority issued a node's certificate."""

_CAUSES = {
    "has expired": "Is this machine's clock right? Then the node's operator has to renew "
    "http.tls_certificate.",
    "not yet valid": "Set this machine's clock. If it is right, ask the node's operator.",
    "not valid for": "Give --url with the host name that is in the node's certificate.",
}
"""Remedies by what OpenSSL says about a certificate."""


class AuthoritiesUnusable(ValueError):
    """SSL_CERT_FILE or SSL_CERT_DIR names nothing that has certificates."""

    remedy = UNTRUSTED


def authorities(url: str) -> ssl.SSLContext | bool:
    """Return the value of httpx2's `verify` for a node's address. Raises AuthoritiesUnusable.

    These are the authorities in SSL_CERT_FILE or SSL_CERT_DIR, or else those of the system.
    """
    if url.startswith("http:"):
        return False  # to load certificates takes longer than a call
    try:
        return httpx2.create_ssl_context()
    except OSError as error:
        named = os.environ.get("SSL_CERT_FILE") or os.environ.get("SSL_CERT_DIR")
        raise AuthoritiesUnusable(f"{named} has no certificate of an authority: {error}") from None


def remedy_for(error: httpx2.HTTPError) -> str | None:
    """Return the remedy for a node's refused certificate. Returns None for any other error."""
    if "CERTIFICATE_VERIFY_FAILED" not in str(error):
        return None
    return next((remedy for cause, remedy in _CAUSES.items() if cause in str(error)), UNTRUSTED)
