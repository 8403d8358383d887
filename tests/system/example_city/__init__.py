"""Runs the example city, and audits what it did."""
