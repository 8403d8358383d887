"""Rows about workbooks and wide tables."""

ROWS = {}
