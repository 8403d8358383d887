"""Applying datasets and grant requests from files, and repeating commands."""
