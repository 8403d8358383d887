"""Sets up the usage statistics."""

from node.replication.runtime.lifecycle import Lifecycle
from node.web.statistics.updater import UsageStats


def set_up_statistics(lifecycle: Lifecycle) -> UsageStats | None:
    """Keep the statistics up to date with the ledger. Return None if the console is disabled."""
    if not lifecycle.node.config.console.enabled:
        return None
    statistics = UsageStats(lifecycle.node)
    lifecycle.add_worker(statistics.run, start_immediately=True)
    return statistics
