"""Fixtures of the tests that apply files and repeat commands."""

from support.dev_node_fixture import node
from support.stewards import consumer, offer, provider, terms

__all__ = ["consumer", "node", "offer", "provider", "terms"]
