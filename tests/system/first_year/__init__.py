"""A consortium's first year, on node processes with a shifted clock."""
