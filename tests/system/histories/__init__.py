"""Jepsen-style tests: record what clients observe of a real cluster under faults, and check it.

A history is a JSON Lines file with one operation per line, in order of completion:

    {"client", "op", "args", "start_ns", "end_ns", "result"}

All times come from one monotonic clock. `result` is `{"ok": …}`, `{"refused": code}` (definitely no
effect) or `{"unknown": reason}`. In the last case the client gave up, and the operation may take
effect once, at any time after its start, or never.

| op          | args           | ok               | ledger operation                              |
|-------------|----------------|------------------|-----------------------------------------------|
| `write`     | `key`, `value` | leaf index       | publish or update a dataset's title           |
| `read`      | `key`          | the value        | consistent read of the dataset from any node  |
| `append`    | `value`        | leaf index       | publish a dataset named after the value       |
| `read-list` | `from`         | `values`, `more` | list the published datasets in ledger order   |

Modules:

- `operations`: the operation type and the history file
- `registers`: the linearizability checker for registers
- `appends`: the checker for the append-only list
- `clients`: the workload
- `nemesis`: fault injection
- `recording`: a complete run
"""
