"""Read-only ledger sources for auditors. Start with `loader`, which picks one for an argument.

`directory` reads a stopped node's data directory or a copy of it, and `common.leveldb_files`
verifies that directory's files against their checksums. `export_source` reads a ledger export, and
`live_source` reads a running node over HTTP. `replayed_source` adds the derived keys that those two
lack. `mirror_source` reads an auditor's mirror.
"""
