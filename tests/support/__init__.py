"""Shared fixtures, builders and test doubles."""
