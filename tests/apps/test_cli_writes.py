"""Write commands honour `--idempotency-key` and report the next action."""

import json
from collections.abc import Callable

import pytest
from concordat_client import Client, GrantRequest, Problem
from demo.cluster import DemoFailed, build_command, run

from apps.dev_consortium import PURPOSE, DevConsortium

REQUEST_OPTIONS = ("--field", "name", "--purpose", PURPOSE, "--legal-basis", "dpv:PublicInterest")
COMPANIES = ("tax-office/companies", *REQUEST_OPTIONS)


def repeating_runner(url: str, department: str) -> Callable[..., str]:
    """Return a function that runs a steward's command twice and returns its one record ID."""

    def run_twice(*command: str) -> str:
        at = ("--url", url, "--token", f"cct_dev-{department}-steward", "--json")
        key = ("--idempotency-key", " ".join(command[:2]) + command[-1])
        ids = [json.loads(run(build_command("concordat", *command, *key, *at))) for _ in range(2)]
        first, again = (str(each["record_id"]) for each in ids)
        assert first == again
        return first

    return run_twice


@pytest.mark.slow
def test_retried_command_returns_original_record(node: DevConsortium) -> None:
    port = int(node.url.rpartition(":")[2])
    desk = repeating_runner(node.url, "service-desk")
    office = repeating_runner(f"http://127.0.0.1:{port + 5}", "tax-office")
    grant_id = desk("grant", "request", *COMPANIES)
    office("grant", "approve", "--version=1", grant_id)
    desk("grant", "amend", grant_id, *COMPANIES, "--days", "9")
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


@pytest.mark.slow
def test_pending_request_explains_why_policy_cannot_approve_it(node: DevConsortium) -> None:
    at = ("--url", node.url, "--token", "cct_dev-service-desk-steward")

    def request(*asked: str) -> str:
        return " ".join(run(build_command("concordat", "grant", "request", *asked, *at)).split())

    few = ("registry/residents", *REQUEST_OPTIONS, "--rows-max", "100")
    request(*few)
    assert "A second grant with limits is never approved" in request(*few)
    assert "policy" not in request(*COMPANIES)
