"""`balancer`: which node gets a request, and which errors move it on."""

from collections import Counter
from collections.abc import Mapping

import pytest
from support.failover import CARS, PEOPLE, A, B, C, FakeBalancer, send

from ledger.types import NodeId
from node.gateway.exchange.consumer import balancer
from node.gateway.exchange.consumer.balancer import EJECTION_S, Ejection


def test_keys_spread_evenly_and_move_only_from_silent_node() -> None:
    nodes, keys = FakeBalancer(A, B, C), [number.to_bytes(2, "big") for number in range(900)]
    before = [nodes.rank(PEOPLE, key)[0] for key in keys]
    assert all(250 < count < 350 for count in Counter(before).values())
    nodes.silent.add(A)
    after = [nodes.rank(PEOPLE, key)[0] for key in keys]
    assert A not in after
    assert all(old in (A, new) for old, new in zip(before, after, strict=True))


@pytest.mark.parametrize("code", ["grant-revoked", "deadline-exceeded"])
def test_denial_or_short_timeout_neither_moves_nor_ejects(code: str) -> None:
    nodes = FakeBalancer(A, B)
    assert send(nodes, {A: [code]}, has_short_deadline=True) == ([A], code)
    assert nodes.list_ejections() == []


def test_failed_source_ejects_node_only_for_its_dataset() -> None:
    nodes = FakeBalancer(A, B)
    send(nodes, {A: ["source-unavailable"]})
    assert nodes.list_ejections() == [Ejection(A, "registry", "people", "source-unavailable")]
    assert (nodes.rank(PEOPLE, None), nodes.rank(CARS, None)) == ([B, A], [A, B])


def test_node_with_a_slow_disk_ranks_between_healthy_and_ejected_nodes() -> None:
    nodes = FakeBalancer(A, B, C)
    nodes.record_error(A, PEOPLE, "source-unavailable")
    nodes.slow.add(B)
    assert nodes.rank(PEOPLE, None) == [C, B, A]


def test_last_node_is_not_ejected() -> None:
    nodes = FakeBalancer(A, B)
    send(nodes, {A: ["not-ready"], B: ["not-ready"]})
    assert [ejection.node_id for ejection in nodes.list_ejections()] == [A]
    nodes.time_s += EJECTION_S
    nodes.record_error(B, PEOPLE, "not-ready")
    nodes.record_attempt(A, PEOPLE)
    assert [ejection.node_id for ejection in nodes.list_ejections()] == [B]


def test_slow_source_is_named_although_its_repetition_misses_the_deadline() -> None:
    errors = {A: ["source-timeout"], B: ["deadline-exceeded"]}
    assert send(FakeBalancer(A, B), errors) == ([A, B], "source-timeout")


def test_one_request_tests_ejected_node() -> None:
    nodes = FakeBalancer(A, B)
    send(nodes, {A: ["not-ready"]})
    nodes.time_s += EJECTION_S
    assert nodes.rank(PEOPLE, None)[0] == A
    nodes.record_attempt(A, PEOPLE)
    assert nodes.rank(PEOPLE, None)[0] == B
    nodes.record_response(A, PEOPLE)
    assert nodes.rank(PEOPLE, None)[0] == A


def test_overload_is_reported_without_waiting_for_silent_node() -> None:
    nodes = FakeBalancer(A, B, C)
    nodes.silent.add(A)
    errors = {B: ["source-overloaded"], C: ["not-ready"]}
    assert send(nodes, errors, timeout_s=60) == ([B, C], "source-overloaded")


def test_nodes_that_are_not_ready_are_asked_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(balancer, "READY_POLL_S", 0.001)
    assert send(FakeBalancer(A), {A: ["not-ready"] * 2}, timeout_s=60) == ([A] * 3, "served")
    assert send(FakeBalancer(A), {A: ["not-ready"] * 2}) == ([A], "not-ready")


@pytest.mark.parametrize("code", ["consent-required", "source-overloaded"])
def test_refused_test_request_does_not_renew_an_ejection(code: str) -> None:
    nodes = FakeBalancer(A, B)
    send(nodes, {A: ["not-ready"]})
    nodes.time_s += EJECTION_S
    send(nodes, {A: [code]})
    assert nodes.list_ejections() == []


@pytest.mark.parametrize("code", ["source-overloaded", "invalid-call", "busy"])
def test_second_error_does_not_hide_that_the_source_has_failed(code: str) -> None:
    errors = {A: ["source-interrupted"], B: [code]}
    assert send(FakeBalancer(A, B), errors) == ([A, B], "source-interrupted")


def test_sick_node_does_not_end_the_wait_for_an_election(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(balancer, "READY_POLL_S", 0.001)
    errors = {A: ["stale-request"] * 2, B: ["not-ready"]}
    assert send(FakeBalancer(A, B), errors, timeout_s=60) == ([A, B, B], "served")


def call(nodes: FakeBalancer, statuses: Mapping[NodeId, int]) -> int:
    """Call the best node, and return the status with which the service responds to it."""
    node_id = nodes.rank(PEOPLE, None)[0]
    nodes.record_attempt(node_id, PEOPLE)
    nodes.record_response(node_id, PEOPLE, statuses[node_id])
    return statuses[node_id]


@pytest.mark.parametrize("status", [401, 403, 500, 503])
def test_node_whose_service_keeps_failing_gets_one_call_per_ejection(status: int) -> None:
    nodes, statuses = FakeBalancer(A, B), {A: status, B: 200}
    assert [call(nodes, statuses) for _ in range(5)] == [status] * 3 + [200] * 2
    assert nodes.list_ejections() == [Ejection(A, "registry", "people", f"HTTP {status}")]
    for _ in range(2):
        nodes.time_s += EJECTION_S
        assert [call(nodes, statuses) for _ in range(3)] == [status, 200, 200]
    nodes.time_s += EJECTION_S
    assert [call(nodes, {A: 201, B: 200}) for _ in range(2)] == [201, 201]


@pytest.mark.parametrize("statuses", [[404] * 5, [429] * 5, [500, 500, 200, 500, 500]])
def test_other_responses_of_a_service_eject_nobody(statuses: list[int]) -> None:
    nodes = FakeBalancer(A, B)
    for status in statuses:
        call(nodes, {A: status})
    assert nodes.list_ejections() == []


def test_service_that_fails_everywhere_keeps_its_last_node() -> None:
    nodes = FakeBalancer(A, B)
    for _ in range(10):
        call(nodes, {A: 500, B: 500})
    assert [ejection.node_id for ejection in nodes.list_ejections()] == [A]


def test_error_of_a_service_ends_the_ejection_of_the_node_itself() -> None:
    nodes = FakeBalancer(A, B)
    send(nodes, {A: ["not-ready"]})
    nodes.time_s += EJECTION_S
    call(nodes, {A: 500})
    assert nodes.rank(CARS, None) == [A, B]
