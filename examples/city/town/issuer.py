"""Keys and registration of the city's OpenID Connect provider (`city.identity`)."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from joserfc.jwk import ECKey

from city.identity import CLIENT_ID, LEVEL


def generate_key() -> ECKey:
    """Generate the key that signs ID tokens."""
    return ECKey.generate_key("P-256", {"kid": "city", "use": "sig", "alg": "ES256"})


def build_add_issuer_action(url: str, portal: str) -> dict[str, Any]:
    """Build the governance action that registers the issuer for the department `portal`."""
    issuer = {"url": url, "person_claim": "sub", "client_id": CLIENT_ID, "acr_values": [LEVEL]}
    return {"action": "add-issuer", "portal": portal, "issuer": issuer}


def write_certificate(path: Path) -> None:
    """Write a private key and a self-signed certificate for localhost to one PEM file."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "localhost")])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=30))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
        .sign(key, hashes.SHA256())
    )
    key_format = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8)
    private = key.private_bytes(*key_format, serialization.NoEncryption())
    path.write_bytes(private + certificate.public_bytes(serialization.Encoding.PEM))
