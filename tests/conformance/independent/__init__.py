"""Verifiers that share no code with the product."""
