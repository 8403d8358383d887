"""The web part of a node."""
