"""Deterministic simulation testing: a cluster of production replicas on virtual time.

The simulator drives the real `node.replication.replica.replica.Replica` and simulates everything
around it. All randomness comes from one source (`randomness`), so a seed or a recorded trace
reproduces a run byte for byte. Start reading at `runs`, then `world` and `invariants`.

A run injects faults for a few thousand steps and checks safety. It then heals a majority, which
must elect a leader within 10 election timeouts and converge within 20.

| role        | modules                                                                       |
|-------------|-------------------------------------------------------------------------------|
| environment | `world` (event loop, clocks), `processes`, `network`, `disk`                  |
| workload    | `clients`, `governance` (membership changes), `keyring` (key rotation)        |
| faults      | `faults`, `options` (swarm testing), `byzantine` (Twins), `hostile` (fuzzing) |
| checks      | `invariants`, `bounds`, `history`, `ledger_checks`, `accountability`          |
| drivers     | `runs` (one seed), `seeds` (many), `scenarios` (scripted), `race`             |

A failing seed writes its trace and prints the command that reproduces it. `--shrink` minimizes the
trace while preserving the failure:

    PYTHONPATH=tests .venv/bin/python -m simulation.replicas.reproduce .simulator/crash-1234.trace
    PYTHONPATH=tests .venv/bin/python -m simulation.replicas.reproduce TRACE --shrink

Traces of real bugs are stored in `traces/` with their cause and run as regression tests.

`bugs` tests the simulator itself by seeding one bug per known pitfall into the product.
`bug_search` finds a seed that catches each of them.
"""
