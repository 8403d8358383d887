"""Shares services in a development consortium, using only public commands and HTTP.

The registry publishes each service with the proposed settings, and the service desk calls it.
"""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx2
import tomlkit
from click.testing import CliRunner

from cli.main import main
from node.admin.dev_server import SAMPLE_PORT_OFFSETS
from support.dev_consortium import run_dev_consortium

PROVIDER, CONSUMER = "registry", "service-desk"
APPLICATION_TOKEN = "cct_dev-service-desk-app"


class Gateway:
    """The provider's and the consumer's node, as their stewards see them."""

    def __init__(self, client: httpx2.Client, base_port: int, config: Path) -> None:
        self._client, self._config = client, config
        self._urls = {
            department: f"http://127.0.0.1:{base_port + offset}"
            for department, (offset, _) in SAMPLE_PORT_OFFSETS.items()
        }

    def get_base_url(self, service: str) -> str:
        """Return the URL at which the consumer's applications call a service."""
        return f"{self._urls[CONSUMER]}/v1/services/{PROVIDER}/{service}"

    def run(self, department: str, *arguments: str | Path) -> str:
        """Run `concordat` as a steward, and return its output once both nodes have its effect."""
        variables = {
            "CONCORDAT_URL": self._urls[department],
            "CONCORDAT_TOKEN": f"cct_dev-{department}-steward",
        }
        done = CliRunner(env=variables).invoke(main, [*map(str, arguments)], catch_exceptions=False)
        assert done.exit_code == 0, done.output
        self._wait_for_earlier_writes(PROVIDER)
        self._wait_for_earlier_writes(CONSUMER)
        return done.stdout

    def publish(
        self, service: str, description: Path | str, url: str, *options: str, personal: bool = True
    ) -> None:
        """Publish the service at `url`. `options` are further arguments of `add-service`."""
        command = ["dataset", "add-service", description, "--name", service, "--service-url", url]
        command += ["--classification", "personal" if personal else "internal"]
        command += ["--subject-kind", "resident"] if personal else []
        command += ["--sharing", "conditional", "--config", self._config, "--yes"]
        self.run(PROVIDER, *command, *options)

    def set_credentials(self, service: str, username: str, password: str) -> None:
        """Make the provider's node sign in to a service with HTTP Basic."""
        secret = self._config.with_name(f"{service}.password")
        secret.touch(mode=0o600)
        secret.write_text(password)
        settings = tomlkit.parse(self._config.read_text())
        settings["sources"][service].update(username=username, password_file=secret.name)
        self._config.write_text(tomlkit.dumps(settings))
        self._request(PROVIDER, "POST", "/v1/sources/reload")

    def list_fields(self, service: str) -> list[str]:
        """Return the names of a service's operations."""
        dataset = self._request(CONSUMER, "GET", f"/v1/datasets/{PROVIDER}/{service}")
        return [field["name"] for field in dataset["fields"]]

    def grant(self, service: str, fields: Sequence[str]) -> str:
        """Request and approve a grant, and return its ID."""
        command = ["grant", "request", f"{PROVIDER}/{service}", "--application", "developer-app"]
        command += ["--purpose", "dpv:RequestedServiceProvision"]
        command += ["--legal-basis", "dpv:PublicInterest", "--format", "json"]
        command += [f"--field={field}" for field in fields]
        grant_id = json.loads(self.run(CONSUMER, *command))["record_id"]
        self.run(PROVIDER, "grant", "approve", grant_id, "--version", "1")
        return grant_id

    def list_accesses(self, identifier: str, grant_id: str) -> list[str]:
        """Return the `Concordat-Receipt` of each entry under a grant in a person's access log."""
        self._wait_for_earlier_writes(PROVIDER)
        body = {"identifier": identifier, "reason": "a test"}
        found = self._request(PROVIDER, "POST", "/v1/subject-accesses", body)
        assert found["log"] is None, "the first usage index is due at midnight"
        assert found["is_unindexed_whole"]
        entries = [each for each in found["unindexed"] if each["grant_id"] == grant_id]
        return [each["access_id"][:64] for each in entries]

    def _wait_for_earlier_writes(self, department: str) -> None:
        self._request(department, "GET", f"/v1/datasets/{PROVIDER}/residents?consistent=true")

    def _request(self, department: str, method: str, path: str, body: Any = None) -> Any:
        headers = {"Authorization": f"Bearer cct_dev-{department}-steward"}
        url = self._urls[department] + path
        response = self._client.request(method, url, json=body, headers=headers)
        assert response.is_success, response.text
        return response.json()


@contextmanager
def run_gateway(directory: Path) -> Iterator[Gateway]:
    """Run a development consortium in `directory` for the duration of the block."""
    with run_dev_consortium(directory) as consortium, httpx2.Client(timeout=60) as client:
        base_port = int(consortium.url.rpartition(":")[2])
        yield Gateway(client, base_port, directory / "dev" / PROVIDER / "node.toml")
