"""The timeline on an exchange's console page, read from a real node's ledger."""

import asyncio
from pathlib import Path

import pytest
from starlette.requests import Request
from support.grant_harness import Harness, run

from node.gateway.exchange.consumer.client import DataRequest
from node.roles import Role
from node.web.console.grant_cache import GrantCache
from node.web.console.i18n import Translator
from node.web.console.page_context import PageContext
from node.web.console.pseudonyms import Pseudonyms
from node.web.console.sessions import Sessions
from node.web.console.views import exchange
from node.web.handlers import exchange_follow_ups
from node.web.handlers.exchange_history import search_exchanges
from node.web.tokens import Token

pytestmark = pytest.mark.slow


def test_search_for_exchange_outcome_is_bounded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(harness: Harness) -> None:
        department = harness.consumer
        wanted = DataRequest(
            grant_id=harness.sample_grant_id,
            purpose=harness.sample_request.purpose,
            case="C-1",
            query={"where": {"id_number": "SYN-0001"}},
            fields=None,
            actor="app",
        )
        received = await department.consumer.exchange(wanted, timeout_s=20)
        received.close()
        token = Token("app", "steward", "", 0)
        page = await asyncio.to_thread(
            search_exchanges, department, token, "C-1", None, after=b"", limit=20
        )
        [asked] = page.items

        async def course() -> exchange.ExchangeTimeline:
            return await asyncio.to_thread(exchange._build_timeline, department, asked, 1)

        while (found := await course()).end_ms is None:
            await asyncio.sleep(0.05)
        assert found.receipt_ms and found.certified_ms
        assert found.certified_ms <= found.end_ms
        for module, limit in (
            (exchange_follow_ups, "FOLLOW_UP_LEAVES_MAX"),
            (exchange, "COST_MAX"),
        ):
            with monkeypatch.context() as limited:
                limited.setattr(module, limit, 0)
                found = await course()
                assert (found.end_ms, found.is_search_complete) == (None, False)

    run(tmp_path, scenario)


def test_application_sees_only_its_own_exchanges_for_case(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        department = harness.consumer
        for application in ("developer-app", None):
            wanted = DataRequest(
                grant_id=harness.sample_grant_id,
                purpose=harness.sample_request.purpose,
                case="C-1",
                query={"where": {"id_number": "SYN-0001"}},
                fields=None,
                actor="permits",
                application=application,
            )
            (await department.consumer.exchange(wanted, timeout_s=20)).close()
        plain = f"{harness.sample_request.provider}/{harness.sample_request.dataset}"

        async def seen(name: str, role: Role, *datasets: str) -> int:
            token = Token(name, role, "", 2**50, datasets)
            page = await asyncio.to_thread(
                search_exchanges, department, token, "C-1", None, after=b"", limit=20
            )
            return len(page.items)

        assert await seen("developer-app", "app") == 1
        assert await seen("developer-app", "app", plain) == 1
        assert await seen("developer-app", "app", "registry/others") == 0
        assert await seen("permits", "app") == 0
        assert await seen("permits", "auditor") == 2
        assert await seen("permits", "auditor", "registry/others") == 0

    run(tmp_path, scenario)


def test_colleagues_names_are_shown_only_to_deciding_and_auditing_roles(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        department = harness.consumer
        people, sessions = Pseudonyms(tmp_path, department.signer.identity), Sessions(department)
        ann = people.remember("ann at the provider", "Ann")

        def seen(role: str) -> str:
            session = sessions.start_with_roles("ben", "Ben", (role,))
            request = Request({"type": "http"})
            known = people, GrantCache()
            return PageContext(request, department, Translator("en"), *known, session).display_name(
                ann
            )

        assert [seen(role) for role in ("steward", "auditor", "app")] == ["Ann", "Ann", ann]

    run(tmp_path, scenario)
