"""`drivers.limiter`: how the tables of one database divide its connections."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from types import SimpleNamespace
from typing import get_args

import pytest
from support.write_load import wait_for

from node.gateway.sources.drivers import limiter
from node.gateway.sources.drivers.limiter import (
    CONTENTION_TTL_S,
    SLOW_S,
    Client,
    ConnectionLimiter,
    ConnectionsBusy,
    Workload,
)

LIMIT = 20


class Pool(ExitStack):
    """A limiter with a clock that the test sets."""

    def __init__(self) -> None:
        super().__init__()
        self.now_s = 0.0
        self.limiter = ConnectionLimiter(lambda: LIMIT)

    def take(self, client: Client, count: int = LIMIT) -> int:
        """Start up to `count` statements that run until `close`, and return their number."""
        started = 0
        with suppress(ConnectionsBusy):
            while started < count:
                self.enter_context(self.limiter.slot(client, 0))
                started += 1
        return started


@pytest.fixture
def pool(monkeypatch: pytest.MonkeyPatch) -> Iterator[Pool]:
    with Pool() as pool:
        monkeypatch.setattr(limiter, "time", SimpleNamespace(monotonic=lambda: pool.now_s))
        yield pool


def test_table_that_hangs_leaves_a_connection_to_each_of_four_others(pool: Pool) -> None:
    assert [pool.take(Client("lookup")) for _ in range(6)] == [16, 1, 1, 1, 1, 0]


@pytest.mark.parametrize("workload", get_args(Workload))
def test_no_number_of_slow_tables_takes_the_last_connections(
    pool: Pool, workload: Workload
) -> None:
    slow = [Client(workload) for _ in range(100)]
    for client in slow:
        assert pool.take(client, 1)
        pool.now_s += 2 * SLOW_S
        pool.close()
    assert sum(map(pool.take, slow)) == (4 if workload == "export" else LIMIT - 2)
    assert pool.take(Client("lookup"), 1) == pool.take(Client("schema"), 1) == 1


@pytest.mark.parametrize("workload", ["scan", "export"])
def test_scans_and_exports_are_slow_from_the_start(pool: Pool, workload: Workload) -> None:
    assert sum(pool.take(Client(workload), 1) for _ in range(100)) <= LIMIT - 2


def test_table_that_has_recovered_is_served_beside_one_that_hangs(pool: Pool) -> None:
    recovered = Client("lookup", was_slow=True)
    pool.take(Client("lookup", was_slow=True))
    with pool.limiter.slot(recovered, 0):
        pass
    assert not recovered.was_slow


def test_slow_table_gives_way_only_while_a_fast_one_needs_more(pool: Pool) -> None:
    slow, fast = Client("lookup", was_slow=True), Client("lookup")
    assert (pool.take(slow), pool.take(fast)) == (16, 1)
    pool.close()
    slow.was_slow = True
    assert (pool.take(slow), pool.take(fast)) == (10, 6)
    pool.now_s += CONTENTION_TTL_S
    pool.close()
    assert pool.take(slow) == 16


def test_table_is_slow_before_its_first_timeout(pool: Pool) -> None:
    pool.take(Client("lookup"))
    pool.close()
    hanging = Client("lookup")
    pool.take(hanging, 1)
    pool.now_s += 2 * SLOW_S
    assert pool.take(hanging) == 9


def test_table_with_the_fewest_connections_is_served_first(pool: Pool) -> None:
    large, small, served = Client("lookup"), Client("lookup"), []

    def wait(client: Client) -> None:
        with pool.limiter.slot(client, 30):
            served.append(client)

    assert (pool.take(large, 14), pool.take(small, 1)) == (14, 1)
    with ThreadPoolExecutor(2) as threads, pool.limiter.slot(large, 0):
        for client in (large, small):
            threads.submit(wait, client)
            wait_for(lambda client=client: client in pool.limiter._queues, "the statement to wait")
            pool.now_s += 0.1
    assert served == [small, large]


def test_cancelled_export_stops_waiting_and_leaves_no_trace(pool: Pool) -> None:
    export, cancelled = Client("export"), threading.Event()
    assert pool.take(export) == 4
    threading.Timer(0.01, cancelled.set).start()
    with pytest.raises(ConnectionsBusy), pool.limiter.slot(export, 3600, cancelled):
        pass
    pool.close()
    assert pool.take(export) == 4
