"""The availability suite: requests at a fixed arrival rate, and one fault at a time.

`scenarios` defines each situation once. `faults/test_availability.py` asserts the outcomes,
`benchmarks.availability` prints the latencies, and `soak` plays the scenarios in random order.

`deployment` runs the nodes and their sources, `traffic` sends the requests, and `invariants` checks
what the ledger recorded about them.
"""
