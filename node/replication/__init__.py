"""The replication part of a node."""
