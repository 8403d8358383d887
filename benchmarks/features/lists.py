"""Rows about tables, searches and bulk changes."""

ROWS = {}
