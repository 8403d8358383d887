"""`/my-data` fetches the answers to a person's questions."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from node.console.views import my_data


def test_an_office_is_asked_for_answers_whether_or_not_it_used_the_persons_data(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Else each that is asked would learn that one of its rows without a name is hers."""
    monkeypatch.setattr(my_data, "open_snapshot", lambda _: nullcontext())
    questions: Any = SimpleNamespace(
        recipients=lambda _, portal: {"desk": ["health", "housing"]}[portal]
    )
    heard: list[str] = []

    async def answers(office: str, sign_in: str) -> list[str]:
        assert sign_in == "her token"
        heard.append(office)
        return [f"from {office}"]

    service: Any = SimpleNamespace(
        signer=SimpleNamespace(department="desk"), inquiries=SimpleNamespace(fetch_replies=answers)
    )
    held = my_data.SubjectSession("Ada", "https://id.example", "her token", "ada", 0)
    asyncio.run(
        my_data._fetch_replies(service, held, my_data._inquiry_recipients(service, questions))
    )
    assert heard == ["health", "housing"]
    assert held.inquiries == {"health": ["from health"], "housing": ["from housing"]}
