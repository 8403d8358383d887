"""`server`: startup errors and readiness problems are reported with a remedy."""

import asyncio
import signal
import tempfile
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import fastapi.routing
import httpx2
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from support import event_loop
from support.in_process_cluster import bootstrap_single_node, write_tls_config

from node.admin.server.app import make_app
from node.admin.server.main import serve
from node.admin.server.wiring import run_node
from node.config import Config, load_config
from node.errors import ConfigInvalid
from node.replication.credentials.identity import mark_keys_disabled
from node.replication.peers.tls import create_certificate
from node.web.health import runtime_checks


async def get_responses(config: Config, *paths: str) -> list[Any]:
    """Start a node and return its JSON response for each path."""
    async with run_node(config) as department:
        transport = httpx2.ASGITransport(make_app(department))
        async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
            return [(await client.get(path)).json() for path in paths]


def test_mismatched_certificate_and_key_are_rejected(tmp_path: Path) -> None:
    certificate, _ = create_certificate(bytes(32))
    _, key = create_certificate(bytes([1]) * 32)
    with pytest.raises(ConfigInvalid, match="cannot be used") as refused:
        event_loop.run(serve(write_tls_config(tmp_path, certificate, key)))
    assert "matching PEM files" in refused.value.remedy


def test_encrypted_key_is_rejected_without_password_prompt(tmp_path: Path) -> None:
    certificate, _ = create_certificate(bytes(32))
    key = Ed25519PrivateKey.from_private_bytes(bytes(32)).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"secret"),
    )
    with pytest.raises(ConfigInvalid, match="is encrypted"):
        event_loop.run(serve(write_tls_config(tmp_path, certificate, key)))


def test_startup_fails_without_temporary_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = load_config(bootstrap_single_node(tmp_path) / "node.toml")

    def none() -> str:
        raise FileNotFoundError(2, "No usable temporary directory found")

    monkeypatch.setattr(tempfile, "gettempdir", none)
    with pytest.raises(ConfigInvalid, match="temporary directory") as refused:
        event_loop.run(serve(config))
    assert "PrivateTmp=yes" in refused.value.remedy


@pytest.mark.parametrize(
    ("standing", "way"),
    [
        ("retired", "`concordat-node init` and `--join`"),
        ("rolled-back", "concordat-node replace-identity"),
    ],
)
def test_node_with_disabled_keys_explains_how_to_replace_it(
    tmp_path: Path, standing: str, way: str
) -> None:
    folder = bootstrap_single_node(tmp_path)
    mark_keys_disabled(folder / "keys", status=standing, detail="it was so decided")
    ready, refused = event_loop.run(
        get_responses(load_config(folder / "node.toml"), "/readyz", "/v1/datasets")
    )
    assert (
        ready["not_ready_reason"].count("concordat-node") == 1 and way in ready["not_ready_reason"]
    )
    assert way in refused["remedy"]


def test_version_check_warns_if_node_was_not_restarted_after_upgrade(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = load_config(bootstrap_single_node(tmp_path) / "node.toml")
    monkeypatch.setattr(runtime_checks, "version", lambda _: "99.0")

    async def checked() -> runtime_checks.HealthCheck:
        async with run_node(config) as department, asyncio.timeout(60):
            while True:
                [found] = [
                    each for each in department.health.live_checks() if each.name == "version"
                ]
                if found.state != "ok":
                    return found
                await asyncio.sleep(0.01)

    found = event_loop.run(checked())
    assert found.state == "warning" and found.remedy == "`systemctl restart concordat`"
    assert found.text == f"version {runtime_checks.VERSION} is running, but 99.0 is installed"


@pytest.mark.slow
def test_first_request_does_not_build_the_routes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That would block the event loop for about an election timeout."""
    config = load_config(bootstrap_single_node(tmp_path) / "node.toml")
    build_field = Mock(wraps=fastapi.routing.create_model_field)  # type: ignore[attr-defined]
    monkeypatch.setattr(fastapi.routing, "create_model_field", build_field)

    async def play() -> None:
        is_ready = asyncio.Event()
        serving = asyncio.create_task(serve(config, ready=lambda _: is_ready.set()))
        await is_ready.wait()
        calls_at_startup = build_field.call_count
        async with httpx2.AsyncClient(trust_env=False) as client:
            response = await client.delete(f"http://{config.http.listen}/v1/openapi.json")
        signal.raise_signal(signal.SIGTERM)
        await serving
        assert response.status_code == 405  # after all routes have been tried
        assert build_field.call_count == calls_at_startup > 0

    event_loop.run(play())
