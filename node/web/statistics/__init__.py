"""Usage statistics for dashboards and alerts, in SQLite. Start with `updater`."""
