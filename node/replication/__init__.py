"""Keeps this node's copy of the ledger: orders, executes, certifies and stores records.

This part must not know a department's data sources, the people in them, or the HTTP API. The other
parts submit records and read the ledger through `runtime.node.Node`.

Start with `node.replication.replica.replica`.

    replica/           the deterministic state machine, which the simulator runs too
    peers/             connections and RPC between nodes
    storage/           the ledger's store, and the stores that the other parts build on
    credentials/       private keys, certificates and API tokens
    runtime/           drives the replica with a real network, disk and clock
    sync/              fetches blocks and snapshots for a node that no leader replicates to
    announcer          records this node's address and supported rules version
    successor_ledger   leaves a ledger that the consortium has replaced
    witness_client     has witnesses cosign the checkpoints
"""
