"""The ledger logs each search and view of personal data by staff, and none that failed."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import httpx2
import pytest
from support.api_caller import Caller
from support.console_client import ConsoleClient, console_session
from support.node_pair import Pair, catch_up, exchange_for_case, run

from contracts.grants import GrantDecision
from node.admin.dev import _submit
from node.gateway.sources.base import SourceUnavailable
from node.web.handlers import access_logging, exchange_history
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem
from node.web.http.routes import proofs

pytestmark = pytest.mark.slow

ADA, UNKNOWN = "SYN-0001", "f" * 64


class Access(NamedTuple):
    """A request, and the event that it must log, if any. `fault` applies while it runs."""

    act: str | None
    send: Callable[[], Awaitable[httpx2.Response]]
    fault: AbstractContextManager[Any] = nullcontext()


def list_acts(department: DepartmentContext) -> list[str]:
    view = department.node.view()
    records = view.iter_records(range(view.count_leaves()), kinds=["node.admin-event"])
    return [each.body.act for each in records if each.body.act.endswith("-shown")]


def iter_consumers_accesses(
    pair: Pair, visit: ConsoleClient, served: str, denied: str
) -> Iterator[Access]:
    get = partial(Caller(pair.consumer, "auditor").send, "GET")
    scoped = Caller(pair.consumer, "auditor", datasets=("registry/other",))
    for path in ("?case=hers", "?case=nobody", "?actor=tester", f"/{served}", f"/{served}/bundle"):
        yield Access("exchanges-shown", partial(get, f"/v1/exchanges{path}"))
    for path in ("", f"/{UNKNOWN}", f"/{denied}/bundle", f"/{served}?reason=%00"):
        yield Access(None, partial(get, f"/v1/exchanges{path}"))
    yield Access(None, partial(scoped.send, "GET", f"/v1/exchanges/{served}"))
    busy = patch.object(proofs, "wait_until_certified", side_effect=Problem("busy", "halted"))
    yield Access(None, partial(get, f"/v1/exchanges/{served}/bundle"), busy)
    for text in ("hers", "nobody", served, served[:16].upper(), denied, UNKNOWN):
        yield Access("exchanges-shown", partial(visit, "/console/exchange", search=text))
    yield Access(None, partial(visit, "/console/exchange", search="x" * 201))


def iter_providers_accesses(pair: Pair, visit: ConsoleClient) -> Iterator[Access]:
    get = partial(Caller(pair.provider, "auditor").send, "GET")
    post = partial(Caller(pair.provider, "dpo").send, "POST")
    yield Access("openings-shown", partial(get, "/v1/openings"))
    yield Access("queries-shown", partial(get, "/v1/openings?queries=true"))
    yield Access(None, partial(get, f"/v1/openings?queries=true&grant_id={UNKNOWN}"))

    history, down = pair.provider.access_logs.history, SourceUnavailable("the index is rebuilt")
    for number, is_valid in ((ADA, True), ("SYN-9999", True), ("?", False)):
        form = {"identifiers": number, "reason": "Letter 17"}
        subject = {"identifier": number, "reason": "Letter 17"}
        consents = {"identifiers": [number], "reason": "Letter 17"}
        for method, send in (
            ("audit_subject", partial(post, "/v1/subject-accesses", json=subject)),
            ("find", partial(visit, "/console/data-protection", **form)),
            ("find", partial(visit, "/console/data-protection", download="csv", **form)),
        ):
            yield Access("subject-shown" if is_valid else None, send)
            yield Access(None, send, patch.object(history, method, side_effect=down))
        act = "consents-shown" if is_valid else None
        yield Access(act, partial(post, "/v1/consents/search", json=consents))
        yield Access(act, partial(visit, "/console/data-protection/consents", **form))


async def check(department: DepartmentContext, accesses: Iterator[Access]) -> None:
    for act, send, fault in accesses:
        before = list_acts(department)
        with fault:
            response = await send()
        assert response.is_success == (act is not None), send
        assert list_acts(department)[len(before) :] == ([act] if act else []), send
        if act is not None:
            with patch.object(access_logging, "write", side_effect=Problem("no-leader", "halted")):
                assert "access-not-logged" in (await send()).text, send


def test_every_search_and_view_is_logged_once_unless_it_fails(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await exchange_for_case(pair, ADA, case="hers")
        await _submit(pair.provider, "grant.suspend", GrantDecision(pair.grant_id, "audit"), None)
        await pair.refused({"id_number": ADA})
        await catch_up(pair)
        [served], [denied] = (
            [id_.hex() for id_, _ in pair.consumer.vault.entries.find_requests("case", case)]
            for case in ("hers", "case")
        )
        async with console_session(pair.consumer, "auditor") as visit:
            await check(pair.consumer, iter_consumers_accesses(pair, visit, served, denied))

            # This error reveals that there is no such case.
            before, behind = list_acts(pair.consumer), Problem("index-not-ready", "it is behind")
            with patch.object(exchange_history, "find_exchange", side_effect=behind):
                assert (
                    "index-not-ready" in (await visit("/console/exchange", search="20270131")).text
                )
            assert list_acts(pair.consumer) == [*before, "exchanges-shown"]
        async with console_session(pair.provider, "dpo") as visit:
            await check(pair.provider, iter_providers_accesses(pair, visit))

            # The refusal of a withdrawal reveals that she has no consent.
            letter = {"identifiers": [ADA], "reason": "Letter 17"}
            before = list_acts(pair.provider)
            await Caller(pair.provider, "dpo").send("POST", "/v1/consents/withdraw", json=letter)
            assert list_acts(pair.provider) == [*before, "consents-shown"]

    run(tmp_path, scenario, timeout_s=120)
