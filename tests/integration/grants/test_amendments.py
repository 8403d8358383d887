"""The amendment form and `grant amend` change the terms that they are told to, and no other."""

import asyncio
import shlex
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from msgspec.structs import replace
from support import node_pair
from support.console_client import ConsoleClient, console_session
from support.grant_variants import (
    AMENDABLE_PATHS,
    DESCRIPTION,
    OFFER,
    build_full_request,
    replace_path,
)
from support.grants import grant_seen_by
from support.html_forms import read_form
from support.pair_servers import add_token, serve

from cli.grant_request import grant_amend
from contracts.calendars import DAY_MS
from contracts.grants import GrantApprove, GrantReply, GrantRequest
from contracts.limits import Rate
from contracts.row_filters import RowCondition
from ledger.codec import encode
from node.admin.dev import _submit
from node.web.console.i18n import Translator

pytestmark = pytest.mark.slow

HOURS = "--permitted-hours"
BOTH = (RowCondition("age", ">=", ("18",)), RowCondition("children", "=", ("1",)))
EDITS: list[tuple[str, Any, dict[str, Any], str]] = [
    ("fields", ("children",), {"field": "children"}, "--field children"),
    ("fields", ("age", "children", "id_number"), {}, "--add-field children"),
    ("fields", ("id_number",), {}, "--remove-field age"),
    ("description", "heating", {"description": "heating"}, "--description heating"),
    ("legal_reference", "", {"reference": ""}, "--legal-reference ''"),
    ("limits.exchanges_max", 7, {"exchanges_max": "7"}, "--exchanges-max 7"),
    ("limits.rows_max", 0, {"rows_max": ""}, "--rows-max 0"),
    ("limits.size_bytes_max", 500_000, {"size_bytes_max": "0.5"}, "--size-bytes-max 500000"),
    ("limits.subjects_max", 7, {"subjects_max": "7"}, "--subjects-max 7"),
    ("limits.rate.exchanges", 7, {"rate": "7"}, ""),
    ("limits.rate.window_ms", DAY_MS, {}, "--per-day 40"),
    ("limits.rate", None, {"rate": ""}, "--per-day 0"),
    ("limits.hours.from_minute", 481, {"from_time": "08:01"}, f"{HOURS} 08:01-17:00+01:00"),
    ("limits.hours.until_minute", 1440, {"until_time": "00:00"}, f"{HOURS} 08:00-24:00+01:00"),
    ("limits.hours.utc_offset", "-02:00", {}, f"{HOURS} 08:00-17:00-02:00"),
    ("limits.hours", None, {"from_time": "", "until_time": ""}, f"{HOURS} any"),
    ("onward", False, {"onward": []}, "--no-onward"),
    ("modes", ("lookup",), {"mode": "lookup"}, "--remove-mode search"),
    ("row_filter.field", "children", {"where": "children>=18"}, "--where children>=18"),
    ("row_filter.operator", ">", {"where": "age>18"}, "--where age>18"),
    ("row_filter.values", ("9",), {"where": "age>=9"}, "--remove-where age --add-where age>=9"),
    ("row_filter", BOTH, {"where": "age>=18\r\nchildren=1"}, "--add-where children=1"),
    ("row_filter", (), {"where": ""}, "--all-rows"),
    ("applications", ("bus",), {"applications": "bus"}, "--application bus"),
    ("applications", ("bus", "front-desk"), {}, "--add-application bus"),
    ("applications", (), {"applications": []}, "--no-applications"),
]
"""A field's path and new value, and the form entries and the options that set it."""


@dataclass
class Consumer:
    """The steward of a department whose grant has terms that a form cannot show exactly."""

    pair: node_pair.Pair
    terms: GrantRequest
    grant_id: bytes
    visit: ConsoleClient
    access: list[str]

    async def submit(self, entries: dict[str, Any]) -> str:
        path = f"/console/requests/{self.grant_id.hex()}/amend"
        return (await self.visit(path, **read_form(await self.visit(path)) | entries)).text

    async def run(self, options: str) -> Result:
        words = [self.grant_id.hex(), *shlex.split(options), *self.access]
        return await asyncio.to_thread(CliRunner().invoke, grant_amend, words)

    async def amend(self, entries: dict[str, Any], options: str) -> list[GrantRequest]:
        """Return the terms that the form and the command request, and retract them."""
        requested = []
        if entries:
            requested.append(await self._retract(await self.submit(entries)))
        if options:
            requested.append(await self._retract((await self.run(options)).output))
        return requested

    async def _retract(self, output: str) -> GrantRequest:
        grant = grant_seen_by(self.pair.consumer, self.grant_id)
        assert grant.pending is not None, output
        reply = GrantReply(self.grant_id, "a test", grant.pending.version)
        await _submit(self.pair.consumer, "grant.retract", reply, None)
        return grant.latest_request


def run(folder: Path, scenario: Callable[[Consumer], Awaitable[None]]) -> None:
    async def play(pair: node_pair.Pair) -> None:
        offer = replace(OFFER, name="people")
        await _submit(pair.provider, "dataset.publish", offer, None, document=encode(DESCRIPTION))
        terms = build_full_request(pair.consumer.node.ledger_clock.now_ms() - DAY_MS)
        limits = replace(terms.limits, size_bytes_max=3_000_001, rate=Rate(40, 3_600_001))
        terms = replace(terms, dataset="people", description=" rent\nallowance ", limits=limits)
        grant_id = await _submit(pair.consumer, "grant.request", terms, None)
        await _submit(pair.provider, "grant.approve", GrantApprove(grant_id, 1), None)
        await node_pair.catch_up(pair)
        add_token(pair, "bus")
        token = pair.consumer.tokens.add(name="bo", role="steward", expires_at_ms=2**50)
        async with serve(pair, token) as http, console_session(pair.consumer, "steward") as visit:
            access = ["--url", str(http.base_url), "--token", token]
            await scenario(Consumer(pair, terms, grant_id, visit, access))

    node_pair.run(folder, play, timeout_s=120)


def test_changing_one_term_keeps_all_others(tmp_path: Path) -> None:
    untested = set(AMENDABLE_PATHS) - {path for path, *_ in EDITS}
    assert untested == {"valid_from_ms", "valid_until_ms"}  # see the next test

    async def scenario(consumer: Consumer) -> None:
        for path, value, entries, options in EDITS:
            expected = replace_path(consumer.terms, path, value)
            assert set(await consumer.amend(entries, options)) == {expected}, path

    run(tmp_path, scenario)


@pytest.mark.parametrize("days", [10, 90])
def test_only_a_renewal_moves_the_start(tmp_path: Path, days: int) -> None:
    async def scenario(consumer: Consumer) -> None:
        terms, now_ms = consumer.terms, consumer.pair.consumer.node.ledger_clock.now_ms()
        day = Translator("en").format_iso_date(now_ms + days * DAY_MS)
        until_ms = Translator("en").midnight_ms(day, after=1)
        for requested in await consumer.amend({"until": day}, f"--until {day}"):
            is_renewal = until_ms > terms.valid_until_ms
            from_ms = max(now_ms, requested.valid_from_ms) if is_renewal else terms.valid_from_ms
            assert requested == replace(terms, valid_from_ms=from_ms, valid_until_ms=until_ms)

    run(tmp_path, scenario)


def test_command_prints_changes_and_explains_mistakes(tmp_path: Path) -> None:
    async def scenario(consumer: Consumer) -> None:
        for options, exit_code, text in (
            ("", 2, "say what to change"),
            ("--remove-field agee", 2, "the grant has age, id_number"),
            ("--remove-where children", 2, "the grant has age"),
            ("--where children=77 --dry-run", 0, "children"),
            ("--where children=77", 0, "children"),
        ):
            result = await consumer.run(options)
            assert result.exit_code == exit_code and text in result.output, result.output
            assert "Housing Act" not in result.output

    run(tmp_path, scenario)


def test_applications_come_from_the_node_and_the_grant(tmp_path: Path) -> None:
    async def scenario(consumer: Consumer) -> None:
        path, tokens = "/console/catalogue/registry/people", consumer.pair.consumer.tokens
        page = (await consumer.visit(path)).text
        assert 'value="bus"' in page and 'value="front-desk"' not in page
        assert "Select from it again" in await consumer.submit({"applications": "unknown"})
        for token in tokens.all():
            if token.application:
                tokens.revoke(token.name)
        assert "has no application on this node yet" in (await consumer.visit(path)).text
        [requested] = await consumer.amend({"reference": ""}, "")
        assert requested.applications == ("front-desk",)

    run(tmp_path, scenario)
