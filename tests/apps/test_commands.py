"""Commands that write: each writes once under one `--idempotency-key`, and says what is next."""

import json
from collections.abc import Callable

import pytest
from concordat_client import Client, GrantRequest, Problem
from demo.cluster import DemoFailed, build_command, run

from apps.developing import PURPOSE, Developing

ASKED = ("--field", "name", "--purpose", PURPOSE, "--legal-basis", "dpv:Consent")
COMPANIES = ("tax-office/companies", *ASKED)


def twice(url: str, department: str) -> Callable[..., str]:
    """Gives a command of a department's steward twice; the one record that it writes."""

    def give(*command: str) -> str:
        at = ("--url", url, "--token", f"cct_dev-{department}-steward", "--json")
        key = ("--idempotency-key", " ".join(command[:2]) + command[-1])
        ids = [json.loads(run(build_command("concordat", *command, *key, *at))) for _ in range(2)]
        first, again = (str(each["record_id"]) for each in ids)
        assert first == again
        return first

    return give


@pytest.mark.slow
def test_a_retry_finds_what_its_first_try_wrote(node: Developing) -> None:
    port = int(node.url.rpartition(":")[2])
    desk = twice(node.url, "service-desk")
    office = twice(f"http://127.0.0.1:{port + 5}", "tax-office")
    grant_id = desk("grant", "request", *COMPANIES)
    office("grant", "approve", grant_id)
    desk("grant", "amend", grant_id, *COMPANIES, "--days", "9")
    with pytest.raises(DemoFailed, match="was used for another request"):
        office("grant", "approve", grant_id)  # this key approved the first version
    office("grant", "approve", grant_id[:16])  # the second version: then nothing waits any more
    flood = ("--situation", "a flood")  # without a limit, it keeps that of emergencies
    declared = desk("emergency", "declare", "registry/residents", *ASKED, *flood, "--hours", "4")
    with Client(node.url, node.token) as client:
        shown = client.get_grant(declared)
    assert shown["valid_until_ms"] - shown["valid_from_ms"] == 4 * 3_600_000


def test_a_request_for_a_later_time_is_no_first_try_of_one_for_now(node: Developing) -> None:
    wanted = GrantRequest(
        provider="tax-office",
        dataset="companies",
        fields=["name"],
        purpose=PURPOSE,
        legal_basis="dpv:Consent",
    )
    later = GrantRequest(**wanted, valid_from_ms=2**42)
    with Client(node.url, node.token) as client:
        client.request_grant(later, idempotency_key="later")
        with pytest.raises(Problem, match="was used for another request"):
            client.request_grant(wanted, idempotency_key="later")


@pytest.mark.slow
def test_a_request_that_waits_says_why_the_policy_may_not_decide_it(node: Developing) -> None:
    at = ("--url", node.url, "--token", "cct_dev-service-desk-steward")

    def request(*asked: str) -> str:
        return " ".join(run(build_command("concordat", "grant", "request", *asked, *at)).split())

    few = ("registry/residents", *ASKED, "--rows-max", "100")
    request(*few)
    assert "A second grant with limits is never approved" in request(*few)
    assert "policy" not in request(*COMPANIES)
