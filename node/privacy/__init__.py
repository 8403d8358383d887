"""The privacy part of a node."""
