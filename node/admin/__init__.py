"""Administration commands that an operator runs on the node's machine."""
