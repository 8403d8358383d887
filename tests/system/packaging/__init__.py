"""Builds and installs the distributions."""
