"""`preparation`: an exchange can be cancelled only until it starts to read."""

import asyncio
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest

from node.gateway.exchange.provider.preparation import Preparation, PreparationState
from node.replication.peers.rpc import RpcError

Event = Callable[[Preparation], None]


def create_preparation() -> Preparation:
    async def prepare(_: Preparation) -> Any:
        return "certified"

    return Preparation(
        Mock(timeout_ms=0),
        signature=Mock(),
        sender=b"",
        call=None,
        deadline_s=0.0,
        prepare=prepare,
        on_done=Mock(),
    )


@pytest.mark.parametrize(
    ("event", "code"), [(Preparation.stop, "not-ready"), (Preparation.close, "cancelled")]
)
def test_waiting_exchange_is_cancelled(event: Event, code: str) -> None:
    async def scenario() -> None:
        preparation = create_preparation()
        event(preparation)
        with pytest.raises(RpcError) as raised:
            await preparation.wait()
        assert raised.value.code == code
        assert preparation.task.cancelled()

    asyncio.run(scenario())


def test_first_allowed_cause_ends_the_read_but_not_the_task() -> None:
    async def scenario() -> None:
        preparation = create_preparation()
        preparation.start_reading(Mock(interrupted_by=("stop", "grant-change")))
        preparation.close()
        assert preparation.state is PreparationState.READING
        preparation.stop()
        preparation.interrupt("grant-change", "grant-revoked", "")
        assert preparation.state is PreparationState.INTERRUPTED
        assert preparation.interruption.result().code == "out-of-service"
        assert await preparation.wait() == "certified"

    asyncio.run(scenario())
