"""Each client's scenario gives the same results through two nodes, or the nodes say why not.

Each service is published with one command, from the description that its server generates. Every
run has a new server, and all share one consortium. `pytest -rP` shows the outcome of each step.
"""

import base64
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache

import pytest
from msgspec.structs import replace
from support.interop_tools import REAL_SERVERS
from support.requirements import needs_file
from support.service_gateway import APPLICATION_TOKEN, PROVIDER, Gateway, run_gateway

from differential.comparison import (
    WITHHELD_FIELD,
    Outcome,
    compare,
    find_persons,
    normalize,
    reveals_canary,
)
from differential.pairs import Call, Kinto, Pair, RestFramework, Run, Spyne

pytestmark = pytest.mark.interop

PAIRS = {pair.name: pair for pair in (Kinto, RestFramework, Spyne)}
NON_PERSONAL = ["kinto-internal", "drf-internal", "spyne-internal"]
PERSONAL = ["kinto-personal", "drf-personal", "spyne-personal"]
WITHHOLDING = ["kinto-withheld", "drf-withheld"]
"""Personal services whose grant has every field but the diagnosis."""

OPTIONS = {
    "kinto-personal": ["--identifier=card"],
    "kinto-withheld": [
        "--identifier=card",
        # Kinto's description has no schema for records.
        "--field=*_record.diagnosis=$.data.diagnosis",
        "--field=*_records.diagnosis=$.data[*].diagnosis",
        "--omit=batch",
    ],
    "drf-personal": ["--identifier=card", "--identifier=holder"],
    "drf-withheld": ["--identifier=card", "--identifier=holder"],
    "spyne-personal": ["--identifier=card"],
}
"""Further arguments of `concordat dataset add-service`."""

DECLARATIONS = {
    "kinto-withheld": [
        "--operation get_records --parameter district --parameter card",
        "--operation get_records --parameter like_diagnosis",  # a mistake, which must do no harm
        "--operation patch_record --request-type application/merge-patch+json",
        "--operation patch_record --request-type application/json-patch+json",
        "--operation delete_record --request-type application/json",
    ]
}
"""Arguments of `concordat dataset declare`, for what the client sends and the description lacks."""

QUOTING_ERROR = Outcome.BODY_WITHHELD, "an error could quote the withheld field"
HTML_ERROR = Outcome.BODY_WITHHELD, "an HTML page cannot be searched for persons"
CONDITIONAL_READ = Outcome.UNCONDITIONAL, "a 304 would confirm a guess of the whole record"
UNDECLARED = Outcome.REFUSED, "an undeclared parameter could reveal the withheld field"
NAMES_FIELD = Outcome.REFUSED, "the request refers to the withheld field"

DIFFERENCES: dict[str, dict[str, tuple[Outcome, str]]] = {
    "drf-personal": {"server error": HTML_ERROR},
    "kinto-withheld": {
        "collection timestamp": (Outcome.HEADER_WITHHELD, "an ETag could be a digest of the field"),
        "get missing": QUOTING_ERROR,
        "filter with operator": UNDECLARED,
        "invalid query": QUOTING_ERROR,
        "not modified": CONDITIONAL_READ,
        "batch": (Outcome.REFUSED, "not published, because its responses have whole records"),
        "sort by diagnosis": NAMES_FIELD,
        "filter by diagnosis": NAMES_FIELD,
        "create again": QUOTING_ERROR,
        "patch if stale": QUOTING_ERROR,
        "copy diagnosis": NAMES_FIELD,
        "delete if stale": QUOTING_ERROR,
    },
    "drf-withheld": {
        "get missing": QUOTING_ERROR,
        "not modified": CONDITIONAL_READ,
        "not acceptable": QUOTING_ERROR,
        "page out of range": QUOTING_ERROR,
        "undeclared parameter": UNDECLARED,
        "redirect": (Outcome.HEADER_WITHHELD, "a Location could contain a withheld value"),
        "server error": QUOTING_ERROR,
        "unavailable": QUOTING_ERROR,
        "sort by diagnosis": NAMES_FIELD,
        "filter by diagnosis": NAMES_FIELD,
        "diagnosis in cursor": (Outcome.REFUSED, "the cursor encodes a withheld value"),
        "create again": QUOTING_ERROR,
        "patch if stale": QUOTING_ERROR,
    },
}
"""Every step that differs by more than the withheld field, with its outcome and the reason."""


@dataclass(frozen=True)
class Trial:
    """A scenario that was run both ways."""

    direct: Run
    relayed: Run
    grant_id: str


RunTrial = Callable[[str], Trial]


@pytest.fixture(scope="module")
def gateway(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateway]:
    needs_file(str(REAL_SERVERS))
    with run_gateway(tmp_path_factory.mktemp("gateway")) as running:
        yield running


@pytest.fixture(scope="module")
def run_trial(gateway: Gateway, tmp_path_factory: pytest.TempPathFactory) -> RunTrial:
    """Provide a function that runs a service's scenario when a test first needs it."""

    @cache
    def run_directly(name: str) -> tuple[Pair, Run]:
        pair = PAIRS[name](tmp_path_factory.mktemp(name))
        credentials = base64.b64encode(":".join(pair.credentials or ("", "")).encode()).decode()
        with pair.serve() as url:
            return pair, pair.run_client(url, f"Basic {credentials}", url)

    @cache
    def run_both_ways(service: str) -> Trial:
        pair, direct = run_directly(service.partition("-")[0])
        with pair.serve() as url:
            grant_id = share(gateway, pair, service, url)
            base_url = gateway.get_base_url(service)
            relayed = pair.run_client(base_url, f"Bearer {APPLICATION_TOKEN}", url)
        return Trial(direct, relayed, grant_id)

    return run_both_ways


def share(gateway: Gateway, pair: Pair, service: str, url: str) -> str:
    """Publish and grant the service at `url`, and return the grant's ID."""
    description, options = url + pair.description_path, OPTIONS.get(service, [])
    gateway.publish(service, description, url, *options, personal=service not in NON_PERSONAL)
    if pair.credentials:
        gateway.set_credentials(service, *pair.credentials)
    fields = gateway.list_fields(service)
    if service in WITHHOLDING:
        fields = [field for field in fields if not field.endswith(f".{WITHHELD_FIELD}")]
    modes = [] if service in NON_PERSONAL else ["lookup", "search"]
    grant_id = gateway.grant(service, fields, modes)
    for arguments in DECLARATIONS.get(service, []):
        gateway.run(PROVIDER, "dataset", "declare", service, *arguments.split())
    return grant_id


def list_calls(run: Run) -> list[tuple[str, Call]]:
    return [(name, call) for name, step in run.steps.items() for call in step.calls]


@pytest.mark.parametrize("service", NON_PERSONAL)
def test_direct_steps_fail_only_when_the_server_refuses(run_trial: RunTrial, service: str) -> None:
    """A broken step would fail in the same way through the nodes, and count as identical."""
    for name, step in run_trial(service).direct.steps.items():
        if isinstance(step.result, dict) and "raised" in step.result:
            assert step.calls and step.calls[-1].status >= 400, name


@pytest.mark.parametrize("service", NON_PERSONAL + PERSONAL + WITHHOLDING)
def test_steps_are_identical_or_differ_as_announced(
    run_trial: RunTrial, service: str, subtests: pytest.Subtests
) -> None:
    trial, differences = run_trial(service), DIFFERENCES.get(service, {})
    direct, relayed = normalize(trial.direct).steps, normalize(trial.relayed).steps
    assert differences.keys() <= direct.keys()
    outcomes = {}
    for name in direct:
        with subtests.test(name):
            outcome = outcomes[name] = compare(direct[name], relayed[name])
            bodies = [call.body for call in relayed[name].calls]
            if name in differences:
                expected, reason = differences[name]
                assert outcome is expected, f"{reason}: {bodies}"
            elif service in WITHHOLDING:
                assert outcome in (Outcome.IDENTICAL, Outcome.FILTERED), str(bodies)
            else:
                assert outcome is Outcome.IDENTICAL, str(bodies)
    for outcome in Outcome:
        if names := [name for name in outcomes if outcomes[name] is outcome]:
            print(f"{service}: {len(names)} of {len(direct)} {outcome.name}: {', '.join(names)}")


@pytest.mark.parametrize("service", NON_PERSONAL + PERSONAL + WITHHOLDING)
def test_server_ends_in_the_same_state(run_trial: RunTrial, service: str) -> None:
    trial = run_trial(service)
    assert normalize(trial.relayed).state == normalize(trial.direct).state


@pytest.mark.parametrize("service", PERSONAL + WITHHOLDING)
def test_access_logs_list_exactly_the_calls_in_which_a_person_appears(
    gateway: Gateway, run_trial: RunTrial, service: str
) -> None:
    trial = run_trial(service)
    calls = {
        call.headers["concordat-receipt"]: call
        for _, call in list_calls(trial.relayed)
        if "concordat-error" not in call.headers
    }
    if service.startswith("kinto"):
        # No person is located in a request body that has no schema. Such a call is a search.
        calls = {receipt: replace(call, request_body="") for receipt, call in calls.items()}
    persons = {person for _, call in list_calls(trial.direct) for person in find_persons(call)}
    assert persons
    for person in sorted(persons):
        expected = [receipt for receipt, call in calls.items() if person in find_persons(call)]
        entries = gateway.list_accesses(person, trial.grant_id)
        assert [calls[each] for each in entries if each in calls and each not in expected] == []

        # A person who appears only in a write's response is on a second receipt.
        remaining = [calls[each] for each in expected if each not in entries]
        assert all("idempotency-key" in call.headers for call in remaining), person
        assert len(entries) == len(expected), person


@pytest.mark.parametrize("service", WITHHOLDING)
def test_canary_is_in_no_header_body_or_cursor(run_trial: RunTrial, service: str) -> None:
    trial = run_trial(service)
    assert [name for name, call in list_calls(trial.relayed) if reveals_canary(str(call))] == []

    # The search does find the canary in the server's own cursor.
    second_page = trial.direct.steps["sort by diagnosis"].calls[1]
    assert reveals_canary(second_page.url)
