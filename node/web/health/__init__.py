"""Health checks of a node. Start with `checks`, then read `runtime_checks`."""
