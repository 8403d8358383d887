"""Keeps a node in step with the consortium: catching up, announcing itself, and witnesses."""
