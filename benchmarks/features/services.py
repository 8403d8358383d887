"""Rows about services' responses."""

ROWS = {}
