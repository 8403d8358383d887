"""Rows about lookups in files, and new editions."""

ROWS = {}
