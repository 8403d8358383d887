"""Retention, resistance to re-identification, and the data protection officer's pages."""
