"""`tokens`: hashed storage, file permissions and immediate revocation."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner
from structlog.testing import capture_logs

from node.admin.commands import main
from node.errors import ConfigInvalid
from node.roles import Role
from node.web.handlers.problems import Problem
from node.web.http.routes import openings
from node.web.tokens import TokenStore


def test_token_is_found_by_secret_and_stored_as_hash(tmp_path: Path) -> None:
    path = tmp_path / "tokens.json"
    tokens = TokenStore(path)
    secret = tokens.add(name="desk", role="app", expires_at_ms=5, datasets=("a/b",))
    found = TokenStore(path).find(secret)
    assert found is not None and found.name == "desk" and found.datasets == ("a/b",)
    assert secret not in path.read_text() and path.stat().st_mode & 0o777 == 0o600
    assert tokens.find(secret + "x") is None and tokens.find("") is None


def test_revocation_is_visible_to_running_node(tmp_path: Path) -> None:
    path = tmp_path / "tokens.json"
    running = TokenStore(path)
    secret = TokenStore(path).add(name="desk", role="app", expires_at_ms=5)
    assert running.find(secret) is not None
    assert TokenStore(path).revoke("desk") and not TokenStore(path).revoke("desk")
    assert running.find(secret) is None
    path.unlink()
    assert running.all() == ()


def test_app_token_belongs_to_the_named_application_or_else_to_its_name(tmp_path: Path) -> None:
    tokens = TokenStore(tmp_path / "tokens.json")
    tokens.add(name="parking", role="app", expires_at_ms=5)
    tokens.add(name="parking 2027", role="app", expires_at_ms=5, application="parking")
    tokens.add(name="staff", role="steward", expires_at_ms=5)
    applications = [token.application for token in TokenStore(tokens.path).all()]
    assert applications == ["parking", "parking", None]


@pytest.mark.parametrize(
    ("role", "restrictions", "error"),
    [
        ("app", {}, "not a valid application name"),
        ("steward", {"application": "parking"}, "belongs to no application"),
        ("portal", {"datasets": ("a/b",)}, "cannot be limited"),
    ],
)
def test_invalid_restrictions_are_rejected(
    tmp_path: Path, role: Role, restrictions: dict[str, Any], error: str
) -> None:
    tokens = TokenStore(tmp_path / "tokens.json")
    with pytest.raises(ConfigInvalid, match=error):
        tokens.add(name="Front Desk", role=role, expires_at_ms=5, **restrictions)
    assert tokens.all() == ()


def test_names_are_unique(tmp_path: Path) -> None:
    tokens = TokenStore(tmp_path / "tokens.json")
    tokens.add(name="front desk", role="steward", expires_at_ms=5)
    with pytest.raises(ConfigInvalid, match="named front desk already") as raised:
        tokens.add(name="front desk", role="auditor", expires_at_ms=5)
    assert "`concordat-node token rotate 'front desk'`" in raised.value.remedy


def test_dataset_scope_without_publisher_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigInvalid, match="'residents' is not a valid dataset name"):
        TokenStore(tmp_path / "tokens.json").add(
            name="desk", role="app", expires_at_ms=5, datasets=("residents",)
        )


def test_revoking_unknown_token_fails(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text('[node]\ndepartment = "housing"\n')
    command = ["token", "revoke", "desk", "--config", str(tmp_path / "node.toml")]
    done = CliRunner().invoke(main, command)
    assert done.exit_code == 1 and "`concordat-node token list`" in done.output


@pytest.mark.parametrize(
    "content", ["{", "{}", '{"version": "1"}', '{"version": 1, "tokens": [{"name": "x"}]}']
)
def test_corrupt_token_file_authenticates_nobody(tmp_path: Path, content: str) -> None:
    path = tmp_path / "tokens.json"
    path.write_text(content)
    path.chmod(0o600)
    with pytest.raises(ConfigInvalid, match="is unreadable"):
        TokenStore(path).all()
    assert TokenStore(path).find("cct_x") is None


def test_failed_reload_keeps_last_tokens_and_logs_once(tmp_path: Path) -> None:
    path = tmp_path / "tokens.json"
    secret = TokenStore(path).add(name="desk", role="app", expires_at_ms=5)
    running = TokenStore(path)
    assert running.find(secret) is not None
    whole = path.read_text()
    path.write_text("[")
    with capture_logs() as logs:
        assert running.find(secret) is not None and running.find("cct_x") is None
    assert [entry["event"] for entry in logs] == [
        "cannot reload the token file, using the tokens last loaded"
    ]
    assert str(path) in logs[0]["error"]
    path.write_text(whole)
    assert TokenStore(path).revoke("desk")
    assert running.find(secret) is None


def test_concurrently_added_tokens_are_all_stored(tmp_path: Path) -> None:
    path = tmp_path / "tokens.json"

    def add(number: int) -> str:
        return TokenStore(path).add(name=f"app-{number}", role="app", expires_at_ms=5)

    with ThreadPoolExecutor(8) as threads:
        made = list(threads.map(add, range(24)))
    tokens = TokenStore(path)
    assert len(tokens.all()) == 24 and all(tokens.find(secret) for secret in made)
    assert list(tmp_path.iterdir()) == [path]


def test_world_readable_token_file_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "tokens.json"
    path.write_text(json.dumps([]))
    path.chmod(0o644)
    with pytest.raises(ConfigInvalid, match="read by others"):
        TokenStore(path).all()


def test_token_file_that_becomes_world_readable_is_rejected(tmp_path: Path) -> None:
    tokens = TokenStore(tmp_path / "tokens.json")
    tokens.add(name="desk", role="app", expires_at_ms=5)
    assert len(tokens.all()) == 1
    tokens.path.chmod(0o644)
    with pytest.raises(ConfigInvalid, match="read by others"):
        tokens.all()


def test_openings_stream_ends_when_token_is_revoked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tokens = TokenStore(tmp_path / "tokens.json")
    token = tokens.find(tokens.add(name="ann", role="auditor", expires_at_ms=5))
    assert token is not None
    clock = SimpleNamespace(now_ms=lambda: 0)
    service: Any = SimpleNamespace(
        name="health", tokens=tokens, vault=AsyncMock(), node=SimpleNamespace(clock=clock)
    )
    opening = SimpleNamespace(to_line=lambda: bytes(openings.FLUSH_BYTES))
    monkeypatch.setattr(openings, "export_openings", lambda *_, **__: [opening] * 3)
    monkeypatch.setattr(openings, "open_snapshot", nullcontext)
    monkeypatch.setattr(openings, "list_siblings", lambda *_: ())
    monkeypatch.setattr(openings, "log_data_access", AsyncMock())

    async def scenario() -> None:
        parts: Any = (await openings.stream_openings(service, token)).body_iterator
        assert len(await anext(parts)) == openings.FLUSH_BYTES
        tokens.revoke("ann")
        with pytest.raises(Problem, match="became invalid"):
            await anext(parts)

    asyncio.run(scenario())
