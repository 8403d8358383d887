"""The demonstration: five departments as five processes, with real sources, TLS and audits.

`cluster` runs the processes and talks HTTP with them. `sources` makes the departments' data.
`upstream` is one department's own HTTP service. `story` has the scenes. `summary` shows the result
to a department head.
"""
