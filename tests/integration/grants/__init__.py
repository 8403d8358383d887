"""Requesting and approving grants, in the console and by policy."""
