"""Benchmarks of real node processes through their public interfaces: `make bench`.

    python -m benchmarks [--quick] [--workload NAME] [--row NAME] [--json FILE]

Each workload bootstraps a cluster, warms it up and measures it several times. A result is the
median of the runs, with their range. The same invocation measures the underlying primitives
(signatures, hashes, synced writes), so results can be compared with a theoretical limit. Other
systems are measured on the same work if they are installed. Speed is only reported, never asserted.

`__main__` lists the workloads. `cluster`, `driver`, `measure` and `figures` form the harness,
`limit` computes the theoretical limit, `baselines` runs the other systems, and `compare` alternates
this version with another commit.
"""
