"""`bulkhead`, against simulated sources in virtual time."""

import asyncio
import random
import selectors
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Executor, Future
from dataclasses import dataclass
from statistics import median
from typing import Any

import pytest

from node.gateway.exchange.provider.bulkhead import NODE_SLOTS_MAX, Bulkheads, SourceOverloaded
from node.gateway.sources.base import CONCURRENCY_MAX
from node.replication.runtime.metrics import Metrics

Register = Callable[[], Awaitable[object]]

RECEIPT_S = 0.05
"""The part of a deadline that is needed after the read."""


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """Advances its clock instead of waiting."""

    def __init__(self) -> None:
        self.now_s = 0.0
        loop = self

        class Selector(selectors.SelectSelector):
            def select(self, timeout: float | None = None) -> list[Any]:
                assert timeout is not None, "every task waits for ever"
                loop.now_s += timeout
                return []

        super().__init__(Selector())

    def time(self) -> float:
        return self.now_s


class TaskExecutor(Executor):
    """Runs coroutine functions in tasks, which stand in for threads."""

    def submit(self, function: Any, /, *arguments: Any, **_: Any) -> Future[Any]:
        future: Future[Any] = Future()
        task = asyncio.ensure_future(function(*arguments))
        task.add_done_callback(lambda _: future.set_result(None))
        return future


def simulate(main: Coroutine[Any, Any, Any]) -> Any:
    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        return runner.run(main)


def now_s() -> float:
    return asyncio.get_running_loop().time()


@dataclass(frozen=True)
class Outcome:
    kind: str  # "ok", "late" or "shed"
    started_s: float
    duration_s: float


class Provider:
    """Sends requests through bulkheads."""

    def __init__(self, concurrency_max: int = 16, timeout_s: float = 10.0) -> None:
        self.metrics = Metrics()
        self.bulkheads = Bulkheads(self.metrics, TaskExecutor())
        self.defaults = {
            "dataset": "people",
            "concurrency_max": concurrency_max,
            "consumer": "portal",
            "workload": "short",
            "timeout_s": timeout_s,
        }

    async def request(self, register: Register, **options: Any) -> Outcome:
        options, started_s = self.defaults | options, now_s()
        try:
            async with self.bulkheads.slot(**options) as slot:
                await slot.run(register)
        except SourceOverloaded:
            return Outcome("shed", started_s, now_s() - started_s)
        duration_s = now_s() - started_s
        is_late = duration_s + RECEIPT_S > options.get("remaining_s", options["timeout_s"])
        return Outcome("late" if is_late else "ok", started_s, duration_s)

    def start(self, count: int, register: Register, **options: Any) -> list[asyncio.Task[Outcome]]:
        return [asyncio.create_task(self.request(register, **options)) for _ in range(count)]

    async def offer(
        self, register: Register, *, rate: float, seconds: int, seed: int = 0, **options: Any
    ) -> list[Outcome]:
        """Send requests at even intervals or, with a seed, as a Poisson process."""
        chance, tasks = random.Random(seed), []
        for _ in range(round(rate * seconds)):
            tasks += self.start(1, register, **options)
            await asyncio.sleep(chance.expovariate(rate) if seed else 1 / rate)
        return await asyncio.gather(*tasks)

    def read_metric(self, name: str) -> float | None:
        labels = {"dataset": "people"}
        return self.metrics.registry.get_sample_value(f"concordat_source_{name}", labels)


def taking(latency_s: float) -> Register:
    return lambda: asyncio.sleep(latency_s)


def with_workers(count: int, register: Register) -> Register:
    workers = asyncio.Semaphore(count)

    async def serve() -> None:
        async with workers:
            await register()

    return serve


def count_kinds(outcomes: list[Outcome]) -> Counter[str]:
    return Counter(outcome.kind for outcome in outcomes)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1])
@pytest.mark.parametrize(
    ("concurrency_max", "workers", "latency_s", "overload"),
    [(16, 1, 0.2, 2), (64, 1, 0.2, 2), (16, 1, 0.2, 5), (64, 4, 0.4, 2), (16, 16, 1.0, 2)],
)
def test_overloaded_source_keeps_serving_at_its_own_rate(
    concurrency_max: int, workers: int, latency_s: float, overload: int, seed: int
) -> None:
    register, capacity = with_workers(workers, taking(latency_s)), workers / latency_s
    load = {"rate": overload * capacity, "seconds": 30, "remaining_s": 2.0, "seed": seed}
    outcomes = simulate(Provider(concurrency_max).offer(register, **load))
    assert count_kinds(outcomes)["ok"] >= 0.7 * capacity * 30, count_kinds(outcomes)
    assert max(each.duration_s for each in outcomes if each.kind == "shed") <= 1.001


def test_overload_that_lasts_is_served_with_varying_service_times() -> None:
    chance = random.Random(1)
    register = with_workers(1, lambda: asyncio.sleep(chance.uniform(0.05, 0.35)))
    outcomes = simulate(Provider().offer(register, rate=10, seconds=200, remaining_s=2.0, seed=1))
    assert count_kinds(outcomes)["ok"] >= 0.7 * 5 * 200, count_kinds(outcomes)


def test_source_that_would_time_out_gets_a_lower_limit() -> None:
    async def scenario() -> None:
        provider = Provider(64, timeout_s=5.0)
        register = with_workers(1, taking(0.2))
        load = asyncio.create_task(provider.offer(register, rate=10, seconds=60))
        await asyncio.sleep(40)
        assert provider.read_metric("concurrency_limit") == 16
        assert count_kinds(await load)["ok"] >= 0.7 * 5 * 60
        assert provider.read_metric("concurrency_limit") == 64

    simulate(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1])
@pytest.mark.parametrize(
    ("concurrency_max", "rate", "latency_s", "remaining_s"),
    [(16, 25, 0.3, 10.0), (16, 25, 0.3, 1.0), (64, 20, 2.0, 30.0), (64, 20, 2.0, 2.3)],
)
def test_source_that_becomes_slow_loses_no_request(
    concurrency_max: int, rate: int, latency_s: float, remaining_s: float, seed: int
) -> None:
    def register() -> Awaitable[None]:
        return asyncio.sleep(0.002 if now_s() < 3 else latency_s)

    load = {"rate": rate, "seconds": 30, "remaining_s": remaining_s, "seed": seed}
    outcomes = simulate(Provider(concurrency_max).offer(register, **load))
    assert set(count_kinds(outcomes)) == {"ok"}
    assert median(each.duration_s for each in outcomes) == pytest.approx(latency_s)


@pytest.mark.parametrize("seed", [1, 2])
def test_wide_latency_spread_loses_no_request(seed: int) -> None:
    chance = random.Random(seed)

    def register() -> Awaitable[None]:
        return asyncio.sleep(chance.choice([0.002, 0.002, 0.05, 0.3, 1.5]))

    outcomes = simulate(Provider().offer(register, rate=20, seconds=60, remaining_s=3.0, seed=seed))
    assert set(count_kinds(outcomes)) == {"ok"}


@pytest.mark.parametrize("latency_s", [0.002, 0.3])
@pytest.mark.parametrize("end_s", [8.0, 27.0])
def test_source_recovers_at_once_after_a_hang(latency_s: float, end_s: float) -> None:
    def register() -> Awaitable[None]:
        hang_s = end_s - now_s() if 2 < now_s() < end_s else 0
        return asyncio.sleep(min(10.0, hang_s + latency_s))

    outcomes = simulate(Provider().offer(register, rate=25, seconds=35, remaining_s=2.0))
    later = [each for each in outcomes if each.started_s > end_s + latency_s]
    assert set(count_kinds(later)) == {"ok"}


def test_short_deadlines_do_not_affect_other_callers() -> None:
    async def scenario() -> list[Outcome]:
        provider, load = Provider(), {"rate": 15, "seconds": 20}
        hasty = provider.offer(taking(0.3), remaining_s=0.01, **load)
        return (await asyncio.gather(hasty, provider.offer(taking(0.3), **load)))[1]

    assert max(each.duration_s for each in simulate(scenario())) == pytest.approx(0.3)


def test_idle_source_starts_a_request_whatever_its_deadline() -> None:
    async def scenario() -> Outcome:
        provider = Provider()
        await asyncio.gather(*provider.start(16, taking(5.0)))
        return await provider.request(taking(0.001), remaining_s=0.1)

    assert simulate(scenario()).kind == "ok"


def test_burst_of_fast_lookups_is_not_shed() -> None:
    async def scenario() -> list[Outcome]:
        return await asyncio.gather(*Provider(4).start(900, taking(0.004), remaining_s=10.0))

    assert set(count_kinds(simulate(scenario()))) == {"ok"}


def test_few_requests_wait_for_a_source_that_hangs() -> None:
    async def scenario() -> None:
        provider = Provider(64, timeout_s=30.0)
        load = asyncio.create_task(provider.offer(taking(30.0), rate=100, seconds=14))
        await asyncio.sleep(13)
        assert 64 <= (provider.read_metric("queue_length") or 0) <= 101
        await load

    simulate(scenario())


def test_waiting_consumers_take_turns() -> None:
    async def scenario() -> Outcome:
        provider = Provider(2)
        crowd = provider.start(50, taking(0.1))
        await asyncio.sleep(0.01)
        assert provider.read_metric("concurrency") == 2
        assert provider.read_metric("queue_length") == 48
        outcome = await provider.request(taking(0.1), consumer="tax")
        await asyncio.gather(*crowd)
        return outcome

    assert simulate(scenario()).duration_s < 0.2


def test_long_requests_leave_slots_and_estimates_to_lookups() -> None:
    async def scenario() -> list[Outcome]:
        provider = Provider(4)
        exports = provider.start(10, taking(3.0), workload="export", timeout_s=3600.0)
        await asyncio.sleep(1)
        assert provider.read_metric("concurrency") == 2
        searches = provider.start(20, taking(3.0), workload="long", timeout_s=3600.0)
        lookups = await provider.offer(taking(0.01), rate=10, seconds=30, remaining_s=0.1)
        return lookups + await asyncio.gather(*exports, *searches)

    assert set(count_kinds(simulate(scenario()))) == {"ok"}


def test_slot_is_held_until_the_thread_ends() -> None:
    async def scenario() -> None:
        provider = Provider(1)
        tasks = provider.start(2, taking(8.0))
        await asyncio.sleep(1)
        for task in tasks:
            task.cancel()
        assert await provider.request(taking(0)) == Outcome("shed", 1.0, 5.0)
        assert provider.read_metric("shed_total") == 1
        assert await provider.request(taking(0)) == Outcome("ok", 6.0, 2.0)

    simulate(scenario())


def test_slot_that_is_granted_to_a_cancelled_request_is_freed() -> None:
    async def scenario() -> None:
        provider = Provider(1)
        async with provider.bulkheads.slot(**provider.defaults):
            [waiting] = provider.start(1, taking(1.0))
            await asyncio.sleep(0.1)
        waiting.cancel()
        await asyncio.wait([waiting])
        assert provider.read_metric("concurrency") == 0

    simulate(scenario())


def test_hung_sources_are_bounded_and_leave_an_idle_one_working() -> None:
    async def scenario() -> None:
        provider, hung = Provider(CONCURRENCY_MAX), []
        for name in "abcde":
            hung += provider.start(CONCURRENCY_MAX, taking(9.0), dataset=name)
        await asyncio.sleep(1)
        assert await provider.request(taking(0)) == Outcome("ok", 1.0, 0.0)
        assert count_kinds(await asyncio.gather(*hung))["ok"] == NODE_SLOTS_MAX + 1

    simulate(scenario())


@pytest.mark.parametrize("seed", [1, 2, 8])
@pytest.mark.parametrize("node_count", [2, 3])
def test_overloaded_source_that_nodes_share_keeps_serving(node_count: int, seed: int) -> None:
    """Each node sees only its own requests, and gets those that another has shed."""
    chance, nodes = random.Random(seed), [Provider(timeout_s=5.0) for _ in range(node_count)]
    register = with_workers(1, taking(0.2))

    async def look_up() -> Outcome:
        for node in chance.sample(nodes, node_count):
            if (outcome := await node.request(register, remaining_s=2.0)).kind != "shed":
                break
        return outcome

    async def scenario() -> list[Outcome]:
        tasks = []
        for _ in range(600):
            tasks.append(asyncio.create_task(look_up()))
            await asyncio.sleep(0.1)
        return await asyncio.gather(*tasks)

    kinds = count_kinds(simulate(scenario()))
    assert kinds["ok"] >= 0.7 * 5 * 60, kinds
    assert kinds["shed"] >= 4 * kinds["late"], kinds
