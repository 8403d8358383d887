"""A department's node: the deterministic replica and the I/O around it.

Start reading at `server/wiring.py`, which assembles the components.
`docs/internals/architecture.md` shows the layers, and the files of each feature.

Backpressure comes from bounds at each stage: `http/admission.py` limits concurrent requests,
`replica/mempool.py` limits pending records, and `peers/` limits the bytes queued for each peer.
"""
