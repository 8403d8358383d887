"""The replica's messages are encoded for the rules version in force."""

from typing import Any
from unittest.mock import MagicMock

from structlog.testing import capture_logs
from support import event_loop

from ledger.codec import Format, encode
from node.replication.replica.messages import RefusalNotice
from node.replication.replica.ports import Send
from node.replication.runtime.transport import ReplicaTransport


class LongerNotice(RefusalNotice, frozen=True, tag=110):
    later = (2,)

    count: int = 0


class LaterMessage(Format, frozen=True, tag=200):
    since = 2


def send(message: Any, *, rules: int) -> list[bytes]:
    """Return the payloads that the transport queues for a message."""
    peer: Any = bytes(32)
    transport = ReplicaTransport(
        MagicMock(), MagicMock(), MagicMock(), list_peers=list, get_rules=lambda: rules
    )
    network = transport.network = MagicMock()

    async def run() -> None:
        transport.send(Send(peer, message))

    event_loop.run(run())
    return [call.args[1] for call in network.queue.call_args_list]


def test_later_field_is_sent_only_under_its_rules() -> None:
    assert send(LongerNotice((), 5), rules=1) == [encode(RefusalNotice(()))]
    assert send(LongerNotice((), 5), rules=2) == [encode((110, (), 5))]


def test_later_message_is_logged_and_not_sent() -> None:
    with capture_logs() as logs:
        assert send(LaterMessage(), rules=1) == []
    assert "LaterMessage was not sent: it needs rules version 2" in logs[0]["error"]
    assert send(LaterMessage(), rules=2) == [encode(LaterMessage())]
