"""The recovery matrix: after each event, every promise holds or its loss is stated.

`scenario.py` is played once, and each event of `events.py` happens to a copy of its files. Each
test is one promise. It must hold in full, unless `LOSSES` lists it for the event.
"""

import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cache, partial

import httpx2
import pytest
from support.cluster import build_command
from support.runbook_commands import page_command

from integration.recovery.consortium import (
    CONSUMER,
    PARTIES,
    PROVIDER,
    WAIT_S,
    found_consortium,
    get_error_code,
    in_parallel,
    ok,
    wait_for,
)
from integration.recovery.events import EVENTS
from integration.recovery.scenario import (
    LIMITS,
    RESIDENTS,
    Round,
    Scenario,
)

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

CI_EVENTS = ("provider-restored", "successor-ledger", "years-ahead-at-start")

VALID, COULD_NOT_RUN, UNCONFIRMED = 0, 3, 4
"""Exit codes of `concordat audit`."""

LOSSES = {
    "provider-restored": {"rows limit", "subjects limit"},
    "consumer-restored": {"exchange records"},
    "provider-node-lost": {"rows limit", "subjects limit"},
    "consumer-node-lost": {"exchange records"},
    "successor-ledger": {"mirror"},
    "day-ahead-at-start": {"ledger time"},
    "day-ahead-while-running": {"ledger time"},
}
"""What each event may lose; see the table in docs/reference/failures.md.

A restore may lose only what happened after the backup.
"""


@dataclass(frozen=True)
class Recovery:
    """A completed event.

    Attributes:
        output: What the operator was told.
        first_person: Who was looked up first afterwards, just before `finished_ms`.
    """

    event: str
    scenario: Scenario
    output: str
    first_person: str
    finished_ms: int

    def may_lose(self, what: str, played: Round) -> bool:
        is_backed_up = "-restored" in self.event and played is self.scenario.before
        return what in LOSSES.get(self.event, ()) and not is_backed_up


@pytest.fixture(scope="module")
def play(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., Scenario]]:
    """Provide a function that plays the scenario, once for each layout of nodes."""
    with ExitStack() as stack:

        @cache
        def play_once(*, second_nodes: bool) -> Scenario:
            root = tmp_path_factory.mktemp("matrix")
            consortium = stack.enter_context(found_consortium(root, second_nodes=second_nodes))
            scenario = Scenario(consortium)
            consortium.save()
            return scenario

        yield play_once


@pytest.fixture(
    scope="module",
    params=[pytest.param(x, marks=() if x in CI_EVENTS else pytest.mark.extended) for x in EVENTS],
)
def recovery(request: pytest.FixtureRequest, play: Callable[..., Scenario]) -> Iterator[Recovery]:
    event = request.param
    scenario = play(second_nodes=event.endswith("-node-lost"))
    scenario.consortium.reset()
    try:
        output = EVENTS[event](scenario)
        person = scenario.pick_person()
        scenario.look_up(scenario.general_grant, person)
        yield Recovery(event, scenario, output or "", person, scenario.consortium.now_ms())
    finally:
        scenario.consortium.stop()


@pytest.fixture
def scenario(recovery: Recovery) -> Scenario:
    return recovery.scenario


# Grants.


def test_grants_still_release_data(scenario: Scenario) -> None:
    for played in scenario.rounds:
        ok(scenario.look_up(played.held_grant, scenario.pick_person()))


def test_new_grant_releases_data(scenario: Scenario) -> None:
    ok(scenario.look_up(scenario.create_grant(), scenario.pick_person()))


def test_revoked_grants_release_nothing(scenario: Scenario) -> None:
    for played in scenario.rounds:
        response = scenario.look_up(played.revoked_grant, scenario.pick_person())
        assert get_error_code(response) == "grant-revoked"


def get_quarter(time_ms: int) -> tuple[int, int]:
    date = datetime.fromtimestamp(time_ms / 1000, UTC)
    return date.year, (date.month - 1) // 3


@pytest.mark.parametrize("limit", LIMITS)
def test_exhausted_limits_stay_exhausted(
    scenario: Scenario, recovery: Recovery, limit: str
) -> None:
    for played in scenario.rounds:
        response = scenario.look_up(played.exhausted_grants[limit], scenario.pick_person())
        ledger_ms = scenario.consortium.get_ledger_time_ms()
        if limit == "subjects" and get_quarter(ledger_ms) != get_quarter(scenario.started_ms):
            ok(response)  # this limit applies to each quarter
        elif response.is_success and recovery.may_lose(f"{limit} limit", played):
            assert "limit" in recovery.output.lower()
        else:
            assert get_error_code(response) == f"{limit}-exhausted"


def test_legal_holds_stay_in_place(scenario: Scenario) -> None:
    for played in scenario.rounds:
        [hold] = scenario.get_grant(played.held_grant)["retention"]["holds"]
        assert (hold["event"]["department"], hold["reason"]) == (PROVIDER, "a lawsuit")


# Consents.


def test_withdrawn_consents_stay_withdrawn(scenario: Scenario) -> None:
    withdrawn = (*scenario.before.withdrawn, *scenario.after.withdrawn)
    for consent in withdrawn:
        assert get_error_code(scenario.rely_on(consent)) == "consent-required"
    for consent in withdrawn:
        listed = wait_for(partial(scenario.list_consents, consent.person), "her consents")
        assert listed == ["withdrawn"]


def test_consents_are_listed_honoured_and_can_be_withdrawn(scenario: Scenario) -> None:
    for consent in (*scenario.before.consents, *scenario.after.consents):
        listed = wait_for(partial(scenario.list_consents, consent.person), "her consents")
        assert listed == ["active"]
        wait_for(lambda consent=consent: scenario.rely_on(consent).is_success, "a release")
        scenario.withdraw(consent)
        assert scenario.list_consents(consent.person) == ["withdrawn"]


def test_new_consent_can_be_given_and_withdrawn(scenario: Scenario) -> None:
    consent = scenario.withdraw(scenario.give_consent(CONSUMER))
    assert scenario.list_consents(consent.person) == ["withdrawn"]


# Applications.


def test_writes_keep_their_state_and_proof_of_filing(
    scenario: Scenario, recovery: Recovery
) -> None:
    get = partial(scenario.consortium.get, CONSUMER, "app")
    for played in scenario.rounds:
        assert ok(get(f"/v1/writes/{played.write_key}"))["state"] == "completed"
        if recovery.may_lose("exchange records", played):
            assert get_error_code(get(f"/v1/filings/{played.write_key}")) == "no-openings"
            scenario.book(played.write_key)  # the remedy
        ok(get(f"/v1/filings/{played.write_key}"))


def test_retried_writes_are_not_executed_again(scenario: Scenario) -> None:
    for played in scenario.rounds:
        retry = scenario.book(played.write_key)
        assert scenario.count_executions(played.write_key) == 1
        assert retry.is_success or get_error_code(retry) == "write-completed"


def test_new_write_is_executed_once(scenario: Scenario) -> None:
    key = str(uuid.uuid4())
    assert ok(scenario.book(key)) == ok(scenario.book(key))
    assert scenario.count_executions(key) == 1


def test_repeated_reports_are_counted_once(scenario: Scenario) -> None:
    for played in scenario.rounds:
        access = played.reported
        scenario.report(access.grant_id, access.person)
        assert scenario.get_grant(access.grant_id)["exchanges"] == 1


def test_new_export_is_complete(scenario: Scenario) -> None:
    assert scenario.export(scenario.create_grant(modes=["export"])) == RESIDENTS


def test_consumer_can_show_what_it_requested(scenario: Scenario, recovery: Recovery) -> None:
    for played in scenario.rounds:
        path = f"/v1/exchanges/{played.lookups[0].exchange_id}"
        response = scenario.consortium.get(CONSUMER, "app", path)
        if recovery.may_lose("exchange records", played):
            assert get_error_code(response) == "no-openings"
            assert ("a restore has lost" in response.text) == ("-restored" in recovery.event)
        else:
            assert ok(response)["case"] == played.lookups[0].person
            ok(scenario.fetch_bundle(played.lookups[0]))


# Staff and auditors.


def test_ledger_time_is_right_or_operators_are_told(scenario: Scenario, recovery: Recovery) -> None:
    consortium = scenario.consortium
    is_ahead = consortium.get_ledger_time_ms() > consortium.now_ms() + 60_000
    assert is_ahead == recovery.may_lose("ledger time", scenario.after)
    for name in consortium.nodes:
        alarms = consortium.get_status(name)["alarms"]
        assert any(alarm.startswith("ledger-ahead") for alarm in alarms) == is_ahead


def test_staff_can_sign_in(scenario: Scenario) -> None:
    def sign_in(name: str) -> None:
        node = scenario.consortium.nodes[name]
        headers = {"Sec-Fetch-Site": "same-origin"}
        with httpx2.Client(headers=headers, trust_env=False, timeout=WAIT_S) as browser:
            form = {"secret": node.tokens["steward"]}
            page = browser.post(f"{node.url}/console", data=form, follow_redirects=True)
        assert page.is_success and "sign-out" in page.text

    in_parallel(sign_in, PARTIES)


def test_revoked_tokens_stay_revoked(scenario: Scenario) -> None:
    for played in scenario.rounds:
        response = scenario.consortium.get(PROVIDER, played.revoked_token, "/v1/datasets")
        assert response.status_code == 401


@pytest.fixture(scope="module")
def mirror(recovery: Recovery) -> str:
    """Bring the auditor's mirror up to date, and provide its directory."""
    consortium = recovery.scenario.consortium
    if not recovery.may_lose("mirror", recovery.scenario.after):
        consortium.sync_mirror()
        return "audit-mirror"
    assert "--mirror" in consortium.sync_mirror(exit_codes=[COULD_NOT_RUN])
    consortium.sync_mirror("--mirror=new-mirror")
    return "new-mirror"


def test_mirror_has_each_receipt_once(scenario: Scenario, mirror: str) -> None:
    query = build_command("concordat", "audit", "sql", "SELECT * FROM receipts")
    receipts = scenario.consortium.run([*query, f"--mirror={mirror}", "--format=csv"])
    for played in scenario.rounds:
        for grant_id in (played.revoked_grant, played.reported.grant_id, played.export_grant):
            assert receipts.count(grant_id) == 1


def test_saved_evidence_bundles_are_confirmed(scenario: Scenario, mirror: str) -> None:
    for played in scenario.rounds:
        command = build_command("concordat", "audit", "check", str(played.bundle))
        command += ["--genesis", "genesis.json", "--ledger", mirror]
        assert played.lookups[0].person in scenario.consortium.run(command)


# Access logs and reports. They come last, so that the usage index is built in the meantime.


@pytest.fixture(scope="module")
def new_index(recovery: Recovery) -> None:
    recovery.scenario.wait_for_index(recovery.finished_ms)


def warns_of_gaps(page: str) -> bool:
    """Return whether the page says that entries may be missing, before any script has run."""
    return '<p class="warning" id="incomplete">' in page


@pytest.mark.usefixtures("new_index")
def test_access_log_lists_each_access(scenario: Scenario, recovery: Recovery) -> None:
    for played in scenario.rounds:
        for access in (*played.lookups, played.reported):
            assert scenario.list_accesses(access.person) == [access.grant_id]


@pytest.mark.usefixtures("new_index")
def test_new_access_is_listed(scenario: Scenario, recovery: Recovery) -> None:
    listed = scenario.list_accesses(recovery.first_person)
    if not listed and recovery.may_lose("ledger time", scenario.after):
        assert warns_of_gaps(scenario.consortium.open_my_data(recovery.first_person))
    else:
        assert listed == [scenario.general_grant]


def are_accesses_missing(recovery: Recovery) -> bool:
    scenario = recovery.scenario
    accesses = [each for played in scenario.rounds for each in (*played.lookups, played.reported)]
    people = [recovery.first_person, *(each.person for each in accesses)]
    return not all(map(scenario.list_accesses, people))


@pytest.mark.usefixtures("new_index")
def test_everybody_is_warned_if_and_only_if_accesses_are_missing(
    scenario: Scenario, recovery: Recovery
) -> None:
    is_missing = are_accesses_missing(recovery)
    for person in (scenario.before.lookups[0].person, scenario.pick_person()):
        assert warns_of_gaps(scenario.consortium.open_my_data(person)) == is_missing


@pytest.mark.usefixtures("new_index")
def test_proof_of_an_access_log_is_valid_or_says_that_it_is_incomplete(
    scenario: Scenario, recovery: Recovery
) -> None:
    consortium = scenario.consortium
    command = page_command(
        "concordat audit check bundle.json --genesis genesis.json --voters",
        {"bundle.json": "log.json"},
        guide="auditing.md",
    )
    is_missing = are_accesses_missing(recovery)

    def verify_current_proof() -> str | None:
        pages = scenario.read_access_log(scenario.before.lookups[0].person)
        oldest = min(pages, key=lambda page: page["period"]["number"])
        (consortium.folder / "log.json").write_text(oldest["proof"])
        voters = consortium.get(PROVIDER, "auditor", "/verify/voters.json")
        (consortium.folder / "voters.json").write_bytes(voters.content)
        output = consortium.run(
            command, exit_codes=[UNCONFIRMED] if is_missing else [VALID, UNCONFIRMED]
        )
        # An index is published every few seconds here, and may overtake the provider's response.
        return None if "There is a newer one" in output else output

    output = wait_for(verify_current_proof, "a proof from the latest usage index")
    assert f"lookup by {CONSUMER}" in output
    awaits_recount = "by nobody yet" in output
    assert is_missing or awaits_recount or "the log is complete up to" in output, output
    assert ("incomplete" in output.lower()) == is_missing, output


@pytest.mark.usefixtures("new_index")
def test_everybody_is_told_of_exports(scenario: Scenario) -> None:
    pages = scenario.read_access_log(scenario.pick_person())
    exports = {each["grant_id"]: each["exports"] for page in pages for each in page["notices"]}
    assert [exports.get(played.export_grant) for played in scenario.rounds] == [1, 1]


@pytest.mark.usefixtures("new_index")
def test_deferred_accesses_are_disclosed_only_when_due(scenario: Scenario) -> None:
    for played in scenario.rounds:
        expected = [played.deferred.grant_id] if scenario.consortium.days_passed else []
        assert scenario.list_accesses(played.deferred.person) == expected


@pytest.mark.usefixtures("new_index")
def test_officer_finds_earlier_recipients(scenario: Scenario, recovery: Recovery) -> None:
    for played in scenario.rounds:
        for access in (played.lookups[-1], played.deferred):
            reason = scenario.list_recipients(access.person)[access.grant_id[:16]]
            assert reason.startswith("Accessed")
