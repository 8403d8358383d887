"""Starting a node, its runtime errors, and tracing."""
