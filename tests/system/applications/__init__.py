"""The Python client, the command line and the example applications against running nodes."""
