"""Creates the TLS contexts with which the node and the commands verify a server."""

import ssl
from os import PathLike

type _File = str | PathLike[str]

VERIFY_FLAGS = (
    ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
)
"""Certificates must conform to RFC 5280, and an intermediate CA can be a trust anchor.

They are set explicitly, so that the accepted certificates do not change with Python's defaults.
"""


def create_client_context(
    *,
    ca_file: _File | None = None,
    ca_certificates: str | None = None,
    certificate: tuple[_File, _File] | None = None,
) -> ssl.SSLContext:
    """Return a context that verifies the server's chain and host name.

    Args:
        ca_file: PEM file of the authorities to trust instead of the system's.
        ca_certificates: The same as PEM text. It can be combined with `ca_file`.
        certificate: PEM files of a client certificate and of its unencrypted key.

    Raises:
        OSError: One of the arguments is unusable.
    """
    context = ssl.create_default_context(cafile=ca_file, cadata=ca_certificates)
    context.verify_flags = VERIFY_FLAGS
    if certificate is not None:
        context.load_cert_chain(*certificate, password="")  # never prompt on the terminal
        # A server that protects only some paths asks once it has seen the request. TLS 1.3 allows
        # that only if the client has offered it (RFC 8446 §4.6.2).
        context.post_handshake_auth = True
    return context
