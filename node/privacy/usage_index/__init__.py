"""Builds, publishes and recounts the indexes that prove an access log complete."""
