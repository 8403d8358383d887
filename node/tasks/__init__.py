"""Background tasks of a running node, and the components that serve each department."""
