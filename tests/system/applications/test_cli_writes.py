"""Write commands honour `--idempotency-key` and report the next action."""

import json
from collections.abc import Callable

import pytest
from click.testing import CliRunner
from concordat_client import Client, GrantRequest, Problem
from support.cluster import DemoFailed, build_command, run
from support.dev_consortium import PURPOSE, DevConsortium
from support.write_load import wait_for

from cli.main import main

pytestmark = pytest.mark.slow

REQUEST_OPTIONS = ("--field", "name", "--purpose", PURPOSE, "--legal-basis", "dpv:PublicInterest")
COMPANIES = ("tax-office/companies", *REQUEST_OPTIONS)


def repeating_runner(url: str, department: str) -> Callable[..., str]:
    """Return a function that runs a steward's command twice and returns its one record ID."""

    def run_twice(*command: str) -> str:
        at = ("--url", url, "--token", f"cct_dev-{department}-steward", "--format=json")
        key = ("--idempotency-key", " ".join(command[:2]) + command[-1])
        ids = [json.loads(run(build_command("concordat", *command, *key, *at))) for _ in range(2)]
        first, again = (str(each["record_id"]) for each in ids)
        assert first == again
        return first

    return run_twice


def test_retried_command_returns_original_record(node: DevConsortium) -> None:
    port = int(node.url.rpartition(":")[2])
    desk = repeating_runner(node.url, "service-desk")
    office = repeating_runner(f"http://127.0.0.1:{port + 5}", "tax-office")
    grant_id = desk("grant", "request", *COMPANIES)
    office("grant", "approve", "--version=1", grant_id)
    desk("grant", "amend", grant_id, "--days", "9")
    with pytest.raises(DemoFailed, match="was used for another request"):
        office("grant", "approve", "--version=2", grant_id)  # this key approved version 1
    office("grant", "approve", "--version=2", grant_id[:16])
    # without an explicit limit, the default for emergencies applies
    flood = ("--situation", "a flood")
    declared = desk(
        "emergency", "declare", "registry/residents", *REQUEST_OPTIONS, *flood, "--hours", "4"
    )
    with Client(node.url, node.token) as client:
        shown = client.get_grant(declared)
    assert shown["valid_until_ms"] - shown["valid_from_ms"] == 4 * 3_600_000


def test_idempotency_key_is_rejected_for_different_start_time(node: DevConsortium) -> None:
    wanted = GrantRequest(
        provider="tax-office",
        dataset="companies",
        fields=["name"],
        purpose=PURPOSE,
        legal_basis="dpv:PublicInterest",
    )
    later = GrantRequest(**wanted, valid_from_ms=2**42)
    with Client(node.url, node.token) as client:
        client.request_grant(later, idempotency_key="later")
        with pytest.raises(Problem, match="was used for another request"):
            client.request_grant(wanted, idempotency_key="later")


def test_pending_request_explains_why_policy_cannot_approve_it(node: DevConsortium) -> None:
    at = ("--url", node.url, "--token", "cct_dev-service-desk-steward")

    def request(*asked: str) -> str:
        return " ".join(run(build_command("concordat", "grant", "request", *asked, *at)).split())

    few = ("registry/residents", *REQUEST_OPTIONS, "--rows-max", "100")
    request(*few)
    assert "A steward decides a second grant with limits" in request(*few, "--description=more")
    assert "policy" not in request(*COMPANIES)


def test_emergency_is_not_presented_as_a_matter_for_the_policy(node: DevConsortium) -> None:
    registry_url = f"http://127.0.0.1:{int(node.url.rpartition(':')[2]) + 4}"
    declare = ["emergency", "declare", "registry/residents", *REQUEST_OPTIONS, "--situation=a fire"]
    declared = CliRunner().invoke(main, [*declare, "--url", node.url, "--token", node.token])
    assert "must confirm" in declared.output and "policy" not in declared.output

    emergency_id = declared.stdout.split()[1]
    token = "cct_dev-registry-steward"
    with Client(registry_url, token) as registry:
        wait_for(lambda: emergency_id in str(list(registry.list_grants())), "the declaration")
    simulated = CliRunner().invoke(
        main,
        ["policy", "simulate", "residents", "-", "--url", registry_url, "--token", token],
        input="permit(principal, action, resource);",
    )
    assert node.grant_id[:16] in simulated.output and emergency_id[:16] not in simulated.output


def test_row_filter_and_modes_are_requested_tightened_and_kept(node: DevConsortium) -> None:
    def grant(department: str, *words: str, exit_code: int = 0) -> str:
        offset = 4 if department == "registry" else 0
        url = f"http://127.0.0.1:{int(node.url.rpartition(':')[2]) + offset}"
        at = ("--url", url, "--token", f"cct_dev-{department}-steward")
        result = CliRunner().invoke(main, ["grant", *words, *at])
        assert result.exit_code == exit_code, result.output
        return " ".join((result.stderr if exit_code else result.stdout).split())

    terms = ("registry/residents", *REQUEST_OPTIONS)
    refused = grant("service-desk", "request", *terms, "--where=id_number=SYN-1", exit_code=3)
    assert "id_number identifies people" in refused
    wide = ("--mode=export", "--mode=search", "--where=born>=1950-01-01", "--format=json")
    grant_id = json.loads(grant("service-desk", "request", *terms, *wide))["record_id"]
    assert "can download everybody" in grant("registry", "show", grant_id)
    tighter = ("--mode=search", "--where=registered=null", "--where=born>=1900-01-01")
    approved = grant("registry", "approve", grant_id, "--version=1", *tighter)
    assert "can search everybody" in approved
    assert (
        "search by conditions Originally requested: search by conditions, download in full"
        in approved
    )
    assert (
        "born is at least “1950-01-01” and registered has no value Originally requested" in approved
    )
    shown = json.loads(grant("service-desk", "show", grant_id, "--format=json"))
    for version, options, row_filter in ((2, (), shown["row_filter"]), (3, ("--all-rows",), [])):
        grant("service-desk", "amend", grant_id, "--days=9", *options)
        pending = json.loads(grant("service-desk", "show", grant_id, "--format=json"))["pending"]
        assert pending["request"]["row_filter"] == row_filter
        assert pending["request"]["modes"] == ["search"]
        grant("service-desk", "retract", grant_id, f"--version={version}", "--reason=a test")
