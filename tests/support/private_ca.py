"""A private certificate authority, and a server certificate that it has issued."""

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID


def issue_certificates(
    folder: Path,
    days: tuple[int, int] = (-1, 30),
    *,
    address: str = "127.0.0.1",
    without: type[x509.ExtensionType] | None = None,
) -> None:
    """Write a CA certificate (city.pem) and a server certificate and key (apps.pem, apps.key).

    Args:
        days: Start and end of the server certificate's validity, in days from now.
        address: The IP address that it names.
        without: An extension that both certificates lack.
    """
    ca_key, server_key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    city = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "City")])
    node = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Node")])
    issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key())
    usage = dict.fromkeys(
        (
            *("digital_signature", "content_commitment", "key_encipherment", "data_encipherment"),
            *("key_agreement", "crl_sign", "encipher_only", "decipher_only"),
        ),
        False,
    )
    now = datetime.now(UTC)

    def write(
        name: str,
        subject: x509.Name,
        key: ec.EllipticCurvePrivateKey,
        days: tuple[int, int],
        *extensions: x509.ExtensionType,
    ) -> None:
        builder = (
            x509.CertificateBuilder(city, subject, key.public_key(), x509.random_serial_number())
            .not_valid_before(now + timedelta(days=days[0]))
            .not_valid_after(now + timedelta(days=days[1]))
        )
        identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
        for extension in (identifier, issuer, *extensions):
            if type(extension) is not without:
                is_critical = isinstance(extension, x509.BasicConstraints | x509.KeyUsage)
                builder = builder.add_extension(extension, is_critical)
        signed = builder.sign(ca_key, hashes.SHA256())
        (folder / name).write_bytes(signed.public_bytes(serialization.Encoding.PEM))

    is_ca = x509.BasicConstraints(ca=True, path_length=None)
    may_sign = x509.KeyUsage(key_cert_sign=True, **usage)
    write("city.pem", city, ca_key, (-1, max(30, days[1])), is_ca, may_sign)
    names = x509.SubjectAlternativeName([x509.IPAddress(ip_address(address))])
    write("apps.pem", node, server_key, days, names)
    form = serialization.PrivateFormat.PKCS8
    secret = server_key.private_bytes(
        serialization.Encoding.PEM, form, serialization.NoEncryption()
    )
    (folder / "apps.key").write_bytes(secret)
