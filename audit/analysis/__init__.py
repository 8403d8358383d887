"""Analyses of a verified ledger: reconciliation, lineage, policy replay and recounts."""
