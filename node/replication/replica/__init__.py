"""The deterministic core of a node: a replicated state machine over Raft.

Start with `replica`, which defines the main loop, and `ports`, which lists its inputs and effects.
This package performs no I/O and reads no clock. From the rest of `node`, it imports only the
definitions of errors and alarms.
"""
