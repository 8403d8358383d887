"""Mutual TLS 1.3 with public key pinning: the ledger replaces a certificate authority.

Python's `ssl` has no verification callback and rejects unknown self-signed certificates. Each node
therefore issues its own certificate under a unique issuer name. The verifying side builds a trust
anchor locally: a certificate with that name and the public key registered on the ledger, trusted
only in this TLS context. Only a certificate signed with that key chains to the anchor.
"""

import ssl
from collections.abc import Iterable
from datetime import UTC, datetime

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.x509.oid import NameOID

from node.system.files import temporary_file

_NOT_BEFORE = datetime(1970, 1, 1, tzinfo=UTC)
"""The start of every certificate's validity period. Only the key matters, not the dates.

A machine whose clock was reset can therefore still reach its peers, and learn from them that its
clock is wrong.
"""

_NOT_AFTER = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)


def create_certificate(tls_seed: bytes) -> tuple[bytes, bytes]:
    """Create a node's certificate from its 32-byte seed. Return certificate and key as PEM."""
    key = Ed25519PrivateKey.from_private_bytes(tls_seed)
    public_key = key.public_key()
    certificate = _builder(_name("node"), _issuer(public_key), public_key, is_anchor=False).sign(
        key, None
    )
    key_pem = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    return certificate.public_bytes(serialization.Encoding.PEM), key_pem


def create_trust_anchor(tls_key: bytes) -> bytes:
    """Create the PEM trust anchor for a peer's 32-byte public key.

    A trust anchor's own signature is not verified, so a throwaway key signs it.
    """
    public_key = Ed25519PublicKey.from_public_bytes(tls_key)
    name = _issuer(public_key)
    signed = _builder(name, name, public_key, is_anchor=True).sign(
        Ed25519PrivateKey.generate(), None
    )
    return signed.public_bytes(serialization.Encoding.PEM)


def create_tls_context(tls_seed: bytes, peers: Iterable[bytes], *, server: bool) -> ssl.SSLContext:
    """Create a TLS 1.3-only context that trusts exactly these peers' public keys."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    if server:
        context.num_tickets = 0
    certificate, key = create_certificate(tls_seed)
    with temporary_file(certificate + key) as path:
        context.load_cert_chain(path)
    anchors = b"".join(create_trust_anchor(peer) for peer in peers)
    if anchors:
        context.load_verify_locations(cadata=anchors.decode("ascii"))
    return context


def add_trust_anchor(context: ssl.SSLContext, tls_key: bytes) -> None:
    """Trust another peer's public key in future handshakes."""
    context.load_verify_locations(cadata=create_trust_anchor(tls_key).decode("ascii"))


def get_peer_key(connection: ssl.SSLObject) -> bytes:
    """Return the peer's authenticated 32-byte public key, or b"" if it is not an Ed25519 key."""
    certificate = connection.getpeercert(binary_form=True)
    if certificate is None:
        return b""
    try:
        public_key = x509.load_der_x509_certificate(certificate).public_key()
    except ValueError, UnsupportedAlgorithm:
        return b""
    if not isinstance(public_key, Ed25519PublicKey):
        return b""
    return public_key.public_bytes_raw()


def _issuer(public_key: Ed25519PublicKey) -> x509.Name:
    return _name("concordat " + public_key.public_bytes_raw().hex()[:48])


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _builder(
    subject: x509.Name, issuer: x509.Name, public_key: Ed25519PublicKey, *, is_anchor: bool
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public_key)
        .serial_number(1 if is_anchor else 2)
        .not_valid_before(_NOT_BEFORE)
        .not_valid_after(_NOT_AFTER)
        .add_extension(x509.BasicConstraints(ca=is_anchor, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(public_key), critical=False
        )
        .add_extension(
            x509.KeyUsage(
                digital_signature=not is_anchor,
                content_commitment=False,
                key_encipherment=False,
                data_encipherment=False,
                key_agreement=False,
                key_cert_sign=is_anchor,
                crl_sign=False,
                encipher_only=False,
                decipher_only=False,
            ),
            critical=True,
        )
    )
