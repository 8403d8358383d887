"""Workload `features`: each feature through the interface that users call, beside its floor.

A row is a function that takes a new `Consortium` and yields a `FeatureCost` for a small and a large
input. Rows use only commands, the HTTP API and the Python client, so they also run on an earlier
commit.
"""
