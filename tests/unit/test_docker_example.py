"""The Docker files: example configuration, lock files, Compose file and health check."""

import json
import os
import re
import ssl
import subprocess
import sys
import tomllib
from dataclasses import fields
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import pytest
import yaml
from support.paths import PROJECT

from node.config import SECTIONS, load_config
from node.replication.peers.tls import create_certificate

EXAMPLE = PROJECT / "docker" / "node.example.toml"


def test_example_config_loads_and_lists_every_default() -> None:
    config = load_config(EXAMPLE)
    written = tomllib.loads(EXAMPLE.read_text(encoding="utf-8"))
    for name, form in SECTIONS.items():
        assert set(written[name]) == {field.name for field in fields(form)}
        for field in fields(form):
            if (name, field.name) != ("node", "department"):
                assert written[name][field.name] == field.default, f"{name}.{field.name}"
                assert getattr(getattr(config, name), field.name) == field.default
    text = EXAMPLE.read_text(encoding="utf-8")
    for form in SECTIONS.values():
        assert all(field.metadata["description"] in text for field in fields(form))


def test_image_lock_files_match_project() -> None:
    def pins(path: Path) -> dict[str, str]:
        lines = path.read_text(encoding="utf-8").splitlines()
        pairs = [line.split(" ")[0].split("==") for line in lines if "==" in line]
        return {name: version for name, version in pairs if not name.startswith("#")}

    project = pins(PROJECT / "requirements.lock")
    for name in ("requirements.lock", "build.lock"):
        image = pins(PROJECT / "docker" / name)
        assert image and all(project[each] == version for each, version in image.items())
        assert "://" not in (PROJECT / "docker" / name).read_text(encoding="utf-8")


def load_services() -> list[dict[str, Any]]:
    text = (PROJECT / "docker" / "compose.yaml").read_text(encoding="utf-8")
    return list(yaml.safe_load(text)["services"].values())


def test_one_service_builds_image_and_none_pulls_it() -> None:
    """Compose builds all services concurrently, and two cannot export the same image name."""
    (image,) = [each["image"] for each in load_services() if "build" in each]
    assert {each["pull_policy"] for each in load_services() if each["image"] == image} == {"never"}


def test_trial_publishes_ports_only_on_loopback() -> None:
    ports = [port for each in load_services() for port in each.get("ports", ())]
    assert {port.partition(":")[0] for port in ports} == {"127.0.0.1"}


def test_trial_mounts_only_files_that_exist() -> None:
    """Docker would create a directory in place of a missing file."""
    sources = [mount.partition(":")[0] for each in load_services() for mount in each["volumes"]]
    files = [PROJECT / "docker" / source for source in sources if source.startswith(".")]
    assert files and [path for path in files if not path.is_file()] == []


class HealthzHandler(BaseHTTPRequestHandler):
    """Responds to `/healthz` like a healthy node."""

    def do_GET(self) -> None:
        self.send_response(200 if self.path == "/healthz" else 404)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_image_health_check_bypasses_proxy(scheme: str, tmp_path: Path) -> None:
    dockerfile = (PROJECT / "docker" / "Dockerfile").read_text(encoding="utf-8").replace("\\\n", "")
    found = re.search(r"^HEALTHCHECK .* CMD (\[.*\])$", dockerfile, re.MULTILINE)
    assert found
    _, *words = json.loads(found[1])
    server = HTTPServer(("127.0.0.1", 0), HealthzHandler)
    settings = f'[http]\nlisten = "127.0.0.1:{server.server_port}"\n'
    if scheme == "https":
        pem = tmp_path / "apps.pem"
        pem.write_bytes(b"".join(create_certificate(bytes(32))))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pem)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        settings += 'tls_certificate = "apps.pem"\ntls_key = "apps.pem"\n'
    (tmp_path / "node.toml").write_text(settings)
    Thread(target=server.serve_forever, args=(0.01,)).start()
    proxy = os.environ | {"http_proxy": "http://127.0.0.1:1", "https_proxy": "http://127.0.0.1:1"}
    try:
        done = subprocess.run([sys.executable, *words], cwd=tmp_path, env=proxy, check=False)
    finally:
        server.shutdown()
        server.server_close()
    assert done.returncode == 0
