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
    STALL_TTL_S,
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
        self.limit = LIMIT
        self.limiter = ConnectionLimiter(lambda: self.limit)

    def take(self, client: Client, count: int = LIMIT) -> int:
        """Start up to `count` statements that run until `close`, and return their number."""
        started = 0
        with suppress(ConnectionsBusy):
            while started < count:
                self.enter_context(self.limiter.slot(client, 0))
                started += 1
        return started

    def run(self, client: Client, duration_s: float, *, wait_s: float = 0) -> None:
        with self.limiter.slot(client, wait_s):
            self.now_s += duration_s


@pytest.fixture
def pool(monkeypatch: pytest.MonkeyPatch) -> Iterator[Pool]:
    with Pool() as pool:
        monkeypatch.setattr(limiter, "time", SimpleNamespace(monotonic=lambda: pool.now_s))
        yield pool


def test_table_that_hangs_leaves_a_connection_to_each_of_four_others(pool: Pool) -> None:
    assert [pool.take(Client("lookup")) for _ in range(6)] == [16, 1, 1, 1, 1, 0]


@pytest.mark.parametrize("workload", get_args(Workload))
def test_tables_that_timed_out_do_not_take_the_last_connections(
    pool: Pool, workload: Workload
) -> None:
    slow = [Client(workload) for _ in range(LIMIT + 5)]
    for client in slow:
        pool.run(client, 2 * SLOW_S, wait_s=SLOW_S)
    assert sum(map(pool.take, slow)) == (LIMIT // 2 if workload == "export" else LIMIT - 2)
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


@pytest.mark.parametrize("limit", [5, 9, 10, LIMIT, 100])
def test_table_on_which_everything_hangs_leaves_a_connection(pool: Pool, limit: int) -> None:
    pool.limit = limit
    for workload in get_args(Workload):
        pool.take(Client(workload, "locked"), limit)
    assert pool.take(Client("lookup"), 1)


@pytest.mark.parametrize("limit", [5, 9, 10, LIMIT, 100])
def test_searches_leave_a_connection_to_the_lookups_of_their_table(pool: Pool, limit: int) -> None:
    pool.limit = limit
    pool.take(Client("search", "people"), limit)
    assert pool.take(Client("lookup", "people"), 1)


def test_export_does_not_keep_its_tables_lookups_from_the_last_connection(pool: Pool) -> None:
    assert pool.take(Client("export", "people"), 2) == 2
    assert sum(pool.take(Client("lookup")) for _ in range(4)) == LIMIT - 3
    assert pool.take(Client("lookup", "people")) == 1


@pytest.mark.parametrize(("limit", "locked"), [(5, 2), (9, 4), (LIMIT, 7)])
def test_exports_of_locked_tables_do_not_stop_another(pool: Pool, limit: int, locked: int) -> None:
    pool.limit = limit
    assert all(pool.take(Client("export"), 2) for _ in range(locked))
    assert pool.take(Client("export"), 1)


def test_slow_view_that_answers_in_time_gets_the_last_connections(pool: Pool) -> None:
    view = Client("lookup")
    pool.run(view, 1.1 * SLOW_S, wait_s=2.5)
    assert [pool.take(Client(each)) for each in ("lookup", "lookup", "scan")] == [16, 1, 1]
    assert pool.take(view) == 1


def test_table_that_timed_out_is_tried_again_although_the_pool_stays_busy(pool: Pool) -> None:
    table = Client("lookup")
    pool.run(table, 5, wait_s=2.5)
    assert sum(pool.take(Client("scan")) for _ in range(3)) == LIMIT - 2
    assert pool.take(table) == 0
    pool.now_s += STALL_TTL_S
    assert pool.take(table) == 1


def test_fast_table_is_served_before_slow_ones_that_came_earlier(pool: Pool) -> None:
    slow, fast, served = Client("lookup", was_slow=True), Client("lookup"), []

    def wait(client: Client) -> None:
        with pool.limiter.slot(client, 30):
            served.append(client)

    assert sum(pool.take(Client("lookup"), 1) for _ in range(LIMIT - 1)) == LIMIT - 1
    with ThreadPoolExecutor(2) as threads, pool.limiter.slot(Client("lookup"), 0):
        for client in (slow, fast):
            threads.submit(wait, client)
            wait_for(lambda client=client: client in pool.limiter._queues, "the statement to wait")
            pool.now_s += 0.1
    assert served == [fast, slow]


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
