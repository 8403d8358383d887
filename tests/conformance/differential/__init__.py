"""Differential tests: what arrives through the nodes is what a direct client or reader gets."""
