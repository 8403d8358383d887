"""`tls`: mutual TLS accepts only the keys that the ledger lists."""

import asyncio
import ssl

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ec import SECP256R1
from cryptography.hazmat.primitives.asymmetric.ec import generate_private_key as new_p256_key
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import NameOID

from node.replication.peers.tls import (
    create_certificate,
    create_tls_context,
    create_trust_anchor,
    get_peer_key,
)
from unit.node.replication.peers.loopback import (
    async_test,
    forge_certificate,
    tls_key,
    tls_seed,
    with_certificate,
)


def handshake(
    client: ssl.SSLContext, server: ssl.SSLContext
) -> tuple[ssl.SSLObject, ssl.SSLObject]:
    """Return both ends after an in-memory handshake. Raises SSLError if either side rejects."""
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.wrap_bio(to_client, to_server),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    waiting = list(ends)
    while waiting:
        for end in list(waiting):
            try:
                end.do_handshake()
                waiting.remove(end)
            except ssl.SSLWantReadError:
                pass
    return ends[0], ends[1]


def client_with(pem: bytes) -> ssl.SSLContext:
    """Return a client that trusts node "server" and presents this certificate."""
    return with_certificate(
        create_tls_context(tls_seed("unused"), [tls_key("server")], server=False), pem
    )


def forged_client(subject: str, key: str, *, issued_by: str | None = None) -> ssl.SSLContext:
    """Return a client whose certificate has one node's name and another node's key."""
    return client_with(forge_certificate(subject, key, issued_by=issued_by or key))


def server_for(*names: str) -> ssl.SSLContext:
    return create_tls_context(tls_seed("server"), [tls_key(name) for name in names], server=True)


def client_of(name: str, server: str = "server") -> ssl.SSLContext:
    return create_tls_context(tls_seed(name), [tls_key(server)], server=False)


def test_handshake_succeeds_and_exposes_both_peer_keys() -> None:
    client, server = handshake(client_of("b"), server_for("a", "b", "c"))
    assert get_peer_key(client) == tls_key("server")
    assert get_peer_key(server) == tls_key("b")
    assert client.version() == server.version() == "TLSv1.3"


def test_client_rejects_server_with_unknown_key() -> None:
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(client_of("a", server="another"), server_for("a"))


def test_server_rejects_client_with_unknown_key() -> None:
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(client_of("stranger"), server_for("a", "b"))


def test_server_without_trusted_keys_rejects_every_client() -> None:
    with pytest.raises(ssl.SSLError):
        handshake(client_of("a"), server_for())


def test_members_name_with_unknown_key_is_rejected() -> None:
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(forged_client("a", "stranger"), server_for("a", "b"))


def test_members_name_certified_by_another_member_is_rejected() -> None:
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(forged_client("a", "b", issued_by="b"), server_for("a", "b"))


def test_key_certified_by_member_is_not_mistaken_for_members_key() -> None:
    _, server = handshake(forged_client("a", "stranger", issued_by="a"), server_for("a"))
    assert get_peer_key(server) == tls_key("stranger")


def test_non_ed25519_certificate_yields_no_peer_key() -> None:
    pem = forge_certificate("a", new_p256_key(SECP256R1()), issued_by="a")
    _, server = handshake(client_with(pem), server_for("a"))
    assert get_peer_key(server) == b""


def test_client_without_certificate_is_rejected() -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(cadata=create_trust_anchor(tls_key("server")).decode())
    with pytest.raises(ssl.SSLError, match="(?i)peer did not return a certificate"):
        handshake(context, server_for("a"))


def test_tls_1_2_is_rejected() -> None:
    context = client_of("a")
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError):
        handshake(context, server_for("a"))


def test_contexts_require_certificates_and_disable_session_tickets() -> None:
    server, client = server_for("a"), client_of("a")
    for context in (server, client):
        assert context.verify_mode is ssl.CERT_REQUIRED and not context.check_hostname
        assert context.minimum_version is ssl.TLSVersion.TLSv1_3
    assert server.num_tickets == 0
    assert len(server.get_ca_certs()) == len(client.get_ca_certs()) == 1


def test_certificate_is_deterministic_and_issuer_identifies_key() -> None:
    certificate, key = create_certificate(tls_seed("a"))
    assert (certificate, key) == create_certificate(tls_seed("a"))
    parsed = x509.load_pem_x509_certificate(certificate)
    private = load_pem_private_key(key, None)
    assert isinstance(private, Ed25519PrivateKey)
    assert private.private_bytes_raw() == tls_seed("a")
    (name,) = parsed.issuer.get_attributes_for_oid(NameOID.COMMON_NAME)
    assert tls_key("a").hex().startswith(str(name.value).removeprefix("concordat "))
    assert len(name.value) <= 64
    assert parsed.not_valid_before_utc.year == 1970 and parsed.not_valid_after_utc.year == 9999
    other = x509.load_pem_x509_certificate(create_certificate(tls_seed("b"))[0])
    assert other.issuer != parsed.issuer


def test_trust_anchor_matches_issuer_name_and_key() -> None:
    trusted = x509.load_pem_x509_certificate(create_trust_anchor(tls_key("a")))
    own = x509.load_pem_x509_certificate(create_certificate(tls_seed("a"))[0])
    assert trusted.subject == trusted.issuer == own.issuer
    assert trusted.public_key() == own.public_key()


@async_test
async def test_peer_key_is_available_on_event_loop_connection() -> None:
    learnt: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    async def accepted(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        learnt.set_result(get_peer_key(writer.get_extra_info("ssl_object")))
        writer.close()

    context = server_for("a", "b")
    listener = await asyncio.start_server(accepted, "127.0.0.1", 0, ssl=context)
    port = listener.sockets[0].getsockname()[1]
    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=client_of("a"))
    assert get_peer_key(writer.get_extra_info("ssl_object")) == tls_key("server")
    assert await learnt == tls_key("a")
    writer.close()
    await writer.wait_closed()
    listener.close()
    await listener.wait_closed()
