"""Selection of the certificate authorities (CAs) used to verify a node's TLS certificate."""

import os
import ssl
from pathlib import Path

import httpx2

from common.bounded_files import FileTooLarge
from common.connection_faults import CERTIFICATE_DEFECTS, ConnectionFault, diagnose
from common.text_files import is_plain_pem_file, read_pem_file
from common.tls import create_client_context

UNTRUSTED_REMEDY = "Specify your CA certificate as a PEM file, with --ca FILE or SSL_CERT_FILE."
"""The remedy for a certificate that no trusted CA issued."""

_REMEDIES = {
    ConnectionFault.NOT_YET_VALID: (
        "Check this machine's clock. If it is correct, contact the node's operator."
    ),
    ConnectionFault.EXPIRED: (
        "Check this machine's clock. If it is correct, the node's operator must renew "
        "http.tls_certificate."
    ),
    ConnectionFault.WRONG_NAME: "Use the host name from the node's certificate in --url.",
    ConnectionFault.UNTRUSTED: UNTRUSTED_REMEDY,
    **{fault: fault.remedy for fault in CERTIFICATE_DEFECTS},
}


class InvalidCaBundle(ValueError):
    """SSL_CERT_FILE or SSL_CERT_DIR does not point to any CA certificates."""

    remedy = UNTRUSTED_REMEDY


_certificates_by_url: dict[str, str | None] = {}


def trust_ca(url: str, certificates: str | None) -> None:
    """Set the CA certificates, in PEM format, that this process trusts for one URL only."""
    _certificates_by_url[url] = certificates


def load_ca_bundle(url: str) -> ssl.SSLContext | bool:
    """Return the value of httpx2's `verify` argument for a node's or a webhook's URL.

    The trusted CAs are those in SSL_CERT_FILE or SSL_CERT_DIR, or else the system's. Those of
    `trust_ca` replace all but SSL_CERT_FILE, which many machines set for every program.

    Raises:
        InvalidCaBundle: The certificates cannot be loaded.
    """
    if url.startswith("http:"):
        return False  # plain HTTP needs no CAs, and loading them takes longer than a request
    try:
        certificates = _certificates_by_url.get(url) or ""
        ca_file = os.environ.get("SSL_CERT_FILE") or None
        if ca_file and not is_plain_pem_file(Path(ca_file)):
            certificates, ca_file = read_pem_file(Path(ca_file)) + certificates, None
        if certificates or ca_file:
            return create_client_context(ca_file=ca_file, ca_certificates=certificates or None)
        return httpx2.create_ssl_context()  # also finds the authorities of macOS and Windows
    except FileTooLarge as error:
        raise InvalidCaBundle(str(error)) from None
    except OSError as error:
        bundle_path = os.environ.get("SSL_CERT_FILE") or os.environ.get("SSL_CERT_DIR")
        raise InvalidCaBundle(f"{bundle_path} contains no CA certificate: {error}") from None


def get_tls_remedy(error: httpx2.HTTPError) -> str | None:
    """Return the remedy for a TLS certificate error, or None for any other error."""
    return _REMEDIES.get(diagnose(error))


def describe_tls_failure(error: httpx2.HTTPError) -> str | None:
    """Return why the certificate of a server other than a node was rejected, and what to do.

    The text names no host. Returns None for any other error.
    """
    fault = diagnose(error)
    if fault is ConnectionFault.UNTRUSTED:
        return f"{fault.reason}. Add its CA certificate to the PEM file in SSL_CERT_FILE"
    return f"{fault.reason}. {fault.remedy.removesuffix('.')}" if fault in _REMEDIES else None
