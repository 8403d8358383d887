"""Benchmarks of real node processes through their public interfaces: `make bench`.

    python -m bench [--quick] [--workload NAME] [--json FILE] [--profile FOLDER]

A workload founds a cluster, warms it up and measures it several times. Each figure is the median of
its runs with their spread. The same run measures the primitives that the work needs (signatures,
hashes, synced writes), so a figure can be compared with the limit. It also measures other systems
on the same work, if they are installed. Nothing fails for being slow: speed is reported here and
asserted nowhere.

Modules: `wire` a plain HTTP client · `machine` costs of processes and primitives · `limit` the
least cost of the work · `traffic` bytes between processes · `cluster` the nodes · `drive` clients
and times · `measure` a figure · `report` tables and JSON · `records`, `bulk`, `exchanges`,
`reading`, `growth`, `ledgers` workloads · `grown` a long ledger made on the disk ·
`others`, `peers` other systems · `profiled` a node under a profiler · `flames` flame graphs of
nodes. `__main__` names the workloads.
"""
