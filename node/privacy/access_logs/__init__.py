"""Tells a person, an auditor or a data protection officer who has used her data."""
