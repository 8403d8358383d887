"""Read-only ledger sources for auditors. Start with `open`, which picks one for a CLI argument.

`directory` reads a stopped node's data directory or a copy of it, and `leveldb_files` verifies that
directory's files against their checksums. `exported` reads a ledger export, and `live` reads a
running node over HTTP.
"""
