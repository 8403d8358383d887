"""How long an index waits for the tags of an unreachable node."""

from unittest.mock import Mock

import pytest

from node.privacy.usage_index import builder
from node.privacy.usage_index.builder import IndexBuilder
from node.replication.peers.rpc import PeerUnavailable


def test_response_to_another_builder_ends_an_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    clock, call = Mock(), Mock()
    monkeypatch.setattr(builder, "time", clock)
    monkeypatch.setattr(builder, "list_siblings", lambda *_: [b"sibling"])
    monkeypatch.setattr(builder, "get_outage_wait_ms", lambda _: 3_000)
    monkeypatch.setattr(IndexBuilder, "call", call)
    monkeypatch.setattr(IndexBuilder, "throttle", Mock())
    vault = Mock()
    vault.exchange_tags.get.return_value = None
    responded_s: dict[bytes, float] = {}
    index, recent = (
        IndexBuilder(Mock(), "tax", vault, Mock(), Mock(), responded_s) for _ in range(2)
    )

    def collect(caller: IndexBuilder, now_s: int, *, is_up: bool) -> object:
        clock.monotonic.return_value = now_s
        call.side_effect = [None if is_up else PeerUnavailable("down")]
        return caller.collect_openings("tax", 1, [Mock(exchange_id=bytes(32), subjects=10)])

    with pytest.raises(PeerUnavailable):
        collect(index, 1, is_up=False)
    collect(recent, 2, is_up=True)
    with pytest.raises(PeerUnavailable):
        collect(index, 5, is_up=False)
    assert collect(index, 8, is_up=False) == [None], "only now does it stop waiting"
