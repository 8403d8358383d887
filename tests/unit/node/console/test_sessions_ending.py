"""`node.console.sessions`: what ends a session, and what a wrong token costs."""

import asyncio
from pathlib import Path

import msgspec
import pytest
from support import event_loop
from support.in_process_cluster import bootstrap_single_node

from node.config import load_config
from node.console.oidc import is_safe_redirect
from node.console.sessions import CookieSigner, LoginThrottle, Session, SessionContent, Sessions
from node.credentials.tokens import Tokens
from node.server.wiring import run_node


def test_a_session_ends_with_sign_out_and_with_its_token(tmp_path: Path) -> None:
    async def try_out() -> None:
        folder = bootstrap_single_node(tmp_path)
        tokens = Tokens(folder / "tokens.json")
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

    event_loop.run(try_out())


def test_many_sign_outs_end_only_sessions_of_the_same_person(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.console.sessions.REVOKED_MAX", 5)

    async def try_out() -> None:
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

    event_loop.run(try_out())


class Departure(msgspec.Struct, array_like=True):
    """Something else that is kept in a cookie, with the fields of a session."""

    fields: tuple[str, ...]


def test_a_cookie_for_something_else_is_no_session() -> None:
    signer = CookieSigner()
    sealed = signer.dumps(Departure(("steward",)))
    assert signer.loads(sealed, Departure) == Departure(("steward",))
    assert signer.loads(sealed, SessionContent) is None
    assert CookieSigner().loads(sealed, Departure) is None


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
def test_a_sign_in_leads_to_no_other_site(address: str, ours: bool) -> None:
    assert is_safe_redirect(address) is ours


def test_each_wrong_token_waits_longer_and_a_right_one_never() -> None:
    waited: list[float] = []

    async def wait(seconds: float) -> None:
        waited.append(seconds)

    async def try_out() -> None:
        pauses = LoginThrottle(wait)
        for _ in range(7):
            await pauses.record_failure("10.0.0.1")
        await pauses.record_failure("10.0.0.2")
        pauses.record_success("10.0.0.1")
        await pauses.record_failure("10.0.0.1")

    event_loop.run(try_out())
    assert waited == [1, 2, 4, 8, 16, 30, 30, 1, 1]
