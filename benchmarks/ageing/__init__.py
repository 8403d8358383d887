"""Workload `ageing`: the same requests and jobs on a young and on an old consortium.

No figure may grow with age, so each ratio should be close to 1. Work that has to read the whole
ledger is reported per lookup. Start with `benchmarks.ageing.workload`.
"""
