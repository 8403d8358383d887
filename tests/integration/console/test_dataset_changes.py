"""A consumer's stewards are told, in the inbox and by email, how a dataset has changed."""

import asyncio
import html
import re
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support import services
from support.console_client import console_session
from support.node_pair import Pair, catch_up, create_grant, run
from support.notifications import configure_email
from support.service_pair import run_with_service
from support.smtp_server import mail_server

from contracts.catalogue import Field, get_dataset
from contracts.grants import GrantDecision
from ledger.codec import encode
from node.admin.dev import _submit
from node.web.console.grant_cache import GrantCache
from node.web.console.notifications import Notifier

pytestmark = pytest.mark.slow

NOTICE = "A dataset that you use has changed"
RETYPED = (
    Field("id_number", "text", "number in the registry"),
    Field("name", "text", "full name"),
    Field("born", "date", "date of birth"),
    Field("registered", "text", "whether the residence is current"),
)


async def change(pair: Pair, name: str = "residents", **changes: Any) -> None:
    view = pair.provider.node.view()
    dataset = get_dataset(view, "registry", name)
    assert dataset is not None
    document = encode(replace(view.read_description(dataset), **changes))
    await _submit(pair.provider, "dataset.change", dataset.offer, None, document=document)
    await catch_up(pair)


async def read_inbox(pair: Pair) -> str:
    async with console_session(pair.consumer, "steward") as visit:
        page = (await visit("/console/inbox")).text
    return " ".join(html.unescape(re.sub("<[^>]+>", " ", page)).split())


async def read_email(pair: Pair, language: str = "en") -> str:
    with mail_server() as server:
        department = configure_email(pair.consumer, server, language)
        while not server.mails:  # nothing is sent while the node is not ready
            await Notifier(department, GrantCache()).poll()
            await asyncio.sleep(0.01)
        await Notifier(department, GrantCache()).poll()
        [email] = server.mails
    return str(email.get_content())


def test_changed_type_is_reported_once_for_each_grant_in_use(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await create_grant(pair, fields=("name",))
        revoked = await create_grant(pair)
        await _submit(pair.provider, "grant.revoke", GrantDecision(revoked, "ended"), None)
        await change(pair, fields=RETYPED)
        await change(pair)  # changes nothing
        await create_grant(pair)  # never knew the old type
        for text in (await read_inbox(pair), await read_email(pair)):
            assert text.count(NOTICE) == 2
            assert "Field “registered”" in text and "Until now: Type: yes or no" in text
            assert text.count("Changed in your grant: registered") == 1
            assert text.count("No field or operation in your grant has changed.") == 1

    run(tmp_path, scenario)


def test_later_changes_neither_hide_a_change_nor_put_links_in_emails(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        added = tuple(Field(f"extra_{number}", "text", "") for number in range(40))
        await change(pair, fields=added + RETYPED)
        for number in range(8):
            await change(pair, description=f"See https://evil.example/{number}")
        text = await read_email(pair)
        assert text.count(NOTICE) == 5 and "Until now: Type: yes or no" in text
        assert "more are not shown" in text and "dataset as a whole" in text
        assert "evil.example" not in text

    run(tmp_path, scenario)


def test_changed_operation_is_reported(tmp_path: Path) -> None:
    async def scenario(pair: Pair, _: object) -> None:
        await services.grant_service(pair.provider, pair.consumer)
        service = services.DESCRIPTION.service
        assert service is not None
        first, *others = service.operations
        operations = (replace(first, headers=(*first.headers, "x-zone")), *others)
        await change(pair, services.DATASET, service=replace(service, operations=operations))
        text = await read_email(pair, "zh-Hans")
        assert f"授权范围内的变更：{first.name}" in text and "x-zone" in text

    run_with_service(tmp_path, scenario)
