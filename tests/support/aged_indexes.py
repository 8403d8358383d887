"""Builds the usage index stores of an aged consortium, in the layout that its nodes expect."""

import shutil
from contextlib import closing
from pathlib import Path

from contracts.periods import Period, get_provider_periods
from contracts.usage_index import SubjectsIndex, SubjectsRecount
from contracts.usage_index_proofs import OpenedTags
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.entries import ProviderEntry
from node.privacy.usage_index import tree
from node.privacy.usage_index.stores import IndexStores, StoreId
from node.replication.storage.kv_store import KeyValueStore
from node.replication.storage.ledger_view import LedgerView
from node.replication.storage.leveldb import LedgerStore
from node.system.active_alarms import Alarms

INDEX_DIRECTORY = Path("spool", "uses")
"""Location of the index stores in a node's directory."""


def build_indexes(
    ledger: LedgerStore, vault: Vault, *, provider: Path, recounter: Path, until_ms: int
) -> list[tuple[SubjectsIndex, SubjectsRecount]]:
    """Bring two nodes' index stores up to a cutoff, and return the records that they would submit.

    Args:
        vault: The provider's vault.
        provider, recounter: Node directories, named after their departments.
    """
    name, view = provider.name, LedgerView(ledger)
    records = []
    shutil.rmtree(recounter / INDEX_DIRECTORY, ignore_errors=True)
    (recounter / INDEX_DIRECTORY).parent.mkdir(mode=0o700, exist_ok=True)
    (recounter / INDEX_DIRECTORY).mkdir(mode=0o700)
    with closing(IndexStores(provider / INDEX_DIRECTORY, lambda: view, Alarms())) as stores:
        for store_id in stores.list_ids():
            if store_id.is_expired(view):
                stores.remove(store_id)
        for period in get_provider_periods(view, name).retained.values():
            if not period.is_index_due(until_ms):
                continue
            existing = stores.list_ids(name, period.number)
            store_id = existing[0] if existing else StoreId(name, period.number, until_ms)
            with stores.open(store_id) as store:
                summary = _extend_index(ledger, vault, store, name, period, until_ms=until_ms)
            if until_ms < period.end_ms:  # a recounter keeps only the period that it follows
                stores.close()
                shutil.copytree(store.path, recounter / INDEX_DIRECTORY / store.path.name)
            index = (period.number, until_ms, *summary)
            records.append((SubjectsIndex(*index), SubjectsRecount(name, *index)))
    return records


def _extend_index(
    ledger: LedgerStore,
    vault: Vault,
    store: KeyValueStore,
    name: str,
    period: Period,
    *,
    until_ms: int,
) -> tuple[bytes, int]:
    view = LedgerView(ledger)
    for batch in tree.iter_pending_batches(
        ledger.get, view, store.get, provider=name, period=period, until_ms=until_ms
    ):
        openings = [_open_tags(vault, each.receipt.exchange_id) for each in batch.receipts]
        store.write(tree.stage_batch(store.get, batch, openings))
    while tree.has_staged(store.get):
        store.write(*tree.merge_staged(store.get, store.scan))
    store.write(tree.finalize_index(ledger.get, view, store.get, name, period.number))
    return tree.get_index_summary(store.get)


def _open_tags(vault: Vault, exchange_id: bytes) -> OpenedTags:
    entry = vault.entries.get(exchange_id)
    assert isinstance(entry, ProviderEntry)
    return OpenedTags(entry.subjects_blinding, entry.subjects)
