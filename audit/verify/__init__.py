"""Verification of a whole ledger from its bytes. Start with `verifier`."""
