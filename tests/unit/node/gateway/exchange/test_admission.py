"""Admission control, against a model of an event loop that advances all exchanges together."""

import asyncio
import math
import random
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from statistics import median
from unittest.mock import Mock

import pytest
from support import event_loop

from node.gateway.exchange import admission
from node.gateway.exchange.admission import (
    SLOTS_MIN,
    TICK_S,
    AdmissionController,
    AdmissionQueue,
    Ticket,
)

STEPS = 20
"""The loop iterations over which an exchange's CPU time is spread."""

REFUSAL_COST = 0.1
"""The CPU time of a refusal, relative to that of an exchange."""


@dataclass
class Request:
    sent_s: float
    timeout_s: float = 2.0
    caller: str = "portal"
    source_s: float = 0.0
    steps: int = 0
    resumes_s: float = 0.0
    latency_s: float = math.inf
    is_shed: bool = False

    @property
    def is_in_time(self) -> bool:
        return not self.is_shed and self.latency_s <= self.timeout_s


def arrivals(rate: float, end_s: float, *, start_s: float = 0.0) -> list[float]:
    generator = random.Random(1)
    return [generator.uniform(start_s, end_s) for _ in range(round(rate * (end_s - start_s)))]


class NodeModel:
    def __init__(self, capacity_per_s: float) -> None:
        self.cost_s = 1 / capacity_per_s
        self.now_s = 0.0
        self.queue = AdmissionQueue()
        self.running: dict[Ticket, Request] = {}

    def serve(self, requests: Sequence[Request], *, pause: tuple[float, float] = (0, 0)) -> None:
        pending = deque(sorted(requests, key=lambda request: request.sent_s))
        while pending or self.running:
            started_s = self.now_s
            while pending and pending[0].sent_s <= started_s:
                self.receive(pending.popleft())
            for ticket, request in list(self.running.items()):
                if request.resumes_s <= self.now_s:
                    self.advance(ticket, request)
            self.now_s = max(self.now_s, started_s + TICK_S)
            if pause[0] <= self.now_s < pause[1]:
                self.now_s = pause[1]
            if self.queue.needs_ticks:
                self.queue.tick(self.now_s, elapsed_s=self.now_s - started_s)

    def receive(self, request: Request) -> None:
        def decide() -> None:
            if ticket.started_s is None:
                self.now_s += REFUSAL_COST * self.cost_s
                request.is_shed, request.latency_s = True, self.now_s - request.sent_s
            else:
                self.running[ticket] = request

        ticket = Ticket(request.caller, self.now_s + request.timeout_s, decide)
        self.queue.add(ticket, self.now_s)

    def advance(self, ticket: Ticket, request: Request) -> None:
        self.now_s += self.cost_s / STEPS
        request.steps += 1
        if request.steps == STEPS // 2:
            request.resumes_s = self.now_s + request.source_s
        elif request.steps == STEPS:
            request.latency_s = self.now_s - request.sent_s
            del self.running[ticket]
            self.queue.remove(ticket, self.now_s)


def count_missed(requests: Sequence[Request]) -> int:
    return sum(not request.is_in_time for request in requests)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("capacity", "timeout_s", "source_s"),
    [(87, 2, 0), (87, 10, 0), (87, 0.5, 0), (15, 2, 0), (250, 2, 0), (87, 10, 3)],
)
def test_twice_the_capacity(capacity: int, timeout_s: float, source_s: float) -> None:
    requests = [Request(at, timeout_s, source_s=source_s) for at in arrivals(2 * capacity, 30)]
    node = NodeModel(capacity)
    node.serve(requests)
    assert sum(request.is_in_time for request in requests) >= 0.7 * capacity * node.now_s
    assert median(x.latency_s for x in requests if x.is_shed) < timeout_s / 10


def test_model_collapses_if_everything_is_admitted(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SLOTS_MIN", "SLOTS_MAX"):
        monkeypatch.setattr(admission, name, 10**6)
    requests = [Request(at) for at in arrivals(2 * 87, 15)]
    NodeModel(87).serve(requests)
    assert sum(request.is_in_time for request in requests) < 0.2 * 87 * 15


@pytest.mark.parametrize(("size", "timeout_s"), [(100, 2), (600, 10)])
def test_burst_that_fits_its_deadline_is_served(size: int, timeout_s: float) -> None:
    requests = [Request(1, timeout_s, "batch") for _ in range(size)]
    requests += [Request(at) for at in arrivals(10, 10)]
    NodeModel(87).serve(requests)
    assert count_missed(requests) == 0


@pytest.mark.parametrize("times", [[1.0] * 500, arrivals(170, 10)], ids=["burst", "flood"])
@pytest.mark.parametrize("timeout_s", [0.1, 2, 5])
def test_one_callers_excess_sheds_nobody_else(times: list[float], timeout_s: float) -> None:
    excess = [Request(at, timeout_s, "batch") for at in times]
    others = [Request(at) for at in arrivals(10, 10)]
    NodeModel(87).serve(excess + others)
    assert any(request.is_shed for request in excess)
    assert count_missed(others) == 0


def test_short_deadlines_do_not_shed_the_same_callers_other_requests() -> None:
    hasty = [Request(at, 0.1) for at in arrivals(120, 10)]
    others = [Request(at) for at in arrivals(40, 10)]
    NodeModel(87).serve(hasty + others)
    assert any(request.is_shed for request in hasty)
    assert count_missed(others) == 0


@pytest.mark.parametrize("source_s", [0.3, 1.5, 8])
def test_slow_source_sheds_nobody(source_s: float) -> None:
    slow = [Request(at, 10, source_s=source_s) for at in arrivals(50, 15)]
    others = [Request(at) for at in arrivals(15, 15)]
    NodeModel(87).serve(slow + others)
    assert count_missed(slow + others) == 0


def test_pause_is_not_mistaken_for_a_low_capacity() -> None:
    requests = [Request(at, 10) for at in [1.9] * 30 + arrivals(50, 15)]
    NodeModel(87).serve(requests, pause=(2, 7))
    assert count_missed(requests) == 0


def test_slow_machine_serves_whatever_it_can_finish() -> None:
    requests = [Request(at, 10) for at in range(0, 80, 8) for _ in range(20)]
    NodeModel(3).serve(requests)
    assert count_missed(requests) == 0


def test_nothing_is_shed_once_the_overload_has_ended() -> None:
    overload = [Request(at) for at in arrivals(170, 10)]
    later = [Request(at) for at in arrivals(50, 20, start_s=10.5)]
    NodeModel(87).serve(overload + later)
    assert count_missed(overload) > 0
    assert count_missed(later) == 0


def test_earlier_shortage_of_cpu_time_is_forgotten() -> None:
    node = NodeModel(5)
    node.serve([Request(at) for at in arrivals(10, 10)])
    node.cost_s = 1 / 87
    burst = [Request(20) for _ in range(100)]
    node.serve(burst)
    assert count_missed(burst) == 0


def test_controller_passes_on_the_slots_of_exchanges_that_hang() -> None:
    async def scenario() -> None:
        controller = AdmissionController(Mock())
        due_s = asyncio.get_running_loop().time() + 30
        for _ in range(SLOTS_MIN + 1):
            assert await controller.acquire("portal", due_s=due_s) is not None

    event_loop.run(scenario())


def test_requests_that_stop_waiting_take_no_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        controller, now = AdmissionController(Mock()), asyncio.get_running_loop().time
        acquire = partial(controller.acquire, "portal")
        first, *_ = [await acquire(due_s=now()) for _ in range(SLOTS_MIN)]
        cancelled = asyncio.create_task(acquire(due_s=now() + 30))
        await asyncio.sleep(0)
        assert await acquire(due_s=now() + 0.02) is None
        cancelled.cancel()
        await asyncio.wait([cancelled])
        assert first is not None
        controller.release(first)
        assert await acquire(due_s=now()) is not None

    monkeypatch.setattr(admission, "TICK_S", 60)  # no lease expires
    event_loop.run(scenario())
