"""Fixtures shared by the tests in this folder."""

from support.dev_node_fixture import node

__all__ = ["node"]
