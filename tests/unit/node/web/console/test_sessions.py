"""`sessions`: session revocation and signed cookies."""

import asyncio
from pathlib import Path

import msgspec
import pytest
from support import event_loop
from support.in_process_cluster import bootstrap_single_node

from node.admin.server.wiring import run_node
from node.config import load_config
from node.web.console.oidc import is_safe_redirect
from node.web.console.sessions import CookieSigner, Session, SessionContent, Sessions
from node.web.tokens import TokenStore


def test_session_ends_on_sign_out_or_token_revocation(tmp_path: Path) -> None:
    async def scenario() -> None:
        folder = bootstrap_single_node(tmp_path)
        tokens = TokenStore(folder / "tokens.json")
        secret = tokens.add(name="ann", role="steward", expires_at_ms=2**62)
        async with run_node(load_config(folder / "node.toml")) as department:
            sessions = Sessions(department)
            assert sessions.start_with_token("cct_wrong") is None
            portal = tokens.add(name="portal", role="portal", expires_at_ms=2**62)
            assert sessions.start_with_token(portal) is None
            one, two = sessions.start_with_token(secret), sessions.start_with_token(secret)
            assert one is not None
            assert two is not None
            cookies = sessions.cookie(one), sessions.cookie(two)
            assert sessions.find(cookies[0]) == one
            assert sessions.find(cookies[0].replace(".", ".0")) is None
            assert sessions.find("é") is None
            assert sessions.find(sessions.signer.dumps(["not", "a session"])) is None
            assert sessions.switch_role(one, "operator") is None
            sessions.revoke(one)
            assert sessions.find(cookies[0]) is None
            assert sessions.find(cookies[1]) == two
            tokens.revoke("ann")
            assert sessions.find(cookies[1]) is None

    event_loop.run(scenario())


def test_revocation_list_overflow_ends_only_same_users_sessions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.web.console.sessions.REVOKED_MAX", 5)

    async def scenario() -> None:
        folder = bootstrap_single_node(tmp_path)
        async with run_node(load_config(folder / "node.toml")) as department:
            sessions = Sessions(department)

            def begin(actor: str) -> Session:
                session = sessions.start_with_roles(actor, actor, ("steward",))
                assert session is not None
                return session

            honest, left = begin("ann"), begin("ann")
            sessions.revoke(left)
            first, many = begin("bob"), [begin("bob") for _ in range(6)]
            for each in many:
                sessions.revoke(each)
            assert sessions.find(sessions.cookie(honest)) == honest
            for ended in (left, first, *many):
                assert sessions.find(sessions.cookie(ended)) is None
            await asyncio.sleep(0.01)
            again = begin("bob")
            assert sessions.find(sessions.cookie(again)) == again

    event_loop.run(scenario())


class OtherPayload(msgspec.Struct, array_like=True):
    """Another kind of cookie payload with session-like fields."""

    fields: tuple[str, ...]


def test_cookie_of_another_type_is_not_accepted_as_session() -> None:
    signer = CookieSigner()
    cookie = signer.dumps(OtherPayload(("steward",)))
    assert signer.loads(cookie, OtherPayload) == OtherPayload(("steward",))
    assert signer.loads(cookie, SessionContent) is None
    assert CookieSigner().loads(cookie, OtherPayload) is None


@pytest.mark.parametrize(
    ("address", "ours"),
    [
        ("/console/catalogue?q=居民", True),
        ("/", True),
        ("//evil.example", False),
        ("/\\evil.example", False),
        ("/\t/evil.example", False),
        ("/\n/evil.example", False),
        ("https://evil.example", False),
        ("", False),
    ],
)
def test_redirect_to_another_site_is_unsafe(address: str, ours: bool) -> None:
    assert is_safe_redirect(address) is ours
