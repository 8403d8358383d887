"""`node.exchange.consumer.balancer`: which node gets a request, and which errors move it on."""

import asyncio
from collections import Counter
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

import pytest

from ledger.types import NodeId
from node.exchange.consumer import balancer
from node.exchange.consumer.balancer import EJECTION_S, Ejection, Failover, LoadBalancer
from node.exchange.errors import ExchangeRefused

A, B, C = (NodeId(bytes([number]) * 32) for number in range(3))


def grant_on(dataset: str) -> Any:
    return SimpleNamespace(request=SimpleNamespace(provider="registry", dataset=dataset))


PEOPLE, CARS = grant_on("people"), grant_on("cars")


class FakeBalancer(LoadBalancer):
    """Has a fixed list of nodes, and a clock that the test advances."""

    def __init__(self, *nodes: NodeId) -> None:
        super().__init__(None)  # type: ignore[arg-type]
        self.nodes = nodes
        self.silent: set[NodeId] = set()
        self.time_s = 0.0

    def is_responsive(self, node_id: NodeId) -> bool:
        return node_id not in self.silent

    def _list_nodes(self, _grant: Any) -> tuple[NodeId, ...]:  # type: ignore[override]
        return self.nodes

    def _now_s(self) -> float:
        return self.time_s


def send(
    nodes: FakeBalancer,
    errors: Mapping[NodeId, list[str]],
    *,
    is_repeatable: bool = True,
    has_short_deadline: bool = False,
    timeout_s: float = 0.0,
) -> tuple[list[NodeId], str]:
    """Return the nodes that got a request, and its outcome. Each fails with its next error."""

    async def run() -> tuple[list[NodeId], str]:
        deadline_s = asyncio.get_running_loop().time() + timeout_s
        failover = Failover(
            nodes,
            PEOPLE,
            key=None,
            is_repeatable=is_repeatable,
            has_short_deadline=has_short_deadline,
            deadline_s=deadline_s,
        )
        tried = []
        try:
            while True:
                tried.append(node_id := await failover.choose_node())
                if not errors.get(node_id):
                    nodes.record_success(node_id, PEOPLE)
                    return tried, "served"
                refusal = ExchangeRefused(errors[node_id].pop(0), "")
                failover.handle_failure(node_id, refusal, is_sent=True)
        except ExchangeRefused as error:
            return tried, error.code

    return asyncio.run(run())


def test_keys_spread_evenly_and_move_only_from_silent_node() -> None:
    nodes, keys = FakeBalancer(A, B, C), [number.to_bytes(2, "big") for number in range(900)]
    before = [nodes.rank(PEOPLE, key)[0] for key in keys]
    assert all(250 < count < 350 for count in Counter(before).values())
    nodes.silent.add(A)
    after = [nodes.rank(PEOPLE, key)[0] for key in keys]
    assert A not in after
    assert all(old in (A, new) for old, new in zip(before, after, strict=True))


@pytest.mark.parametrize("code", balancer.NOT_EXECUTED)
def test_write_moves_after_refusal_that_executed_nothing(code: str) -> None:
    errors = {A: [code], B: [code]}
    assert send(FakeBalancer(A, B, C), errors, is_repeatable=False) == ([A, B, C], "served")


@pytest.mark.parametrize("code", ["provider-unavailable", "not-certified", "source-timeout"])
def test_read_is_repeated_once_and_write_never(code: str) -> None:
    assert send(FakeBalancer(A, B, C), {A: [code]}) == ([A, B], "served")
    assert send(FakeBalancer(A, B, C), {A: [code], B: [code]}) == ([A, B], code)
    assert send(FakeBalancer(A, B, C), {A: [code]}, is_repeatable=False) == ([A], code)


@pytest.mark.parametrize("code", ["grant-revoked", "source-error", "deadline-exceeded"])
def test_denial_or_short_timeout_neither_moves_nor_ejects(code: str) -> None:
    nodes = FakeBalancer(A, B)
    assert send(nodes, {A: [code]}, has_short_deadline=True) == ([A], code)
    assert nodes.list_ejections() == []


def test_failed_source_ejects_node_only_for_its_dataset() -> None:
    nodes = FakeBalancer(A, B)
    send(nodes, {A: ["source-unavailable"]})
    assert nodes.list_ejections() == [Ejection(A, "registry", "people", "source-unavailable")]
    assert (nodes.rank(PEOPLE, None), nodes.rank(CARS, None)) == ([B, A], [A, B])


def test_last_node_is_not_ejected() -> None:
    nodes = FakeBalancer(A, B)
    send(nodes, {A: ["not-ready"], B: ["not-ready"]})
    assert [ejection.node_id for ejection in nodes.list_ejections()] == [A]
    nodes.time_s += EJECTION_S
    nodes.eject(B, PEOPLE, "not-ready")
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
    nodes.record_success(A, PEOPLE)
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


def test_shed_repetition_mentions_the_attempt_that_may_have_read() -> None:
    async def run() -> None:
        failover = Failover(
            FakeBalancer(A, B),
            PEOPLE,
            key=None,
            is_repeatable=True,
            has_short_deadline=False,
            deadline_s=0,
        )
        for code in ("provider-unavailable", "source-overloaded"):
            node_id = await failover.choose_node()
            failover.handle_failure(node_id, ExchangeRefused(code, ""), is_sent=True)
        await failover.choose_node()

    with pytest.raises(ExchangeRefused, match="an earlier attempt may have read"):
        asyncio.run(run())
