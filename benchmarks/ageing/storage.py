"""The disk space that one more lookup or consent takes."""

from contextlib import closing
from pathlib import Path

from support.aged_consortium import AgedConsortium
from support.aged_history import CONSUMER, PROVIDER, open_history
from support.aged_indexes import INDEX_DIRECTORY

from benchmarks.figures import Figures
from benchmarks.settings import AgeingSizes
from common import leveldb
from contracts.calendars import DAY_MS
from node.admin.backup import create_backup


def measure_storage(aged: AgedConsortium, sizes: AgeingSizes) -> Figures:
    """Measure how the compacted stores grow. Each record of a lookup gets its own block."""
    count, midnight_ms = sizes.daily_lookups, aged.history.plan.end_ms + DAY_MS
    initial = _measure_stores(aged)
    with open_history(aged.cluster.folder, aged.history) as writer:
        writer.add_traffic(count, until_ms=midnight_ms, per_block=1)
        writer.publish_indexes(midnight_ms)
    with_lookups = _measure_stores(aged)
    with open_history(aged.cluster.folder, aged.history) as writer:
        writer.add_consents(count)
    with_consents = _measure_stores(aged)
    del with_consents["index"]
    figures = {}
    for name, size in with_lookups.items():
        figures[f"{name} per lookup, bytes"] = (size - initial[name]) / count
    for name, size in with_consents.items():
        figures[f"{name} per consent, bytes"] = (size - with_lookups[name]) / count
    return figures


def measure_directory_bytes(directory: Path) -> int:
    """Compact the LevelDB stores in a directory, and return the disk space of all its files."""
    for marker in list(directory.rglob("CURRENT")):
        store = leveldb.DB(str(marker.parent))
        with closing(store):
            store.compact_range(start=b"\x00", stop=b"\xff")
    return sum(512 * path.stat().st_blocks for path in directory.rglob("*"))


def _measure_stores(aged: AgedConsortium) -> dict[str, int]:
    provider = aged.cluster[PROVIDER].folder
    sizes = {
        "ledger": measure_directory_bytes(provider / "data"),
        "index": measure_directory_bytes(provider / INDEX_DIRECTORY),
    }
    for role, name in (("provider", PROVIDER), ("consumer", CONSUMER)):
        folder, backup = aged.cluster[name].folder, aged.cluster.folder / f"{name}.backup"
        sizes[f"{role}'s vault"] = measure_directory_bytes(folder / "spool" / "vault")
        create_backup(folder / "node.toml", backup)
        sizes[f"{role}'s backup"] = backup.stat().st_size
    return sizes
