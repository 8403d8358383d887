"""Keeps this node's copy of the ledger: orders, executes, certifies and stores records.

This part must not know how data is read and exchanged, or how an HTTP request is handled. The other
parts use `runtime.node.Node` to submit records, read the ledger and update the node's metrics.

Start with `node.replication.replica.replica`.

    replica/           the deterministic state machine, which the simulator runs too
    peers/             connections and RPC between nodes
    storage/           the ledger's store, and the stores that the other parts build on
    credentials/       private keys, and the signing of records
    runtime/           drives the replica with a real network, disk and clock
    sync/              fetches blocks for a node that no leader replicates to
    announcer          records this node's address and supported rules version
    successor_ledger   leaves a ledger that the consortium has replaced
    witness_client     has witnesses cosign the checkpoints
"""
