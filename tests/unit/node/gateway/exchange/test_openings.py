"""An export of openings reads only the exchanges of its grant and period."""

from typing import Any
from unittest.mock import Mock

import pytest
from support.exchange_ledger import HOUR_MS, ExchangeLedger, number
from support.factories import START_MS

from node.gateway.exchange.openings import export_openings
from node.gateway.exchange.vault.entries import ProviderEntry
from node.replication.storage.ledger_view import LedgerView

FIRST_MS = START_MS + HOUR_MS


@pytest.fixture(scope="module")
def ledger() -> ExchangeLedger:
    """A ledger with one receipt in each of 200 milliseconds."""
    ledger = ExchangeLedger()
    for value in range(200):
        ledger.now_ms = FIRST_MS + value
        ledger.provide([value])
    return ledger


def export(ledger: ExchangeLedger, **options: Any) -> tuple[list[str], int, int]:
    """Return the exchange ids, and the numbers of reads from the vault and from the store."""
    vault, store = Mock(), Mock(wraps=ledger.branch)
    vault.entries.get.return_value = ProviderEntry(
        ledger.grant, b"", b"", b"{}", (), (), bytes(32), 1
    )
    options = {"provider": "health", "grant_id": None, "queries": False} | options
    openings = filter(None, export_openings(vault, LedgerView(store), **options))
    return (
        [each.exchange_id for each in openings],
        vault.entries.get.call_count,
        store.get.call_count,
    )


@pytest.mark.parametrize("first", [0, 77, 197])
def test_export_reads_only_its_period(ledger: ExchangeLedger, first: int) -> None:
    from_ms = FIRST_MS + first
    ids, vault_reads, store_reads = export(ledger, from_ms=from_ms, to_ms=from_ms + 3)
    assert ids == [number(value).hex() for value in range(first, first + 3)]
    assert vault_reads == 3 and store_reads < 100


def test_export_reads_only_its_grant(ledger: ExchangeLedger) -> None:
    assert len(export(ledger, grant_id=ledger.grant)[0]) == 200
    assert export(ledger, grant_id=bytes(32)) == ([], 0, 0)
    assert export(ledger, provider="housing") == ([], 0, 0)
