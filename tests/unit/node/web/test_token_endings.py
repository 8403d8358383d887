"""`token_endings`: no token file brings back a token that has ended."""

import json
from pathlib import Path
from shutil import copy

import pytest

from node.errors import ConfigInvalid
from node.web import tokens as tokens_module
from node.web.token_endings import endings_path
from node.web.tokens import TokenStore

HOUR_MS = 3_600_000


@pytest.fixture
def tokens(tmp_path: Path) -> TokenStore:
    return TokenStore(tmp_path / "tokens.json")


def add(tokens: TokenStore) -> str:
    return tokens.add(name="desk", role="app", expires_at_ms=2**50)


def rotate(tokens: TokenStore, overlap_ms: int) -> str:
    secret = tokens.rotate("desk", expires_at_ms=2**50, overlap_ms=overlap_ms)
    assert secret is not None
    return secret


def copy_to_sibling(tokens: TokenStore) -> TokenStore:
    return TokenStore(Path(copy(tokens.path, tokens.path.with_name("sibling.json"))))


def test_old_file_does_not_revive_a_revoked_token(tokens: TokenStore) -> None:
    secret, old_file = add(tokens), tokens.path.read_bytes()
    tokens.revoke("desk")
    tokens.path.write_bytes(old_file)
    restarted = TokenStore(tokens.path)
    assert restarted.find(secret) is None and restarted.all(include_replaced=True) == ()
    assert restarted.find(add(restarted)) is not None


def test_old_file_does_not_extend_an_overlap(tokens: TokenStore) -> None:
    secret, old_file = add(tokens), tokens.path.read_bytes()
    rotate(tokens, HOUR_MS)
    replaced = tokens.find(secret)
    tokens.path.write_bytes(old_file)
    restarted = TokenStore(tokens.path)
    assert replaced is not None and restarted.find(secret) == replaced
    renewed = restarted.find(rotate(restarted, 0))
    assert restarted.all(include_replaced=True) == (renewed,)


def test_revocation_ends_a_newer_token_that_only_a_sibling_has(
    tokens: TokenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tokens_module, "system_time_ms", iter(range(10, 1_000, 10)).__next__)
    add(tokens)
    sibling = copy_to_sibling(tokens)
    secret = rotate(sibling, HOUR_MS)
    tokens.revoke("desk")
    sibling.endings.add(tokens.list_endings())
    assert sibling.find(secret) is None


def test_clock_that_was_ahead_neither_saves_a_token_nor_blocks_its_name(
    tokens: TokenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(tokens_module, "system_time_ms", lambda: 2**45)
        secret = add(tokens)
    tokens.revoke("desk")
    assert tokens.find(secret) is None and tokens.find(add(tokens)) is not None


def test_lost_file_ends_no_token(tokens: TokenStore) -> None:
    secret, whole = add(tokens), tokens.path.read_text()
    tokens.path.write_text(json.dumps({"version": 1, "tokens": []}))
    assert tokens.find(secret) is None
    tokens.path.write_text(whole)
    assert tokens.find(secret) is not None


def test_ending_applies_while_the_token_file_is_unreadable(tokens: TokenStore) -> None:
    secret = add(tokens)
    TokenStore(tokens.path).revoke("desk")
    tokens.path.write_text("[")
    assert tokens.list_endings() and tokens.find(secret) is None


def test_damaged_endings_are_reported_and_not_forgotten(tokens: TokenStore) -> None:
    secret, old_file = add(tokens), tokens.path.read_bytes()
    tokens.revoke("desk")
    endings_path(tokens.path).write_text("{")
    tokens.path.write_bytes(old_file)
    assert tokens.find(secret) is None
    with pytest.raises(ConfigInvalid, match=r"tokens\.ended\.json is unreadable"):
        TokenStore(tokens.path).all()
