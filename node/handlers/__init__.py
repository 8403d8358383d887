"""The use cases that the HTTP API and the console share."""
