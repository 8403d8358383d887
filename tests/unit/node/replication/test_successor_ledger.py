"""`successor_ledger`: fetching a successor ledger's genesis from peers."""

import asyncio
from collections.abc import AsyncIterator
from threading import get_ident
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

import pytest
from support.factories import START_MS, InMemoryConsortium

from contracts.consortium import genesis_state
from contracts.successor_ledger import build_successor_genesis
from ledger.checkpoints import Certificate, Checkpoint, Cosignature
from ledger.errors import Malformed
from ledger.genesis import GenesisFile
from node.replication import successor_ledger
from node.replication.peers.rpc import PeerUnavailable
from node.replication.runtime.transport import ReplicaTransport


def test_stalled_genesis_download_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(successor_ledger, "RETRY_S", 0.01)

    async def dripping(*_: object, **__: object) -> AsyncIterator[bytes]:
        yield b"{"
        await asyncio.Event().wait()

    async def ask() -> None:
        node: Any = SimpleNamespace(network=SimpleNamespace(call=dripping))
        async with asyncio.timeout(30):
            await successor_ledger._fetch_successor(node, b"peer")

    with pytest.raises(PeerUnavailable):
        asyncio.run(ask())


@pytest.mark.parametrize("signing", [0, 3])
def test_genesis_is_verified_in_thread_only_if_known_departments_signed(
    monkeypatch: pytest.MonkeyPatch, signing: int
) -> None:
    city = InMemoryConsortium()
    state = genesis_state(city.genesis_file.genesis)
    end = Checkpoint(city.ledger_id, 9, 20, b"r" * 32)
    file = build_successor_genesis(
        city.genesis_file,
        state,
        Certificate.of(end, [Cosignature(city.node_ids[0], 1, bytes(64))]),
        voters=city.node_ids,
        created_ms=START_MS,
    )
    names = city.departments[:signing]
    file = file.merged(file.signed(name, city.record_signer(name)) for name in names)
    checked_in: list[int] = []
    monkeypatch.setattr(GenesisFile, "check", lambda _: checked_in.append(get_ident()))

    async def serving(*_: object, **__: object) -> AsyncIterator[bytes]:
        yield file.to_json()

    node: Any = SimpleNamespace(
        network=SimpleNamespace(call=serving),
        ledger_id=city.ledger_id,
        executed_view=lambda: state,
    )
    if signing:
        assert asyncio.run(successor_ledger._fetch_successor(node, b"peer")) == file
        assert get_ident() not in checked_in and len(checked_in) == 1
    else:
        with pytest.raises(Malformed, match="too few of the departments"):
            asyncio.run(successor_ledger._fetch_successor(node, b"peer"))
        assert not checked_in


def test_peer_that_migrated_to_this_ledger_is_not_queried_for_successor() -> None:
    async def scenario() -> None:
        transport = ReplicaTransport(
            MagicMock(), MagicMock(), MagicMock(), list_peers=list, get_rules=lambda: 1
        )
        transport.on_problem("ledger-superseded", "another one", b"peer")
        assert transport.peers_on_successor == {b"peer"}
        transport.on_connected(b"peer")
        assert not transport.peers_on_successor

    asyncio.run(scenario())
