"""A node's private keys, and the signing of records. Start with `identity`."""
