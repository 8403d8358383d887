"""Each client's scenario gives the same results through two nodes.

Each service is published with one command, from the description that its server generates. Every
run has a new server, and all share one consortium.
"""

import base64
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache

import httpx2
import pytest
from support.interop_tools import REAL_SERVERS
from support.requirements import needs_file
from support.service_gateway import APPLICATION_TOKEN, PROVIDER, Gateway, run_gateway

from conformance.differential.comparison import assert_identical, find_persons, normalize
from conformance.differential.pairs import Call, Gitea, Kinto, Pair, RestFramework, Run, Spyne
from contracts.catalogue import FIELDS_MAX

pytestmark = pytest.mark.interop

PAIRS = {pair.name: pair for pair in (Gitea, Kinto, RestFramework, Spyne)}
NON_PERSONAL = ["gitea-internal", "kinto-internal", "drf-internal", "spyne-internal"]
PERSONAL = ["gitea-personal", "kinto-personal", "drf-personal", "spyne-personal"]

OPTIONS = {
    "gitea-personal": ["--identifier=username", "--subject-kind=local"],
    "drf-personal": ["--identifier=card", "--identifier=holder"],
    "spyne-personal": ["--identifier=card"],
}
"""Further arguments of `concordat dataset add-service`."""

GITEA_DECLARATION = ["--operation=*{filepath}", "--operation=*branches/{branch}", "--slashes"]
"""Arguments of `concordat dataset declare`, because OpenAPI cannot describe slashes in a value."""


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
    for start in range(0, len(fields), FIELDS_MAX):  # Gitea has more than one grant can name.
        grant_id = gateway.grant(service, fields[start : start + FIELDS_MAX])
    if isinstance(pair, Gitea):
        gateway.run(PROVIDER, "dataset", "declare", service, *GITEA_DECLARATION)
    return grant_id


def list_calls(run: Run) -> list[tuple[str, Call]]:
    return [(name, call) for name, step in run.steps.items() for call in step.calls]


@pytest.mark.parametrize("service", NON_PERSONAL)
def test_direct_steps_fail_only_when_the_server_refuses(run_trial: RunTrial, service: str) -> None:
    """A broken step would fail in the same way through the nodes, and count as identical."""
    for name, step in run_trial(service).direct.steps.items():
        if isinstance(step.result, dict) and "raised" in step.result:
            assert step.calls and step.calls[-1].status >= 400, name


@pytest.mark.parametrize("service", NON_PERSONAL + PERSONAL)
def test_steps_are_identical(run_trial: RunTrial, service: str, subtests: pytest.Subtests) -> None:
    trial = run_trial(service)
    direct, relayed = normalize(trial.direct).steps, normalize(trial.relayed).steps
    for name in direct:
        with subtests.test(name):
            assert_identical(direct[name], relayed[name])


@pytest.mark.parametrize("service", NON_PERSONAL + PERSONAL)
def test_server_ends_in_the_same_state(run_trial: RunTrial, service: str) -> None:
    trial = run_trial(service)
    assert normalize(trial.relayed).state == normalize(trial.direct).state


# Kinto's description has no schema for records, so it gets no locators.
@pytest.mark.parametrize("service", ["drf-personal", "spyne-personal"])
def test_access_logs_list_exactly_the_calls_in_which_a_person_appears(
    gateway: Gateway, run_trial: RunTrial, service: str
) -> None:
    trial = run_trial(service)
    calls = {
        call.headers["concordat-receipt"]: call
        for _, call in list_calls(trial.relayed)
        if "concordat-error" not in call.headers
    }
    persons = {person for _, call in list_calls(trial.direct) for person in find_persons(call)}
    assert persons
    for person in sorted(persons):
        expected = [receipt for receipt, call in calls.items() if person in find_persons(call)]
        entries = gateway.list_accesses(person, trial.grant_id)
        assert [calls[each] for each in entries if each in calls and each not in expected] == []

        # A person who appears only in a write's response gets no entry.
        remaining = [calls[each] for each in expected if each not in entries]
        assert all("idempotency-key" in call.headers for call in remaining), person
        assert not any(person in f"{call.url} {call.request_body}" for call in remaining), person
        assert len(entries) == len(expected) - len(remaining), person


def test_consumer_cannot_act_as_another_user_of_gitea(
    gateway: Gateway, run_trial: RunTrial
) -> None:
    """Its description declares `sudo` as a credential, which an administrator may use."""
    run_trial("gitea-internal")
    url = f"{gateway.get_base_url('gitea-internal')}/user?sudo=bob"
    response = httpx2.get(url, auth=("", APPLICATION_TOKEN), timeout=60)
    assert response.headers["concordat-error"] == "invalid-call"
