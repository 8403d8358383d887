"""No product code reads a user's file whole, except through `common.bounded_files`."""

import re

from support.paths import PROJECT

UNBOUNDED = re.compile(
    r"\.read_(bytes|text)\(|\b(json|tomllib)\.load\(|(file|stream|stdin|buffer)\.read\(\)"
)

OWN_FILES = {
    "audit/mirror/tables.py",
    "audit/verify/trusted_checkpoint.py",
    "cli/audit/export.py",
    "node/admin/dev.py",
    "node/admin/ledger_copy.py",
    "node/admin/server/audit_log.py",
    "node/admin/store_snapshot.py",
    "node/admin/trial.py",
    "node/gateway/exchange/external/bulk_journal.py",
    "node/privacy/usage_index/recounter.py",
    "node/replication/runtime/clock_guard.py",
    "node/replication/storage/erasable_table.py",
    "node/replication/storage/nonce_filter_file.py",
    "node/replication/storage/torn_write.py",
    "node/replication/sync/block_fetcher.py",
    "node/system/trusted_time.py",
    "node/web/console/app.py",
    "node/web/console/message_extraction.py",
    "node/web/console/notifications.py",
    "node/web/console/pseudonyms.py",
    "node/web/console/views/verify.py",
    "node/web/health/checks.py",
    "node/web/health/siblings.py",
    "node/web/http/routes/api_docs.py",
    "node/web/token_endings.py",
}
"""The modules that read only what the software has written, or what is installed with it."""

CHECKED_BEFORE = {
    "node/gateway/sources/csv_files.py",
}
"""The modules that check a size themselves, or read only the end of a file."""


def test_only_the_softwares_own_files_are_read_without_a_limit() -> None:
    readers = {
        path.relative_to(PROJECT).as_posix()
        for package in ("audit", "cli", "common", "node")
        for path in (PROJECT / package).rglob("*.py")
        if UNBOUNDED.search(path.read_text("utf-8"))
    }
    assert not readers - OWN_FILES - CHECKED_BEFORE, (
        "use `read_file` or `read_text_file`, with a limit"
    )
