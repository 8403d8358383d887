"""Exchanges that an existing gateway carries out and reports to the ledger."""
