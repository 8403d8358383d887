"""A ledger as DuckDB tables, and the named queries over them. Start with `tables`."""
