"""Code that the node, the auditor and the command line share. It has no ledger logic."""
