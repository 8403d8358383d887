"""Durable storage of the node."""
