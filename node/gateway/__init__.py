"""The gateway part of a node."""
