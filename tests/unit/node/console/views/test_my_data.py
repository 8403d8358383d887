"""`node.console.views.my_data`: fetching replies to a data subject's inquiries."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from node.console.views import my_data


def test_replies_are_fetched_even_from_departments_that_did_not_access_data(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise a queried department could link one of its anonymous rows to the data subject."""
    monkeypatch.setattr(my_data, "open_snapshot", lambda _: nullcontext())
    inquiry_cache: Any = SimpleNamespace(
        recipients=lambda _, portal: {"desk": ["health", "housing"]}[portal]
    )
    queried: list[str] = []

    async def fetch_replies(recipient: str, sign_in: str) -> list[str]:
        assert sign_in == "her token"
        queried.append(recipient)
        return [f"from {recipient}"]

    service: Any = SimpleNamespace(
        name="desk",
        inquiries=SimpleNamespace(fetch_replies=fetch_replies),
    )
    session = my_data.SubjectSession("Ada", "https://id.example", "her token", "ada", 0)
    asyncio.run(
        my_data._fetch_replies(
            service, session, my_data._inquiry_recipients(service, inquiry_cache)
        )
    )
    assert queried == ["health", "housing"]
    assert session.inquiries == {"health": ["from health"], "housing": ["from housing"]}
