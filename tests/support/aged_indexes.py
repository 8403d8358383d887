"""Builds the usage index stores of an aged consortium, in the layout that its nodes expect."""

import shutil
from contextlib import closing
from pathlib import Path

from audit import usage_index
from contracts.usage_index import SubjectsIndex, SubjectsRecount
from node.exchange.vault import ProviderEntry, Vault
from node.storage.kv_store import KeyValueStore
from node.storage.leveldb import LedgerStore, StateView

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
    name, view, directory = provider.name, StateView(ledger), provider / INDEX_DIRECTORY
    path = directory / f"{name}@{usage_index.get_generation(ledger.get, view, name, until_ms)}"
    if not path.exists():
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(mode=0o700)
    with closing(KeyValueStore(path, corruption_remedy="")) as store:
        for batch in usage_index.iter_pending_batches(
            ledger.get, view, store.get, provider=name, until_ms=until_ms
        ):
            openings = [_open_tags(vault, receipt.exchange_id) for _, receipt in batch.receipts]
            store.write(usage_index.index_batch(store.get, batch, openings))
        store.write(usage_index.finalize_index(ledger.get, view, store.get, name, until_ms))
        summary = usage_index.get_index_summary(store.get)
    shutil.rmtree(recounter / INDEX_DIRECTORY, ignore_errors=True)
    (recounter / INDEX_DIRECTORY).parent.mkdir(mode=0o700, exist_ok=True)
    shutil.copytree(directory, recounter / INDEX_DIRECTORY)
    return [(SubjectsIndex(until_ms, *summary), SubjectsRecount(name, until_ms, *summary))]


def _open_tags(vault: Vault, exchange_id: bytes) -> usage_index.OpenedTags:
    entry = vault.get(exchange_id)
    assert isinstance(entry, ProviderEntry)
    return usage_index.OpenedTags(entry.subjects_blinding, entry.subjects)
