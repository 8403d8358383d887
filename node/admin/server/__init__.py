"""The server process: `wiring` assembles a node, and `main` runs it with its HTTP interface."""
