"""Keeps a mirror's index of exchange ids up to date."""

from contextlib import ExitStack
from pathlib import Path

from audit.sources.mirror_source import MirrorError
from common import leveldb
from common.exchange_index import DIRECTORY, ExchangeIndex
from ledger.store_keys import KeyValueReader


def update_exchange_index(mirror: Path, ledger: KeyValueReader) -> ExchangeIndex:
    """Bring the index of a locked mirror up to date, and return it. The caller closes it.

    Raises:
        MirrorError: The index cannot be written.
        leveldb.CorruptionError: The ledger is damaged.
    """
    index = ExchangeIndex(mirror / DIRECTORY)
    with ExitStack() as on_error:
        on_error.callback(index.close)
        try:
            while index.update(ledger):
                pass
        except leveldb.CorruptionError:
            raise
        except leveldb.Error as error:
            remedy = f"Check the free disk space. You can delete {mirror / DIRECTORY}."
            raise MirrorError(f"the mirror's index cannot be written: {error}", remedy) from None
        on_error.pop_all()
    return index
