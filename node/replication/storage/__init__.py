"""Durable storage of the node. Start with `leveldb`, the ledger store."""
