"""Choice of the authorities whose certificates a node may show."""

import os
import ssl

import httpx2

UNTRUSTED = "Name your authority's certificate, a PEM file: --ca FILE, or SSL_CERT_FILE."
"""The remedy if no known authority issued a node's certificate."""

_WRONG_HOST = "Give --url with the host name that is in the node's certificate."

_REMEDIES = {
    9: "Set this machine's clock. If it is right, ask the node's operator.",  # CERT_NOT_YET_VALID
    10: (  # CERT_HAS_EXPIRED
        "Is this machine's clock right? Then the node's operator has to renew http.tls_certificate."
    ),
    62: _WRONG_HOST,  # HOSTNAME_MISMATCH
    64: _WRONG_HOST,  # IP_ADDRESS_MISMATCH
}
"""Remedies by OpenSSL's certificate verification code (`X509_V_ERR_*`)."""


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
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, ssl.SSLCertVerificationError):
            return _REMEDIES.get(cause.verify_code, UNTRUSTED)
        cause = cause.__cause__ or cause.__context__
    return None
