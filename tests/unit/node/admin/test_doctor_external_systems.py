"""`concordat-node doctor` contacts each configured external system, and names what is wrong."""

import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from joserfc.jwk import ECKey
from support.forward_proxy import forward_proxy
from support.in_process_cluster import bootstrap_single_node
from support.json_api import Call, JsonApi, Reply, json_api
from support.private_ca import issue_certificates

from contracts.issuers import Issuer, Portal, RegisteredIssuer
from contracts.state import PORTAL, setting_key
from ledger.checkpoints import origin
from ledger.codec import encode
from ledger.notes import COSIGNATURE_TYPE, verifier_key
from node.admin.doctor import identity_providers, run_checks
from node.admin.doctor.external_systems import ExternalCheck
from node.config import load_config
from node.replication.credentials.identity import load_genesis
from node.web.health.checks import HealthCheck

pytestmark = pytest.mark.slow

SECRET = "a-secret-of-the-node"
WITNESS_KEY = verifier_key("witness.example", COSIGNATURE_TYPE, bytes(32))
ENDPOINTS = ("authorization_endpoint", "token_endpoint", "jwks_uri")
TRUST = '[outgoing]\nca_file = "city.pem"\nproxy = "none"\n'


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    made = bootstrap_single_node(tmp_path)
    (made / "secret").touch(0o600)
    (made / "secret").write_text(SECRET)
    return made


@pytest.fixture
def server(folder: Path) -> Iterator[JsonApi]:
    """An HTTPS server whose certificate is from a private authority and expires in a week."""
    issue_certificates(folder, days=(-1, 7))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "apps.pem", folder / "apps.key")
    with json_api(context) as api:
        yield api


def diagnose(folder: Path, name: str, settings: str) -> HealthCheck:
    """Return the only check called `name`, for the node's configuration plus `settings`."""
    path = folder / "changed.toml"
    path.write_text(f"{(folder / 'node.toml').read_text()}\n{settings}")
    checks = run_checks(path)
    assert SECRET not in repr(checks)
    [check] = [check for check in checks if check.name == name]
    assert bool(check.remedy) == (check.state != "ok")
    return check


def declare_service(url: str) -> str:
    return (
        f'[sources.x]\ndataset = "x"\nkind = "service"\nurl = "{url}"\ndescription = "node.toml"\n'
    )


def test_service_is_reached_without_a_request(folder: Path, server: JsonApi) -> None:
    service = declare_service(server.url)
    assert "CERTIFICATE_VERIFY_FAILED" in diagnose(folder, "sources", service).text
    assert diagnose(folder, "sources", TRUST + service).state == "ok"
    with forward_proxy(server.server_port) as proxy:
        through_proxy = TRUST.replace("none", proxy.url) + declare_service("https://a.example")
        assert "not valid for 'a.example'" in diagnose(folder, "sources", through_proxy).text
    assert server.calls == []
    assert diagnose(folder, "sources", declare_service("http://127.0.0.1:1")).state == "failed"


def test_access_token_of_a_service_is_obtained(folder: Path, server: JsonApi) -> None:
    settings = TRUST + declare_service(server.url)
    settings += f'oauth_token_url = "{server.url}/token"\noauth_client_id = "node"\n'
    settings += 'oauth_client_secret_file = "secret"'
    server.reply_with(Reply({"error": SECRET}, 401), {"access_token": "a"})
    assert "token endpoint sent status 401" in diagnose(folder, "sources", settings).text
    assert diagnose(folder, "sources", settings).state == "ok"
    assert {call.path for call in server.calls} == {"/token"}


@pytest.mark.parametrize(
    ("status", "code", "state"),
    [(400, "invalid_grant", "ok"), (400, "invalid_client", "failed"), (500, "other", "warning")],
)
def test_client_login_is_tested(
    folder: Path, server: JsonApi, status: int, code: str, state: str
) -> None:
    replies = {
        "/jwks_uri": {"keys": [ECKey.generate_key().as_dict(private=False)]},
        "/token_endpoint": Reply({"error": code, "error_description": SECRET}, status),
    }
    metadata = {"issuer": server.url} | {name: f"{server.url}/{name}" for name in ENDPOINTS}
    server.respond = lambda call: replies.get(call.path, metadata)
    console = f'[console]\nissuer = "{server.url}"\nclient_id = "a"\npublic_url = "{server.url}"\n'
    settings = f'{TRUST}{console}client_secret_file = "secret"'
    assert diagnose(folder, "sign-in", settings).state == state


@pytest.mark.parametrize(
    ("realms", "configured", "recipients", "states"),
    [
        (["city", "state"], "state", ["state"], ["ok", "ok"]),
        (["city", "state"], None, [], ["failed"]),
        (["city"], "state", [], ["failed"]),
        (["city"], None, [], ["failed"]),
    ],
)
def test_client_secret_is_sent_only_to_its_issuer(
    folder: Path,
    server: JsonApi,
    monkeypatch: pytest.MonkeyPatch,
    realms: list[str],
    configured: str | None,
    recipients: list[str],
    states: list[str],
) -> None:
    received = []

    def respond(call: Call) -> Reply:
        _, realm, path = call.path.split("/", 2)
        if path == "jwks_uri":
            return Reply({"keys": [ECKey.generate_key().as_dict(private=False)]})
        if path == "token_endpoint":
            if SECRET in repr(call):
                received.append(realm)
            return Reply({"error": "invalid_grant"}, 400)
        url = f"{server.url}/{realm}"
        methods = {"token_endpoint_auth_methods_supported": ["client_secret_post"]}
        return Reply({"issuer": url, **methods} | {name: f"{url}/{name}" for name in ENDPOINTS})

    server.respond = respond
    issuers = [Issuer(f"{server.url}/{realm}", "person", "", "", "my-data") for realm in realms]
    registered = tuple(RegisteredIssuer(each, number) for number, each in enumerate(issuers, 1))
    state = {PORTAL: encode(Portal("housing", registered, len(registered)))}
    state[setting_key("rules")] = (1).to_bytes(8)
    monkeypatch.setattr(identity_providers, "read_stored_state", lambda _, read: read(state))
    with (folder / "node.toml").open("a") as file:
        file.write(f'{TRUST}[console]\npublic_url = "{server.url}"\n')
        if configured:
            file.write('my_data_secret_file = "secret"\n')
            file.write(f'my_data_issuer = "{server.url}/{configured}"\n')
    checks = identity_providers.check_identity_providers(load_config(folder / "node.toml"))
    assert received == recipients
    assert [check.state for check in checks if check.name == "sign-in"] == states
    state[setting_key("rules")] = (2).to_bytes(8)
    checks = identity_providers.check_identity_providers(load_config(folder / "node.toml"))
    assert sum("no node checks how strongly" in check.text for check in checks) == len(issuers)


@pytest.mark.parametrize(
    ("status", "text"), [(403, "responds"), (404, "does not know"), (502, "status 502")]
)
def test_witness_is_asked_about_this_ledger(folder: Path, status: int, text: str) -> None:
    name = origin(load_genesis(folder / "genesis.json").ledger_id)

    def respond(call: Call) -> Reply:
        assert call.path == "/add-checkpoint" and call.body.startswith(
            f"old 0\n\n{name}\n".encode()
        )
        return Reply(b"", status)

    with json_api() as witness:
        witness.respond = respond
        url = witness.url.replace("://", f"://node:{SECRET}@")
        assert text in diagnose(folder, "witnesses", f'[witnesses]\n"{url}" = "{WITNESS_KEY}"').text


@pytest.mark.parametrize(
    ("header", "text"),
    [
        ("{ledger}/housing", "/city expires on"),
        ("{ledger}/health", "leads to a node of health"),
        ("00/housing", "another ledger"),
        ("", "no running node"),
    ],
)
def test_public_url_must_lead_here_with_a_lasting_certificate(
    folder: Path, server: JsonApi, header: str, text: str
) -> None:
    ledger = load_genesis(folder / "genesis.json").ledger_id.hex()
    server.reply_with(Reply({}, 200, {"Concordat-Node": header.format(ledger=ledger)}))
    check = diagnose(folder, "public-url", f'{TRUST}[console]\npublic_url = "{server.url}/city/"')
    assert check.state == "warning" and text in check.text
    assert [call.path for call in server.calls] == ["/city/healthz"]


def test_unreachable_systems_are_warnings(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.outbound.probe.REQUEST_TIMEOUT_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        consoles = f'[consoles]\nhealth = "http://127.0.0.1:{silent.getsockname()[1]}"'
        assert "timed out" in diagnose(folder, "consoles", consoles).text
    monkeypatch.setenv("https_proxy", f"http://node:{SECRET}@127.0.0.1:1")
    monkeypatch.setenv("http_proxy", "none")
    check = diagnose(folder, "proxy", "")
    assert check.state == "warning" and "127.0.0.1:1 cannot be reached" in check.text


def test_hanging_check_does_not_block_the_others(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    released = threading.Event()

    def hang(_: object) -> list[HealthCheck]:
        released.wait(60)
        return []

    monkeypatch.setattr("node.admin.doctor.EXTERNAL_TIMEOUT_S", 0.05)
    monkeypatch.setattr("node.admin.doctor.EXTERNAL_CHECKS", [ExternalCheck("mail", hang)])
    assert "did not finish" in diagnose(folder, "mail", "").text
    released.set()
