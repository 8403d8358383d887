"""Copies the ledger from other nodes over RPC, when no leader replicates to this one.

This package only transfers. `node.replication.replica` verifies the blocks.
"""
