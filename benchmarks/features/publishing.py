"""Rows about `dataset add`."""

ROWS = {}
