"""Runs the deterministic replica on an event loop, with a real store, network and clock.

Start with `node`, whose class `Node` is the facade for the rest of the server. Its parts are:

- `driver`: feeds inputs to the replica, one step per loop iteration, and handles fatal errors.
- `ticker`: converts elapsed time into Raft ticks.
- `effects`: executes the effects that a step produces.
- `store_writer`: writes the replica's batches durably.
- `transport`: carries the replica's messages to and from peers.
- `append_order`: keeps Raft's appends in order on a slow link.
- `key_guard`: disables the signing keys after a rollback or retirement.
- `clock_guard`: saves the trusted time, and reports a hold after a large clock jump.
- `notifier`: lets coroutines wait for record outcomes, block heights and read barriers.
- `signature_pool`: verifies signatures in parallel.
- `peer_monitor`: raises alarms about unreachable peers and clock skew.
- `election_monitor`: logs and counts leader elections.
- `lag_monitor`: decides whether this node is cut off from the ledger.
- `catch_up`: whether a new node has caught up, and its progress until then.
- `prover`: opens a certified snapshot of the store, for building proofs.
- `exchange_indexer`: keeps the index with which proofs find an exchange by its ID.
- `metrics`: Prometheus counters and histograms.
"""
