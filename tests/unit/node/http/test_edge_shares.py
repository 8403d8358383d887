"""`node.http.edge`: one token never takes the last place from another."""

import asyncio
from contextlib import ExitStack

import pytest
from starlette.requests import ClientDisconnect

from node.http.edge import BEGINNING_S, HOLDERS_AT_ONCE, Share, Threads, TokenTurns, Turns
from node.http.problems import Problem
from node.system.listener import ConnectionTable


def hold(share: Share, stack: ExitStack, token: str, *, places_max: int) -> int:
    """Takes as many places as the token gets; how many."""
    for count in range(places_max):
        try:
            stack.enter_context(share.place(token, places_max=places_max))
        except Problem:
            return count
    return places_max


def test_each_greedy_token_gets_as_much_as_it_leaves() -> None:
    share = Share("reads")
    with ExitStack() as stack:
        taken = [hold(share, stack, token, places_max=64) for token in "abcdefgh"]
        assert taken == [32, 16, 8, 4, 2, 1, 1, 0]
        for token, kind in (("a", "too-many-requests"), ("h", "busy")):
            with pytest.raises(Problem) as refused, share.place(token, places_max=64):
                pass
            assert (refused.value.kind, refused.value.retry_after_ms) == (kind, 1_000)


def test_a_place_is_free_again_after_its_answer() -> None:
    share = Share("reads")
    for _ in range(3):
        with ExitStack() as stack:
            assert hold(share, stack, "a", places_max=10) == 5
    with pytest.raises(ZeroDivisionError), share.place("a", places_max=2):
        _ = 1 // 0
    with share.place("b", places_max=2):
        pass


def test_a_crowd_at_one_address_holds_up_nobody_at_another() -> None:
    async def scene() -> None:
        turns, begun = Turns(), []

        async def request(address: str) -> None:
            await turns.wait(address)
            begun.append(address)

        async with asyncio.TaskGroup() as group:
            for _ in range(500):
                group.create_task(request("crowd"))
            group.create_task(request("neighbour"))
        assert begun.index("neighbour") == 1
        assert len(begun) == 501

    asyncio.run(scene())


def test_strangers_threads_serve_each_address_in_turn() -> None:
    async def scene() -> None:
        threads, done, places = Threads(1), [], ConnectionTable()

        async def request(address: str) -> None:
            connection = places.take(None, address, places_max=200)  # type: ignore[arg-type]
            await threads.run({"state": {"place": connection}}, done.append, address)

        async with asyncio.TaskGroup() as group:
            for _ in range(100):
                group.create_task(request("crowd"))
            group.create_task(request("neighbour"))
        assert done.index("neighbour") <= 2
        assert len(done) == 101

    asyncio.run(scene())


def test_a_flood_with_a_token_leaves_the_loop_and_other_holders_their_turns() -> None:
    begun: list[str] = []
    turns = TokenTurns(lambda: len(begun) * BEGINNING_S * 0.3)

    async def request(holder: str) -> None:
        await turns.wait(holder)
        begun.append(holder)

    async def scene() -> None:
        holders = [*10 * HOLDERS_AT_ONCE * ["flood"], "other"]
        tasks = [asyncio.create_task(request(each)) for each in holders]
        while not all(each.done() for each in tasks):
            before = len(begun)
            await asyncio.sleep(0)
            assert len(begun) - before <= 4  # each takes 0.3 of an iteration's time
        assert begun.index("other") == 5 and len(begun) == len(holders)

    asyncio.run(scene())


def test_a_burst_of_requests_with_bodies_holds_few_places_while_it_waits() -> None:
    share, answered = Share("requests"), []
    turns = TokenTurns(lambda: len(answered) * BEGINNING_S * 0.3)

    async def request() -> None:
        await turns.wait("app")
        with share.place("app", places_max=4 * HOLDERS_AT_ONCE):
            await turns.wait("app", has_place=True)
            answered.append(True)

    async def scene() -> None:
        await asyncio.gather(*(request() for _ in range(1_000)))

    asyncio.run(scene())
    assert len(answered) == 1_000


def test_threads_work_for_a_session_whose_connection_has_ended_but_not_for_a_stranger() -> None:
    async def scene() -> None:
        threads, done = Threads(1), []
        gone = ConnectionTable().take(None, "here", places_max=1)  # type: ignore[arg-type]
        assert gone is not None
        gone.leave()
        await threads.run({"state": {"place": gone, "holder": "ann"}}, done.append, "ann")
        with pytest.raises(ClientDisconnect):
            await threads.run({"state": {"place": gone}}, done.append, "stranger")
        assert done == ["ann"]

    asyncio.run(scene())
