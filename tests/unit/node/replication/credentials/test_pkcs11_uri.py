"""`pkcs11`: URIs, and key files that refer to a token."""

from pathlib import Path

import pytest

from node.errors import ConfigInvalid, IdentityInvalid, SigningUnavailable
from node.replication.credentials.identity import create_identity, load_identity
from node.replication.credentials.pkcs11 import Pkcs11Uri

QUERY = "module-path=/no/such/module.so&pin-source=/pin"


@pytest.mark.parametrize("source", ["/a%20b", "file:/a%20b", "file:///a%20b"])
def test_uri_round_trips(source: str) -> None:
    uri = Pkcs11Uri.parse(f"pkcs11:token=City%20%3BHSM;object=k?module-path=/m&pin-source={source}")
    assert uri == Pkcs11Uri("City ;HSM", "/m", "/a b", "k") == Pkcs11Uri.parse(str(uri))


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("/usr/lib/module.so", "does not start"),
        (f"pkcs11:?{QUERY}", "no token"),
        (f"pkcs11:token=a;token=b?{QUERY}", "repeats"),
        (f"pkcs11:token=a?{QUERY}&pin-value=9876", "unsupported attribute pin-value"),
        ("pkcs11:token=a?module-path=module.so&pin-source=/pin", "module-path"),
        ("pkcs11:token=a?module-path=/m&pin-source=9876", "pin-source"),
    ],
)
def test_invalid_uri_is_explained_without_its_pin(text: str, problem: str) -> None:
    with pytest.raises(ConfigInvalid, match=problem) as raised:
        Pkcs11Uri.parse(text)
    assert "9876" not in str(raised.value)


def test_identity_loads_without_its_token(tmp_path: Path) -> None:
    key = create_identity(tmp_path).record_key
    (tmp_path / "record.key").write_text(f"pkcs11:token=a;object=k?{QUERY}\n{key.hex()}\n")
    identity = load_identity(tmp_path)
    assert identity.record_key == key
    with pytest.raises(SigningUnavailable):
        identity.sign_record(b"message")


def test_damaged_reference_names_its_file(tmp_path: Path) -> None:
    create_identity(tmp_path)
    (tmp_path / "record.key").write_text(f"pkcs11:token=a;object=k?{QUERY}\n")
    with pytest.raises(IdentityInvalid, match=r"record\.key is not a valid reference"):
        load_identity(tmp_path)
