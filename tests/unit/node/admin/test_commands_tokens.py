"""`concordat-node token rotate`: a new secret for the same token, with a short overlap."""

import json
import time
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from support.in_process_cluster import bootstrap_single_node

from contracts.calendars import DAY_MS
from ledger.timestamps import format_time
from node.admin.commands import main
from node.web.tokens import Token, TokenStore

HOUR_MS = DAY_MS // 24


def now_ms() -> int:
    return time.time_ns() // 1_000_000


@pytest.fixture
def tokens(tmp_path: Path) -> TokenStore:
    """The store of a running node that has no tokens yet."""
    path = bootstrap_single_node(tmp_path) / "tokens.json"
    path.unlink()
    return TokenStore(path)


def run(tokens: TokenStore, *arguments: str) -> Result:
    config = tokens.path.with_name("node.toml")
    return CliRunner().invoke(main, ["token", *arguments, "--config", str(config)])


def add(tokens: TokenStore, *, remaining_ms: int) -> Token:
    expires_at_ms = now_ms() + remaining_ms
    secret = tokens.add(
        name="desk", role="app", expires_at_ms=expires_at_ms, datasets=("a/b",), application="rent"
    )
    token = tokens.find(secret)
    assert token is not None
    return token


def rotate(tokens: TokenStore, *options: str) -> Token:
    result = run(tokens, "rotate", "desk", *options)
    token = tokens.find(result.stdout.strip())
    assert result.exit_code == 0 and token is not None, result.output
    return token


@pytest.mark.parametrize("remaining_ms", [10 * DAY_MS, -DAY_MS])
def test_rotation_keeps_name_role_application_and_scope(
    tokens: TokenStore, remaining_ms: int
) -> None:
    old = add(tokens, remaining_ms=remaining_ms)
    new = rotate(tokens)
    assert (new.name, new.role, new.application, new.datasets) == ("desk", "app", "rent", ("a/b",))
    assert new.sha256 != old.sha256 and tokens.all() == (new,)
    assert tokens.is_still_valid(new, now_ms() + 89 * DAY_MS)
    assert not tokens.is_still_valid(new, now_ms() + 90 * DAY_MS)


def test_old_token_works_for_the_stated_overlap(tokens: TokenStore) -> None:
    """A request that is in progress during the rotation has the token as it was before."""
    old = add(tokens, remaining_ms=10 * DAY_MS)
    result = run(tokens, "rotate", "desk")
    assert tokens.is_still_valid(old, now_ms() + 23 * HOUR_MS)
    assert not tokens.is_still_valid(old, now_ms() + 24 * HOUR_MS)
    replaced = tokens.find_by_digest(old.sha256)
    assert replaced is not None
    assert f"old token works until {format_time(replaced.expires_at_ms)}" in result.stderr
    listed = json.loads(run(tokens, "list", "--json").stdout)
    assert [each["replaced"] for each in listed] == [False, True]


def test_overlap_never_extends_a_token(tokens: TokenStore) -> None:
    old = add(tokens, remaining_ms=HOUR_MS)
    for _ in range(2):
        rotate(tokens, "--overlap-hours", "48")
        assert tokens.is_still_valid(old, old.expires_at_ms - 1)
        assert not tokens.is_still_valid(old, old.expires_at_ms)


def test_overlap_never_revives_a_token(tokens: TokenStore) -> None:
    old = add(tokens, remaining_ms=-1)
    assert "old token no longer works" in run(tokens, "rotate", "desk").stderr
    assert tokens.find_by_digest(old.sha256) is None


def test_rotation_without_overlap_also_ends_earlier_overlaps(tokens: TokenStore) -> None:
    old = [add(tokens, remaining_ms=DAY_MS), rotate(tokens)]
    rotate(tokens, "--overlap-hours", "0")
    assert [tokens.find_by_digest(each.sha256) for each in old] == [None, None]


def test_revocation_removes_both_tokens(tokens: TokenStore) -> None:
    both = [add(tokens, remaining_ms=DAY_MS), rotate(tokens)]
    assert run(tokens, "revoke", "desk").exit_code == 0
    assert [tokens.find_by_digest(each.sha256) for each in both] == [None, None]


def test_token_with_other_permissions_is_no_longer_valid(tokens: TokenStore) -> None:
    token = add(tokens, remaining_ms=DAY_MS)
    assert not tokens.is_still_valid(replace(token, datasets=()), now_ms())


def test_errors_name_the_right_command(tokens: TokenStore) -> None:
    add(tokens, remaining_ms=-1)
    assert "token rotate desk" in run(tokens, "add", "desk", "--role", "app").stderr
    before = tokens.path.read_bytes()
    result = run(tokens, "rotate", "dsek")
    assert result.exit_code == 1 and "token list" in result.stderr
    assert tokens.path.read_bytes() == before
