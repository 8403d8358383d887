"""Rows about an auditor's proofs."""

ROWS = {}
