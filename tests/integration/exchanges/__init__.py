"""Queries and dataset exports between a consumer and a provider."""
