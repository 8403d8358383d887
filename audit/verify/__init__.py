"""Verification of a whole ledger. Start with `verifier`."""
