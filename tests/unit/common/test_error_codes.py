"""Every error code has a class, and each layer treats the code as its class requires."""

import pytest
from support.failover import A, B, C, FakeBalancer, send

from common.error_codes import ERROR_CODES
from common.statistics.request_counter import classify_unserved
from contracts.error_classes import Denied, Failure, InvalidRequest
from contracts.exchanges import Denial
from node.gateway.exchange.errors import ExchangeRefused
from node.web.handlers.problems import CLASS_HEADER, PROBLEMS, Problem, refusal_problem

FAILURES = [code for code, error in ERROR_CODES.items() if isinstance(error, Failure)]
OTHERS = [code for code in ERROR_CODES if code not in FAILURES]
FAILURES += ["invented-by-a-provider", "unknown-token"]  # no provider may claim the latter

RAISED_BEFORE_THE_READ = (
    "issuer-unavailable",
    "malformed-request",
    "no-source",
    "node-overloaded",
    "not-ready",
    "source-overloaded",
    "source-unavailable",
    "stale-request",
    "tag-key-unavailable",
    "unknown-method",
)
"""A wrong guarantee would execute a call twice, so the test does not take it from the product."""


def count_in_statistics(code: str) -> str | None:
    return classify_unserved(Denial(bytes(32), "desk", bytes(32), code, 1))


@pytest.mark.parametrize("code", sorted({*ERROR_CODES, *PROBLEMS}))
def test_code_has_exactly_one_class(code: str) -> None:
    [error_class] = {type(table[code]) for table in (ERROR_CODES, PROBLEMS) if code in table}
    assert error_class in (Denied, InvalidRequest, Failure)


@pytest.mark.parametrize("kind", PROBLEMS)
def test_only_failures_have_a_server_error_status(kind: str) -> None:
    response = Problem(kind, "").response()
    assert (response.status_code >= 500) == response.headers[CLASS_HEADER].startswith("failure")


@pytest.mark.parametrize("code", OTHERS)
def test_denial_or_invalid_request_is_final(code: str) -> None:
    response = refusal_problem(ExchangeRefused(code, "")).response()
    statuses = (403,) if isinstance(ERROR_CODES[code], Denied) else (400, 404, 413, 422)
    assert response.status_code in statuses
    nodes = FakeBalancer(A, B)
    assert send(nodes, {A: [code]}) == ([A], code)
    assert nodes.list_ejections() == []
    assert count_in_statistics(code) == "denied"


@pytest.mark.parametrize("code", FAILURES)
def test_failure_is_reported_as_one(code: str) -> None:
    response = refusal_problem(ExchangeRefused(code, "")).response()
    assert response.status_code in (502, 503, 504)
    assert ("Retry-After" in response.headers) == (response.status_code == 503)
    assert count_in_statistics(code) == "failed"


@pytest.mark.parametrize("code", [code for code in FAILURES if code != "deadline-exceeded"])
def test_failure_moves_a_read_but_never_repeats_a_write(code: str) -> None:
    assert send(FakeBalancer(A, B, C), {A: [code]}) == ([A, B], "served")
    read = send(FakeBalancer(A, B, C), {A: [code], B: [code]})
    write = send(FakeBalancer(A, B, C), {A: [code], B: [code]}, is_repeatable=False)
    if code not in RAISED_BEFORE_THE_READ:
        assert (read, write) == (([A, B], code), ([A], code))
    else:
        assert read == write == ([A, B, C], "served")


@pytest.mark.parametrize("code", FAILURES)
def test_failure_ejects_unless_the_node_is_not_at_fault(code: str) -> None:
    nodes = FakeBalancer(A, B)
    send(nodes, {A: [code]})
    is_overload = code in ("busy", "node-overloaded", "quota-exceeded", "source-overloaded")
    is_blameless = is_overload or code in ("cancelled", "epoch-mismatch", "no-leader")
    assert [each.node_id for each in nodes.list_ejections()] == ([] if is_blameless else [A])
    if "source" in code:
        assert all(each.dataset == "people" for each in nodes.list_ejections())


@pytest.mark.parametrize(
    ("code", "header"),
    [
        ("grant-revoked", "denial"),
        ("query-refused", "invalid-request"),
        ("not-yet-valid", "failure"),
        ("source-rate-limited", "failure"),
        ("no-source", "failure; not-executed"),
        ("not-ready", "failure; transient; not-executed"),
        ("invented-by-a-provider", "failure"),
    ],
)
def test_response_states_the_class(code: str, header: str) -> None:
    assert refusal_problem(ExchangeRefused(code, "")).response().headers[CLASS_HEADER] == header
