"""Governance, membership, hosted departments and rolling upgrades."""
