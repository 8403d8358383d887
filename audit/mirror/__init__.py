"""An auditor's verified local copy of a ledger. Start with `sync_mirror` and `Mirror`.

    mirror.json      the newest verified block, and the generation N of the store
    genesis.json     the genesis file
    ledger-N/        LevelDB: leaves, attachments, certificates and all that derives from them
    tables.duckdb    the tables of `audit.sql.tables`; tables.json says what they cover
    exchange-index/  LevelDB: the leaves of each exchange id (`common.exchange_index`)
    evidence/        what invalid or forked sources have served

A sync verifies new blocks into a copy of the store that shares its immutable files, and commits by
replacing mirror.json. Until then nothing has changed, wherever the sync fails or is killed. The
copy is saved in steps, and the next sync continues with it, but no other command reads it. The
tables and the index are caches of the store, and are brought up to date before they are read.
"""

from audit.mirror.reader import Mirror
from audit.mirror.sync import SyncResult, sync_mirror
from audit.sources.mirror_source import MirrorError, MirrorStatus

__all__ = ["Mirror", "MirrorError", "MirrorStatus", "SyncResult", "sync_mirror"]
