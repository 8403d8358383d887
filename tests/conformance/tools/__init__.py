"""Third-party tools read what a node publishes."""
