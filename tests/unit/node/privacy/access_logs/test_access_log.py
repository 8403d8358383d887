"""`access_log`: deferred entries are disclosed by the node's own clock."""

from types import SimpleNamespace
from typing import Any

import pytest

from node.gateway.exchange.vault.entries import ConsumerEntry
from node.privacy.access_logs import access_log
from node.privacy.access_logs.access_log import AccessDetails, AccessLogService
from node.privacy.usage_index import indexer
from node.privacy.usage_index.indexer import UsageIndexer

DAY_MS = 24 * 3_600_000
SECRET = ConsumerEntry(bytes(32), b"", "A-17", b"", "app", "", b"", b"", ())


def test_future_block_timestamps_do_not_disclose_deferred_access(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    own, ledgers = (
        SimpleNamespace(now_ms=lambda: DAY_MS),
        SimpleNamespace(now_ms=lambda: 3 * DAY_MS),
    )
    deferred = SimpleNamespace(disclosed_from_ms=2 * DAY_MS)
    monkeypatch.setattr(access_log, "get_grant", lambda *_: deferred)
    monkeypatch.setattr(access_log, "queried_subjects", lambda *_: {"Ada"})
    monkeypatch.setattr(indexer, "get_block_time_ms", lambda *_: 3 * DAY_MS)
    node: Any = SimpleNamespace(
        clock=own,
        ledger_clock=ledgers,
        view=lambda: None,
        store=SimpleNamespace(get=None),
        certificate=SimpleNamespace(height=1),
    )
    vault: Any = SimpleNamespace(entries=SimpleNamespace(get=lambda _: SECRET))
    here: Any = SimpleNamespace(_node=node, _vault=vault)
    assert AccessLogService._get_details(here, [bytes(32)], frozenset({"Ada"})) == [None]
    assert UsageIndexer.settled_ms(here) == DAY_MS, "indexing stops at the local clock"
    own.now_ms = lambda: 2 * DAY_MS
    assert AccessLogService._get_details(here, [bytes(32)], frozenset({"Ada"})) == [
        AccessDetails("A-17", "authenticated", False)
    ]
