"""An approver sees every term that she signs, and no promise that the consortium cannot keep."""

from pathlib import Path

import pytest
from msgspec.structs import replace
from support.console_client import console_session, tick_waiver, wait_for_statistics
from support.grant_variants import (
    AMENDABLE_PATHS,
    DESCRIPTION,
    FIXED_FIELDS,
    OFFER,
    build_full_request,
    build_variants,
)
from support.grants import grant_seen_by
from support.node_pair import Pair, catch_up, run
from support.subject_portal import enable_portal, get_portal_grant

from contracts.grants import GrantAmend, GrantApprove, GrantDecision, GrantReply, GrantRequest
from integration.grants.helpers import extract_terms, read_everywhere, run_grant_show
from ledger.codec import encode
from node.admin.dev import _submit

pytestmark = pytest.mark.slow


async def publish_and_build_request(pair: Pair) -> GrantRequest:
    for department in (pair.provider, *pair.others):
        for name in ("tenants", "visitors"):
            offer = replace(OFFER, name=name)
            await _submit(department, "dataset.publish", offer, name, document=encode(DESCRIPTION))
    return replace(build_full_request(pair.consumer.node.ledger_clock.now_ms()), dataset="tenants")


def test_amendment_of_any_field_is_shown_beside_old_value(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        request = await publish_and_build_request(pair)
        grant_id = await _submit(pair.consumer, "grant.request", request, None)
        await _submit(pair.provider, "grant.approve", GrantApprove(grant_id, 1), None)
        seen: set[tuple[int, str]] = set()
        async with console_session(pair.provider, "steward") as visit:
            for version, path in enumerate(AMENDABLE_PATHS, start=2):
                amendment = GrantAmend(grant_id, build_variants(request)[path])
                await _submit(pair.consumer, "grant.amend", amendment, None)
                for index, text in enumerate(await read_everywhere(pair.provider, visit, grant_id)):
                    assert text.count("Until now: ") == text.lower().count("changed") == 1, path
                    assert "count from zero" in text
                    seen.add((index, text.rpartition("is not approved yet")[2]))
                reply = GrantReply(grant_id, "as agreed", version)
                await _submit(pair.consumer, "grant.retract", reply, None)
        assert len(seen) == 3 * len(AMENDABLE_PATHS)

    run(tmp_path, scenario, timeout_s=180)


def test_fields_that_no_amendment_changes_are_shown(tmp_path: Path) -> None:
    expected = {
        "provider": "tax-office/tenants",
        "dataset": "registry/visitors",
        "purpose": "Fraud prevention and detection: “rent allowance”",
        "legal_basis": "Public interest: “Housing Act, section 1”",
        "disclosure": "one summary entry per day",
        "deferred_until_ms": "Deferred until",
    }

    async def scenario(pair: Pair) -> None:
        variants = build_variants(await publish_and_build_request(pair))
        for path in FIXED_FIELDS:
            grant_id = await _submit(pair.consumer, "grant.request", variants[path], None)
            provider = pair.others[0] if path == "provider" else pair.provider
            async with console_session(provider, "steward", path.replace("_", "-")) as visit:
                for text in await read_everywhere(provider, visit, grant_id):
                    assert expected[path] in text and "Until now" not in text
        await wait_for_statistics(pair.provider, pair.consumer)
        async with console_session(pair.provider, "steward") as visit:
            for url in ("/console/inbox", "/console/grants"):
                assert expected["purpose"] in (await visit(url)).text

    run(tmp_path, scenario, others=("tax-office",), timeout_s=180)


def test_my_data_is_promised_only_while_portal_can_read_access_log(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        async with (
            console_session(pair.provider, "steward") as visit,
            console_session(pair.consumer, "steward") as visit_consumer,
        ):

            async def list_promises() -> set[bool]:
                await catch_up(pair)
                url = f"/console/requests/{pair.grant_id.hex()}"
                hold = await visit(url, stop_at_confirmation=True, decision="hold", hold="a case")
                form = await visit_consumer("/console/catalogue/registry/residents")
                return {
                    "subjects see each lookup" in extract_terms((await visit(url)).text),
                    "subjects see: each lookup"
                    in await run_grant_show(pair.provider, pair.grant_id),
                    "will see the hold" in hold.text,
                    "reported to everybody in My data" in form.text,
                    "My data" in (await visit("/console/publish/residents")).text,
                }

            assert await list_promises() == {False}
            assert "has not been set up" in (await visit("/my-data")).text
            await enable_portal(pair)
            assert await list_promises() == {True}
            suspension = GrantDecision(get_portal_grant(pair).grant_id, "as agreed")
            await _submit(pair.provider, "grant.suspend", suspension, None)
            assert await list_promises() == {False}

    run(tmp_path, scenario, timeout_s=180)


def test_change_of_dataset_shows_old_value_beside_new_one(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await publish_and_build_request(pair)
        form = {"title": "Residents", "subject": "id_number", "authoritative": "on"}
        form |= {"subject_kind": "resident"}
        form |= {"classification": "personal", "sharing": "open"}
        for field in DESCRIPTION.fields:
            form |= {f"type.{field.name}": field.type, f"meaning.{field.name}": field.meaning}
        names = [field.name for field in DESCRIPTION.fields]
        async with console_session(pair.provider, "steward") as visit:
            url = "/console/publish/tenants"
            form |= tick_waiver(await visit(url, True, version="1", field=names, **form))
            page = await visit(url, stop_at_confirmation=True, version="1", field=names, **form)
        assert extract_terms(page.text) == (
            "Sharing class shared on request Changed Until now: shared subject to conditions"
        )

    run(tmp_path, scenario)


def test_later_records_hide_neither_a_suspension_nor_a_question(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        grant_id = pair.grant_id
        terms = grant_seen_by(pair.consumer, grant_id).request
        await _submit(pair.consumer, "grant.amend", GrantAmend(grant_id, terms), None)
        await _submit(pair.provider, "grant.ask", GrantReply(grant_id, "Why?", 2), None)
        await _submit(pair.provider, "grant.suspend", GrantDecision(grant_id, "misuse"), None)
        for kind in ("retention.hold", "retention.release") * 11:
            await _submit(pair.consumer, kind, GrantDecision(grant_id, "all is well"), None)
        async with console_session(pair.consumer, "steward") as visit:
            page = (await visit(f"/console/requests/{grant_id.hex()}")).text
        assert "Suspended by Registry: “misuse”" in page and "Registry asks: “Why?”" in page

    run(tmp_path, scenario)
