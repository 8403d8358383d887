"""Private keys, API tokens, roles and TLS certificates of a node."""
