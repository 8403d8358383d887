"""Identifies an anonymous client by its network address, for rate limits."""

from starlette.types import Scope

from node.system.listener import client_network


def client_address(scope: Scope) -> str:
    """Return the client's IPv4 address or IPv6 /64 network, or "" if it is unknown."""
    client = scope.get("client")
    return client_network(client[0]) if client else ""
