"""Reports on a verified ledger: SQL queries, reconciliation, lineage and usage statistics."""
