"""`node.console.openid`: strangers neither keep others from signing in nor read settings."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from starlette.requests import Request

from node.console.openid import STATE_COOKIE, OpenIdClient, Registered, Returned
from node.console.sessions import CookieSigner
from node.http.problems import Problem
from node.system.listener import ConnectionTable

DESCRIBED = {"authorization_endpoint": "https://issuer.example/sign-in"}


class Portal(OpenIdClient):
    """A portal whose issuer confirms everybody. done: what it was asked, in order."""

    def __init__(self, secret_file: Path | None = None) -> None:
        known = Registered(
            "https://issuer.example", "portal", secret_file, "openid", "https://node", "/my-data"
        )
        super().__init__(known, CookieSigner())
        self.done: list[str] = []
        self._places = ConnectionTable()

    def _describe(self) -> dict[str, Any]:
        self.done.append("description")
        return DESCRIBED

    def _exchange(self, code: str, *_: object) -> Returned:
        self.done.append(code)
        return Returned({}, "", "/my-data")

    def request(self, address: str, query: str = "", cookie: str = "") -> Request:
        """Return a request of a browser at this address."""
        connection = self._places.take(None, address, places_max=200)  # type: ignore[arg-type]
        return Request(
            {
                "type": "http",
                "query_string": query.encode(),
                "headers": [(b"cookie", f"{STATE_COOKIE}={cookie}".encode())],
                "state": {"place": connection},
            }
        )

    async def back(self, address: str) -> Request:
        """Return the request of a browser that comes back from the issuer."""
        there, cookie = await self.begin(self.request(address), "")
        state = there.partition("&state=")[2].partition("&")[0]
        return self.request(address, f"state={state}&code=code", cookie)


def test_false_codes_from_one_address_hold_up_nobody_at_another(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("node.console.openid.CALLS_MAX", 1)  # only one thread has a certain order

    async def scene() -> None:
        portal = Portal()
        false = [await portal.back("crowd") for _ in range(50)]
        portal.done.clear()
        async with asyncio.TaskGroup() as group:
            for each in false:
                group.create_task(portal.returned(each))
            group.create_task(portal.begin(portal.request("neighbour"), ""))
        assert portal.done.index("description") == 2
        assert len(portal.done) == 51

    asyncio.run(scene())


def test_a_sign_in_is_confirmed_once_at_a_time() -> None:
    async def scene() -> None:
        portal = Portal()
        request = await portal.back("crowd")
        asked = [portal.returned(request) for _ in range(3)]
        found = await asyncio.gather(*asked, return_exceptions=True)
        assert [isinstance(each, Problem) for each in found] == [False, True, True]
        await portal.returned(request)

    asyncio.run(scene())


@pytest.mark.parametrize("content", [None, b"\xff"])
def test_strangers_do_not_learn_where_the_secret_is(content: bytes | None, tmp_path: Path) -> None:
    path = tmp_path / "client.secret"
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(Problem, match="unreadable") as refused:
        Portal(path)._secret()
    assert str(tmp_path) not in refused.value.detail
    assert "0xff" not in refused.value.detail
