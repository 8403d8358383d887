"""Stewards of a development consortium, who run commands in this process."""

import json
import secrets
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from cli.client import Client
from cli.main import main
from support.dev_consortium import DevConsortium


@dataclass(frozen=True)
class Steward:
    """Each command and request sees what any earlier one has written, at whichever node."""

    client: Client
    token: str
    folder: Path

    def run(self, *words: object, status: int = 0) -> Result:
        self.client.get("/v1/vocabulary", consistent=True)
        variables = {"CONCORDAT_URL": self.client.url, "CONCORDAT_TOKEN": self.token}
        done = CliRunner().invoke(main, list(map(str, words)), env=variables | {"COLUMNS": "500"})
        assert done.exit_code == status, done.output
        return done

    def write(self, *bodies: dict[str, Any]) -> Path:
        file = self.folder / "desired.json"
        file.write_text(json.dumps(bodies[0] if len(bodies) == 1 else bodies))
        return file

    def apply(self, body: dict[str, Any], *options: str, status: int = 0) -> dict[str, Any]:
        """Apply one body, and return its step or the error."""
        done = self.run("apply", self.write(body), "--json", *options, status=status)
        result: Any = json.loads(done.stdout)
        return dict(result["error"] if status == 3 else result[0])

    def get(self, path: str) -> Any:
        return self.client.get(path, consistent=True)

    def act(self, grant_id: str, action: str, body: dict[str, Any] | None = None) -> None:
        pending = self.get(f"/v1/grants/{grant_id}")["pending"]
        has_version = action in ("approve", "refuse", "retract")
        body = body if action in ("approve", "amend", "defer") else {"reason": "as agreed"}
        version = pending["version"] if has_version else None
        self.client.post(f"/v1/grants/{grant_id}/{action}", body, version=version)


def _open_steward(node: DevConsortium, name: str, offset: int, folder: Path) -> Iterator[Steward]:
    host, _, port = node.url.rpartition(":")
    token = f"cct_dev-{name}-steward"
    with closing(Client(f"{host}:{int(port) + offset}", token)) as client:
        yield Steward(client, token, folder)


@pytest.fixture
def consumer(node: DevConsortium, tmp_path: Path) -> Iterator[Steward]:
    yield from _open_steward(node, "service-desk", 0, tmp_path)


@pytest.fixture
def provider(node: DevConsortium, tmp_path: Path) -> Iterator[Steward]:
    yield from _open_steward(node, "registry", 4, tmp_path)


@pytest.fixture
def offer() -> dict[str, Any]:
    """Return an unpublished table about people, which has no source."""
    types = {"id_number": "text", "age": "integer", "children": "integer"}
    return {
        "name": f"people-{secrets.token_hex(3)}",
        "title": "People",
        "fields": [{"name": name, "type": kind, "meaning": ""} for name, kind in types.items()],
        "subject_field": "id_number",
        "subject_kinds": {"id_number": "resident"},
        "not_resident_numbers": ["age", "children"],
        "classification": "personal",
        "sharing": "conditional",
    }


@pytest.fixture
def terms(provider: Steward, offer: dict[str, Any]) -> dict[str, Any]:
    """Publish `offer`, and return a request for it."""
    provider.client.post("/v1/datasets", offer, skip_source_check=True)
    return {
        "provider": "registry",
        "dataset": offer["name"],
        "fields": ["id_number", "age"],
        "purpose": "dpv:ServiceProvision",
        "description": "rent allowance",
        "legal_basis": "dpv:LegalObligation",
        "legal_reference": "Housing Act",
        "valid_for_ms": 30 * 86_400_000,
    }
