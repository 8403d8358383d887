"""Block sync, state sync, the recovery runbook and disaster recovery."""
