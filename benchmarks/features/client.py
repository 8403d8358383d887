"""Rows about the Python client, with and without verification."""

ROWS = {}
