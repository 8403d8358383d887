"""Clients for the servers that a node calls, other than its peers: HTTP APIs and email."""
