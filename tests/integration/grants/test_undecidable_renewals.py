"""A version that nobody can approve is neither shown as awaited nor offered for approval."""

from pathlib import Path

import pytest
from msgspec.structs import replace
from support import node_pair
from support.console_client import console_session, skip_minutes
from support.notifications import configure_email, wait_for_catch_up
from support.renewals import Season, run
from support.smtp_server import mail_server

from contracts.calendars import DAY_MS
from contracts.catalogue import DatasetOffer, get_dataset
from contracts.grants import GrantAmend, GrantApprove, GrantDecision
from ledger.store_keys import read_document
from node.admin.dev import _submit
from node.web.console.grant_cache import GrantCache
from node.web.console.notifications import Notifier

pytestmark = pytest.mark.slow


def test_lapsed_amendment_does_not_pass_for_a_renewal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(season: Season) -> None:
        await season.add("meals")
        grant, consumer = await season.get("meals"), season.pair.consumer
        shorter = replace(grant.request, valid_until_ms=season.now_ms + 60_000)
        await _submit(consumer, "grant.amend", GrantAmend(grant.grant_id, shorter), None)
        await wait_for_catch_up(consumer, season.pair.provider)
        skip_minutes(monkeypatch, 2)
        remedy = "Another can be requested once it is withdrawn or refused."
        async with console_session(consumer, "steward") as visit:
            inbox = (await visit("/console/inbox")).text
            assert remedy in inbox and "Amendment requested" not in inbox
            bulk = (await visit("/console/grants/renew")).text
            assert "The requested period ended" in bulk and "awaits a decision" not in bulk
        with mail_server() as server:
            notifier = Notifier(configure_email(consumer, server), GrantCache())
            while not (mails := [each for each in server.mails if "Pending" in each["Subject"]]):
                await wait_for_catch_up(consumer, season.pair.provider)
                await notifier.poll()
        assert remedy in mails[0].get_content()

    run(tmp_path, scenario)


def test_renewal_is_not_offered_while_the_origin_is_suspended(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        registry, desk = season.pair.provider, season.pair.consumer
        await season.add("origin", onward=True)
        origin, source = (
            await season.get("origin"),
            get_dataset(desk.node.view(), "registry", "residents"),
        )
        assert source is not None
        offer = DatasetOffer(
            "derived", "personal", "conditional", True, derived_from=(origin.grant_id,)
        )
        document = read_document(desk.node.store.get, source.document)
        await _submit(desk, "dataset.publish", offer, None, document=document)
        terms = replace(origin.request, provider=desk.name, dataset="derived", onward=False)
        terms = replace(terms, valid_until_ms=season.now_ms + DAY_MS)
        grant_id = await _submit(registry, "grant.request", terms, None)
        await _submit(desk, "grant.approve", GrantApprove(grant_id, 1), None)
        renewal = GrantAmend(grant_id, replace(terms, valid_until_ms=terms.valid_until_ms + DAY_MS))
        await _submit(registry, "grant.amend", renewal, None)
        path, checkbox = "/console/grants/approve-renewals", f'value="{grant_id.hex()}-2"'
        await node_pair.catch_up(season.pair)
        async with console_session(desk, "steward") as visit:
            assert checkbox in (await visit(path)).text
            await _submit(registry, "grant.suspend", GrantDecision(origin.grant_id, "misuse"), None)
            await node_pair.catch_up(season.pair)
            page = (await visit(path)).text
            assert checkbox not in page and "origin-grant-invalid" in page
            assert path not in (await visit("/console/inbox")).text
        async with console_session(registry, "steward") as visit:
            assert "Current terms still apply" not in (await visit("/console/inbox")).text
            page = (await visit(f"/console/requests/{grant_id.hex()}")).text
            assert "Approved, but not usable now" in page

    run(tmp_path, scenario)
