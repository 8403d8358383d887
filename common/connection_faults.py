"""Finds out why a connection failed, so that advice is given only for a known cause."""

import errno
import re
import socket
import ssl
from enum import Enum

import httpx2

_CA_EXTENSIONS_REMEDY = (
    "Have the CA's certificate issued again, with the same key and name and with the extensions "
    "basicConstraints=critical,CA:TRUE, keyUsage=critical,keyCertSign,cRLSign and "
    "subjectKeyIdentifier=hash. Then replace your copy of it."
)


class ConnectionFault(Enum):
    """A cause of a failed connection.

    Attributes:
        reason: A clause about the server. It names no host, so another department may see it.
        remedy: Advice for the operator, in full sentences.
    """

    EXPIRED = (
        "its TLS certificate has expired",
        "If this machine's clock is correct, the server's operator must renew the certificate.",
    )
    NOT_YET_VALID = (
        "its TLS certificate is not valid yet",
        "Check this machine's clock. If it is correct, contact the server's operator.",
    )
    WRONG_NAME = (
        "its TLS certificate is for another host name",
        "Use a host name from the server's certificate, or have one issued with this name in "
        "subjectAltName.",
    )
    UNTRUSTED = (
        "its TLS certificate is not from a trusted authority",
        "Add the CA certificate to ca_file under [outgoing], or to a source's own ca_file. The "
        "server must send any intermediate certificates.",
    )
    NO_KEY_USAGE = (
        "the certificate of its CA lacks the extension keyUsage with keyCertSign",
        _CA_EXTENSIONS_REMEDY,
    )
    NO_BASIC_CONSTRAINTS = (
        "the certificate of its CA lacks a critical extension basicConstraints with CA:TRUE, or "
        "keyUsage with keyCertSign",
        _CA_EXTENSIONS_REMEDY,
    )
    NO_SUBJECT_KEY_ID = (
        "the certificate of its CA lacks the extension subjectKeyIdentifier",
        _CA_EXTENSIONS_REMEDY,
    )
    NO_AUTHORITY_KEY_ID = (
        "its TLS certificate, or an intermediate one, lacks the extension authorityKeyIdentifier",
        "Have that certificate issued again with the extension authorityKeyIdentifier=keyid.",
    )
    WRONG_PURPOSE = (
        "its TLS certificate is not meant for a server",
        "Have the certificate issued again with the extensions extendedKeyUsage=serverAuth and "
        "keyUsage=digitalSignature, by a CA that may issue it.",
    )
    WEAK_CERTIFICATE = (
        "its TLS certificate, or that of its CA, has a weak key or signature",
        "Have that certificate issued again, with SHA-256 and an EC key or an RSA key of at least "
        "2048 bits.",
    )
    INVALID_CERTIFICATE = (
        "its TLS certificate, or that of its CA, is invalid",
        "Find the defect with `openssl verify -x509_strict -CAfile ca.pem server.pem`, and have "
        "that certificate issued again.",
    )
    CLIENT_CERTIFICATE = (
        "it requires a valid client certificate",
        "The client certificate is missing, expired or not trusted by the server. A source takes "
        "it from certificate_file.",
    )
    NO_TLS = ("it does not use TLS", "That port responds without TLS. Correct the address.")
    UNKNOWN_HOST = (
        "its host name cannot be resolved, because it is unknown",
        "Check the spelling of the host name, and its DNS record.",
    )
    DNS_FAILURE = (
        "its host name cannot be resolved, because DNS fails or does not respond",
        "Check this machine's DNS servers, and the network to them.",
    )
    REFUSED = (
        "the connection was refused",
        "Check that the server is running and listens on this port.",
    )
    NO_ROUTE = (
        "there is no route to it",
        "Check that its machine is up, and this machine's network connection and routing.",
    )
    TIMEOUT = (
        "the connection timed out",
        "Check that its machine is up, that the address is correct and that firewalls allow the "
        "connection.",
    )
    NO_RESPONSE = (
        "it does not respond in time",
        "The server accepted the connection, so ask its operator why it does not respond.",
    )
    PROXY = (
        "the proxy did not connect to it",
        "Check the proxy's log, and the proxy settings of this machine or under [outgoing].",
    )
    UNKNOWN = ("the connection failed", "")

    def __init__(self, reason: str, remedy: str) -> None:
        self.reason = reason
        self.remedy = remedy


_DEFECT_CODES = {
    **dict.fromkeys((32, 81, 92), ConnectionFault.NO_KEY_USAGE),
    **dict.fromkeys((79, 82, 89), ConnectionFault.NO_BASIC_CONSTRAINTS),
    86: ConnectionFault.NO_SUBJECT_KEY_ID,
    85: ConnectionFault.NO_AUTHORITY_KEY_ID,
    26: ConnectionFault.WRONG_PURPOSE,
    **dict.fromkeys((66, 67, 68), ConnectionFault.WEAK_CERTIFICATE),
}

CERTIFICATE_DEFECTS = frozenset({*_DEFECT_CODES.values(), ConnectionFault.INVALID_CERTIFICATE})
"""The faults that only a new certificate corrects, whichever program connects."""

_VERIFY_CODES = {
    **_DEFECT_CODES,
    9: ConnectionFault.NOT_YET_VALID,
    10: ConnectionFault.EXPIRED,
    **dict.fromkeys((2, 7, 18, 19, 20, 21), ConnectionFault.UNTRUSTED),
    **dict.fromkeys((62, 64), ConnectionFault.WRONG_NAME),
}
"""Faults by OpenSSL's certificate verification code (`X509_V_ERR_*`)."""


def diagnose(error: BaseException | None) -> ConnectionFault:
    """Return the cause of an error of `socket`, `ssl` or a library that wraps them."""
    if isinstance(error, TimeoutError | httpx2.ConnectTimeout):  # not a wrapped read timeout
        return ConnectionFault.TIMEOUT
    while error is not None:
        match error:
            case ssl.SSLCertVerificationError(verify_code=code):
                return _VERIFY_CODES.get(code, ConnectionFault.INVALID_CERTIFICATE)
            case ssl.SSLError(reason="WRONG_VERSION_NUMBER" | "RECORD_LAYER_FAILURE"):
                return ConnectionFault.NO_TLS
            case ssl.SSLError(reason=str(reason)) if re.search("ALERT.*(CERTIFICATE|_CA)", reason):
                return ConnectionFault.CLIENT_CERTIFICATE
            case socket.gaierror(errno=socket.EAI_AGAIN | socket.EAI_FAIL):
                return ConnectionFault.DNS_FAILURE
            case socket.gaierror():
                return ConnectionFault.UNKNOWN_HOST
            case OSError(errno=errno.ECONNREFUSED):
                return ConnectionFault.REFUSED
            case OSError(errno=errno.EHOSTUNREACH | errno.ENETUNREACH):
                return ConnectionFault.NO_ROUTE
            case httpx2.ReadTimeout():
                return ConnectionFault.NO_RESPONSE
            case httpx2.ProxyError():
                return ConnectionFault.PROXY
            case ExceptionGroup():  # one error for each address of the host
                return diagnose(error.exceptions[-1])
        error = error.__cause__ or error.__context__
    return ConnectionFault.UNKNOWN
